//! Reads and edits files of `NAME=value` lines, also known as `.env` files.
//!
//! Values are secrets, so no error quotes one.

use crate::config::document::text::EnvironmentName;
use crate::config::document::{MAX_BYTES, read_bounded};
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

/// Linux refuses to start a program with a variable of twice this size.
pub(crate) const MAX_VALUE_BYTES: usize = 64 << 10;

/// A parsed file and its text.
#[derive(Default)]
pub(crate) struct EnvironmentFile {
    /// The text, with `\n` at the end of every line.
    text: String,
    entries: Vec<Entry>,
}

struct Entry {
    name: EnvironmentName,
    value: String,
    /// The lines of the assignment.
    span: Range<usize>,
    /// Whether a shell would replace the whole value with that of a variable, or with the output of a command.
    is_reference: bool,
}

/// The line at which a file is invalid, and the problem.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(crate) struct ParseError {
    line: usize,
    problem: &'static str,
}

impl EnvironmentFile {
    pub(crate) fn read(path: &Path) -> io::Result<Self> {
        Self::read_with(path, Self::parse)
    }

    /// Like [`Self::read`], for a file of another tool. That tool may expand `$NAME` and `$(...)`, so they are refused.
    pub(crate) fn read_for_import(path: &Path) -> io::Result<Self> {
        Self::read_with(path, Self::parse_for_import)
    }

    fn read_with(path: &Path, parse: fn(&[u8]) -> Result<Self, ParseError>) -> io::Result<Self> {
        let file = read_bounded(path).and_then(|bytes| parse(&bytes).map_err(io::Error::other));
        file.map_err(|error| {
            io::Error::new(error.kind(), format!("cannot read the variables in {}: {error}", path.display()))
        })
    }

    fn parse_for_import(bytes: &[u8]) -> Result<Self, ParseError> {
        let file = Self::parse(bytes)?;
        if let Some(entry) = file.entries.iter().find(|entry| entry.is_reference) {
            let line = file.text[..entry.span.start].matches('\n').count() + 1;
            return Err(ParseError { line, problem: ONLY_REFERENCE });
        }
        Ok(file)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, ParseError> {
        if bytes.len() > MAX_BYTES {
            return Err(ParseError { line: 1, problem: "the file is larger than 256 KiB" });
        }
        let Some(text) = std::str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) else {
            return Err(ParseError { line: 1, problem: "the file is not UTF-8 text: save it as UTF-8" });
        };
        let mut text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        if !text.is_empty() && !text.ends_with('\n') {
            text.push('\n');
        }
        let mut entries = Vec::new();
        let mut start = 0;
        while let Some((line, _)) = text[start..].split_once('\n') {
            if is_blank_or_comment(line) {
                start += line.len() + 1;
                continue;
            }
            let at_line = |problem| ParseError { line: text[..start].matches('\n').count() + 1, problem };
            let (name, value, rest) = parse_assignment(&text[start..]).map_err(at_line)?;
            let end = text.len() - rest.len();
            let is_reference = is_reference(&text[start..end], &value);
            entries.push(Entry { name, value, span: start..end, is_reference });
            start = end;
        }
        Ok(Self { text, entries })
    }

    /// Returns the variables. The last assignment to a name counts.
    pub(crate) fn variables(&self) -> BTreeMap<EnvironmentName, String> {
        self.entries.iter().map(|entry| (entry.name.clone(), entry.value.clone())).collect()
    }

    /// Returns the text with these variables set, or removed for `None`. Other lines stay as they are.
    pub(crate) fn with_changes(&self, changes: &BTreeMap<EnvironmentName, Option<String>>) -> String {
        let mut text = self.text.clone();
        for entry in self.entries.iter().rev().filter(|entry| changes.contains_key(&entry.name)) {
            text.replace_range(entry.span.clone(), "");
        }
        for (name, value) in changes {
            text.extend(value.as_ref().map(|value| format!("{name}=\"{}\"\n", escape(value))));
        }
        text
    }
}

fn is_blank_or_comment(line: &str) -> bool {
    line.trim_start().chars().next().is_none_or(|first| first == '#')
}

fn is_space(character: char) -> bool {
    character.is_whitespace() && character != '\n'
}

/// Parses the assignment at the start of `text`, and returns the lines after it.
fn parse_assignment(text: &str) -> Result<(EnvironmentName, String, &str), &'static str> {
    let assignment = text.split_once('=').filter(|(name, _)| !name.contains('\n'));
    let (name, after_name) = assignment.ok_or("expected `NAME=value`; put a value with line breaks in quotes")?;
    let name = name.trim();
    let name = name.strip_prefix("export").filter(|rest| rest.starts_with(is_space)).map_or(name, str::trim_start);
    let name = name.parse().map_err(|_| "expected a name of letters, digits and `_` before `=`")?;
    let value_text = after_name.trim_start_matches(is_space);
    let (value, after_value) = match value_text.chars().next() {
        Some('"') => parse_double_quoted(&value_text[1..])?,
        Some('\'') => parse_single_quoted(&value_text[1..])?,
        Some('`' | '\u{2018}'..='\u{201f}') => {
            return Err("the value begins with a backtick or a typographic quote: use `\"` or `'`");
        }
        _ => parse_unquoted(after_name)?,
    };
    let (remainder, rest) = after_value.split_once('\n').unwrap_or((after_value, ""));
    if !is_blank_or_comment(remainder) {
        return Err("there is text after the closing quote: write a `\"` within double quotes as `\\\"`");
    }
    if value.len() > MAX_VALUE_BYTES {
        return Err("the value is larger than 64 KiB");
    }
    Ok((name, value, rest))
}

const UNCLOSED_QUOTE: &str = "the value has no closing quote";
/// Some programs expand such references and others do not, so either reading could be wrong.
const REFERENCE: &str =
    "Idunn does not expand `${...}`: write the value in full, or put it in single quotes to keep it as text";
const ONLY_REFERENCE: &str = "the value only refers to a variable or a command, which Idunn does not expand: write the \
                              value in full, or put it in single quotes to keep it as text";

/// `value` is the parsed value of `assignment`. A password hash, as in `$argon2id$v=19$...`, is not a variable's name.
fn is_reference(assignment: &str, value: &str) -> bool {
    let written = assignment.split_once('=').map_or("", |(_, written)| written.trim_start());
    let is_quoted_or_escaped = !written.trim_start_matches('"').starts_with(['$', '`']);
    if is_quoted_or_escaped {
        return false;
    }
    let is_name = |name: &str| {
        name.starts_with(|first: char| !first.is_ascii_digit())
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
    };
    value.starts_with("$(") || value.starts_with('`') || value.strip_prefix('$').is_some_and(is_name)
}

/// `text` follows the opening quote. Shells write an apostrophe between two quoted parts, as `\'` or `"'"`.
fn parse_single_quoted(text: &str) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut rest = text;
    loop {
        let (part, after_part) = rest.split_once('\'').ok_or(UNCLOSED_QUOTE)?;
        value.push_str(part);
        rest = after_part;
        while let Some(after_apostrophe) = rest.strip_prefix("\\'").or(rest.strip_prefix("\"'\"")) {
            value.push('\'');
            rest = after_apostrophe;
        }
        match rest.strip_prefix('\'') {
            Some(next_part) if rest.len() < after_part.len() => rest = next_part,
            _ => return Ok((value, rest)),
        }
    }
}

/// The value ends with the line, or at a `#` that follows a space.
fn parse_unquoted(text: &str) -> Result<(String, &str), &'static str> {
    let line = text.split('\n').next().unwrap_or_default();
    let comment = line.match_indices('#').map(|(index, _)| index).find(|index| line[..*index].ends_with(is_space));
    let (value, rest) = text.split_at(comment.unwrap_or(line.len()));
    if value.contains("${") {
        return Err(REFERENCE);
    }
    Ok((value.trim().to_owned(), rest))
}

/// `text` follows the opening quote.
fn parse_double_quoted(text: &str) -> Result<(String, &str), &'static str> {
    let mut value = String::new();
    let mut characters = text.chars();
    loop {
        match characters.next().ok_or(UNCLOSED_QUOTE)? {
            '"' => return Ok((value, characters.as_str())),
            '$' if characters.as_str().starts_with('{') => return Err(REFERENCE),
            '\\' => match characters.next().ok_or(UNCLOSED_QUOTE)? {
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                escaped @ ('"' | '\\' | '$') => value.push(escaped),
                other => value.extend(['\\', other]),
            },
            character => value.push(character),
        }
    }
}

fn escape(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$").replace('\n', "\\n").replace('\r', "\\r")
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn value_of(text: &str) -> String {
        EnvironmentFile::parse(text.as_bytes()).unwrap().variables().remove(&"A".parse().unwrap()).unwrap()
    }

    #[test]
    fn reads_the_common_forms() {
        for (text, expected) in [
            ("A=b", "b"),
            ("\u{feff}# note\r\n\r\n export\tA\u{a0}= b c \r\n", "b c"),
            ("A=\nB=c", ""),
            ("A= # note", ""),
            ("A=#b#c # note", "#b#c"),
            ("A=postgres://u:p$w@h/d?a=b", "postgres://u:p$w@h/d?a=b"),
            (r#"A="b # \"c\"\n\d" # note"#, "b # \"c\"\n\\d"),
            ("A='${B}\\n\r\nc'\rB=1", "${B}\\n\nc"),
            ("A=old\nA=new", "new"),
            (r"export A='it'\''s'\'", "it's'"),
            (r#"A='it'"'"'s' # note"#, "it's"),
            ("A=$B", "$B"),
        ] {
            assert_eq!(value_of(text), expected, "{text:?}");
        }
    }

    #[test]
    fn names_the_line_and_the_cause_of_an_error() {
        for (text, expected) in [
            (&b"A='b\nc'\nsecret\nB=c"[..], "line 3: expected `NAME=value`"),
            (b"A-B=c", "line 1: expected a name"),
            (b"\nA=\"b", "line 2: the value has no closing quote"),
            (b"A=\"b\"c", "line 1: there is text after"),
            (b"A=${B}/c", "line 1: Idunn does not expand"),
            (b"A=\"${B}\"", "line 1: Idunn does not expand"),
            ("A=\u{201c}b\u{201d}".as_bytes(), "line 1: the value begins with"),
            (b"A\0=\0b\0", "line 1: the file is not UTF-8"),
        ] {
            let error = EnvironmentFile::parse(text).err().unwrap().to_string();
            assert!(error.starts_with(expected), "{error}");
        }
    }

    #[test]
    fn an_import_refuses_a_value_that_is_only_a_reference() {
        let import = |value: &str| EnvironmentFile::parse_for_import(format!("B=1\nA={value}").as_bytes()).err();
        for value in ["$KEY", " $key_2 # note", "\"$KEY\"", "$(cat token.txt)", "\"$(a b)\"", "\"`a`\""] {
            assert_eq!(import(value), Some(ParseError { line: 2, problem: ONLY_REFERENCE }), "{value}");
        }
        for value in ["$2b$12$abc", "$argon2id$v=19$abc", "\"$apr1$a$b\"", "'$KEY'", r#""\$KEY""#, "a$KEY", "$5", "$"] {
            assert_eq!(import(value), None, "{value}");
        }
    }

    proptest! {
        #[test]
        fn a_value_survives_an_edit_and_other_lines_stay(value in r#"[a-c"'\\$\{\}# =\n\r\tü]{0,12}"#) {
            let file = EnvironmentFile::parse(b"# note\nA='old\nvalue'\nB=1\nC=2\nA=older").unwrap();
            let changes = [("A", Some(value.clone())), ("C", None)].map(|(name, value)| (name.parse().unwrap(), value));
            let text = file.with_changes(&changes.into());
            prop_assert!(text.starts_with("# note\nB=1\nA=\""), "{}", text);
            prop_assert_eq!(value_of(&text), value);
        }
    }
}
