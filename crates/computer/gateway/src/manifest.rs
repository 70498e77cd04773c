//! Parses multi-document YAML into Kubernetes objects.

use crate::{Error, Result};
use apimachinery::parse;
use serde_json::Value;

const MAX_OBJECTS: usize = 256;

/// Returns the objects in order. Skips empty documents and expands lists.
pub(crate) fn parse(text: &str) -> Result<Vec<Value>> {
    let mut objects = Vec::new();
    for (index, document) in split(text.trim_start_matches('\u{feff}')).into_iter().enumerate() {
        let parsed = parse_document(document);
        objects.extend(parsed.map_err(|reason| Error::invalid(format!("document {}: {reason}", index + 1)))?);
        if objects.len() > MAX_OBJECTS || index >= 2 * MAX_OBJECTS {
            return Err(Error::invalid(format!("a manifest can have at most {MAX_OBJECTS} objects; split it")));
        }
    }
    if objects.is_empty() { Err(Error::invalid("the manifest contains no objects")) } else { Ok(objects) }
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

fn parse_document(document: &str) -> Result<Vec<Value>, String> {
    // The YAML parser would silently stop after the first of several JSON objects.
    let mut json_values = serde_json::Deserializer::from_str(document).into_iter::<serde_json::Map<String, Value>>();
    let (mut value, duplicates) = match json_values.next() {
        Some(Ok(_)) => parse::value(document.as_bytes())?,
        _ => parse::value(parse::yaml::to_json(document.as_bytes())?.as_bytes())?,
    };
    if let Some(field) = duplicates.first() {
        return Err(format!("duplicate field {field:?}; separate objects with a line of ---"));
    }
    if value.is_null() {
        return Ok(Vec::new());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_expanded_in_order() {
        let text = "\u{feff}# comment\n---\r\napiVersion: v1\nkind: A\ntext: |\n  ---\n--- # empty\n\
                    --- {kind: List, items: [{apiVersion: v1, kind: B}]}\n...\n{\"apiVersion\": \"v1\", \"kind\": \"C\"}";
        let objects = parse(text).unwrap();
        assert_eq!(objects.iter().map(|object| &object["kind"]).collect::<Vec<_>>(), ["A", "B", "C"]);
        assert_eq!(objects[0]["text"], "---\n");
    }

    #[test]
    fn invalid_manifests_are_explained() {
        let object = "apiVersion: v1\nkind: A\n";
        for (text, expected) in [
            ("# comment".to_owned(), "contains no objects"),
            (format!("{object}---\n- 1"), "document 2: expected a Kubernetes object"),
            (object.repeat(2), "duplicate field"),
            (r#"{"apiVersion": "v1", "kind": "A"}"#.repeat(2), "document 1: invalid character"),
            (format!("{object}---\n").repeat(MAX_OBJECTS + 1), "at most 256 objects"),
        ] {
            let message = parse(&text).unwrap_err().message;
            assert!(message.contains(expected), "{message}");
        }
    }
}
