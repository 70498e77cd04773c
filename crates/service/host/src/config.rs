//! The TOML configuration file of an installed server.
//!
//! Each key is one of the server's flags without the leading dashes. The file is converted to arguments and parsed by
//! the flags' own definitions, so both forms accept the same values.

pub(crate) mod edit;
#[cfg(test)]
mod tests;

pub use edit::{Setting, with_absolute_path};

use crate::error::{Error, Result};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command};
use runtime::IoContext;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};

const MAX_FILE_BYTES: usize = 1 << 20;
/// Flags that the service definition sets.
const RESERVED_KEYS: [(&str, &str); 3] = [("state", "--state"), ("state-dir", "--state"), ("cache", "--cache")];
/// The Jaro-Winkler similarity from which a known key is suggested for an unknown one.
const MIN_SIMILARITY: f64 = 0.85;

/// Reads a configuration file.
///
/// # Errors
/// If it is unreadable or larger than 1 MiB.
pub fn read(path: &Path) -> Result<Vec<u8>> {
    let mut content = Vec::new();
    let limit = MAX_FILE_BYTES as u64 + 1;
    File::open(path).and_then(|file| file.take(limit).read_to_end(&mut content)).path_context("read", path)?;
    if content.len() > MAX_FILE_BYTES {
        return Err(Error::Refused(format!("{} is larger than 1 MiB; pass a TOML configuration file", path.display())));
    }
    Ok(content)
}

/// A configuration whose syntax, keys and value types are valid.
#[derive(Debug)]
pub struct Config {
    path: PathBuf,
    flags: Command,
    /// Each key with its line number.
    keys: Vec<(String, usize)>,
    arguments: Vec<String>,
}

impl Config {
    /// Parses the content of the file `path`. `flags` defines the keys.
    ///
    /// # Errors
    /// If the content is invalid. The message names the line.
    pub fn parse(path: &Path, content: &[u8], flags: &Command) -> Result<Self> {
        let content = content.strip_prefix("\u{feff}".as_bytes()).unwrap_or(content);
        let line_at = |offset: usize| 1 + content.iter().take(offset).filter(|byte| **byte == b'\n').count();
        let invalid =
            |offset, message: &str| Error::Refused(format!("{}:{}: {message}", path.display(), line_at(offset)));
        let not_utf8 = |offset| invalid(offset, "the file is not UTF-8; save it in that encoding");
        let text = std::str::from_utf8(content).map_err(|error| not_utf8(error.valid_up_to()))?;
        // UTF-16 without a byte order mark is valid UTF-8.
        if let Some(offset) = text.find('\0') {
            return Err(not_utf8(offset));
        }
        let table = DeTable::parse(text).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            // Word processors and web pages substitute these characters, which look like ASCII.
            let is_lookalike = |c: &char| !c.is_ascii() && (c.is_whitespace() || "‘’“”".contains(*c));
            let fix = match text.lines().nth(line_at(offset) - 1).and_then(|line| line.chars().find(is_lookalike)) {
                Some(found) => format!("Replace the character U+{:04X} with a plain space or quote", u32::from(found)),
                None => "Write each setting once, as key = \"value\"".to_owned(),
            };
            invalid(offset, &format!("invalid TOML: {}. {fix}", error.message()))
        })?;
        let mut flags = flags.clone().no_binary_name(true).disable_help_flag(true).color(clap::ColorChoice::Never);
        flags.build();
        let mut entries: Vec<_> = table.get_ref().iter().collect();
        entries.sort_by_key(|(key, _)| key.span().start);
        let (mut keys, mut arguments) = (Vec::new(), Vec::new());
        for (key, value) in entries {
            let (offset, key) = (key.span().start, &**key.get_ref());
            arguments.extend(to_arguments(&flags, key, value.get_ref()).map_err(|message| invalid(offset, &message))?);
            keys.push((key.to_owned(), line_at(offset)));
        }
        Ok(Self { path: path.to_owned(), flags, keys, arguments })
    }

    /// Replaces the value of `key` with `arguments`, each of the form `--key` or `--key=value`.
    pub fn replace(&mut self, key: &str, arguments: Vec<String>) {
        let flag = format!("--{key}");
        self.arguments.retain(|argument| argument.split('=').next() != Some(flag.as_str()));
        self.arguments.extend(arguments);
        self.keys.retain(|(name, _)| name != key);
    }

    /// Validates the values, and the rules between keys. `extra_arguments` are parsed with them.
    pub fn matches(&self, extra_arguments: &[String]) -> Result<ArgMatches> {
        let matches = self.flags.clone().try_get_matches_from(self.arguments.iter().chain(extra_arguments));
        matches.map_err(|error| Error::Refused(self.describe(&error)))
    }

    /// Restates a command-line error in terms of the file.
    fn describe(&self, error: &clap::Error) -> String {
        let rendered = error.to_string();
        let paragraph = rendered.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        let mut message = paragraph.split_whitespace().collect::<Vec<_>>().join(" ");
        if let (ErrorKind::MissingRequiredArgument, Some(ContextValue::Strings(missing))) =
            (error.kind(), error.get(ContextKind::InvalidArg))
        {
            // A group of alternatives is rendered as `<--a <A>|--b <B>>`.
            let unwrap_group = |usage: &String| {
                usage
                    .strip_prefix('<')
                    .and_then(|group| group.strip_suffix('>'))
                    .unwrap_or(usage)
                    .replace("|--", " or --")
            };
            message =
                format!("these keys are missing: {}", missing.iter().map(unwrap_group).collect::<Vec<_>>().join(", "));
        }
        let mut flags: Vec<(String, &str)> =
            self.flags.get_arguments().filter_map(|flag| Some((flag.to_string(), flag.get_long()?))).collect();
        // One flag can be a prefix of another.
        flags.sort_by_key(|(usage, _)| std::cmp::Reverse(usage.len()));
        let mut line = String::new();
        for (usage, key) in flags {
            message = message.replace(&usage, key);
            if matches!(error.get(ContextKind::InvalidArg), Some(ContextValue::String(invalid)) if *invalid == usage)
                && let Some((_, number)) = self.keys.iter().find(|(name, _)| name == key)
            {
                line = format!(":{number}");
            }
        }
        format!("{}{line}: {}", self.path.display(), message.replace("the argument '", "the key '"))
    }
}

fn to_arguments(flags: &Command, key: &str, value: &DeValue<'_>) -> std::result::Result<Vec<String>, String> {
    if let DeValue::Table(_) = value {
        return Err(format!("`{key}` is a table, but the file has no sections; put each key at the top level"));
    }
    if let Some((_, flag)) = RESERVED_KEYS.iter().find(|(reserved, _)| *reserved == key) {
        return Err(format!("`{key}` cannot be set in this file; pass {flag} to `service install` or `serve`"));
    }
    let flag =
        flags.get_arguments().find(|flag| flag.get_long() == Some(key)).ok_or_else(|| unknown_key(flags, key))?;
    match (flag.get_action(), value) {
        (ArgAction::SetTrue, DeValue::Boolean(enabled)) => {
            Ok(enabled.then(|| format!("--{key}")).into_iter().collect())
        }
        (ArgAction::SetTrue, _) => Err(format!("`{key}` must be true or false, without quotes")),
        (ArgAction::Append, DeValue::Array(items)) => {
            items.iter().map(|item| to_argument(flag, key, item.get_ref())).collect()
        }
        _ => Ok(vec![to_argument(flag, key, value)?]),
    }
}

fn to_argument(flag: &Arg, key: &str, value: &DeValue<'_>) -> std::result::Result<String, String> {
    let text = match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(number) => {
            let number = i128::from_str_radix(number.as_str(), number.radix());
            number.map_err(|_| format!("the value of `{key}` is too large"))?.to_string()
        }
        DeValue::Float(number) => number.to_string(),
        DeValue::Boolean(value) if flag.get_possible_values().iter().any(|name| name.get_name() == "true") => {
            value.to_string()
        }
        _ => {
            let name = flag.get_value_names().and_then(<[_]>::first).map_or("VALUE", |name| name.as_str());
            return Err(format!("`{key}` must be one string or number, as in {key} = \"{name}\""));
        }
    };
    Ok(format!("--{key}={text}"))
}

fn unknown_key(flags: &Command, key: &str) -> String {
    let normalized = key.trim_matches(['-', ' ']).to_ascii_lowercase().replace(['_', ' '], "-");
    let scored =
        flags.get_arguments().filter_map(Arg::get_long).map(|known| (strsim::jaro_winkler(known, &normalized), known));
    match scored.max_by(|left, right| left.0.total_cmp(&right.0)).filter(|(score, _)| *score >= MIN_SIMILARITY) {
        Some((_, known)) => format!("unknown key {key:?}; did you mean `{known}`?"),
        None => {
            format!("unknown key {key:?}; the keys are the flags in `socialweb-computer {} --help`", flags.get_name())
        }
    }
}
