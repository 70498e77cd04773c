//! JSON as YAML, for people and for readers of YAML 1.1 and 1.2: what one of them takes for something else is quoted.

use super::plain;
use serde_json::Value;

/// The document, as `kubectl` writes it.
#[must_use]
pub fn from_json(value: &Value) -> String {
    let mut yaml = String::new();
    block(value, 0, &mut yaml);
    yaml.push('\n');
    yaml
}

/// Writes a value that begins where the text ends; further lines are indented.
fn block(value: &Value, indent: usize, yaml: &mut String) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            for (place, (name, value)) in fields.iter().enumerate() {
                if place > 0 {
                    line(indent, yaml);
                }
                yaml.push_str(&word(name));
                yaml.push(':');
                match value {
                    Value::Object(fields) if !fields.is_empty() => line(indent + 2, yaml),
                    Value::Array(items) if !items.is_empty() => {
                        line(indent, yaml);
                        block(value, indent, yaml);
                        continue;
                    }
                    _ => yaml.push(' '),
                }
                block(value, indent + 2, yaml);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for (place, item) in items.iter().enumerate() {
                if place > 0 {
                    line(indent, yaml);
                }
                yaml.push_str("- ");
                block(item, indent + 2, yaml);
            }
        }
        Value::String(text) if is_literal(text) => {
            yaml.push_str(if text.ends_with('\n') { "|" } else { "|-" });
            for text in text.lines() {
                // An empty line needs no indentation.
                line(if text.is_empty() { 0 } else { indent }, yaml);
                yaml.push_str(text);
            }
        }
        Value::String(text) => yaml.push_str(&word(text)),
        other => yaml.push_str(&other.to_string()),
    }
}

fn line(indent: usize, yaml: &mut String) {
    yaml.push('\n');
    yaml.extend(std::iter::repeat_n(' ', indent));
}

/// Whether a text of several lines is one that a literal block holds unchanged.
fn is_literal(text: &str) -> bool {
    text.contains('\n')
        && !text.starts_with([' ', '\n'])
        && !text.ends_with("\n\n")
        && text.chars().all(|c| c == '\n' || (' '..='~').contains(&c) || c.is_alphanumeric())
}

/// A text in one line: as it is if everybody takes it for one, otherwise in quotes, in which YAML is as JSON.
fn word(text: &str) -> String {
    let begins = text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/');
    let usual = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.' | '/' | '@' | '+' | '=' | '(' | ')');
    if begins && text.chars().all(usual) && matches!(plain(text), Ok(None)) {
        return text.to_owned();
    }
    Value::from(text).to_string()
}
