//! `apiextensions.k8s.io/v1`: CustomResourceDefinition (CRD).
//!
//! Each CRD version becomes a [`ResourceDefinition`](crate::definition::ResourceDefinition), so custom resources are
//! served by the same handlers as built-in kinds.

mod check;
mod formats;
mod names;
mod resources;
mod structural;
#[cfg(test)]
mod tests;
mod versions;

pub use names::accept_names;
pub use resources::{Conversion, CrdVersions, Version, crd_versions};
pub use versions::version_priority;

pub(crate) use check::validate_accepted_names;
pub(crate) use formats::warnings;

use crate::builtin::common::columns::name_and_created_columns;
use crate::builtin::common::value::str_field;
use crate::builtin::conditions::has_condition;
use crate::builtin::kind::Kind;
use crate::definition::Rules;
use crate::definition::Scope::Cluster;
use serde_json::{Map, Value, json};

/// API group of the kind.
pub const GROUP: &str = "apiextensions.k8s.io";
/// Plural of the kind.
pub const PLURAL: &str = "customresourcedefinitions";
/// Blocks deletion of a CRD until its custom resources are deleted.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// Rules of the kind itself.
const RULES: Rules = Rules { default: Some(default_crd), prepare: Some(prepare), validate: Some(check::validate_crd) };

pub(super) fn kinds() -> Vec<Kind> {
    let package = "io.k8s.apiextensions-apiserver.pkg.apis.apiextensions.v1";
    let (name, plural) = ("CustomResourceDefinition", "customresourcedefinitions");
    vec![
        Kind::in_package("apiextensions.k8s.io", package, name, plural, Cluster)
            .short_name("crd")
            .short_name("crds")
            .category("api-extensions")
            .status_subresource()
            .columns(name_and_created_columns())
            .rules(RULES),
    ]
}

/// Whether the CRD has the `Established` condition, so its resources are served.
pub fn is_established(crd: &Value) -> bool {
    has_condition(crd, "Established")
}

fn default_crd(object: &mut Value) {
    let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return };
    if let Some(names) = spec.get_mut("names").and_then(Value::as_object_mut) {
        let kind = names.get("kind").and_then(Value::as_str).unwrap_or_default().to_owned();
        if !kind.is_empty() {
            set_if_empty(names, "singular", kind.to_lowercase());
            set_if_empty(names, "listKind", format!("{kind}List"));
        }
    }
    let conversion = spec.entry("conversion").or_insert_with(|| json!({"strategy": "None"}));
    if let Some(service) = conversion.pointer_mut("/webhook/clientConfig/service").and_then(Value::as_object_mut) {
        service.entry("port").or_insert_with(|| 443.into());
    }
}

fn set_if_empty(fields: &mut Map<String, Value>, key: &str, value: String) {
    if fields.get(key).and_then(Value::as_str).unwrap_or_default().is_empty() {
        fields.insert(key.to_owned(), value.into());
    }
}

/// Initializes the status, adds the cleanup finalizer and records the storage version.
fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        new["status"] = json!({"acceptedNames": {"kind": "", "plural": ""}, "conditions": [], "storedVersions": []});
    }
    // Restore the finalizer if an update omits it, or custom resources would outlive the CRD.
    if new["metadata"]["deletionTimestamp"].is_null() {
        let finalizers = &mut new["metadata"]["finalizers"];
        match finalizers.as_array_mut() {
            Some(existing) if existing.iter().any(|finalizer| finalizer == CLEANUP_FINALIZER) => {}
            Some(existing) => existing.push(CLEANUP_FINALIZER.into()),
            None => *finalizers = json!([CLEANUP_FINALIZER]),
        }
    }
    let versions = new["spec"]["versions"].as_array();
    let storage_version = versions.into_iter().flatten().find(|version| version["storage"] == true);
    let Some(storage_version) = storage_version.map(|version| str_field(version, "name").to_owned()) else { return };
    let status = &mut new["status"];
    if !status.is_object() {
        *status = json!({});
    }
    match status["storedVersions"].as_array_mut() {
        Some(stored) if stored.iter().any(|version| *version == storage_version) => {}
        Some(stored) => stored.push(storage_version.into()),
        None => status["storedVersions"] = json!([storage_version]),
    }
}
