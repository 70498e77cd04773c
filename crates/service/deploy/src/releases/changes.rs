//! Names the differences between two releases. No name contains the value of a variable.

use crate::objects::{ARGUMENT_KEY_PREFIX, annotation, find_container, has_url, persistent_mounts};
use crate::{elements, text};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const MAX_CHANGES: usize = 16;
const MAX_CHANGE_CHARS: usize = 128;
/// The fields of the app's container that have a name of their own.
const FIELDS: [(&str, &str); 6] = [
    ("image", "image"),
    ("command", "command"),
    ("args", "command"),
    ("ports", "port"),
    ("resources", "resources"),
    ("readinessProbe", "health check"),
];
const ANNOTATIONS: [(&str, &str); 3] = [
    (crate::command::RELEASE_COMMAND_ANNOTATION, "release command"),
    (node_api::apps::START_AFTER_ANNOTATION, "dependencies"),
    (node_api::apps::ALIASES_ANNOTATION, "aliases"),
];

/// Compares two Pod templates. The name of the Secret that a variable reads differs between releases, and is ignored.
pub(crate) fn between(before: &Value, after: &Value) -> Vec<String> {
    let old = find_container(&before["spec"]["containers"]);
    let new = find_container(&after["spec"]["containers"]);
    let changed_fields = FIELDS.iter().filter(|(field, _)| old[field] != new[field]);
    let mut changes: Vec<String> = changed_fields.map(|(_, name)| (*name).to_owned()).collect();
    changes.extend(differences(&variables(old), &variables(new)));
    changes.extend(differences(&volumes(before), &volumes(after)));
    let changed_annotations = ANNOTATIONS.iter().filter(|(key, _)| annotation(before, key) != annotation(after, key));
    changes.extend(changed_annotations.map(|(_, name)| (*name).to_owned()));
    if has_url(before) != has_url(after) {
        changes.push("URL".to_owned());
    }
    changes
}

/// Names a key of an app's Secret. That of a file has the form `.KIND-NAME-HASH`.
pub(crate) fn describe_key(key: &str) -> String {
    if key.starts_with(ARGUMENT_KEY_PREFIX) {
        return crate::objects::arguments::describe_key(key).to_owned();
    }
    let file = key.strip_prefix('.').and_then(|key| key.split_once('-')?.1.rsplit_once('-'));
    file.map_or_else(|| format!("secret {key}"), |(name, _)| format!("file {name}"))
}

/// Removes repeated names, and applies the limits.
pub(crate) fn shorten(mut changes: Vec<String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    changes.retain(|change| seen.insert(change.clone()));
    if changes.len() > MAX_CHANGES {
        let omitted = changes.split_off(MAX_CHANGES - 1).len();
        changes.push(format!("{omitted} more"));
    }
    changes.iter().map(|change| change.chars().take(MAX_CHANGE_CHARS).collect()).collect()
}

fn variables(container: &Value) -> BTreeMap<String, &str> {
    let mut variables = BTreeMap::new();
    for variable in elements(&container["env"]) {
        if text(&variable["name"]).starts_with(node_api::apps::ARGUMENT_VARIABLE_PREFIX) {
            continue;
        }
        let kind = if variable["valueFrom"]["secretKeyRef"].is_object() { "secret" } else { "variable" };
        variables.insert(format!("{kind} {}", text(&variable["name"])), text(&variable["value"]));
    }
    variables
}

fn volumes(template: &Value) -> BTreeMap<String, &str> {
    persistent_mounts(&template["spec"]).map(|(path, claim)| (format!("volume {path}"), claim)).collect()
}

fn differences(old: &BTreeMap<String, &str>, new: &BTreeMap<String, &str>) -> BTreeSet<String> {
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}
