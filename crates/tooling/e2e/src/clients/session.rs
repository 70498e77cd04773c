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
const VARIABLE: &str = "E2E_SESSIONS";

/// A sequence of shell commands and their expected output.
#[derive(Debug, PartialEq, Eq)]
pub struct Session {
    parts: Vec<Part>,
}

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Comment(String),
    Step(Step),
}

#[derive(Debug, PartialEq, Eq)]
struct Step {
    /// The command's one-based line number.
    line: usize,
    command: String,
    expected: Vec<String>,
}

impl Session {
    /// Parses a session.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut lines = text.lines().enumerate().peekable();
        while let Some((index, line)) = lines.next() {
            let Some(command) = line.strip_prefix("$ ") else {
                parts.push(Part::Comment(line.to_owned()));
                continue;
            };
            let mut command = command.to_owned();
            while let Some((_, more)) = lines.next_if(|(_, line)| line.starts_with("> ") || *line == ">") {
                command.push('\n');
                command.push_str(more.get(2..).unwrap_or_default());
            }
            // Output can also start with `# `, so a comment must follow an empty line.
            let mut expected = String::new();
            let ends = |line: &str, so_far: &str| {
                line.starts_with("$ ") || line.starts_with("# ") && (so_far == "\n" || so_far.ends_with("\n\n"))
            };
            while let Some((_, line)) = lines.next_if(|(_, line)| !ends(line, &expected)) {
                expected.push_str(line);
                expected.push('\n');
            }
            parts.push(Part::Step(Step { line: index + 1, command, expected: expect::lines(&expected) }));
        }
        Self { parts }
    }

    /// Runs all commands of a session file.
    ///
    /// # Errors
    /// If any output differs from the recorded output. The error lists every difference.
    pub fn play(file: &Path, shell: &Shell) -> Result<()> {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut session = Self::parse(&text);
        let mut differences = String::new();
        for part in &mut session.parts {
            let Part::Step(step) = part else { continue };
            let result = shell.run(&step.command)?;
            let mut actual = expect::lines(&result.output);
            if !result.status.success() {
                actual.push(format!("[exit {}]", result.status.code().unwrap_or(-1)));
            }
            if let Some(difference) = expect::difference(&step.expected, &actual) {
                let _ = write!(differences, "\n{}:{}: $ {}\n{difference}", file.display(), step.line, step.command);
                step.expected = actual;
            }
        }
        if std::env::var_os(VARIABLE).is_some_and(|value| value == "write") {
            return fs::write(file, session.to_string()).with_context(|| format!("cannot write {}", file.display()));
        }
        ensure!(
            differences.is_empty(),
            "expected (-) and actual (+) output differ; to accept the changes, run again with {VARIABLE}=write\n{differences}"
        );
        Ok(())
    }
}

impl Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, part) in self.parts.iter().enumerate() {
            match part {
                Part::Comment(comment) => writeln!(f, "{comment}")?,
                Part::Step(step) => {
                    for (index, line) in step.command.split('\n').enumerate() {
                        writeln!(f, "{}", format!("{} {line}", if index == 0 { '$' } else { '>' }).trim_end())?;
                    }
                    for line in &step.expected {
                        writeln!(f, "{line}")?;
                    }
                    if index + 1 < self.parts.len() {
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
