//! Serializes JSON as YAML. Strings are quoted if YAML 1.1 or 1.2 would parse them as another type.

use super::resolve_plain_scalar;
use serde_json::Value;

/// Serializes `value` in the block style that `kubectl` uses.
pub fn from_json(value: &Value) -> String {
    let mut yaml = String::new();
    write_block(value, 0, &mut yaml);
    yaml.push('\n');
    yaml
}

/// Appends `value` at the current position, indenting subsequent lines by `indent`.
fn write_block(value: &Value, indent: usize, yaml: &mut String) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (index, (name, value)) in fields.iter().enumerate() {
                if index > 0 {
                    write_newline(indent, yaml);
                }
                yaml.push_str(&inline_scalar(name));
                yaml.push(':');
                match value {
                    Value::Object(fields) if !fields.is_empty() => write_newline(indent + 2, yaml),
                    Value::Array(items) if !items.is_empty() => {
                        write_newline(indent, yaml);
                        write_block(value, indent, yaml);
                        continue;
                    }
                    _ => yaml.push(' '),
                }
                write_block(value, indent + 2, yaml);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    write_newline(indent, yaml);
                }
                yaml.push_str("- ");
                write_block(item, indent + 2, yaml);
            }
        }
        Value::String(text) if fits_literal_block(text) => {
            yaml.push_str(if text.ends_with('\n') { "|" } else { "|-" });
            for text in text.lines() {
                // An empty line needs no indentation.
                write_newline(if text.is_empty() { 0 } else { indent }, yaml);
                yaml.push_str(text);
            }
        }
        Value::String(text) => yaml.push_str(&inline_scalar(text)),
        other => yaml.push_str(&other.to_string()),
    }
}

fn write_newline(indent: usize, yaml: &mut String) {
    yaml.push('\n');
    yaml.extend(std::iter::repeat_n(' ', indent));
}

/// Whether `text` is multi-line and round-trips through a literal block scalar.
fn fits_literal_block(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && text.chars().all(|c| c == '\n' || (' '..='~').contains(&c) || c.is_alphanumeric())
}

/// Formats a single-line scalar: plain if unambiguous, otherwise JSON-quoted.
fn inline_scalar(text: &str) -> String {
    let has_safe_start = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/');
    let is_safe =
        |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | '@' | '+' | '=' | '(' | ')');
    if has_safe_start && text.chars().all(is_safe) && matches!(resolve_plain_scalar(text), Ok(None)) {
        return text.to_owned();
    }
    let mut quoted = String::new();
    for character in Value::from(text).to_string().chars() {
        if needs_yaml_escape(character) {
            quoted.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            quoted.push(character);
        }
    }
    quoted
}

/// Whether YAML forbids a character that JSON permits, or reads it as a line break.
fn needs_yaml_escape(character: char) -> bool {
    matches!(character, '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}')
}
