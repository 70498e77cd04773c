//! The text of a session, and playing it.
//!
//! `$ ` begins a command, `> ` goes on with it, and what follows must come back, standard error
//! included; `[exit 1]` is how a command failed. Paragraphs that begin with `# ` are for the reader.

use super::Shell;
use super::expect;
use anyhow::{Context, Result, ensure};
use std::fmt::{self, Display, Write as _};
use std::fs;
use std::path::Path;

/// When this is `write`, sessions are written anew with what came back.
const VARIABLE: &str = "E2E_SESSIONS";

/// What a user types, and what must come back.
#[derive(Debug, PartialEq, Eq)]
pub struct Session {
    parts: Vec<Part>,
}

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Words(String),
    Step(Step),
}

#[derive(Debug, PartialEq, Eq)]
struct Step {
    /// Where it is in the file, from 1.
    line: usize,
    command: String,
    expected: Vec<String>,
}

impl Session {
    /// Reads a session.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut parts = Vec::new();
        let mut lines = text.lines().enumerate().peekable();
        while let Some((index, line)) = lines.next() {
            let Some(command) = line.strip_prefix("$ ") else {
                parts.push(Part::Words(line.to_owned()));
                continue;
            };
            let mut command = command.to_owned();
            while let Some((_, more)) = lines.next_if(|(_, line)| line.starts_with("> ") || *line == ">") {
                command.push('\n');
                command.push_str(more.get(2..).unwrap_or_default());
            }
            // What came back may begin with `# `, too; words to the reader follow an empty line.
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

    /// Plays the session in this file to its end.
    ///
    /// # Errors
    /// When something else came back than what is written there: with every difference.
    pub fn play(file: &Path, shell: &Shell) -> Result<()> {
        let text = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        let mut session = Self::parse(&text);
        let mut differences = String::new();
        for part in &mut session.parts {
            let Part::Step(step) = part else { continue };
            let said = shell.run(&step.command)?;
            let mut actual = expect::lines(&said.output);
            if !said.status.success() {
                actual.push(format!("[exit {}]", said.status.code().unwrap_or(-1)));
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
            "expected (-) and answered (+) differ; if the answers are right, run again with {VARIABLE}=write\n{differences}"
        );
        Ok(())
    }
}

impl Display for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, part) in self.parts.iter().enumerate() {
            match part {
                Part::Words(words) => writeln!(f, "{words}")?,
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
