//! Parses multi-document YAML into Kubernetes objects, and charges each step to the account beforehand.

use crate::{Error, Result};
use apimachinery::parse;
use controller_runtime::{CallBudget, Reservation};
use saphyr_parser::{Event, Parser};
use serde::de::IgnoredAny;
use serde_json::Value;
use std::collections::BTreeMap;

const MAX_OBJECTS: usize = 256;

/// Returns the objects in order, and the charge for them. Skips empty documents and expands lists.
pub(crate) async fn parse(text: &str, budget: &CallBudget) -> Result<(Vec<Value>, Reservation)> {
    // Concatenated Windows files have a byte order mark at the start of each part.
    let text = text.replace("\r\n", "\n").replace('\r', "\n").replace("\n\u{feff}", "\n");
    let mut reservation = budget.reservation();
    let (mut objects, mut preceding_lines) = (Vec::new(), 0);
    for (index, document) in split(text.trim_start_matches('\u{feff}')).into_iter().enumerate() {
        let mut parsed = parse_document(document.to_owned(), budget, &mut reservation).await?;
        if parsed.is_err() {
            // Parse again with padding, so that line numbers count from the start of the manifest.
            parsed = parse_document("\n".repeat(preceding_lines) + document, budget, &mut reservation).await?;
        }
        preceding_lines += document.lines().count();
        objects.extend(parsed.map_err(|reason| Error::invalid(format!("document {}: {reason}", index + 1)))?);
        if objects.len() > MAX_OBJECTS || index >= 2 * MAX_OBJECTS {
            return Err(Error::invalid(format!("a manifest can have at most {MAX_OBJECTS} objects; split it")));
        }
    }
    if objects.is_empty() {
        return Err(Error::invalid("the manifest contains no objects"));
    }
    Ok((objects, reservation))
}

/// Splits before each `---` line and after each `...` line. YAML forbids these markers inside scalars.
fn split(text: &str) -> Vec<&str> {
    let (mut documents, mut start, mut offset, mut after_end_marker) = (Vec::new(), 0, 0, false);
    for line in text.split_inclusive('\n') {
        let first_word = line.split(char::is_whitespace).next();
        if offset > start && (after_end_marker || first_word == Some("---")) {
            documents.push(&text[start..offset]);
            start = offset;
        }
        after_end_marker = first_word == Some("...");
        offset += line.len();
    }
    documents.push(&text[start..]);
    documents
}

/// Adds the charge for the document's objects to `objects`. The inner error is a mistake in the document.
async fn parse_document(
    document: String,
    budget: &CallBudget,
    objects: &mut Reservation,
) -> Result<Result<Vec<Value>, String>> {
    let mut conversion = budget.reservation();
    conversion.add_yaml(document.as_bytes()).await?;
    let json = match budget.compute(move || to_json(document)).await {
        Ok(json) => json,
        Err(reason) => return Ok(Err(reason)),
    };
    objects.add_json(json.as_bytes()).await?;
    Ok(budget.compute(move || decode_objects(&json)).await)
}

fn to_json(document: String) -> Result<String, String> {
    // The YAML parser would silently stop after the first of several JSON objects.
    let first = serde_json::Deserializer::from_str(&document).into_iter::<BTreeMap<String, IgnoredAny>>().next();
    if matches!(first, Some(Ok(_))) { Ok(document) } else { yaml_to_json(&document) }
}

fn decode_objects(json: &str) -> Result<Vec<Value>, String> {
    let (mut value, duplicates) = parse::value(json.as_bytes())?;
    if let Some(field) = duplicates.first() {
        return Err(format!("duplicate field {field:?}; separate objects with a line of ---"));
    }
    if value.is_null() {
        return Ok(Vec::new());
    }
    if value["kind"] == "Config" && value["apiVersion"] == "v1" {
        return Err("this is a kubeconfig, not a manifest".to_owned());
    }
    let is_list = value["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
    let objects = match value.get_mut("items") {
        Some(Value::Array(items)) if is_list => std::mem::take(items),
        _ => vec![value],
    };
    if objects.iter().all(|object| object["apiVersion"].is_string() && object["kind"].is_string()) {
        Ok(objects)
    } else {
        Err("expected a Kubernetes object with apiVersion and kind".to_owned())
    }
}

/// Converts one YAML document, and rejects any content after its end, which the converter would ignore.
fn yaml_to_json(document: &str) -> Result<String, String> {
    let hint = if document.contains("{{") { "; if this is a template, render it first" } else { "" };
    let json = parse::yaml::to_json(document.as_bytes()).map_err(|reason| reason + hint)?;
    let mut has_ended = false;
    for event in Parser::new_from_str(document) {
        let line = match event {
            Ok((Event::DocumentStart(_), span)) if has_ended => span.start.line(),
            Err(error) => error.marker().line(),
            Ok((event, _)) => {
                has_ended |= matches!(event, Event::DocumentEnd);
                continue;
            }
        };
        return Err(format!("line {line}: unexpected content after the object; check the indentation"));
    }
    Ok(json)
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn parse_text(text: &str) -> Result<Vec<Value>> {
        Ok(parse(text, &CallBudget::unlimited()).await?.0)
    }

    #[tokio::test]
    async fn documents_and_lists_are_expanded_in_order() {
        let text = "\u{feff}# comment\n---\r\napiVersion: v1\nkind: A\ntext: |\n  ---\n--- # empty\n\
                    --- {kind: List, items: [{apiVersion: v1, kind: B}]}\n...\n{\"apiVersion\": \"v1\", \"kind\": \"C\"}";
        let objects = parse_text(text).await.unwrap();
        assert_eq!(objects.iter().map(|object| &object["kind"]).collect::<Vec<_>>(), ["A", "B", "C"]);
        assert_eq!(objects[0]["text"], "---\n");
    }

    #[tokio::test]
    async fn byte_order_marks_and_line_endings_drop_no_object() {
        for separator in ["---\n", "---\n\u{feff}", "\u{feff}---\n"] {
            for line_ending in ["\n", "\r\n", "\r"] {
                let text = ["apiVersion: v1\nkind: A\n"; 3].join(separator).replace('\n', line_ending);
                assert_eq!(parse_text(&text).await.unwrap().len(), 3, "{text:?}");
            }
        }
    }

    #[tokio::test]
    async fn errors_name_the_document_and_the_cause() {
        let object = "apiVersion: v1\nkind: A\n";
        for (text, expected) in [
            ("# comment".to_owned(), "contains no objects"),
            (format!("{object}---\n- 1"), "document 2: expected a Kubernetes object"),
            (format!("{object}\u{feff}{object}"), "duplicate field"),
            (format!("{object}---\n  apiVersion: v1\n  kind: B\ndata: x"), "document 2: line 6: unexpected content"),
            ("apiVersion: v1\nkind: Config".to_owned(), "is a kubeconfig"),
            ("name: {{ .Name }}".to_owned(), "render it first"),
            (object.repeat(2), "duplicate field"),
            (r#"{"apiVersion": "v1", "kind": "A"}"#.repeat(2), "document 1: invalid character"),
            (format!("{object}---\n").repeat(MAX_OBJECTS + 1), "at most 256 objects"),
        ] {
            let message = parse_text(&text).await.unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
