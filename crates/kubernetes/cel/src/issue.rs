//! Compile errors, formatted as in cel-go with the position, message and source line.

use std::fmt;

/// A syntax or type error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Issue {
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The error message.
    pub message: String,
    source_line: String,
}

impl Issue {
    /// An issue at byte `offset` of `source`.
    pub(crate) fn new(source: &str, offset: usize, message: String) -> Self {
        let offset =
            (0..=offset.min(source.len())).rev().find(|index| source.is_char_boundary(*index)).unwrap_or_default();
        let (before, after) = source.split_at(offset);
        let line_start = before.rfind('\n').map_or(0, |index| index + 1);
        let line_end = after.find('\n').map_or(source.len(), |index| offset + index);
        Self {
            line: before.matches('\n').count() + 1,
            column: source[line_start..offset].chars().count() + 1,
            message,
            source_line: source[line_start..line_end].to_owned(),
        }
    }
}

impl fmt::Display for Issue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (line, column) = (self.line, self.column);
        write!(f, "ERROR: <input>:{line}:{column}: {}\n | {}\n | ", self.message, self.source_line.replace('\t', " "))?;
        // Pad non-ASCII characters with full-width dots to keep the caret aligned.
        for c in self.source_line.chars().take(column - 1) {
            f.write_str(if c.is_ascii() { "." } else { "．" })?;
        }
        f.write_str(if self.source_line.chars().nth(column - 1).is_none_or(|c| c.is_ascii()) { "^" } else { "＾" })
    }
}

impl std::error::Error for Issue {}
