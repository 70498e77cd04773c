//! Reads a dotenv file as Compose reads an `env_file`. No error message contains a part of a value.
//!
//! Where Compose would silently drop or merge text, this returns an error: for an unset variable, for text after a
//! closing quote, and for CR line ends.

#[cfg(test)]
mod tests;

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The size of a file, and of its values after substitution.
const MAX_BYTES: usize = 1 << 20;
/// The depth of `${A:-${B}}`.
const MAX_NESTING: usize = 16;
const LITERAL_HINT: &str = "put the value in single quotes to keep its `$`";

/// Returns the value of a variable, if it is set.
type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reads the variables of a file. `$NAME` refers to the environment, or else to an earlier line.
pub(crate) fn read(path: &Path) -> Result<BTreeMap<String, String>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_BYTES as u64 + 1).read_to_end(&mut bytes))
        .with_context(|| format!("cannot read {}", path.display()))?;
    parse(&bytes, &|name| std::env::var(name).ok()).with_context(|| format!("cannot use {}", path.display()))
}

fn parse(bytes: &[u8], environment: Lookup) -> Result<BTreeMap<String, String>> {
    ensure!(bytes.len() <= MAX_BYTES, "it is larger than {} KiB", MAX_BYTES >> 10);
    let text = match str::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => text.trim_start_matches('\u{feff}'),
        _ => bail!("it is not UTF-8 text; save it as UTF-8"),
    };
    let mut variables = BTreeMap::new();
    let mut total_bytes = 0;
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let preceding = &text[..text.len() - rest.len()];
        let lookup = |name: &str| environment(name).or_else(|| variables.get(name).cloned());
        let entry =
            take_entry(&mut rest, &lookup).with_context(|| format!("line {}", preceding.split('\n').count()))?;
        if let Some((name, value)) = entry {
            total_bytes += value.len();
            ensure!(total_bytes <= MAX_BYTES, "its values are larger than {} KiB", MAX_BYTES >> 10);
            variables.insert(name.to_owned(), value);
        }
        rest = rest.trim_start();
    }
    Ok(variables)
}

/// Consumes a comment, an assignment, or a name that takes its value from the environment.
fn take_entry<'a>(rest: &mut &'a str, lookup: Lookup) -> Result<Option<(&'a str, String)>> {
    let start = *rest;
    let line = take_line(rest)?;
    if line.starts_with('#') {
        return Ok(None);
    }
    let separator = line.find(['=', ':']);
    let name = match line[..separator.unwrap_or(line.len())].split_whitespace().collect::<Vec<_>>()[..] {
        ["export", name] | [name] if name.chars().all(|c| c.is_alphanumeric() || "_.-[]".contains(c)) => name,
        _ => bail!("expected NAME=VALUE; put a value with several lines in quotes"),
    };
    let Some(separator) = separator else { return Ok(lookup(name).map(|value| (name, value))) };
    let value = line[separator + 1..].trim_start();
    let Some(quote @ ('"' | '\'')) = value.chars().next() else {
        let value = value.split(" #").next().unwrap_or_default().trim_end();
        return Ok(Some((name, substitute(value, lookup, 0)?)));
    };
    *rest = &start[line.len() - value.len() + 1..];
    let quoted = take_quoted(rest, quote)?;
    let trailing = take_line(rest)?.trim_start();
    ensure!(
        trailing.is_empty() || trailing.starts_with('#'),
        "text follows the closing quote; write a quote in a value as \\{quote}"
    );
    let value = if quote == '"' { substitute(&quoted, lookup, 0)? } else { quoted };
    Ok(Some((name, value)))
}

fn take_line<'a>(rest: &mut &'a str) -> Result<&'a str> {
    let (line, following) = rest.split_once('\n').unwrap_or((rest, ""));
    *rest = following;
    ensure!(!line.trim_end().contains('\r'), "it ends with CR alone; save the file with LF or CRLF line ends");
    Ok(line.trim_end())
}

/// Consumes a value and its closing quote, and decodes its escape sequences. `\$` becomes `$$`.
fn take_quoted(rest: &mut &str, quote: char) -> Result<String> {
    const UNCLOSED: &str = "the value has no closing quote";
    let mut value = String::new();
    let mut characters = rest.chars();
    loop {
        match characters.next().context(UNCLOSED)? {
            '\\' => match characters.next().context(UNCLOSED)? {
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
                        _ => bail!("\\0 needs three octal digits; write a backslash as \\\\"),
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

/// Replaces `$$`, `$NAME` and `${...}`.
fn substitute(mut rest: &str, lookup: Lookup, depth: usize) -> Result<String> {
    ensure!(depth <= MAX_NESTING, "the value nests more than {MAX_NESTING} variables");
    let mut value = String::new();
    while let Some((literal, reference)) = rest.split_once('$') {
        value.push_str(literal);
        let (name, after_name) = split_name(reference);
        if let Some(braced) = reference.strip_prefix('{') {
            let end = closing_brace(braced).with_context(|| format!("`${{` is not closed; {LITERAL_HINT}"))?;
            value.push_str(&evaluate(&braced[..end], lookup, depth)?);
            rest = &braced[end + 1..];
        } else if name.is_empty() {
            value.push('$');
            rest = reference.strip_prefix('$').unwrap_or(reference);
        } else {
            value.push_str(&evaluate(name, lookup, depth)?);
            rest = after_name;
        }
        ensure!(value.len() <= MAX_BYTES, "the value is larger than {} KiB", MAX_BYTES >> 10);
    }
    Ok(value + rest)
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

/// Evaluates the text between the braces of `${...}`.
fn evaluate(expression: &str, lookup: Lookup, depth: usize) -> Result<String> {
    let (name, modifier) = split_name(expression);
    ensure!(!name.is_empty(), "no name follows `${{`; {LITERAL_HINT}");
    let mut value = lookup(name);
    if modifier.is_empty() {
        return value.with_context(|| format!("the value uses an unset variable; set that, or {LITERAL_HINT}"));
    }
    if modifier.starts_with(':') && value.as_deref() == Some("") {
        value = None;
    }
    match (modifier.strip_prefix(':').unwrap_or(modifier).split_at_checked(1), value) {
        (Some(("-" | "?", _)), Some(value)) => Ok(value),
        (Some(("-", text)), None) | (Some(("+", text)), Some(_)) => substitute(text, lookup, depth + 1),
        (Some(("+", _)), None) => Ok(String::new()),
        (Some(("?", _)), None) => bail!("the value requires the variable {name}; set it"),
        _ => bail!("expected `${{NAME}}` or `${{NAME:-DEFAULT}}`; {LITERAL_HINT}"),
    }
}
