//! Helpers for inspecting Pod specs and formatting violations.

use crate::builtin::common::value::{bool_field, list_field, str_field};
use crate::builtin::groups::core::template;
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::BTreeSet;

/// A failed Pod security check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) reason: String,
    /// The offending fields and the required values.
    pub(super) detail: String,
}

impl Violation {
    pub(super) fn new(reason: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { reason: reason.into(), detail: detail.into() }
    }
}

/// Returns the metadata and spec of a Pod or of a workload's Pod template.
pub(super) fn pod_metadata_and_spec<'a>(kind: &GroupResource, object: &'a Value) -> Option<(&'a Value, &'a Value)> {
    let (_, template) = template::locate(kind, object);
    template.is_object().then(|| (&template["metadata"], &template["spec"]))
}

/// Iterates over all containers in reporting order.
pub(super) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|field| list_field(spec, field))
}

pub(super) fn security_context(owner: &Value) -> &Value {
    &owner["securityContext"]
}

/// Returns the names of the containers that match a predicate.
pub(super) fn containers_where<'a>(spec: &'a Value, predicate: impl Fn(&'a Value) -> bool) -> Vec<&'a str> {
    containers(spec).filter(|container| predicate(container)).map(|container| str_field(container, "name")).collect()
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn describe_containers(containers: &[&str]) -> String {
    format!("{} {}", pluralize("container", containers.len()), join_quoted(containers))
}

pub(super) fn join_quoted(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words.into_iter().map(|word| format!("\"{}\"", word.as_ref())).collect::<Vec<_>>().join(", ")
}

/// Pluralizes `word` unless `count` is 1.
pub(super) fn pluralize(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Describes the security contexts that match a predicate, such as `pod and container "a"`. Returns `None` if none
/// match.
pub(super) fn describe_contexts(spec: &Value, predicate: impl Fn(&Value) -> bool) -> Option<String> {
    let containers = containers_where(spec, |container| predicate(security_context(container)));
    let mut descriptions: Vec<String> =
        predicate(security_context(spec)).then(|| "pod".to_owned()).into_iter().collect();
    if !containers.is_empty() {
        descriptions.push(describe_containers(&containers));
    }
    (!descriptions.is_empty()).then(|| descriptions.join(" and "))
}

/// Collects the disallowed values of a field from all security contexts.
pub(super) fn forbidden_values<'a>(
    spec: &'a Value,
    read_field: impl Fn(&'a Value) -> Option<&'a str>,
    is_allowed: impl Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let contexts = std::iter::once(spec).chain(containers(spec)).map(security_context);
    contexts.filter_map(read_field).filter(|value| !is_allowed(value)).collect()
}

/// Whether the Pod runs on Windows, where some checks do not apply.
pub(super) fn is_for_windows(spec: &Value) -> bool {
    str_field(&spec["os"], "name") == "windows"
}

pub(super) fn is_true(context: &Value, field: &str) -> bool {
    bool_field(context, field)
}
