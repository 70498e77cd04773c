//! Validation of a Pod's volumes.

use super::container::{validate_field_path, validate_resource_field_ref};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::config_key_errors;
use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, str_field};
use crate::builtin::groups::core::volume_claim;
use crate::quantity::Quantity;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::Value;
use std::collections::HashMap;

/// Volumes by name, and whether each may be a block device.
pub(super) type Volumes = HashMap<String, bool>;

/// Checks volumes at `path` and returns them.
pub(super) fn validate(errors: &mut Errors, volumes: &[Value], path: &str) -> Volumes {
    let mut by_name = Volumes::new();
    for (i, volume) in volumes.iter().enumerate() {
        let path = format!("{path}[{i}]");
        let name = str_field(volume, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if by_name.contains_key(name) {
            errors.duplicate(&format!("{path}.name"), name);
        } else {
            let supports_block_mode = is_set(volume, "persistentVolumeClaim") || is_set(volume, "ephemeral");
            by_name.insert(name.to_owned(), supports_block_mode);
            errors.add_messages(&format!("{path}.name"), name, dns1123_label(name));
        }
        validate_source(errors, volume, &path);
    }
    by_name
}

fn validate_source(errors: &mut Errors, volume: &Value, path: &str) {
    let sources = volume.as_object().into_iter().flatten().filter(|(key, value)| *key != "name" && !value.is_null());
    for (i, (source_type, source)) in sources.enumerate() {
        let path = format!("{path}.{source_type}");
        if i > 0 {
            errors.forbidden(&path, "may not specify more than 1 volume type");
            continue;
        }
        match source_type.as_str() {
            "hostPath" => {
                let file_path = str_field(source, "path");
                if file_path.is_empty() {
                    errors.required(&format!("{path}.path"), "");
                } else if file_path.split('/').any(|part| part == "..") {
                    errors.invalid(&format!("{path}.path"), file_path, "must not contain '..'");
                }
            }
            "secret" => {
                require_field(errors, source, "secretName", &path);
                validate_file_mode(errors, source, "defaultMode", &path);
                validate_key_to_path_items(errors, source, &path);
            }
            "configMap" => {
                require_field(errors, source, "name", &path);
                validate_file_mode(errors, source, "defaultMode", &path);
                validate_key_to_path_items(errors, source, &path);
            }
            "downwardAPI" => {
                validate_file_mode(errors, source, "defaultMode", &path);
                validate_downward_api(errors, source, &path);
            }
            "nfs" => {
                require_field(errors, source, "server", &path);
                require_field(errors, source, "path", &path);
                let file_path = str_field(source, "path");
                if !file_path.starts_with('/') {
                    errors.invalid(&format!("{path}.path"), file_path, "must be an absolute path");
                }
            }
            "image" => {
                let (policy, supported) = (str_field(source, "pullPolicy"), ["Always", "IfNotPresent", "Never"]);
                if !policy.is_empty() && !supported.contains(&policy) {
                    errors.unsupported(&format!("{path}.pullPolicy"), policy, &supported);
                }
            }
            "csi" => validate_csi(errors, source, &path),
            "ephemeral" => {
                let (claim, path) = (&source["volumeClaimTemplate"], format!("{path}.volumeClaimTemplate"));
                if claim.is_object() {
                    volume_claim::validate_spec(errors, &claim["spec"], &format!("{path}.spec"));
                } else {
                    errors.required(&path, "");
                }
            }
            "projected" => validate_projected(errors, source, &path),
            "persistentVolumeClaim" => require_field(errors, source, "claimName", &path),
            "emptyDir" => {
                let size_limit =
                    source.get("sizeLimit").filter(|size_limit| !size_limit.is_null()).map(Quantity::from_value);
                if size_limit.is_some_and(|size_limit| size_limit.is_ok_and(Quantity::is_negative)) {
                    let detail = "SizeLimit field must be a valid resource quantity";
                    errors.forbidden(&format!("{path}.sizeLimit"), detail);
                }
            }
            _ => {}
        }
    }
}

/// Validates downward API items. Upstream omits the item index from errors.
fn validate_downward_api(errors: &mut Errors, source: &Value, path: &str) {
    const FIELDS: &[&str] =
        &["metadata.annotations", "metadata.labels", "metadata.name", "metadata.namespace", "metadata.uid"];
    for item in list_field(source, "items") {
        require_field(errors, item, "path", path);
        validate_projected_path(errors, str_field(item, "path"), &format!("{path}.path"));
        let (field_ref, resource_ref) = (&item["fieldRef"], &item["resourceFieldRef"]);
        if field_ref.is_object() {
            validate_field_path(
                errors,
                str_field(field_ref, "fieldPath"),
                &format!("{path}.fieldRef.fieldPath"),
                FIELDS,
            );
            if resource_ref.is_object() {
                errors.invalid(path, "resource", "fieldRef and resourceFieldRef can not be specified simultaneously");
            }
        } else if !resource_ref.is_object() {
            errors.required(path, "one of fieldRef and resourceFieldRef is required");
        } else if is_empty(resource_ref, "containerName") {
            errors.required(&format!("{path}.resourceFieldRef.containerName"), "");
        } else {
            validate_resource_field_ref(errors, resource_ref, &format!("{path}.resourceFieldRef"));
        }
        validate_file_mode(errors, item, "mode", path);
    }
}

fn validate_csi(errors: &mut Errors, source: &Value, path: &str) {
    const MAX_DRIVER_NAME_BYTES: usize = 63;
    let (name, field) = (str_field(source, "driver"), format!("{path}.driver"));
    require_field(errors, source, "driver", path);
    if name.len() > MAX_DRIVER_NAME_BYTES {
        errors.too_long(&field, MAX_DRIVER_NAME_BYTES);
    }
    errors.add_messages(&field, name, dns1123_subdomain(&name.to_lowercase()));
    if is_set(source, "nodePublishSecretRef") {
        require_field(errors, &source["nodePublishSecretRef"], "name", &format!("{path}.nodePublishSecretRef"));
    }
}

fn validate_projected(errors: &mut Errors, source: &Value, path: &str) {
    validate_file_mode(errors, source, "defaultMode", path);
    for (i, projection) in list_field(source, "sources").iter().enumerate() {
        let path = format!("{path}.sources[{i}]");
        for source_type in ["secret", "configMap"] {
            if let Some(source) = projection.get(source_type).filter(|source| source.is_object()) {
                let path = format!("{path}.{source_type}");
                require_field(errors, source, "name", &path);
                validate_key_to_path_items(errors, source, &path);
            }
        }
        validate_downward_api(errors, &projection["downwardAPI"], &format!("{path}.downwardAPI"));
        if let Some(token) = projection.get("serviceAccountToken").filter(|token| token.is_object()) {
            let path = format!("{path}.serviceAccountToken");
            if int_field(token, "expirationSeconds").is_some_and(|seconds| seconds < 600) {
                let detail = "may not specify a duration less than 10 minutes";
                errors.invalid(&format!("{path}.expirationSeconds"), token["expirationSeconds"].clone(), detail);
            }
            require_field(errors, token, "path", &path);
        }
    }
}

fn validate_key_to_path_items(errors: &mut Errors, source: &Value, path: &str) {
    for (i, item) in list_field(source, "items").iter().enumerate() {
        let path = format!("{path}.items[{i}]");
        let key = str_field(item, "key");
        if key.is_empty() {
            errors.required(&format!("{path}.key"), "");
        } else {
            errors.add_messages(&format!("{path}.key"), key, config_key_errors(key));
        }
        require_field(errors, item, "path", &path);
        validate_projected_path(errors, str_field(item, "path"), &format!("{path}.path"));
        validate_file_mode(errors, item, "mode", &path);
    }
}

/// Requires a relative path without `..` segments.
pub(super) fn validate_relative_path(errors: &mut Errors, file_path: &str, field: &str) {
    if file_path.starts_with('/') {
        errors.invalid(field, file_path, "must be a relative path");
    } else if file_path.split('/').any(|part| part == "..") {
        errors.invalid(field, file_path, "must not contain '..'");
    }
}

/// Like `validate_relative_path`, and also rejects the `..` prefix, which the kubelet reserves for atomic updates.
fn validate_projected_path(errors: &mut Errors, file_path: &str, field: &str) {
    validate_relative_path(errors, file_path, field);
    if file_path.starts_with("..") && !file_path.split('/').any(|part| part == "..") {
        errors.invalid(field, file_path, "must not start with '..'");
    }
}

fn validate_file_mode(errors: &mut Errors, source: &Value, key: &str, path: &str) {
    if let Some(mode) = int_field(source, key).filter(|mode| !(0..=0o777).contains(mode)) {
        let detail = "must be a number between 0 and 0777 (octal), both inclusive";
        errors.invalid(&format!("{path}.{key}"), mode, detail);
    }
}

fn require_field(errors: &mut Errors, source: &Value, key: &str, path: &str) {
    if str_field(source, key).is_empty() {
        errors.required(&format!("{path}.{key}"), "");
    }
}
