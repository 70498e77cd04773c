//! Parses dotenv text as Compose reads an `env_file`. No error message contains a part of a value.
//!
//! Where Compose would silently drop or merge text, this returns an error: for an unset variable, for text after a
//! closing quote, and for CR line ends.

use super::{Result, SyntaxError, ensure};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The size of the text, and of its values after substitution.
pub const MAX_BYTES: usize = 1 << 20;
/// The depth of `${A:-${B}}`.
const MAX_NESTING: usize = 16;
const LITERAL_HINT: &str = "put the value in single quotes to keep its `$`";
const NO_ASSIGNMENT: &str = "expected NAME=VALUE; put a value with several lines in quotes";

/// Returns the value of a variable in the environment, if it is set.
pub type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;
/// The value is shared, because a short text can test a large one many times.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<Rc<str>>;

/// Returns the variables of a text. `$NAME` refers to the environment, or else to an earlier line. Without an
/// environment, a name without a value is an error.
pub fn parse(bytes: &[u8], environment: Option<Environment>) -> Result<BTreeMap<String, String>> {
    ensure(bytes.len() <= MAX_BYTES, || format!("it is larger than {} KiB", MAX_BYTES >> 10))?;
    let text = match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.trim_start_matches('\u{feff}'),
        _ => return Err(SyntaxError::new("it is not UTF-8 text; save it as UTF-8")),
    };
    let mut variables: BTreeMap<&str, Rc<str>> = BTreeMap::new();
    let mut total_bytes = 0;
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let preceding = &text[..text.len() - rest.len()];
        let in_line = |error: SyntaxError| error.within(format!("line {}", preceding.split('\n').count()));
        let lookup = |name: &str| {
            let inherited = environment.and_then(|environment| environment(name));
            inherited.map(Rc::<str>::from).or_else(|| variables.get(name).cloned())
        };
        if let Some((name, value)) = take_entry(&mut rest, &lookup, environment.is_some()).map_err(in_line)? {
            total_bytes += value.len();
            ensure(total_bytes <= MAX_BYTES, || format!("its values are larger than {} KiB", MAX_BYTES >> 10))?;
            variables.insert(name, value.into());
        }
        rest = rest.trim_start();
    }
    Ok(variables.into_iter().map(|(name, value)| (name.to_owned(), value.to_string())).collect())
}

/// Consumes a comment, an assignment, or a name that takes its value from the environment.
fn take_entry<'a>(rest: &mut &'a str, lookup: Lookup, has_environment: bool) -> Result<Option<(&'a str, String)>> {
    let start = *rest;
    let line = take_line(rest)?;
    if line.starts_with('#') {
        return Ok(None);
    }
    let separator = line.find(['=', ':']);
    let name = match line[..separator.unwrap_or(line.len())].split_whitespace().collect::<Vec<_>>()[..] {
        ["export", name] | [name] if name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) => name,
        _ => return Err(SyntaxError::new(NO_ASSIGNMENT)),
    };
    let Some(separator) = separator else {
        ensure(has_environment, || NO_ASSIGNMENT)?;
        return Ok(lookup(name).map(|value| (name, value.to_string())));
    };
    let written = line[separator + 1..].trim_start();
    let mut value = String::new();
    let Some(quote @ ('"' | '\'')) = written.chars().next() else {
        substitute(written.split(" #").next().unwrap_or_default().trim_end(), lookup, 0, &mut value)?;
        return Ok(Some((name, value)));
    };
    *rest = &start[line.len() - written.len() + 1..];
    let quoted = take_quoted(rest, quote)?;
    let trailing = take_line(rest)?.trim_start();
    ensure(trailing.is_empty() || trailing.starts_with('#'), || {
        format!("text follows the closing quote; write a quote in a value as \\{quote}")
    })?;
    if quote == '\'' {
        return Ok(Some((name, quoted)));
    }
    substitute(&quoted, lookup, 0, &mut value)?;
    Ok(Some((name, value)))
}

fn take_line<'a>(rest: &mut &'a str) -> Result<&'a str> {
    let (line, following) = rest.split_once('\n').unwrap_or((rest, ""));
    *rest = following;
    ensure(!line.trim_end().contains('\r'), || "it ends with CR alone; save the file with LF or CRLF line ends")?;
    Ok(line.trim_end())
}

/// Consumes a value and its closing quote, and decodes its escape sequences. `\$` becomes `$$`.
fn take_quoted(rest: &mut &str, quote: char) -> Result<String> {
    let unclosed = || SyntaxError::new("the value has no closing quote");
    let mut value = String::new();
    let mut characters = rest.chars();
    loop {
        match characters.next().ok_or_else(unclosed)? {
            '\\' => match characters.next().ok_or_else(unclosed)? {
                escaped if escaped == quote => value.push(quote),
                escaped if quote == '\'' => value.extend(['\\', escaped]),
                '$' => value.push_str("$$"),
                '\\' => value.push('\\'),
                'a' => value.push('\x07'),
                'b' => value.push('\x08'),
                'f' => value.push('\x0c'),
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                'v' => value.push('\x0b'),
                '0' => {
                    let digits: String = characters.by_ref().take(3).filter(char::is_ascii_digit).collect();
                    match u8::from_str_radix(&digits, 8) {
                        Ok(code) if digits.len() == 3 => value.push(code.into()),
                        _ => return Err(SyntaxError::new("\\0 needs three octal digits; write a backslash as \\\\")),
                    }
                }
                escaped => value.extend(['\\', escaped]),
            },
            character if character == quote => break,
            character => value.push(character),
        }
    }
    *rest = characters.as_str();
    Ok(value)
}

/// Appends a text to `output`, and replaces its `$$`, `$NAME` and `${...}`.
fn substitute(mut rest: &str, lookup: Lookup, depth: usize, output: &mut String) -> Result<()> {
    ensure(depth <= MAX_NESTING, || format!("the value nests more than {MAX_NESTING} variables"))?;
    while let Some((literal, reference)) = rest.split_once('$') {
        output.push_str(literal);
        let (name, after_name) = split_name(reference);
        if let Some(braced) = reference.strip_prefix('{') {
            let unclosed = || SyntaxError::new(format!("`${{` is not closed; {LITERAL_HINT}"));
            let end = closing_brace(braced).ok_or_else(unclosed)?;
            evaluate(&braced[..end], lookup, depth, output)?;
            rest = &braced[end + 1..];
        } else if name.is_empty() {
            output.push('$');
            rest = reference.strip_prefix('$').unwrap_or(reference);
        } else {
            evaluate(name, lookup, depth, output)?;
            rest = after_name;
        }
        ensure(output.len() <= MAX_BYTES, || format!("the value is larger than {} KiB", MAX_BYTES >> 10))?;
    }
    output.push_str(rest);
    Ok(())
}

fn split_name(text: &str) -> (&str, &str) {
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return ("", text);
    }
    text.split_at(text.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(text.len()))
}

fn closing_brace(text: &str) -> Option<usize> {
    let mut open_braces = 0;
    for (index, character) in text.char_indices() {
        match character {
            '\n' => break,
            '{' => open_braces += 1,
            '}' if open_braces == 0 => return Some(index),
            '}' => open_braces -= 1,
            _ => {}
        }
    }
    None
}

/// Appends the value of the text between the braces of `${...}`.
fn evaluate(expression: &str, lookup: Lookup, depth: usize, output: &mut String) -> Result<()> {
    let (name, modifier) = split_name(expression);
    ensure(!name.is_empty(), || format!("no name follows `${{`; {LITERAL_HINT}"))?;
    let mut value = lookup(name);
    if modifier.is_empty() {
        let unset = || SyntaxError::new(format!("the value uses an unset variable; set that, or {LITERAL_HINT}"));
        output.push_str(&value.ok_or_else(unset)?);
        return Ok(());
    }
    if modifier.starts_with(':') && value.as_deref() == Some("") {
        value = None;
    }
    match (modifier.strip_prefix(':').unwrap_or(modifier).split_at_checked(1), value) {
        (Some(("-" | "?", _)), Some(value)) => output.push_str(&value),
        (Some(("-", text)), None) | (Some(("+", text)), Some(_)) => substitute(text, lookup, depth + 1, output)?,
        (Some(("+", _)), None) => {}
        (Some(("?", _)), None) => {
            return Err(SyntaxError::new(format!("the value requires the variable {name}; set it")));
        }
        _ => return Err(SyntaxError::new(format!("expected `${{NAME}}` or `${{NAME:-DEFAULT}}`; {LITERAL_HINT}"))),
    }
    Ok(())
}
