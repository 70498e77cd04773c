//! PersistentVolumeClaims.

use crate::builtin::common::columns::{age, name, string, wide};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{amount, positive};
use crate::builtin::common::value::{default_text, existing, is_empty, is_set, object, remove, set, text};
use crate::builtin::groups::core::pod::defaults::canonical_quantities;
use crate::builtin::groups::core::template::label_selector;
use crate::builtin::groups::core::volume::{access, access_modes, class, class_name, or_unset, phase, storage};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

pub(crate) const CLAIM: Rules =
    Rules { default: Some(default_claim), prepare: Some(prepare), validate: Some(validate) };

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Status", "Whether the claim is bound.", |o, _| phase(o).into()),
        string("Volume", "The volume that the claim is bound to.", |o, _| text(&o["spec"], "volumeName").into()),
        string("Capacity", "Capacity of the bound volume.", |o, _| if_bound(o, storage(&o["status"], "capacity"))),
        string("Access Modes", "Access modes of the bound volume.", |o, _| if_bound(o, access_modes(&o["status"]))),
        string("StorageClass", "The class of the claim.", |o, _| class(o).into()),
        string("VolumeAttributesClass", "The class of the volume's attributes.", |o, _| {
            or_unset(&o["spec"]["volumeAttributesClassName"])
        }),
        age(),
        wide(string("VolumeMode", "Whether the volume has a file system.", |o, _| or_unset(&o["spec"]["volumeMode"]))),
    ]
}

/// Returns an empty cell if the claim is unbound.
fn if_bound(claim: &Value, cell: String) -> Value {
    if is_empty(&claim["spec"], "volumeName") { "".into() } else { cell.into() }
}

fn default_claim(claim: &mut Value) {
    if let Some(spec) = existing(claim, "spec") {
        default_spec(spec);
    }
}

/// Defaults the spec of a claim or claim template.
pub(crate) fn default_spec(spec: &mut Value) {
    default_text(spec, "volumeMode", "Filesystem");
    if let Some(resources) = existing(spec, "resources") {
        canonical_quantities(resources, "requests");
        canonical_quantities(resources, "limits");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"phase": "Pending"}));
    }
    let Some(spec) = existing(new, "spec") else {
        return;
    };
    let names_source = |spec: &Value| is_set(spec, "dataSource") || is_set(spec, "dataSourceRef");
    let is_new = !old.is_some_and(|old| names_source(&old["spec"]));
    if is_new && !is_set(spec, "dataSourceRef") && !is_known_source(&spec["dataSource"]) {
        remove(spec, "dataSource");
    }
    // Keep `dataSource` and `dataSourceRef` in sync. `dataSource` cannot express a namespace.
    if is_set(spec, "dataSource") && !is_set(spec, "dataSourceRef") {
        let source = spec["dataSource"].clone();
        set(spec, "dataSourceRef", source);
    } else if is_set(spec, "dataSourceRef")
        && !is_set(spec, "dataSource")
        && is_empty(&spec["dataSourceRef"], "namespace")
    {
        let mut source = spec["dataSourceRef"].clone();
        remove(&mut source, "namespace");
        set(spec, "dataSource", source);
    }
}

/// Whether `dataSource` supports this kind. Other kinds are dropped for backward compatibility.
fn is_known_source(source: &Value) -> bool {
    matches!(
        (text(source, "apiGroup"), text(source, "kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    )
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    spec(&mut errors, &new["spec"], "spec");
    if let Some(old) = old {
        update(&mut errors, new, old);
    }
    errors.finish()
}

/// Checks the spec of a claim at `path`.
pub(crate) fn spec(errors: &mut Errors, spec: &Value, path: &str) {
    access(errors, spec, path, "at least 1 access mode is required");
    if is_set(spec, "selector") {
        label_selector(errors, &spec["selector"], &format!("{path}.selector"));
    }
    let field = format!("{path}.resources[storage]");
    match amount(&spec["resources"], "requests", "storage") {
        None => errors.required(&field, ""),
        Some(amount) => {
            positive(errors, &field, amount);
        }
    }
    class_name(errors, spec, "storageClassName", path);
    class_name(errors, spec, "volumeAttributesClassName", path);
    for field in ["dataSource", "dataSourceRef"] {
        if is_set(spec, field) {
            data_source(errors, &spec[field], &format!("{path}.{field}"));
        }
    }
    let (source, reference) = (&spec["dataSource"], &spec["dataSourceRef"]);
    if source.is_object() && reference.is_object() {
        let field = format!("{path}.dataSource");
        if !is_empty(reference, "namespace") {
            errors.invalid(path, field, "may not be specified when dataSourceRef.namespace is specified");
        } else if ["apiGroup", "kind", "name"].iter().any(|part| text(source, part) != text(reference, part)) {
            errors.invalid(path, field, "must match dataSourceRef");
        }
    }
}

fn data_source(errors: &mut Errors, source: &Value, path: &str) {
    for part in ["name", "kind"] {
        if is_empty(source, part) {
            errors.required(&format!("{path}.{part}"), "");
        }
    }
    let (group, kind) = (text(source, "apiGroup"), text(source, "kind"));
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        errors.invalid(path, kind, "must be 'PersistentVolumeClaim' when referencing the default apiGroup");
    } else if !group.is_empty() {
        errors.each_invalid(&format!("{path}.apiGroup"), group, dns1123_subdomain(group));
    }
    let namespace = text(source, "namespace");
    if !namespace.is_empty() {
        errors.each_invalid(&format!("{path}.namespace"), namespace, dns1123_label(namespace));
    }
}

/// The spec is immutable, except that `volumeName` and `storageClassName` can be set once, and a bound claim can change
/// its size and VolumeAttributesClass.
fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let bound = text(&new["status"], "phase") == "Bound";
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    let immutable_part = |spec: &Value| {
        let mut spec = spec.clone();
        if is_empty(old_spec, "volumeName") {
            remove(&mut spec, "volumeName");
        }
        if !is_set(old_spec, "storageClassName") {
            remove(&mut spec, "storageClassName");
        }
        if bound {
            remove(&mut spec, "volumeAttributesClassName");
            if let Some(requests) = existing(&mut spec, "resources").and_then(|r| object(r, "requests")) {
                requests.remove("storage");
            }
        }
        if let Some(fields) = spec.as_object_mut() {
            fields.retain(|_, value| !value.is_null());
        }
        spec
    };
    if immutable_part(new_spec) != immutable_part(old_spec) {
        errors.forbidden(
            "spec",
            "spec is immutable after creation except resources.requests and volumeAttributesClassName for bound claims",
        );
    }
    let size = |claim: &Value| amount(&claim["spec"]["resources"], "requests", "storage");
    if let (Some(size), Some(before)) = (size(new), size(old))
        && size < before
        && amount(&old["status"], "capacity", "storage").is_some_and(|capacity| size <= capacity)
    {
        // After a failed expansion the request may be lowered, but must stay above the current capacity.
        errors.forbidden("spec.resources.requests.storage", "field can not be less than status.capacity");
    }
    errors.immutable("volumeMode", new_spec, old_spec, "volumeMode");
    let field = "spec.volumeAttributesClassName";
    if is_set(old_spec, "volumeAttributesClassName") {
        if !is_set(new_spec, "volumeAttributesClassName") {
            errors.forbidden(field, "update from non-nil value to nil is forbidden");
        } else if is_empty(new_spec, "volumeAttributesClassName") && !is_empty(old_spec, "volumeAttributesClassName") {
            errors.forbidden(field, "update from non-nil value to an empty string is forbidden");
        }
    }
}
