//! Defaults, validation and table columns for PersistentVolumeClaim.

use crate::builtin::common::columns::{age_column, name_column, string_column, wide_only};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{resource_quantity, validate_positive};
use crate::builtin::common::value::{
    ensure_object, is_empty, is_set, object_field_mut, remove_field, set_default_str, set_field, str_field,
};
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::builtin::groups::core::template::validate_label_selector;
use crate::builtin::groups::core::volume::{
    display_phase, format_access_modes, format_storage, or_unset, storage_class_name, validate_access_modes,
    validate_class_name,
};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

pub(crate) const CLAIM: Rules =
    Rules { default: Some(default_claim), prepare: Some(prepare), validate: Some(validate) };

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Status", "Whether the claim is bound.", |object, _| display_phase(object).into()),
        string_column("Volume", "The volume that the claim is bound to.", |object, _| {
            str_field(&object["spec"], "volumeName").into()
        }),
        string_column("Capacity", "Capacity of the bound volume.", |object, _| {
            if_bound(object, format_storage(&object["status"], "capacity"))
        }),
        string_column("Access Modes", "Access modes of the bound volume.", |object, _| {
            if_bound(object, format_access_modes(&object["status"]))
        }),
        string_column("StorageClass", "The class of the claim.", |object, _| storage_class_name(object).into()),
        string_column("VolumeAttributesClass", "The class of the volume's attributes.", |object, _| {
            or_unset(&object["spec"]["volumeAttributesClassName"])
        }),
        age_column(),
        wide_only(string_column("VolumeMode", "Whether the volume has a file system.", |object, _| {
            or_unset(&object["spec"]["volumeMode"])
        })),
    ]
}

/// Returns an empty cell if the claim is unbound.
fn if_bound(claim: &Value, cell: String) -> Value {
    if is_empty(&claim["spec"], "volumeName") { "".into() } else { cell.into() }
}

fn default_claim(claim: &mut Value) {
    if let Some(spec) = object_field_mut(claim, "spec") {
        default_spec(spec);
    }
}

/// Defaults the spec of a claim or claim template.
pub(crate) fn default_spec(spec: &mut Value) {
    set_default_str(spec, "volumeMode", "Filesystem");
    if let Some(resources) = object_field_mut(spec, "resources") {
        canonicalize_quantities(resources, "requests");
        canonicalize_quantities(resources, "limits");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"phase": "Pending"}));
    }
    let Some(spec) = object_field_mut(new, "spec") else {
        return;
    };
    let has_data_source = |spec: &Value| is_set(spec, "dataSource") || is_set(spec, "dataSourceRef");
    let had_no_data_source = !old.is_some_and(|old| has_data_source(&old["spec"]));
    if had_no_data_source && !is_set(spec, "dataSourceRef") && !is_known_source(&spec["dataSource"]) {
        remove_field(spec, "dataSource");
    }
    // Keep `dataSource` and `dataSourceRef` in sync. `dataSource` cannot express a namespace.
    if is_set(spec, "dataSource") && !is_set(spec, "dataSourceRef") {
        let source = spec["dataSource"].clone();
        set_field(spec, "dataSourceRef", source);
    } else if is_set(spec, "dataSourceRef")
        && !is_set(spec, "dataSource")
        && is_empty(&spec["dataSourceRef"], "namespace")
    {
        let mut source = spec["dataSourceRef"].clone();
        remove_field(&mut source, "namespace");
        set_field(spec, "dataSource", source);
    }
}

/// Whether `dataSource` supports this kind. Other kinds are dropped for backward compatibility.
fn is_known_source(source: &Value) -> bool {
    matches!(
        (str_field(source, "apiGroup"), str_field(source, "kind")),
        ("", "PersistentVolumeClaim") | ("snapshot.storage.k8s.io", "VolumeSnapshot")
    )
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_spec(&mut errors, &new["spec"], "spec");
    if let Some(old) = old {
        validate_update(&mut errors, new, old);
    }
    errors.finish()
}

/// Checks the spec of a claim at `path`.
pub(crate) fn validate_spec(errors: &mut Errors, spec: &Value, path: &str) {
    validate_access_modes(errors, spec, path, "at least 1 access mode is required");
    if is_set(spec, "selector") {
        validate_label_selector(errors, &spec["selector"], &format!("{path}.selector"));
    }
    let field = format!("{path}.resources[storage]");
    match resource_quantity(&spec["resources"], "requests", "storage") {
        None => errors.required(&field, ""),
        Some(amount) => {
            validate_positive(errors, &field, amount);
        }
    }
    validate_class_name(errors, spec, "storageClassName", path);
    validate_class_name(errors, spec, "volumeAttributesClassName", path);
    for field in ["dataSource", "dataSourceRef"] {
        if is_set(spec, field) {
            validate_data_source(errors, &spec[field], &format!("{path}.{field}"));
        }
    }
    let (source, source_ref) = (&spec["dataSource"], &spec["dataSourceRef"]);
    if source.is_object() && source_ref.is_object() {
        let field = format!("{path}.dataSource");
        if !is_empty(source_ref, "namespace") {
            errors.invalid(path, field, "may not be specified when dataSourceRef.namespace is specified");
        } else if ["apiGroup", "kind", "name"].iter().any(|key| str_field(source, key) != str_field(source_ref, key)) {
            errors.invalid(path, field, "must match dataSourceRef");
        }
    }
}

fn validate_data_source(errors: &mut Errors, source: &Value, path: &str) {
    for key in ["name", "kind"] {
        if is_empty(source, key) {
            errors.required(&format!("{path}.{key}"), "");
        }
    }
    let (group, kind) = (str_field(source, "apiGroup"), str_field(source, "kind"));
    if group.is_empty() && kind != "PersistentVolumeClaim" {
        errors.invalid(path, kind, "must be 'PersistentVolumeClaim' when referencing the default apiGroup");
    } else if !group.is_empty() {
        errors.add_messages(&format!("{path}.apiGroup"), group, dns1123_subdomain(group));
    }
    let namespace = str_field(source, "namespace");
    if !namespace.is_empty() {
        errors.add_messages(&format!("{path}.namespace"), namespace, dns1123_label(namespace));
    }
}

/// The spec is immutable, except that `volumeName` and `storageClassName` can be set once, and a bound claim can change
/// its size and VolumeAttributesClass.
fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let is_bound = str_field(&new["status"], "phase") == "Bound";
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    let immutable_part = |spec: &Value| {
        let mut spec = spec.clone();
        if is_empty(old_spec, "volumeName") {
            remove_field(&mut spec, "volumeName");
        }
        if !is_set(old_spec, "storageClassName") {
            remove_field(&mut spec, "storageClassName");
        }
        if is_bound {
            remove_field(&mut spec, "volumeAttributesClassName");
            if let Some(requests) = object_field_mut(&mut spec, "resources").and_then(|r| ensure_object(r, "requests"))
            {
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
    let size = |claim: &Value| resource_quantity(&claim["spec"]["resources"], "requests", "storage");
    if let (Some(size), Some(old_size)) = (size(new), size(old))
        && size < old_size
        && resource_quantity(&old["status"], "capacity", "storage").is_some_and(|capacity| size <= capacity)
    {
        // After a failed expansion the request may be lowered, but must stay above the current capacity.
        errors.forbidden("spec.resources.requests.storage", "field can not be less than status.capacity");
    }
    errors.check_immutable("volumeMode", new_spec, old_spec, "volumeMode");
    let field = "spec.volumeAttributesClassName";
    if is_set(old_spec, "volumeAttributesClassName") {
        if !is_set(new_spec, "volumeAttributesClassName") {
            errors.forbidden(field, "update from non-nil value to nil is forbidden");
        } else if is_empty(new_spec, "volumeAttributesClassName") && !is_empty(old_spec, "volumeAttributesClassName") {
            errors.forbidden(field, "update from non-nil value to an empty string is forbidden");
        }
    }
}
