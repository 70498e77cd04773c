//! Prints the results and progress of commands.

mod status_line;

pub use status_line::StatusLine;

use anyhow::Result;
use serde::Serialize;
use std::io::Write;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Human-readable text
    Human,
    /// JSON
    Json,
}

impl Format {
    /// Prints `value` as JSON, or the text that `render_text` returns.
    pub fn print(self, value: &impl Serialize, render_text: impl FnOnce() -> String) -> Result<()> {
        let text = match self {
            Self::Human => render_text(),
            Self::Json => serde_json::to_string_pretty(value)?,
        };
        write_line(text.trim_end_matches('\n'))
    }
}

/// Writes a line to stdout, ignoring a broken pipe.
pub fn write_line(text: &str) -> Result<()> {
    match writeln!(std::io::stdout().lock(), "{text}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
        other => Ok(other?),
    }
}

/// Formats a table with aligned columns.
pub fn table(headings: &[&str], rows: &[Vec<String>]) -> String {
    let all_rows: Vec<Vec<&str>> = std::iter::once(headings.to_vec())
        .chain(rows.iter().map(|row| row.iter().map(String::as_str).collect()))
        .collect();
    let column_width =
        |column: usize| all_rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count()).max();
    let widths: Vec<usize> = (0..headings.len()).map(|column| column_width(column).unwrap_or(0)).collect();
    let format_row = |row: &Vec<&str>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        format!("{}\n", cells.join("   ").trim_end())
    };
    all_rows.iter().map(format_row).collect()
}

/// Formats the result of a check, with its fix on a second line.
pub fn finding(severity: impl std::fmt::Display, check: &str, message: &str, fix: Option<&str>) -> String {
    let fix = fix.map_or(String::new(), |fix| format!("\n         fix: {fix}"));
    format!("{severity:<8} {check}: {message}{fix}\n")
}

/// Shows the steps of an operation on standard error: in a [`StatusLine`] on a terminal, and otherwise one per line.
pub struct Progress {
    status_line: StatusLine,
    last_message: String,
}

impl Default for Progress {
    fn default() -> Self {
        Self::new()
    }
}

impl Progress {
    pub fn new() -> Self {
        Self { status_line: StatusLine::start(""), last_message: String::new() }
    }

    /// Shows `text`, unless it repeats the previous message.
    pub fn update(&mut self, text: &str) {
        self.update_with_detail(text, "");
    }

    /// Prints lines that stay.
    pub(crate) fn print(&mut self, text: &str) {
        let clear_line = if self.status_line.is_visible() { "\r\x1b[K" } else { "" };
        eprintln!("{clear_line}{text}");
    }

    /// Like [`Self::update`]. Only a terminal shows `detail`, which may change often.
    pub(crate) fn update_with_detail(&mut self, text: &str, detail: &str) {
        let separator = if detail.is_empty() { "" } else { ": " };
        self.status_line.set(&format!("{text}{separator}{detail}"));
        if !self.status_line.is_visible() && text != self.last_message {
            text.clone_into(&mut self.last_message);
            eprintln!("{text}");
        }
    }
}

#[cfg(test)]
mod tests;
