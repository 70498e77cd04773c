//! Where the Pod is in an object, and how what it does wrong is told.

use crate::builtin::template;
use crate::builtin::value::{flag, list, text};
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::BTreeSet;

/// What a Pod does against the standards.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub(super) reason: String,
    /// Where, and what instead.
    pub(super) detail: String,
}

impl Violation {
    pub(super) fn new(reason: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { reason: reason.into(), detail: detail.into() }
    }
}

/// The metadata and the spec of the Pods that an object is or makes.
pub(super) fn pods_of<'a>(kind: &GroupResource, object: &'a Value) -> Option<(&'a Value, &'a Value)> {
    let (_, template) = template::of_object(kind, object);
    template.is_object().then(|| (&template["metadata"], &template["spec"]))
}

/// All containers of a Pod, in the order in which they are told of.
pub(super) fn containers(spec: &Value) -> impl Iterator<Item = &Value> {
    ["initContainers", "containers", "ephemeralContainers"].iter().flat_map(|field| list(spec, field))
}

pub(super) fn context(of: &Value) -> &Value {
    &of["securityContext"]
}

/// Names of the containers that are so.
pub(super) fn those<'a>(spec: &'a Value, is: impl Fn(&'a Value) -> bool) -> Vec<&'a str> {
    containers(spec).filter(|container| is(container)).map(|container| text(container, "name")).collect()
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn named(containers: &[&str]) -> String {
    format!("{} {}", plural("container", containers.len()), quoted(containers))
}

pub(super) fn quoted(words: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    words.into_iter().map(|word| format!("\"{}\"", word.as_ref())).collect::<Vec<_>>().join(", ")
}

/// The word, for as many.
pub(super) fn plural(word: &str, count: usize) -> String {
    if count == 1 { word.to_owned() } else { format!("{word}s") }
}

/// Who says something wrong, the Pod itself or containers: `pod and container "a"`. `None` when nobody.
pub(super) fn setters(spec: &Value, is: impl Fn(&Value) -> bool) -> Option<String> {
    let containers = those(spec, |container| is(context(container)));
    let mut setters: Vec<String> = is(context(spec)).then(|| "pod".to_owned()).into_iter().collect();
    if !containers.is_empty() {
        setters.push(named(&containers));
    }
    (!setters.is_empty()).then(|| setters.join(" and "))
}

/// What the Pod and its containers say in a field of their security contexts that may not be.
pub(super) fn wrong_words<'a>(
    spec: &'a Value,
    word: impl Fn(&'a Value) -> Option<&'a str>,
    allowed: impl Fn(&str) -> bool,
) -> BTreeSet<&'a str> {
    let contexts = std::iter::once(spec).chain(containers(spec)).map(context);
    contexts.filter_map(word).filter(|word| !allowed(word)).collect()
}

/// Whether a Pod is for Windows, where some controls mean nothing.
pub(super) fn is_for_windows(spec: &Value) -> bool {
    text(&spec["os"], "name") == "windows"
}

pub(super) fn says(context: &Value, field: &str) -> bool {
    flag(context, field)
}
