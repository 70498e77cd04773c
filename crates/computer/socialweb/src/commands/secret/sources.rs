//! Reads the values of `secret put` from files, standard input and arguments. No error message contains a value.

use crate::arguments::secret::ValueSources;
use crate::platform::END_OF_INPUT_KEYS;
use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_json::Value;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use vault_protocol::clusters::{Data, MAX_SECRET_BYTES, validate_data};
use vault_protocol::encoding::{MAX_REQUEST_BYTES, decode_data};

const STDIN: &str = "-";

/// Reads and validates all values.
pub(super) fn read(sources: &ValueSources) -> Result<Data> {
    let files = sources.from_file.iter().map(|source| split_file_source(source)).collect::<Result<Vec<_>>>()?;
    let documents = sources.from_env_file.iter().chain(&sources.from_json).map(|path| path.as_path());
    let stdin_uses = documents.chain(files.iter().map(|(_, path)| *path)).filter(|path| is_stdin(path)).count();
    ensure!(stdin_uses <= 1, "only one flag can read standard input");

    let mut entries: Vec<(String, vault_protocol::Secret)> = Vec::new();
    for (key, path) in files {
        entries.push((key.to_owned(), read_file(path)?.into()));
    }
    for path in &sources.from_env_file {
        let bytes = read_file(path)?;
        entries.extend(parse_env_file(&bytes).with_context(|| format!("cannot use {}", describe(path)))?);
        for (number, line) in (1..).zip(decode_text(&bytes)?.lines()) {
            if let Some(warning) = env_line_warning(line) {
                eprintln!("warning: line {number} of {}: {warning}", describe(path));
            }
        }
    }
    for path in &sources.from_json {
        let data = parse_json(&read_file(path)?);
        entries.extend(data.with_context(|| format!("{} must be a JSON object of strings", describe(path)))?);
    }
    for literal in &sources.from_literal {
        entries.push(split_pair(literal).context("--from-literal needs the form KEY=VALUE")?);
    }

    let keys: Vec<String> = entries.iter().map(|(key, _)| key.clone()).collect();
    let data: Data = entries.into_iter().collect();
    validate_data(&data)?;
    match data.keys().find(|key| keys.iter().filter(|other| other == key).count() > 1) {
        Some(key) => Err(anyhow!("the key {key:?} is given more than once")),
        None => Ok(data),
    }
}

/// Splits `[KEY=]FILE`.
fn split_file_source(source: &str) -> Result<(&str, &Path)> {
    if let Some((key, path)) = source.split_once('=') {
        return Ok((key, Path::new(path)));
    }
    let path = Path::new(source);
    let name = if is_stdin(path) { None } else { path.file_name().and_then(|name| name.to_str()) };
    Ok((name.with_context(|| format!("--from-file {source} needs a key: write KEY={source}"))?, path))
}

fn split_pair(pair: &str) -> Option<(String, vault_protocol::Secret)> {
    pair.split_once('=').map(|(key, value)| (key.to_owned(), value.as_bytes().to_vec().into()))
}

/// Parses `KEY=VALUE` lines. As in kubectl, quotes are part of the value, and blank lines and comments are skipped.
fn parse_env_file(bytes: &[u8]) -> Result<Vec<(String, vault_protocol::Secret)>> {
    let parse_line = |(number, line): (usize, &str)| {
        let (key, value) = split_pair(line).with_context(|| format!("line {number} is not KEY=VALUE"))?;
        ensure!(!key.contains(' '), "line {number} has a space before `=`; write KEY=VALUE, without `export`");
        validate_data(&Data::from([(key.clone(), value.clone())])).with_context(|| format!("line {number}"))?;
        Ok((key, value))
    };
    let lines = (1..).zip(decode_text(bytes)?.lines().map(str::trim_start));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(parse_line).collect()
}

/// Describes the syntax in a line that a dotenv library would interpret, and that [`parse_env_file`] keeps.
fn env_line_warning(line: &str) -> Option<&'static str> {
    if line.contains('\r') {
        return Some("CR alone does not end a line; save the file with LF or CRLF line ends");
    }
    let (key, value) = line.trim_start().split_once('=')?;
    if key.starts_with('#') {
        None
    } else if value.trim_start().starts_with(['"', '\'']) {
        Some("the quotes are stored as part of the value; remove them unless they belong to it")
    } else if value.contains(" #") || value.contains("\t#") {
        Some("the text from `#` is stored as part of the value; put a comment on its own line")
    } else {
        None
    }
}

fn parse_json(bytes: &[u8]) -> Result<Data> {
    // Serde's message could quote a value.
    let json: Value = serde_json::from_str(decode_text(bytes)?)
        .map_err(|error| anyhow!("invalid JSON at line {}, column {}", error.line(), error.column()))?;
    let fields = json.as_object().context("it is not an object")?;
    if let Some((key, _)) = fields.iter().find(|(_, value)| !value.is_string()) {
        bail!("the value of {key:?} is not a string; put it in quotes");
    }
    Ok(decode_data(&json, &Value::Null)?)
}

/// Decodes UTF-8, and removes the byte order mark that some Windows programs write.
fn decode_text(bytes: &[u8]) -> Result<&str> {
    Ok(str::from_utf8(bytes).ok().context("it is not UTF-8 text")?.trim_start_matches('\u{feff}'))
}

fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == STDIN
}

fn describe(path: &Path) -> String {
    if is_stdin(path) { "standard input".to_owned() } else { path.display().to_string() }
}

fn read_file(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let limit = MAX_REQUEST_BYTES as u64 + 1;
    let result = if is_stdin(path) {
        if io::stdin().is_terminal() {
            eprintln!("reading standard input; end it with {END_OF_INPUT_KEYS}");
        }
        io::stdin().take(limit).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes))
    };
    result.with_context(|| format!("cannot read {}", describe(path)))?;
    ensure!(
        bytes.len() <= MAX_REQUEST_BYTES,
        "{} is larger than the limit of {} KiB for a secret",
        describe(path),
        MAX_SECRET_BYTES >> 10
    );
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dotenv_syntax_gets_a_warning() {
        for (line, expected) in
            [("A=\"b\"", "quotes"), ("A='b' # c", "quotes"), ("A=b # c", "comment"), ("# a\rB=c", "CR")]
        {
            assert!(env_line_warning(line).unwrap().contains(expected), "{line}");
        }
        for line in ["", "A=b#c", "A=it's", " # A=\"b\"", "A={\"b\": 1}"] {
            assert_eq!(env_line_warning(line), None, "{line}");
        }
    }
}
