//! Seccomp and AppArmor profiles of Pods and their containers.

use super::defaults::CONTAINER_LISTS;
use super::volumes::descending;
use crate::builtin::errors::Errors;
use crate::builtin::value::{each, entries, existing, is_set, list, object, text};
use serde_json::{Value, json};
use std::collections::HashSet;

/// An annotation of this and a container's name is how its AppArmor profile was once said.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// Checks the profiles of a security context found at `path`.
pub(super) fn validate(errors: &mut Errors, context: &Value, path: &str) {
    for (field, what) in [("seccompProfile", "seccomp"), ("appArmorProfile", "AppArmor")] {
        let Some(profile) = context.get(field).filter(|profile| profile.is_object()) else {
            continue;
        };
        let of_file = format!("{path}.{field}.localhostProfile");
        let file = text(profile, "localhostProfile");
        match text(profile, "type") {
            "" => errors.required(&format!("{path}.{field}.type"), &format!("type is required when {field} is set")),
            "Localhost" if file.is_empty() => {
                errors.required(&of_file, &format!("must be set when {what} type is Localhost"));
            }
            "Localhost" if field == "seccompProfile" => descending(errors, file, &of_file),
            "Localhost" if file.trim() != file => {
                errors.invalid(&of_file, file, "must not be padded with whitespace");
            }
            "Localhost" => {}
            _ if is_set(profile, "localhostProfile") => {
                errors.invalid(&of_file, file, format!("can only be set when {what} type is Localhost"));
            }
            _ => {}
        }
    }
}

/// The profile that an annotation stands for.
fn of_annotation(said: &str) -> Option<Value> {
    match (said, said.strip_prefix("localhost/")) {
        ("runtime/default", _) => Some(json!({"type": "RuntimeDefault"})),
        ("unconfined", _) => Some(json!({"type": "Unconfined"})),
        (_, Some(file)) => Some(json!({"type": "Localhost", "localhostProfile": file})),
        _ => None,
    }
}

/// Gives the containers of a Pod the AppArmor profiles that only its annotations have.
pub(super) fn take_annotations(pod: &mut Value) {
    let annotations = pod["metadata"]["annotations"].clone();
    let Some(spec) = existing(pod, "spec").filter(|spec| text(&spec["os"], "name") != "windows") else {
        return;
    };
    let of_pod = spec["securityContext"]["appArmorProfile"].clone();
    for field in CONTAINER_LISTS {
        for container in each(spec, field) {
            let said = text(&annotations, &format!("{ANNOTATION}{}", text(container, "name")));
            if let Some(profile) = of_annotation(said).filter(|profile| *profile != of_pod)
                && let Some(context) = object(container, "securityContext")
            {
                context.entry("appArmorProfile").or_insert(profile);
            }
        }
    }
}

/// Checks the annotations that say AppArmor profiles.
pub(super) fn annotations(errors: &mut Errors, pod: &Value) {
    let containers = CONTAINER_LISTS.iter().flat_map(|field| list(&pod["spec"], field));
    let containers: HashSet<&str> = containers.map(|container| text(container, "name")).collect();
    for (key, said) in entries(&pod["metadata"], "annotations") {
        let Some(name) = key.strip_prefix(ANNOTATION) else {
            continue;
        };
        let (path, said) = (format!("metadata.annotations[{key}]"), said.as_str().unwrap_or_default());
        if !containers.contains(name) {
            errors.invalid(&path, name, "container not found");
        }
        if !said.is_empty() && of_annotation(said).is_none() {
            errors.invalid(&path, said, format!("invalid AppArmor profile name: {said:?}"));
        }
    }
}
