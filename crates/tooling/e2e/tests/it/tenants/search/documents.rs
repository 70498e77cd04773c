//! The ways in which a text or a JSON value of a given size can be large.

use serde_json::{Value, json};

/// The nesting of the values that are repeated. It is within the limit of every parser.
const DEPTH: usize = 60;

/// Creates a value whose JSON has about `bytes` bytes, or fewer.
pub(super) type Shape = (&'static str, fn(usize) -> Value);

/// A string can be a name, or a document that the server parses.
pub(super) const TEXTS: &[Shape] = &[
    ("letters", |bytes| json!("a".repeat(bytes))),
    ("nested YAML", |bytes| json!(object(&format!("l: [{}]", repeat(&format!("{},", nested_yaml()), bytes))))),
    ("YAML aliases", |bytes| json!(aliases(bytes))),
    ("YAML documents", |bytes| json!(repeat(&format!("{}\n---\n", object("")), bytes * 9 / 10))),
];

pub(super) const VALUES: &[Shape] = &[
    ("strings", |bytes| (0..bytes / 10).map(|index| json!(format!("n{index:x}"))).collect()),
    ("keys", |bytes| (0..bytes / 14).map(|index| (format!("n{index:x}"), json!("a"))).collect()),
    ("objects", |bytes| json!(vec![json!({"a": 0}); bytes / 8])),
    ("objects in a key", |bytes| json!({"a": vec![json!({"a": 0}); bytes / 8]})),
];

fn repeat(text: &str, bytes: usize) -> String {
    text.repeat(bytes / text.len())
}

fn nested_yaml() -> String {
    format!("{}0{}", "{a: ".repeat(DEPTH), "}".repeat(DEPTH))
}

fn object(fields: &str) -> String {
    format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: grown}}\n{fields}")
}

/// Parsers limit the expansion of aliases relative to the document's size, so most of the document is a comment.
fn aliases(bytes: usize) -> String {
    let references = repeat("*n,", bytes / 50);
    object(&format!("n: &n {}\nl: [{references}]\n#{}", nested_yaml(), "a".repeat(bytes * 9 / 10)))
}
