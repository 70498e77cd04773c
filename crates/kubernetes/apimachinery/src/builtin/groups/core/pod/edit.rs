//! The `ephemeralcontainers` and `resize` subresources of Pods.

use crate::builtin::admission::{MIRROR_ANNOTATION, is_sidecar};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    is_empty, is_set, list_field, list_items_mut, map_entries, object_field_mut, remove_field, set_field, str_field,
};
use crate::definition::Edit;
use crate::status::FieldError;
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// Adds ephemeral containers to a running Pod.
pub(crate) const EPHEMERAL_CONTAINERS: Edit =
    Edit { name: "ephemeralcontainers", keep: keep_only_ephemeral_changes, validate: validate_ephemeral };
/// Changes a Pod's CPU and memory resources.
pub(crate) const RESIZE: Edit = Edit { name: "resize", keep: keep_only_resource_changes, validate: validate_resize };

const CONTAINER_FIELDS: [&str; 2] = ["initContainers", "containers"];
/// Container fields that a resize can modify.
const RESIZABLE_FIELDS: [&str; 2] = ["resources", "resizePolicy"];

fn is_mirror(pod: &Value) -> bool {
    is_set(&pod["metadata"]["annotations"], MIRROR_ANNOTATION)
}

/// Copies a field, removing it from `to` if `from` lacks it.
fn copy_field(to: &mut Value, from: &Value, field: &str) {
    match from.get(field) {
        Some(value) => set_field(to, field, value.clone()),
        None => remove_field(to, field),
    }
}

fn keep_only_ephemeral_changes(new: &mut Value, old: &Value) {
    let requested = std::mem::replace(new, old.clone());
    if let Some(spec) = object_field_mut(new, "spec") {
        copy_field(spec, &requested["spec"], "ephemeralContainers");
    }
}

fn validate_ephemeral(new: &Value, old: &Value) -> Vec<FieldError> {
    const FIELD: &str = "spec.ephemeralContainers";
    const NOT_ALLOWED: &str = "cannot be set for an Ephemeral Container";
    let mut errors = Errors::default();
    let old = &super::with_defaults(old);
    if is_mirror(old) {
        errors.forbidden("", "static pods do not support ephemeral containers");
        return errors.finish();
    }
    let containers = list_field(&new["spec"], "ephemeralContainers");
    let targets: HashSet<&str> = CONTAINER_FIELDS.iter().flat_map(|field| container_names(new, field)).collect();
    for (i, container) in containers.iter().enumerate() {
        let path = format!("{FIELD}[{i}]");
        let target = str_field(container, "targetContainerName");
        if !target.is_empty() && !targets.contains(target) {
            errors.not_found(&format!("{path}.targetContainerName"), target);
        }
        if map_entries(container, "resources").next().is_some() {
            errors.forbidden(&format!("{path}.resources"), NOT_ALLOWED);
        }
        for (j, mount) in list_field(container, "volumeMounts").iter().enumerate() {
            for field in ["subPath", "subPathExpr"].iter().filter(|field| !is_empty(mount, field)) {
                errors.forbidden(&format!("{path}.volumeMounts[{j}].{field}"), NOT_ALLOWED);
            }
        }
    }
    let by_name: HashMap<&str, &Value> =
        containers.iter().map(|container| (str_field(container, "name"), container)).collect();
    for other in list_field(&old["spec"], "ephemeralContainers") {
        let name = str_field(other, "name");
        match by_name.get(name).copied() {
            None => errors.forbidden(FIELD, format!("existing ephemeral containers {name:?} may not be removed\n")),
            Some(container) if container != other => {
                errors.forbidden(FIELD, format!("existing ephemeral containers {name:?} may not be changed\n"));
            }
            Some(_) => {}
        }
    }
    errors.finish()
}

fn container_names<'a>(pod: &'a Value, field: &str) -> Vec<&'a str> {
    list_field(&pod["spec"], field).iter().map(|container| str_field(container, "name")).collect()
}

/// Keeps only the resource changes. A list with different container names is kept as sent, so that validation rejects
/// it.
fn keep_only_resource_changes(new: &mut Value, old: &Value) {
    let requested = std::mem::replace(new, old.clone());
    let Some(spec) = object_field_mut(new, "spec") else {
        return;
    };
    copy_field(spec, &requested["spec"], "resources");
    for field in CONTAINER_FIELDS {
        if container_names(&requested, field) != container_names(old, field) {
            copy_field(spec, &requested["spec"], field);
            continue;
        }
        for (container, requested) in list_items_mut(spec, field).zip(list_field(&requested["spec"], field)) {
            RESIZABLE_FIELDS.iter().for_each(|field| copy_field(container, requested, field));
        }
    }
}

fn validate_resize(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let old = &super::with_defaults(old);
    if is_mirror(old) {
        errors.forbidden("", "static pods cannot be resized");
        return errors.finish();
    }
    if str_field(&old["spec"]["os"], "name") == "windows" {
        errors.forbidden("", "windows pods cannot be resized");
        return errors.finish();
    }
    let new_qos = super::qos_class(&new["spec"]);
    if new_qos != super::qos_class(&old["spec"]) {
        errors.invalid("spec", new_qos, "Pod QOS Class may not change as a result of resizing");
    }
    let running =
        list_field(&old["status"], "containerStatuses").iter().find(|status| is_set(&status["state"], "running"));
    if running.is_some_and(|status| !is_set(status, "resources")) {
        errors.forbidden("spec", "Pod running on node without support for resize");
    }
    for field in CONTAINER_FIELDS {
        let (before, after) = (list_field(&old["spec"], field), list_field(&new["spec"], field));
        if before.len() != after.len() {
            errors.forbidden(&format!("spec.{field}"), "pod resize may not add or remove containers");
        } else if container_names(new, field) != container_names(old, field) {
            errors.forbidden(&format!("spec.{field}"), "containers may not be renamed or reordered on resize");
        } else {
            for (i, (after, before)) in after.iter().zip(before).enumerate() {
                validate_container_resize(&mut errors, &format!("spec.{field}[{i}].resources"), field, after, before);
            }
        }
    }
    errors.finish()
}

fn validate_container_resize(errors: &mut Errors, path: &str, field: &str, new: &Value, old: &Value) {
    let is_init_container = field == "initContainers";
    if is_init_container && !is_sidecar(old) {
        if new != old {
            errors.forbidden(path, "resources for non-sidecar init containers are immutable");
        }
        return;
    }
    for section in ["limits", "requests"] {
        if map_entries(&old["resources"], section).any(|(name, _)| new["resources"][section].get(name).is_none()) {
            errors.forbidden(&format!("{path}.{section}"), format!("resource {section} cannot be removed"));
        }
    }
    if immutable_part(new) != immutable_part(old) {
        let subject = if is_init_container { "resources for sidecar containers" } else { "resources" };
        errors.forbidden("spec", format!("only cpu and memory {subject} are mutable"));
    }
}

/// Returns the container without its CPU and memory resources and its resize policy.
fn immutable_part(container: &Value) -> Value {
    let mut stripped = container.clone();
    remove_field(&mut stripped, "resizePolicy");
    if let Some(resources) = object_field_mut(&mut stripped, "resources") {
        for section in ["limits", "requests"] {
            if let Some(amounts) = object_field_mut(resources, section) {
                ["cpu", "memory"].iter().for_each(|name| remove_field(amounts, name));
            }
            if is_empty(resources, section) {
                remove_field(resources, section);
            }
        }
    }
    stripped
}
