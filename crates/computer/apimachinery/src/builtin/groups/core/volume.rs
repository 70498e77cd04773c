//! Defaults, validation and table columns for PersistentVolume, and helpers shared with claims.

mod source;

use crate::builtin::admission::classes::CLASS_ANNOTATION;
use crate::builtin::common::columns::{age, name, string, wide};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::node_selector;
use crate::builtin::common::quantities::{amount, amounts, positive};
use crate::builtin::common::value::{
    default, default_text, existing, is_empty, is_set, list, object, remove, same, set, text,
};
use crate::builtin::groups::core::pod::defaults::canonical_quantities;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::dns1123_subdomain;
use serde_json::{Value, json};
use source::SOURCES;

pub(crate) const VOLUME: Rules =
    Rules { default: Some(default_volume), prepare: Some(prepare), validate: Some(validate) };

const MODES: [(&str, &str); 4] =
    [("ReadWriteOnce", "RWO"), ("ReadOnlyMany", "ROX"), ("ReadWriteMany", "RWX"), ("ReadWriteOncePod", "RWOP")];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Capacity", "Capacity of the volume.", |o, _| storage(&o["spec"], "capacity").into()),
        string("Access Modes", "Access modes of the volume.", |o, _| access_modes(&o["spec"]).into()),
        string("Reclaim Policy", "How the volume is reclaimed after its claim is deleted.", |o, _| {
            text(&o["spec"], "persistentVolumeReclaimPolicy").into()
        }),
        string("Status", "Whether the volume is bound.", |o, _| phase(o).into()),
        string("Claim", "The claim that the volume is bound to.", |o, _| {
            let claim = &o["spec"]["claimRef"];
            if claim.is_object() {
                format!("{}/{}", text(claim, "namespace"), text(claim, "name")).into()
            } else {
                "".into()
            }
        }),
        string("StorageClass", "The class of the volume.", |o, _| class(o).into()),
        string("VolumeAttributesClass", "The class of the volume's attributes.", |o, _| {
            or_unset(&o["spec"]["volumeAttributesClassName"])
        }),
        string("Reason", "Why the volume failed.", |o, _| text(&o["status"], "reason").into()),
        age(),
        wide(string("VolumeMode", "Whether the volume has a file system.", |o, _| or_unset(&o["spec"]["volumeMode"]))),
    ]
}

/// Returns the string value, or `<unset>`.
pub(crate) fn or_unset(value: &Value) -> Value {
    value.as_str().unwrap_or("<unset>").into()
}

/// Formats the `storage` quantity of a resource list, defaulting to `0`.
pub(crate) fn storage(object: &Value, field: &str) -> String {
    amount(object, field, "storage").map_or_else(|| "0".to_owned(), |amount| amount.to_string())
}

/// Abbreviates access modes, such as `RWO,ROX`.
pub(crate) fn access_modes(object: &Value) -> String {
    let modes = list(object, "accessModes");
    let short = MODES.iter().filter(|(mode, _)| modes.iter().any(|given| given == mode)).map(|(_, short)| *short);
    short.collect::<Vec<_>>().join(",")
}

/// The phase of a volume or claim; one that is being deleted is terminating.
pub(crate) fn phase(object: &Value) -> &str {
    if is_set(&object["metadata"], "deletionTimestamp") { "Terminating" } else { text(&object["status"], "phase") }
}

/// The storage class of a volume or claim.
pub(crate) fn class(object: &Value) -> &str {
    let annotated = text(&object["metadata"]["annotations"], CLASS_ANNOTATION);
    if annotated.is_empty() { text(&object["spec"], "storageClassName") } else { annotated }
}

fn default_volume(volume: &mut Value) {
    let Some(spec) = existing(volume, "spec") else {
        return;
    };
    default_text(spec, "persistentVolumeReclaimPolicy", "Retain");
    default_text(spec, "volumeMode", "Filesystem");
    canonical_quantities(spec, "capacity");
    if let Some(path) = existing(spec, "hostPath") {
        default(path, "type", "");
    }
    if let Some(target) = existing(spec, "iscsi") {
        default(target, "lun", 0);
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        let since = new["metadata"]["creationTimestamp"].clone();
        set(new, "status", json!({"phase": "Pending"}));
        if let Some(status) = object(new, "status").filter(|_| !since.is_null()) {
            status.insert("lastPhaseTransitionTime".into(), since);
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    access(&mut errors, spec, "spec", "");
    if is_empty(spec, "capacity") {
        errors.required("spec.capacity", "");
    } else if amount(spec, "capacity", "storage").is_none()
        || spec["capacity"].as_object().is_some_and(|all| all.len() > 1)
    {
        errors.unsupported("spec.capacity", &spec["capacity"].to_string(), &["storage"]);
    }
    for (name, amount) in amounts(spec, "capacity") {
        positive(&mut errors, &format!("spec.capacity[{name}]"), amount);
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
    class_name(&mut errors, spec, "storageClassName", "spec");
    if is_set(spec, "volumeAttributesClassName") {
        if is_empty(spec, "volumeAttributesClassName") {
            errors.required("spec.volumeAttributesClassName", "an empty string is disallowed");
        }
        class_name(&mut errors, spec, "volumeAttributesClassName", "spec");
        if !is_set(spec, "csi") {
            errors.required("spec.csi", "has to be specified when using volumeAttributesClassName");
        }
    }
    if let Some(old) = old {
        update(&mut errors, spec, &old["spec"]);
    }
    errors.finish()
}

/// Checks the access modes of a volume or claim.
pub(crate) fn access(errors: &mut Errors, spec: &Value, path: &str, when_missing: &str) {
    let path = format!("{path}.accessModes");
    let modes = list(spec, "accessModes");
    if modes.is_empty() {
        errors.required(&path, when_missing);
    }
    let known = |mode: &str| MODES.iter().any(|(known, _)| *known == mode);
    let (mut single_pod, mut other_mode) = (false, false);
    for mode in modes.iter().filter_map(Value::as_str) {
        if !known(mode) {
            let supported = ["ReadOnlyMany", "ReadWriteMany", "ReadWriteOnce", "ReadWriteOncePod"];
            errors.unsupported(&path, mode, &supported);
        }
        single_pod |= mode == "ReadWriteOncePod";
        other_mode |= mode != "ReadWriteOncePod" && known(mode);
    }
    if single_pod && other_mode {
        errors.forbidden(&path, "may not use ReadWriteOncePod with other access modes");
    }
}

/// Checks the name of a class, if there is one.
pub(crate) fn class_name(errors: &mut Errors, spec: &Value, field: &str, path: &str) {
    let name = text(spec, field);
    if !name.is_empty() {
        errors.each_invalid(&format!("{path}.{field}"), name, dns1123_subdomain(name));
    }
}

fn update(errors: &mut Errors, new: &Value, old: &Value) {
    let sources_of = |spec: &Value| {
        let mut source = SOURCES.map(|source| spec.get(source).cloned().unwrap_or_default());
        // `controllerExpandSecretRef` may be added after creation.
        if old["csi"].is_object() && !is_set(&old["csi"], "controllerExpandSecretRef") {
            source.iter_mut().for_each(|source| remove(source, "controllerExpandSecretRef"));
        }
        source
    };
    if sources_of(new) != sources_of(old) {
        let detail = "spec.persistentvolumesource is immutable after creation";
        errors.forbidden("spec.persistentvolumesource", detail);
    }
    errors.immutable("volumeMode", new, old, "volumeMode");
    if is_set(old, "nodeAffinity") && !same(new, old, "nodeAffinity") {
        let detail = "field is immutable, except for updating from beta label to GA";
        errors.invalid("nodeAffinity", new["nodeAffinity"].clone(), detail);
    }
    if is_set(old, "volumeAttributesClassName") && !is_set(new, "volumeAttributesClassName") {
        errors.forbidden("spec.volumeAttributesClassName", "update from non-nil value to nil is forbidden");
    }
}
