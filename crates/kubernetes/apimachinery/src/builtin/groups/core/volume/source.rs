//! Validates the volume source of a PersistentVolume.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{bool_field, int_field, is_empty, is_set, list_field, str_field};
use crate::builtin::groups::storage::csi::validate_driver_name;
use regex::Regex;
use serde_json::Value;
use std::sync::LazyLock;

/// The volume source fields, in validation order.
pub(super) const SOURCES: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];
/// CSI secret references, each of which requires a name and a namespace.
const CSI_SECRETS: [&str; 4] =
    ["controllerPublishSecretRef", "controllerExpandSecretRef", "nodePublishSecretRef", "nodeExpandSecretRef"];

/// Names of iSCSI's initiators and targets: `iqn.2001-04.com.example:disks`, `eui.…`, `naa.…`.
static ISCSI_NAME: LazyLock<Regex> = LazyLock::new(|| {
    let pattern = r"^(iqn\.[0-9]{4}-[0-9]{2}\.[0-9A-Za-z.-]+:[^,;*&$|\s]+|eui\.[0-9A-Za-z]{16}|naa\.[0-9A-Za-z]{32})$";
    Regex::new(pattern).expect("the expression is a constant")
});

/// Requires exactly one source and validates it.
pub(super) fn validate(errors: &mut Errors, spec: &Value) {
    let mut populated = SOURCES.into_iter().filter(|source| is_set(spec, source));
    let Some(source_type) = populated.next() else {
        errors.required("spec", "must specify a volume type");
        return;
    };
    for other in populated {
        errors.forbidden(&format!("spec.{other}"), "may not specify more than 1 volume type");
    }
    let source = &spec[source_type];
    let required_fields: &[&str] = match source_type {
        "awsElasticBlockStore" | "cinder" | "portworxVolume" => &["volumeID"],
        "azureFile" => &["secretName", "shareName"],
        "cephfs" => &["monitors"],
        "flexVolume" => &["driver"],
        "glusterfs" => &["endpoints", "path"],
        "hostPath" | "local" => &["path"],
        "iscsi" => &["targetPortal", "iqn"],
        "nfs" => &["server", "path"],
        "rbd" => &["monitors", "image"],
        "vsphereVolume" => &["volumePath"],
        _ => &[],
    };
    for field in required_fields.iter().filter(|field| is_empty(source, field)) {
        errors.required(&format!("spec.{source_type}.{field}"), "");
    }
    match source_type {
        "azureFile" if is_set(source, "secretNamespace") && is_empty(source, "secretNamespace") => {
            errors.required("spec.azureFile.secretNamespace", "");
        }
        "csi" => validate_csi(errors, source),
        "fc" => validate_fibre_channel(errors, source),
        "iscsi" => validate_iscsi(errors, source),
        "hostPath" | "local" | "nfs" => validate_path(errors, spec, source_type),
        _ => {}
    }
}

fn validate_path(errors: &mut Errors, spec: &Value, source_type: &str) {
    let path = str_field(&spec[source_type], "path");
    if source_type != "nfs" && path.split('/').any(|field| field == "..") {
        errors.invalid(&format!("spec.{source_type}.path"), path, "must not contain '..'");
    }
    if source_type == "nfs" && !path.is_empty() && !path.starts_with('/') {
        errors.invalid("spec.nfs.path", path, "must be an absolute path");
    }
    if source_type == "local" && !is_set(spec, "nodeAffinity") {
        errors.required("spec.nodeAffinity", "Local volume requires node affinity");
    }
    let is_root = !path.is_empty() && path.bytes().all(|byte| byte == b'/');
    if source_type == "hostPath" && is_root && str_field(spec, "persistentVolumeReclaimPolicy") == "Recycle" {
        let detail = "may not be 'recycle' for a hostPath mount of '/'";
        errors.forbidden("spec.persistentVolumeReclaimPolicy", detail);
    }
}

fn validate_csi(errors: &mut Errors, source: &Value) {
    validate_driver_name(errors, str_field(source, "driver"), "spec.csi.driver");
    if is_empty(source, "volumeHandle") {
        errors.required("spec.csi.volumeHandle", "");
    }
    for secret in CSI_SECRETS.into_iter().filter(|secret| is_set(source, secret)) {
        for field in ["name", "namespace"].iter().filter(|field| is_empty(&source[secret], field)) {
            errors.required(&format!("spec.csi.{secret}.{field}"), "");
        }
    }
}

fn validate_fibre_channel(errors: &mut Errors, source: &Value) {
    let (targets, field) = (list_field(source, "targetWWNs"), "spec.fc.targetWWNs");
    match (targets.is_empty(), is_empty(source, "wwids")) {
        (true, true) => errors.required(field, "must specify either targetWWNs or wwids, but not both"),
        (true, false) => {}
        (false, false) => {
            errors.invalid(field, targets.to_vec(), "targetWWNs and wwids can not be specified simultaneously");
        }
        (false, true) if !is_set(source, "lun") => {
            errors.required("spec.fc.lun", "lun is required if targetWWNs is specified");
        }
        (false, true) => validate_lun(errors, source, "spec.fc.lun"),
    }
}

fn validate_iscsi(errors: &mut Errors, source: &Value) {
    for (name, field) in [("iqn", "spec.iscsi.iqn"), ("initiatorName", "spec.iscsi.initiatorname")] {
        let name = str_field(source, name);
        if !name.is_empty() && !ISCSI_NAME.is_match(name) {
            errors.invalid(field, name, "must be valid format");
        }
    }
    validate_lun(errors, source, "spec.iscsi.lun");
    if is_set(source, "secretRef") {
        if is_empty(&source["secretRef"], "name") {
            errors.required("spec.iscsi.secretRef.name", "");
        }
    } else if bool_field(source, "chapAuthDiscovery") || bool_field(source, "chapAuthSession") {
        errors.required("spec.iscsi.secretRef", "");
    }
}

/// Validates a logical unit number.
fn validate_lun(errors: &mut Errors, source: &Value, field: &str) {
    if let Some(number) = int_field(source, "lun").filter(|number| !(0..=255).contains(number)) {
        errors.invalid(field, number, "must be between 0 and 255, inclusive");
    }
}
