//! Seccomp and AppArmor profiles of Pods and their containers.

use super::defaults::CONTAINER_LISTS;
use super::volumes::validate_relative_path;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    ensure_object, is_set, list_field, list_items_mut, map_entries, object_field_mut, str_field,
};
use serde_json::{Value, json};
use std::collections::HashSet;

/// Prefix of the legacy per-container AppArmor annotation.
const APP_ARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Checks the profiles of a security context at `path`.
pub(super) fn validate(errors: &mut Errors, context: &Value, path: &str) {
    for (field, label) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let Some(profile) = context.get(field).filter(|profile| profile.is_object()) else {
            continue;
        };
        let error_path = format!("{path}.{field}.localhostProfile");
        let localhost_profile = str_field(profile, "localhostProfile");
        match str_field(profile, "type") {
            "" => errors.required(&format!("{path}.{field}.type"), &format!("type is required when {field} is set")),
            "Localhost" if localhost_profile.is_empty() => {
                errors.required(&error_path, &format!("must be set when {label} type is Localhost"));
            }
            "Localhost" if field == "seccompProfile" => validate_relative_path(errors, localhost_profile, &error_path),
            "Localhost" if localhost_profile.trim() != localhost_profile => {
                errors.invalid(&error_path, localhost_profile, "must not be padded with whitespace");
            }
            "Localhost" => {}
            _ if is_set(profile, "localhostProfile") => {
                errors.invalid(
                    &error_path,
                    localhost_profile,
                    format!("can only be set when {label} type is Localhost"),
                );
            }
            _ => {}
        }
    }
}

/// Converts an annotation value to an AppArmor profile.
fn parse_annotation(value: &str) -> Option<Value> {
    match (value, value.strip_prefix("localhost/")) {
        ("runtime/default", _) => Some(json!({"type": "RuntimeDefault"})),
        ("unconfined", _) => Some(json!({"type": "Unconfined"})),
        (_, Some(localhost_profile)) => Some(json!({"type": "Localhost", "localhostProfile": localhost_profile})),
        _ => None,
    }
}

/// Copies AppArmor annotations to containers that have no `appArmorProfile` field.
pub(super) fn apply_annotations(pod: &mut Value) {
    let annotations = pod["metadata"]["annotations"].clone();
    let Some(spec) = object_field_mut(pod, "spec").filter(|spec| str_field(&spec["os"], "name") != "windows") else {
        return;
    };
    let pod_profile = spec["securityContext"]["appArmorProfile"].clone();
    for field in CONTAINER_LISTS {
        for container in list_items_mut(spec, field) {
            let value =
                str_field(&annotations, &format!("{APP_ARMOR_ANNOTATION_PREFIX}{}", str_field(container, "name")));
            if let Some(profile) = parse_annotation(value).filter(|profile| *profile != pod_profile)
                && let Some(context) = ensure_object(container, "securityContext")
            {
                context.entry("appArmorProfile").or_insert(profile);
            }
        }
    }
}

/// Validates the AppArmor annotations.
pub(super) fn validate_annotations(errors: &mut Errors, pod: &Value) {
    let containers = CONTAINER_LISTS.iter().flat_map(|field| list_field(&pod["spec"], field));
    let containers: HashSet<&str> = containers.map(|container| str_field(container, "name")).collect();
    for (key, value) in map_entries(&pod["metadata"], "annotations") {
        let Some(name) = key.strip_prefix(APP_ARMOR_ANNOTATION_PREFIX) else {
            continue;
        };
        let (path, value) = (format!("metadata.annotations[{key}]"), value.as_str().unwrap_or_default());
        if !containers.contains(name) {
            errors.invalid(&path, name, "container not found");
        }
        if !value.is_empty() && parse_annotation(value).is_none() {
            errors.invalid(&path, value, format!("invalid AppArmor profile name: {value:?}"));
        }
    }
}
