//! The `ephemeralcontainers` and `resize` subresources of Pods.

use crate::builtin::admission::{MIRROR_ANNOTATION, is_sidecar};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{each, entries, existing, is_empty, is_set, list, remove, set, text};
use crate::definition::Edit;
use crate::status::FieldError;
use serde_json::Value;

/// Adds ephemeral containers to a running Pod.
pub(crate) const EPHEMERAL_CONTAINERS: Edit =
    Edit { name: "ephemeralcontainers", keep: keep_ephemeral, validate: validate_ephemeral };
/// Changes a Pod's CPU and memory resources.
pub(crate) const RESIZE: Edit = Edit { name: "resize", keep: keep_resources, validate: validate_resize };

const LISTS: [&str; 2] = ["initContainers", "containers"];
/// Container fields that a resize can modify.
const RESIZED: [&str; 2] = ["resources", "resizePolicy"];

fn is_mirror(pod: &Value) -> bool {
    is_set(&pod["metadata"]["annotations"], MIRROR_ANNOTATION)
}

/// Copies a field, removing it from `to` if `from` lacks it.
fn copy(to: &mut Value, from: &Value, field: &str) {
    match from.get(field) {
        Some(value) => set(to, field, value.clone()),
        None => remove(to, field),
    }
}

fn keep_ephemeral(new: &mut Value, old: &Value) {
    let sent = std::mem::replace(new, old.clone());
    if let Some(spec) = existing(new, "spec") {
        copy(spec, &sent["spec"], "ephemeralContainers");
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
    let containers = list(&new["spec"], "ephemeralContainers");
    for (i, container) in containers.iter().enumerate() {
        let path = format!("{FIELD}[{i}]");
        let target = text(container, "targetContainerName");
        let exists =
            LISTS.iter().any(|field| list(&new["spec"], field).iter().any(|other| text(other, "name") == target));
        if !target.is_empty() && !exists {
            errors.not_found(&format!("{path}.targetContainerName"), target);
        }
        if entries(container, "resources").next().is_some() {
            errors.forbidden(&format!("{path}.resources"), NOT_ALLOWED);
        }
        for (j, mount) in list(container, "volumeMounts").iter().enumerate() {
            for field in ["subPath", "subPathExpr"].iter().filter(|field| !is_empty(mount, field)) {
                errors.forbidden(&format!("{path}.volumeMounts[{j}].{field}"), NOT_ALLOWED);
            }
        }
    }
    for other in list(&old["spec"], "ephemeralContainers") {
        let name = text(other, "name");
        match containers.iter().find(|container| text(container, "name") == name) {
            None => errors.forbidden(FIELD, format!("existing ephemeral containers {name:?} may not be removed\n")),
            Some(container) if container != other => {
                errors.forbidden(FIELD, format!("existing ephemeral containers {name:?} may not be changed\n"));
            }
            Some(_) => {}
        }
    }
    errors.finish()
}

fn names<'a>(pod: &'a Value, field: &str) -> Vec<&'a str> {
    list(&pod["spec"], field).iter().map(|container| text(container, "name")).collect()
}

/// Keeps only the resource changes. A list with different container names is kept as sent, so that validation rejects
/// it.
fn keep_resources(new: &mut Value, old: &Value) {
    let sent = std::mem::replace(new, old.clone());
    let Some(spec) = existing(new, "spec") else {
        return;
    };
    copy(spec, &sent["spec"], "resources");
    for field in LISTS {
        if names(&sent, field) != names(old, field) {
            copy(spec, &sent["spec"], field);
            continue;
        }
        for (container, sent) in each(spec, field).zip(list(&sent["spec"], field)) {
            RESIZED.iter().for_each(|field| copy(container, sent, field));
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
    if text(&old["spec"]["os"], "name") == "windows" {
        errors.forbidden("", "windows pods cannot be resized");
        return errors.finish();
    }
    let class = super::qos_class(&new["spec"]);
    if class != super::qos_class(&old["spec"]) {
        errors.invalid("spec", class, "Pod QOS Class may not change as a result of resizing");
    }
    let running = list(&old["status"], "containerStatuses").iter().find(|status| is_set(&status["state"], "running"));
    if running.is_some_and(|status| !is_set(status, "resources")) {
        errors.forbidden("spec", "Pod running on node without support for resize");
    }
    for field in LISTS {
        let (before, after) = (list(&old["spec"], field), list(&new["spec"], field));
        if before.len() != after.len() {
            errors.forbidden(&format!("spec.{field}"), "pod resize may not add or remove containers");
        } else if names(new, field) != names(old, field) {
            errors.forbidden(&format!("spec.{field}"), "containers may not be renamed or reordered on resize");
        } else {
            for (i, (after, before)) in after.iter().zip(before).enumerate() {
                container(&mut errors, &format!("spec.{field}[{i}].resources"), field, after, before);
            }
        }
    }
    errors.finish()
}

fn container(errors: &mut Errors, path: &str, field: &str, new: &Value, old: &Value) {
    let sidecar = field == "initContainers";
    if sidecar && !is_sidecar(old) {
        if new != old {
            errors.forbidden(path, "resources for non-sidecar init containers are immutable");
        }
        return;
    }
    for section in ["limits", "requests"] {
        if entries(&old["resources"], section).any(|(name, _)| new["resources"][section].get(name).is_none()) {
            errors.forbidden(&format!("{path}.{section}"), format!("resource {section} cannot be removed"));
        }
    }
    if immutable_part(new) != immutable_part(old) {
        let subject = if sidecar { "resources for sidecar containers" } else { "resources" };
        errors.forbidden("spec", format!("only cpu and memory {subject} are mutable"));
    }
}

/// Returns the container without its CPU and memory resources.
fn immutable_part(container: &Value) -> Value {
    let mut immutable_part = container.clone();
    if let Some(resources) = existing(&mut immutable_part, "resources") {
        for section in ["limits", "requests"] {
            if let Some(amounts) = existing(resources, section) {
                ["cpu", "memory"].iter().for_each(|name| remove(amounts, name));
            }
            if is_empty(resources, section) {
                remove(resources, section);
            }
        }
    }
    immutable_part
}
