//! Defaults, validation and table columns for PersistentVolume, and helpers shared with claims.

mod source;

use crate::builtin::admission::classes::STORAGE_CLASS_ANNOTATION;
use crate::builtin::common::columns::{age_column, name_column, string_column, wide_only};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::node_selector;
use crate::builtin::common::quantities::{resource_quantities, resource_quantity, validate_positive};
use crate::builtin::common::value::{
    ensure_object, field_equals, is_empty, is_set, list_field, object_field_mut, remove_field, set_default,
    set_default_str, set_field, str_field,
};
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::dns1123_subdomain;
use serde_json::{Value, json};
use source::SOURCES;

pub(crate) const VOLUME: Rules =
    Rules { default: Some(default_volume), prepare: Some(prepare), validate: Some(validate) };

const ACCESS_MODES: [(&str, &str); 4] =
    [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Capacity", "Capacity of the volume.", |object, _| {
            format_storage(&object["spec"], "capacity").into()
        }),
        string_column("Access Modes", "Access modes of the volume.", |object, _| {
            format_access_modes(&object["spec"]).into()
        }),
        string_column("Reclaim Policy", "How the volume is reclaimed after its claim is deleted.", |object, _| {
            str_field(&object["spec"], "persistentVolumeReclaimPolicy").into()
        }),
        string_column("Status", "Whether the volume is bound.", |object, _| display_phase(object).into()),
        string_column("Claim", "The claim that the volume is bound to.", |object, _| {
            let claim = &object["spec"]["claimRef"];
            if claim.is_object() {
                format!("{}/{}", str_field(claim, "namespace"), str_field(claim, "name")).into()
            } else {
                "".into()
            }
        }),
        string_column("StorageClass", "The class of the volume.", |object, _| storage_class_name(object).into()),
        string_column("VolumeAttributesClass", "The class of the volume's attributes.", |object, _| {
            or_unset(&object["spec"]["volumeAttributesClassName"])
        }),
        string_column("Reason", "Why the volume failed.", |object, _| str_field(&object["status"], "reason").into()),
        age_column(),
        wide_only(string_column("VolumeMode", "Whether the volume has a file system.", |object, _| {
            or_unset(&object["spec"]["volumeMode"])
        })),
    ]
}

/// Returns the string value, or `<unset>`.
pub(crate) fn or_unset(value: &Value) -> Value {
    value.as_str().unwrap_or("<unset>").into()
}

/// Formats the `storage` quantity of a resource list, defaulting to `0`.
pub(crate) fn format_storage(object: &Value, field: &str) -> String {
    resource_quantity(object, field, "storage").map_or_else(|| "0".to_owned(), |amount| amount.to_string())
}

/// Abbreviates access modes, such as `RWO,ROX`.
pub(crate) fn format_access_modes(object: &Value) -> String {
    let modes = list_field(object, "accessModes");
    let abbreviated = ACCESS_MODES
        .iter()
        .filter(|(mode, _)| modes.iter().any(|requested| requested == mode))
        .map(|(_, abbreviation)| *abbreviation);
    abbreviated.collect::<Vec<_>>().join(",")
}

/// The phase of a volume or claim; one that is being deleted is terminating.
pub(crate) fn display_phase(object: &Value) -> &str {
    if is_set(&object["metadata"], "deletionTimestamp") { "Terminating" } else { str_field(&object["status"], "phase") }
}

/// The storage class of a volume or claim.
pub(crate) fn storage_class_name(object: &Value) -> &str {
    let from_annotation = str_field(&object["metadata"]["annotations"], STORAGE_CLASS_ANNOTATION);
    if from_annotation.is_empty() { str_field(&object["spec"], "storageClassName") } else { from_annotation }
}

fn default_volume(volume: &mut Value) {
    let Some(spec) = object_field_mut(volume, "spec") else {
        return;
    };
    set_default_str(spec, "persistentVolumeReclaimPolicy", "Retain");
    set_default_str(spec, "volumeMode", "Filesystem");
    canonicalize_quantities(spec, "capacity");
    if let Some(host_path) = object_field_mut(spec, "hostPath") {
        set_default(host_path, "type", "");
    }
    if let Some(iscsi) = object_field_mut(spec, "iscsi") {
        set_default(iscsi, "lun", 0);
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        let created_at = new["metadata"]["creationTimestamp"].clone();
        set_field(new, "status", json!({"phase": "Pending"}));
        if let Some(status) = ensure_object(new, "status").filter(|_| !created_at.is_null()) {
            status.insert("lastPhaseTransitionTime".into(), created_at);
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    validate_access_modes(&mut errors, spec, "spec", "");
    if is_empty(spec, "capacity") {
        errors.required("spec.capacity", "");
    } else if resource_quantity(spec, "capacity", "storage").is_none()
        || spec["capacity"].as_object().is_some_and(|capacity| capacity.len() > 1)
    {
        errors.unsupported("spec.capacity", &spec["capacity"].to_string(), &["storage"]);
    }
    for (name, amount) in resource_quantities(spec, "capacity") {
        validate_positive(&mut errors, &format!("spec.capacity[{name}]"), amount);
    }
    if is_set(spec, "nodeAffinity") {
        let required = &spec["nodeAffinity"]["required"];
        if required.is_object() {
            node_selector::validate(&mut errors, required, "spec.nodeAffinity.required");
        } else {
            errors.required("spec.nodeAffinity.required", "must specify required node constraints");
        }
    }
    source::validate(&mut errors, spec);
    validate_class_name(&mut errors, spec, "storageClassName", "spec");
    if is_set(spec, "volumeAttributesClassName") {
        if is_empty(spec, "volumeAttributesClassName") {
            errors.required("spec.volumeAttributesClassName", "an empty string is disallowed");
        }
        validate_class_name(&mut errors, spec, "volumeAttributesClassName", "spec");
        if !is_set(spec, "csi") {
            errors.required("spec.csi", "has to be specified when using volumeAttributesClassName");
        }
    }
    if let Some(old) = old {
        validate_update(&mut errors, spec, &old["spec"]);
    }
    errors.finish()
}

/// Checks the access modes of a volume or claim.
pub(crate) fn validate_access_modes(errors: &mut Errors, spec: &Value, path: &str, missing_message: &str) {
    let path = format!("{path}.accessModes");
    let modes = list_field(spec, "accessModes");
    if modes.is_empty() {
        errors.required(&path, missing_message);
    }
    let is_known = |mode: &str| ACCESS_MODES.iter().any(|(name, _)| *name == mode);
    let (mut has_once_pod_mode, mut has_other_mode) = (false, false);
    for mode in modes.iter().filter_map(Value::as_str) {
        if !is_known(mode) {
            let supported = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
            errors.unsupported(&path, mode, &supported);
        }
        has_once_pod_mode |= mode == "ReadWriteOncePod";
        has_other_mode |= mode != "ReadWriteOncePod" && is_known(mode);
    }
    if has_once_pod_mode && has_other_mode {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Checks the name of a class, if there is one.
pub(crate) fn validate_class_name(errors: &mut Errors, spec: &Value, field: &str, path: &str) {
    let name = str_field(spec, field);
    if !name.is_empty() {
        errors.add_messages(&format!("{path}.{field}"), name, dns1123_subdomain(name));
    }
}

fn validate_update(errors: &mut Errors, new: &Value, old: &Value) {
    let sources_of = |spec: &Value| {
        let mut source = SOURCES.map(|source| spec.get(source).cloned().unwrap_or_default());
        // `controllerExpandSecretRef` may be added after creation.
        if old["csi"].is_object() && !is_set(&old["csi"], "controllerExpandSecretRef") {
            source.iter_mut().for_each(|source| remove_field(source, "controllerExpandSecretRef"));
        }
        source
    };
    if sources_of(new) != sources_of(old) {
        let detail = "spec.persistentvolumesource is immutable after creation";
        errors.forbidden("spec.persistentvolumesource", detail);
    }
    errors.check_immutable("volumeMode", new, old, "volumeMode");
    if is_set(old, "nodeAffinity") && !field_equals(new, old, "nodeAffinity") {
        let detail = "field is immutable, except for updating from beta label to GA";
        errors.invalid("nodeAffinity", new["nodeAffinity"].clone(), detail);
    }
    if is_set(old, "volumeAttributesClassName") && !is_set(new, "volumeAttributesClassName") {
        errors.forbidden("spec.volumeAttributesClassName", "update from non-nil value to nil is forbidden");
    }
}
