//! Parses and replays session files.
//!
//! `$ ` starts a command and `> ` continues it. The following lines are its expected stdout and stderr, and `[exit 1]`
//! marks a nonzero exit code. Paragraphs that start with `# ` are comments.

use super::Shell;
use super::expect;
use anyhow::{Context, Result, ensure};
use std::fmt::{self, Display, Write as _};
use std::fs;
use std::path::Path;

/// If this variable is `write`, session files are updated with the actual output.
const UPDATE_VARIABLE: &str = "E2E_SESSIONS";

/// A sequence of shell commands and their expected output.
#[derive(Debug, PartialEq, Eq)]
pub struct Session {
    entries: Vec<Entry>,
}

#[derive(Debug, PartialEq, Eq)]
enum Entry {
    Comment(String),
    Step(Step),
}

#[derive(Debug, PartialEq, Eq)]
struct Step {
    /// The command's one-based line number.
    line_number: usize,
    command: String,
    expected: Vec<String>,
}

impl Session {
    /// Parses a session.
    pub fn parse(text: &str) -> Self {
        let mut entries = Vec::new();
        let mut lines = text.lines().enumerate().peekable();
        while let Some((index, line)) = lines.next() {
            let Some(command) = line.strip_prefix("$ ") else {
                entries.push(Entry::Comment(line.to_owned()));
                continue;
            };
            let mut command = command.to_owned();
            while let Some((_, continuation)) = lines.next_if(|(_, line)| line.starts_with("> ") || *line == ">") {
                command.push('\n');
                command.push_str(continuation.get(2..).unwrap_or_default());
            }
            // Output can also start with `# `, so a comment must follow an empty line.
            let mut expected = String::new();
            let ends_output = |line: &str, output_so_far: &str| {
                line.starts_with("$ ")
                    || line.starts_with("# ") && (output_so_far == "\n" || output_so_far.ends_with("\n\n"))
            };
            while let Some((_, line)) = lines.next_if(|(_, line)| !ends_output(line, &expected)) {
                expected.push_str(line);
                expected.push('\n');
            }
            entries.push(Entry::Step(Step {
                line_number: index + 1,
                command,
                expected: expect::normalised_lines(&expected),
            }));
        }
        Self { entries }
    }

    /// Runs all commands of a session file.
    ///
    /// # Errors
    /// If any output differs from the recorded output. The error lists every difference.
    pub fn play(file: &Path, shell: &Shell) -> Result<()> {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut session = Self::parse(&text);
        let mut differences = String::new();
        for entry in &mut session.entries {
            let Entry::Step(step) = entry else { continue };
            let result = shell.run(&step.command)?;
            let mut actual = expect::normalised_lines(&result.output);
            if !result.status.success() {
                actual.push(format!("[exit {}]", result.status.code().unwrap_or(-1)));
            }
            if let Some(difference) = expect::difference(&step.expected, &actual) {
                let _ =
                    write!(differences, "\n{}:{}: $ {}\n{difference}", file.display(), step.line_number, step.command);
                step.expected = actual;
            }
        }
        if std::env::var_os(UPDATE_VARIABLE).is_some_and(|value| value == "write") {
            return fs::write(file, session.to_string()).with_context(|| format!("cannot write {}", file.display()));
        }
        ensure!(
            differences.is_empty(),
            "expected (-) and actual (+) output differ; to accept the changes, run again with {UPDATE_VARIABLE}=write\n{differences}"
        );
        Ok(())
    }
}

impl Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, entry) in self.entries.iter().enumerate() {
            match entry {
                Entry::Comment(comment) => writeln!(f, "{comment}")?,
                Entry::Step(step) => {
                    for (index, line) in step.command.split('\n').enumerate() {
                        writeln!(f, "{}", format!("{} {line}", if index == 0 { '$' } else { '>' }).trim_end())?;
                    }
                    for line in &step.expected {
                        writeln!(f, "{line}")?;
                    }
                    if index + 1 < self.entries.len() {
                        writeln!(f)?;
                    }
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
