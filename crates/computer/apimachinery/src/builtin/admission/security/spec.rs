//! Helpers for inspecting Pod specs and formatting violations.

use crate::builtin::common::value::{flag, list, text};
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
pub(super) fn pod_parts<'a>(kind: &GroupResource, object: &'a Value) -> Option<(&'a Value, &'a Value)> {
    let (_, template) = template::locate(kind, object);
    template.is_object().then(|| (&template["metadata"], &template["spec"]))
}

/// Iterates over all containers in reporting order.
pub(super) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|field| list(spec, field))
}

pub(super) fn context(owner: &Value) -> &Value {
    &owner["securityContext"]
}

/// Returns the names of the containers that match a predicate.
pub(super) fn containers_where<'a>(spec: &'a Value, predicate: impl Fn(&'a Value) -> bool) -> Vec<&'a str> {
    containers(spec).filter(|container| predicate(container)).map(|container| text(container, "name")).collect()
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn describe_containers(containers: &[&str]) -> String {
    format!("{} {}", plural("container", containers.len()), quoted(containers))
}

pub(super) fn quoted(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words.into_iter().map(|word| format!("\"{}\"", word.as_ref())).collect::<Vec<_>>().join(", ")
}

/// Pluralizes `word` unless `count` is 1.
pub(super) fn plural(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Describes the security contexts that match a predicate, such as `pod and container "a"`. Returns `None` if none
/// match.
pub(super) fn describe_contexts(spec: &Value, predicate: impl Fn(&Value) -> bool) -> Option<String> {
    let containers = containers_where(spec, |container| predicate(context(container)));
    let mut describe_contexts: Vec<String> = predicate(context(spec)).then(|| "pod".to_owned()).into_iter().collect();
    if !containers.is_empty() {
        describe_contexts.push(describe_containers(&containers));
    }
    (!describe_contexts.is_empty()).then(|| describe_contexts.join(" and "))
}

/// Collects the disallowed values of a field from all security contexts.
pub(super) fn forbidden_values<'a>(
    spec: &'a Value,
    word: impl Fn(&'a Value) -> Option<&'a str>,
    allowed: impl Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let contexts = std::iter::once(spec).chain(containers(spec)).map(context);
    contexts.filter_map(word).filter(|word| !allowed(word)).collect()
}

/// Whether the Pod runs on Windows, where some checks do not apply.
pub(super) fn is_for_windows(spec: &Value) -> bool {
    text(&spec["os"], "name") == "windows"
}

pub(super) fn is_true(context: &Value, field: &str) -> bool {
    flag(context, field)
}
