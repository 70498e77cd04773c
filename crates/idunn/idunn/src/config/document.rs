//! Strict parsing of Idunn's TOML configuration files. Reports every problem with its line and column, and keeps the
//! source text.
//!
//! [`Document::read`] checks the syntax, then the type's JSON Schema, and finally the type's own rules ([`Strict`]).

mod structure;
#[cfg(test)]
mod tests;
pub mod text;

use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Deref;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use toml::de::{DeTable, DeValue};

/// The maximum file size. Configuration files are usually a few kilobytes.
pub(crate) const MAX_BYTES: usize = 256 * 1024;

/// A problem at one position in a file. Messages never include a value, because it may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct Problem {
    /// The name of the file.
    pub file: String,
    /// Line, from 1.
    pub line: usize,
    /// Column in characters, from 1.
    pub column: usize,
    /// The field, as in `route.driver` or `steps.0.argv`; empty for the whole file.
    pub field: String,
    /// The description of the problem.
    pub message: String,
}

impl Problem {
    /// Creates a problem that concerns the whole file.
    pub(crate) fn of_file(file: &Path, message: String) -> Self {
        problem_at(&file.display().to_string(), "", 0, String::new(), message)
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)
    }
}

/// Every problem that was found, in the order of files and lines.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Problems(pub Vec<Problem>);

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            let separator = if index == 0 { "" } else { "\n" };
            write!(f, "{separator}{problem}")?;
        }
        Ok(())
    }
}

/// Collects validation errors by field path.
#[derive(Debug, Default)]
pub struct Findings(Vec<(Vec<String>, String)>);

impl Findings {
    /// Adds an error for the field at `path`. List elements are identified by their index.
    pub fn add(&mut self, path: &[&str], message: impl Into<String>) {
        self.0.push((path.iter().map(|part| (*part).to_owned()).collect(), message.into()));
    }

    /// Calls [`Self::add`] if `invalid` is true.
    pub(crate) fn add_if(&mut self, invalid: bool, path: &[&str], message: &str) {
        if invalid {
            self.add(path, message);
        }
    }

    /// Adds an error for each duplicate value. `path` maps an index to its field path.
    pub(crate) fn unique<T: Ord>(&mut self, values: impl IntoIterator<Item = T>, path: impl Fn(&str) -> Vec<String>) {
        let mut seen = std::collections::BTreeSet::new();
        for (index, value) in values.into_iter().enumerate() {
            if !seen.insert(value) {
                self.0.push((path(&index.to_string()), "is a duplicate".to_owned()));
            }
        }
    }

    /// Resolves the field paths to positions in the file.
    pub(crate) fn in_file(self, file: &str, text: &str) -> Vec<Problem> {
        let root = DeTable::parse(text).ok();
        let to_located = |(path, message): (Vec<String>, String)| {
            let offset = root.as_ref().map_or(0, |root| locate(root.get_ref(), &path));
            problem_at(file, text, offset, path.join("."), message)
        };
        self.0.into_iter().map(to_located).collect()
    }
}

/// A file format with validation rules beyond its schema.
pub trait Strict: DeserializeOwned + JsonSchema {
    /// Reports invalid or inconsistent values.
    fn check(&self, findings: &mut Findings);

    /// Expands shorthand into the fields that it stands for, and reports fields that conflict with it.
    fn expand(&mut self, _findings: &mut Findings) {}

    /// Reports known but unsupported features in a text that violates the schema. They replace the schema's errors.
    fn find_unsupported(_text: &str, _findings: &mut Findings) {}
}

/// A parsed file and its source text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document<T> {
    name: String,
    text: String,
    value: T,
}

impl<T: Strict> Document<T> {
    /// Parses and validates a file. `name` is used in messages.
    ///
    /// # Errors
    /// Returns every problem found.
    pub fn read(name: &str, bytes: &[u8]) -> Result<Self, Problems> {
        let document = Self::read_frozen(name, bytes)?;
        let mut findings = Findings::default();
        document.value.check(&mut findings);
        let problems = findings.in_file(name, &document.text);
        if problems.is_empty() { Ok(document) } else { Err(sorted(problems)) }
    }

    /// Parses a stored file that was validated earlier. Skips [`Strict::check`], so that new rules do not invalidate
    /// releases that are already deployed.
    ///
    /// # Errors
    /// Returns every syntax and schema error.
    pub(crate) fn read_frozen(name: &str, bytes: &[u8]) -> Result<Self, Problems> {
        let file_error = |message: String| Problems(vec![problem_at(name, "", 0, String::new(), message)]);
        if bytes.len() > MAX_BYTES {
            return Err(file_error(format!("the file has {} bytes, but the limit is {MAX_BYTES}", bytes.len())));
        }
        let text = std::str::from_utf8(bytes).map_err(|_| file_error("the file is not UTF-8 text".to_owned()))?;
        let (root, errors) = DeTable::parse_recoverable(text);
        // Avoid the error's `Display`, which quotes the line and could reveal a secret.
        let to_problem = |error: &toml::de::Error| {
            problem_at(name, text, error.span().map_or(0, |span| span.start), String::new(), error.message().to_owned())
        };
        if !errors.is_empty() {
            let explain = |error| {
                let problem = to_problem(error);
                explain_lookalike(text, &problem).unwrap_or(problem)
            };
            return Err(sorted(errors.iter().map(explain).collect()));
        }
        let violations = structure::check(&structure::schema::<T>(), root.get_ref());
        if !violations.is_empty() {
            let mut unsupported = Findings::default();
            T::find_unsupported(text, &mut unsupported);
            if !unsupported.0.is_empty() {
                return Err(sorted(unsupported.in_file(name, text)));
            }
            let to_located = |violation: structure::Violation| {
                problem_at(name, text, violation.offset, violation.path.join("."), violation.message)
            };
            return Err(sorted(violations.into_iter().map(to_located).collect()));
        }
        let mut value: T = toml::from_str(text).map_err(|error| Problems(vec![to_problem(&error)]))?;
        let mut findings = Findings::default();
        value.expand(&mut findings);
        if !findings.0.is_empty() {
            return Err(sorted(findings.in_file(name, text)));
        }
        Ok(Self { name: name.to_owned(), text: text.to_owned(), value })
    }
}

impl<T> Document<T> {
    /// Returns the file name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the exact source text.
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl<T> Deref for Document<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.value
    }
}

/// Whether a possibly malformed TOML file has this top-level field.
pub(crate) fn has_field(bytes: &[u8], name: &str) -> bool {
    let text = String::from_utf8_lossy(bytes);
    DeTable::parse_recoverable(&text).0.get_ref().get(name).is_some()
}

/// Reads a regular file, up to one byte more than [`MAX_BYTES`]. Does not block on a FIFO.
pub(crate) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let flags = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    if !file.metadata()?.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "not a regular file"));
    }
    let mut bytes = Vec::new();
    file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Returns the JSON Schema of a file format, as committed in `schemas/` for editors.
#[cfg(test)]
fn json_schema<T: JsonSchema>() -> String {
    let text = serde_json::to_string_pretty(&*structure::schema::<T>()).expect("a schema is JSON");
    format!("{text}\n")
}

/// Explains a syntax error by a character on its line that only looks like a space or a quote.
fn explain_lookalike(text: &str, error: &Problem) -> Option<Problem> {
    let mut open_quote = None;
    for (index, character) in text.lines().nth(error.line - 1)?.chars().enumerate() {
        let (description, fix) = match character {
            _ if open_quote.is_some() => {
                open_quote = open_quote.filter(|open| *open != character);
                continue;
            }
            '"' | '\'' => {
                open_quote = Some(character);
                continue;
            }
            '#' => return None,
            '\u{a0}' | '\u{202f}' => ("a no-break space", "replace it with an ordinary space"),
            '\u{200b}'..='\u{200f}' | '\u{2060}' => ("an invisible character", "remove it"),
            '\u{2018}'..='\u{201f}' => ("a typographic quote", "replace it with `\"`"),
            _ if character.is_whitespace() && !character.is_ascii() => {
                ("a Unicode space", "replace it with an ordinary space")
            }
            _ => continue,
        };
        let message = format!("found {description} (U+{:04X}): {fix}", u32::from(character));
        return Some(Problem { column: index + 1, message, ..error.clone() });
    }
    None
}

fn sorted(mut problems: Vec<Problem>) -> Problems {
    problems.sort_by_key(|problem| (problem.line, problem.column));
    // The parser reports each unclosed bracket at the same position.
    problems.dedup();
    Problems(problems)
}

fn problem_at(file: &str, text: &str, offset: usize, field: String, message: String) -> Problem {
    let preceding_text = text.get(..offset).unwrap_or_default();
    let line_start = preceding_text.rfind('\n').map_or(0, |newline| newline + 1);
    Problem {
        file: file.to_owned(),
        line: preceding_text.matches('\n').count() + 1,
        column: preceding_text[line_start..].chars().count() + 1,
        field,
        message,
    }
}

/// Returns the byte offset of the deepest existing component of `path`.
fn locate(root: &DeTable<'_>, path: &[String]) -> usize {
    let Some((first, mut rest)) = path.split_first() else { return 0 };
    let Some((key, value)) = root.iter().find(|(key, _)| key.get_ref() == first) else { return 0 };
    let (mut offset, mut value) = (key.span().start, value);
    while let Some((next, remaining)) = rest.split_first() {
        let (inner_offset, inner) = match value.get_ref() {
            DeValue::Table(table) => match table.iter().find(|(key, _)| key.get_ref() == next) {
                Some((key, inner)) => (key.span().start, inner),
                None => break,
            },
            DeValue::Array(array) => match next.parse().ok().and_then(|index: usize| array.get(index)) {
                Some(inner) => (inner.span().start, inner),
                None => break,
            },
            _ => break,
        };
        (offset, value, rest) = (inner_offset, inner, remaining);
    }
    offset
}
