//! Seccomp and AppArmor profiles of Pods and their containers.

use super::defaults::CONTAINER_LISTS;
use super::volumes::relative_path;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{each, entries, existing, is_set, list, object, text};
use serde_json::{Value, json};
use std::collections::HashSet;

/// Prefix of the legacy per-container AppArmor annotation.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Checks the profiles of a security context at `path`.
pub(super) fn validate(errors: &mut Errors, context: &Value, path: &str) {
    for (field, label) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let Some(profile) = context.get(field).filter(|profile| profile.is_object()) else {
            continue;
        };
        let file_field = format!("{path}.{field}.localhostProfile");
        let file = text(profile, "localhostProfile");
        match text(profile, "type") {
            "" => errors.required(&format!("{path}.{field}.type"), &format!("type is required when {field} is set")),
            "Localhost" if file.is_empty() => {
                errors.required(&file_field, &format!("must be set when {label} type is Localhost"));
            }
            "Localhost" if field == "seccompProfile" => relative_path(errors, file, &file_field),
            "Localhost" if file.trim() != file => {
                errors.invalid(&file_field, file, "must not be padded with whitespace");
            }
            "Localhost" => {}
            _ if is_set(profile, "localhostProfile") => {
                errors.invalid(&file_field, file, format!("can only be set when {label} type is Localhost"));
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
        (_, Some(file)) => Some(json!({"type": "Localhost", "localhostProfile": file})),
        _ => None,
    }
}

/// Copies AppArmor annotations to containers that have no `appArmorProfile` field.
pub(super) fn apply_annotations(pod: &mut Value) {
    let annotations = pod["metadata"]["annotations"].clone();
    let Some(spec) = existing(pod, "spec").filter(|spec| text(&spec["os"], "name") != "windows") else {
        return;
    };
    let pod_profile = spec["securityContext"]["appArmorProfile"].clone();
    for field in CONTAINER_LISTS {
        for container in each(spec, field) {
            let value = text(&annotations, &format!("{ANNOTATION}{}", text(container, "name")));
            if let Some(profile) = parse_annotation(value).filter(|profile| *profile != pod_profile)
                && let Some(context) = object(container, "securityContext")
            {
                context.entry("appArmorProfile").or_insert(profile);
            }
        }
    }
}

/// Validates the AppArmor annotations.
pub(super) fn annotations(errors: &mut Errors, pod: &Value) {
    let containers = CONTAINER_LISTS.iter().flat_map(|field| list(&pod["spec"], field));
    let containers: HashSet<&str> = containers.map(|container| text(container, "name")).collect();
    for (key, value) in entries(&pod["metadata"], "annotations") {
        let Some(name) = key.strip_prefix(ANNOTATION) else {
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
