//! Validation of a Pod's volumes.

use super::container::{field_path, resource_field_ref};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::config_key;
use crate::builtin::common::value::{int, is_empty, is_set, list, text};
use crate::builtin::groups::core::volume_claim;
use crate::quantity::Quantity;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::Value;
use std::collections::HashMap;

/// Volumes by name, and whether each may be a block device.
pub(super) type Volumes = HashMap<String, bool>;

/// Checks volumes at `path` and returns them.
pub(super) fn validate(errors: &mut Errors, volumes: &[Value], path: &str) -> Volumes {
    let mut names = Volumes::new();
    for (i, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let name = text(volume, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if names.contains_key(name) {
            errors.duplicate(&format!("{path}.name"), name);
        } else {
            let is_device = is_set(volume, "persistentVolumeClaim") || is_set(volume, "ephemeral");
            names.insert(name.to_owned(), is_device);
            errors.each_invalid(&format!("{path}.name"), name, dns1123_label(name));
        }
        source(errors, volume, &path);
    }
    names
}

fn source(errors: &mut Errors, volume: &Value, path: &str) {
    let sources = volume.as_object().into_iter().flatten().filter(|(key, value)| *key != "name" && !value.is_null());
    for (i, (kind, source)) in sources.enumerate() {
        let path = format!("{path}.{kind}");
        if i > 0 {
            errors.forbidden(&path, "may not specify more than 1 volume type");
            continue;
        }
        match kind.as_str() {
            "hostPath" => {
                let target = text(source, "path");
                if target.is_empty() {
                    errors.required(&format!("{path}.path"), "");
                } else if target.split('/').any(|part| part == "..") {
                    errors.invalid(&format!("{path}.path"), target, "must not contain '..'");
                }
            }
            "secret" => {
                required(errors, source, "secretName", &path);
                mode(errors, source, "defaultMode", &path);
                items(errors, source, &path);
            }
            "configMap" => {
                required(errors, source, "name", &path);
                mode(errors, source, "defaultMode", &path);
                items(errors, source, &path);
            }
            "downwardAPI" => {
                mode(errors, source, "defaultMode", &path);
                downward(errors, source, &path);
            }
            "nfs" => {
                required(errors, source, "server", &path);
                required(errors, source, "path", &path);
                let target = text(source, "path");
                if !target.starts_with('/') {
                    errors.invalid(&format!("{path}.path"), target, "must be an absolute path");
                }
            }
            "csi" => driver(errors, source, &path),
            "ephemeral" => {
                let (claim, path) = (&source["volumeClaimTemplate"], format!("{path}.volumeClaimTemplate"));
                if claim.is_object() {
                    volume_claim::spec(errors, &claim["spec"], &format!("{path}.spec"));
                } else {
                    errors.required(&path, "");
                }
            }
            "projected" => projected(errors, source, &path),
            "persistentVolumeClaim" => required(errors, source, "claimName", &path),
            "emptyDir" => {
                let limit = source.get("sizeLimit").filter(|limit| !limit.is_null()).map(Quantity::from_value);
                if limit.is_some_and(|limit| limit.is_ok_and(Quantity::is_negative)) {
                    let detail = "SizeLimit field must be a valid resource quantity";
                    errors.forbidden(&format!("{path}.sizeLimit"), detail);
                }
            }
            _ => {}
        }
    }
}

/// Validates downward API items. Upstream omits the item index from errors.
fn downward(errors: &mut Errors, source: &Value, path: &str) {
    const FIELDS: &[&str] =
        &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
    for item in list(source, "items") {
        required(errors, item, "path", path);
        projected_path(errors, text(item, "path"), &format!("{path}.path"));
        let (field, amount) = (&item["fieldRef"], &item["resourceFieldRef"]);
        if field.is_object() {
            field_path(errors, text(field, "fieldPath"), &format!("{path}.fieldRef.fieldPath"), FIELDS);
            if amount.is_object() {
                errors.invalid(path, "resource", "fieldRef and resourceFieldRef can not be specified simultaneously");
            }
        } else if !amount.is_object() {
            errors.required(path, "one of fieldRef and resourceFieldRef is required");
        } else if is_empty(amount, "containerName") {
            errors.required(&format!("{path}.resourceFieldRef.containerName"), "");
        } else {
            resource_field_ref(errors, amount, &format!("{path}.resourceFieldRef"));
        }
        mode(errors, item, "mode", path);
    }
}

fn driver(errors: &mut Errors, source: &Value, path: &str) {
    const MAX: usize = 63;
    let (name, field) = (text(source, "driver"), format!("{path}.driver"));
    required(errors, source, "driver", path);
    if name.len() > MAX {
        errors.too_long(&field, MAX);
    }
    errors.each_invalid(&field, name, dns1123_subdomain(&name.to_lowercase()));
    if is_set(source, "nodePublishSecretRef") {
        required(errors, &source["nodePublishSecretRef"], "name", &format!("{path}.nodePublishSecretRef"));
    }
}

fn projected(errors: &mut Errors, source: &Value, path: &str) {
    mode(errors, source, "defaultMode", path);
    for (i, projection) in list(source, "sources").iter().enumerate() {
        let path = format!("{path}.sources[{i}]");
        for kind in ["secret", "configMap"] {
            if let Some(source) = projection.get(kind).filter(|source| source.is_object()) {
                let path = format!("{path}.{kind}");
                required(errors, source, "name", &path);
                items(errors, source, &path);
            }
        }
        downward(errors, &projection["downwardAPI"], &format!("{path}.downwardAPI"));
        if let Some(token) = projection.get("serviceAccountToken").filter(|token| token.is_object()) {
            let path = format!("{path}.serviceAccountToken");
            if int(token, "expirationSeconds").is_some_and(|seconds| seconds < 600) {
                let detail = "may not specify a duration less than 10 minutes";
                errors.invalid(&format!("{path}.expirationSeconds"), token["expirationSeconds"].clone(), detail);
            }
            required(errors, token, "path", &path);
        }
    }
}

fn items(errors: &mut Errors, source: &Value, path: &str) {
    for (i, item) in list(source, "items").iter().enumerate() {
        let path = format!("{path}.items[{i}]");
        let key = text(item, "key");
        if key.is_empty() {
            errors.required(&format!("{path}.key"), "");
        } else {
            errors.each_invalid(&format!("{path}.key"), key, config_key(key));
        }
        required(errors, item, "path", &path);
        projected_path(errors, text(item, "path"), &format!("{path}.path"));
        mode(errors, item, "mode", &path);
    }
}

/// Requires a relative path without `..` segments.
pub(super) fn relative_path(errors: &mut Errors, target: &str, field: &str) {
    if target.starts_with('/') {
        errors.invalid(field, target, "must be a relative path");
    } else if target.split('/').any(|part| part == "..") {
        errors.invalid(field, target, "must not contain '..'");
    }
}

/// Like `relative_path`, and also rejects the `..` prefix, which the kubelet reserves for atomic updates.
fn projected_path(errors: &mut Errors, target: &str, field: &str) {
    relative_path(errors, target, field);
    if target.starts_with("..") && !target.split('/').any(|part| part == "..") {
        errors.invalid(field, target, "must not start with '..'");
    }
}

fn mode(errors: &mut Errors, source: &Value, key: &str, path: &str) {
    if let Some(mode) = int(source, key).filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.invalid(&format!("{path}.{key}"), mode, detail);
    }
}

fn required(errors: &mut Errors, source: &Value, key: &str, path: &str) {
    if text(source, key).is_empty() {
        errors.required(&format!("{path}.{key}"), "");
    }
}
