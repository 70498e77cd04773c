//! CustomResourceDefinitions: the kind's own rules, and the kinds that its objects bring.
//!
//! A cluster's own kinds become [`ResourceDefinition`](crate::definition::ResourceDefinition)s like every
//! other, so nothing is served in a way of its own.

mod brought;
mod check;
mod formats;
mod names;
mod structural;
#[cfg(test)]
mod tests;
mod versions;

pub use brought::{Brought, Conversion, Version, brought};
pub use names::accept_names;
pub use versions::version_priority;

pub(super) use formats::warnings;

use super::conditions::has_condition;
use super::value::text;
use crate::definition::Rules;
use serde_json::{Map, Value, json};

/// API group of the kind.
pub const GROUP: &str = "apiextensions.k8s.io";
/// Plural of the kind.
pub const PLURAL: &str = "customresourcedefinitions";
/// Holds a definition until its objects are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Rules of the kind itself.
pub(super) const RULES: Rules = Rules { default: Some(default), prepare: Some(prepare), validate: Some(check::check) };

/// Whether the kinds of a definition are there to be used.
#[must_use]
pub fn is_established(definition: &Value) -> bool {
    has_condition(definition, "Established")
}

fn default(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if let Some(names) = spec.get_mut("names").and_then(Value::as_object_mut) {
        let kind = names.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
        if !kind.is_empty() {
            fill(names, "singular", kind.to_lowercase());
            fill(names, "listKind", format!("{kind}List"));
        }
    }
    let conversion = spec.entry("conversion").or_insert_with(|| json!({"strategy": "None"}));
    if let Some(service) = conversion.pointer_mut("/webhook/clientConfig/service").and_then(Value::as_object_mut) {
        service.entry("port").or_insert_with(|| 443.into());
    }
}

fn fill(fields: &mut Map<String, Value>, key: &str, value: String) {
    if fields.get(key).and_then(Value::as_str).unwrap_or_default().is_empty() {
        fields.insert(key.to_owned(), value.into());
    }
}

/// The server says which names are accepted and which versions were ever kept.
fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        new["status"] = json!({"acceptedNames": {"kind": "", "plural": ""}, "conditions": [], "storedVersions": []});
    }
    // Also when someone wrote it without: its objects would outlive it.
    if new["metadata"]["deletionTimestamp"].is_null() {
        let finalizers = &mut new["metadata"]["finalizers"];
        match finalizers.as_array_mut() {
            Some(known) if known.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER) => {}
            Some(known) => known.push(CLEANUP_FINALIZER.into()),
            None => *finalizers = json!([CLEANUP_FINALIZER]),
        }
    }
    let versions = new["spec"]["versions"].as_array();
    let kept = versions.into_iter().flatten().find(|version| version["storage"] == true);
    let Some(kept) = kept.map(|version| text(version, "name").to_owned()) else { return };
    let status = &mut new["status"];
    if !status.is_object() {
        *status = json!({});
    }
    match status["storedVersions"].as_array_mut() {
        Some(stored) if stored.iter().any(|version| *version == kept) => {}
        Some(stored) => stored.push(kept.into()),
        None => status["storedVersions"] = json!([kept]),
    }
}
