//! Validates `ObjectMeta`.

use super::{NameRule, dns1123_label, label_value, qualified_name};
use crate::status::{FieldError, FieldErrorKind};
use serde_json::Value;
use std::collections::HashSet;

/// Maximum total size of annotation keys and values, in bytes.
const MAX_ANNOTATION_BYTES: usize = 256 * 1024;
/// Finalizer that orphans an object's dependents.
const ORPHAN_FINALIZER: &str = "orphan";
/// Finalizer that blocks deletion until the dependents are deleted.
const FOREGROUND_FINALIZER: &str = "foregroundDeletion";

/// Validates `metadata`, using `name_rule` for the name. Mistyped fields are treated as absent, because schema
/// validation reports them.
pub fn validate_object_meta(meta: &Value, namespaced: bool, name_rule: NameRule) -> Vec<FieldError> {
    let mut errors = Vec::new();
    let str_field = |field: &str| meta.get(field).and_then(Value::as_str).unwrap_or_default();

    let generate_name = str_field("generateName");
    if !generate_name.is_empty() {
        // A trailing dash is valid because a random suffix will follow it.
        let sample_name = match generate_name.strip_suffix('-') {
            Some(stem) if !stem.is_empty() => format!("{stem}a"),
            _ => generate_name.to_owned(),
        };
        errors.extend(
            name_rule(&sample_name).into_iter().map(|message| invalid("metadata.generateName", generate_name, message)),
        );
    }
    let name = str_field("name");
    if name.is_empty() {
        errors.push(required("metadata.name", "name or generateName is required"));
    } else {
        errors.extend(name_rule(name).into_iter().map(|message| invalid("metadata.name", name, message)));
    }

    let namespace = str_field("namespace");
    match (namespaced, namespace.is_empty()) {
        (true, true) => errors.push(required("metadata.namespace", "")),
        (true, false) => errors.extend(
            dns1123_label(namespace).into_iter().map(|message| invalid("metadata.namespace", namespace, message)),
        ),
        (false, true) => {}
        (false, false) => errors.push(FieldError {
            kind: FieldErrorKind::Forbidden,
            field: "metadata.namespace".into(),
            value: None,
            detail: "not allowed on this type".into(),
        }),
    }

    if let Some(generation) = meta.get("generation").and_then(Value::as_i64).filter(|generation| *generation < 0) {
        errors.push(invalid("metadata.generation", generation, "must be greater than or equal to 0".into()));
    }
    check_labels(meta, &mut errors);
    check_annotations(meta, &mut errors);
    check_owners(meta, &mut errors);
    check_finalizers(meta, &mut errors);
    errors
}

/// Requires newly added finalizers to be standard or domain-qualified, since no controller would remove any other.
pub fn validate_new_finalizers(meta: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let old_finalizers: HashSet<&Value> = old.map(finalizers).unwrap_or_default().iter().collect();
    let added = finalizers(meta).iter().enumerate().filter(|(_, finalizer)| !old_finalizers.contains(*finalizer));
    let with_paths =
        added.filter_map(|(i, finalizer)| Some((format!("metadata.finalizers[{i}]"), finalizer.as_str()?)));
    with_paths
        .flat_map(|(field, name)| finalizer_name_error(name).map(|message| invalid(&field, name, message)))
        .collect()
}

/// Returns an error message unless the finalizer is standard or domain-qualified.
pub(crate) fn finalizer_name_error(name: &str) -> Option<String> {
    let known = name.contains('/') || matches!(name, "kubernetes" | ORPHAN_FINALIZER | FOREGROUND_FINALIZER);
    (!known).then(|| "name is neither a standard finalizer name nor is it fully qualified".to_owned())
}

fn finalizers(meta: &Value) -> &[Value] {
    meta.get("finalizers").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

fn check_finalizers(meta: &Value, errors: &mut Vec<FieldError>) {
    let names = finalizers(meta);
    for finalizer in names.iter().filter_map(Value::as_str) {
        errors.extend(
            qualified_name(finalizer).into_iter().map(|message| invalid("metadata.finalizers", finalizer, message)),
        );
    }
    if [ORPHAN_FINALIZER, FOREGROUND_FINALIZER].iter().all(|name| names.iter().any(|finalizer| finalizer == name)) {
        let detail = format!("finalizer {ORPHAN_FINALIZER} and {FOREGROUND_FINALIZER} cannot be both set");
        errors.push(invalid("metadata.finalizers", names.to_vec(), detail));
    }
}

fn check_labels(meta: &Value, errors: &mut Vec<FieldError>) {
    for (key, value) in meta.get("labels").and_then(Value::as_object).into_iter().flatten() {
        errors.extend(qualified_name(key).into_iter().map(|message| invalid("metadata.labels", key.as_str(), message)));
        let value = value.as_str().unwrap_or_default();
        errors.extend(label_value(value).into_iter().map(|message| invalid("metadata.labels", value, message)));
    }
}

fn check_annotations(meta: &Value, errors: &mut Vec<FieldError>) {
    let mut total_bytes = 0;
    for (key, value) in meta.get("annotations").and_then(Value::as_object).into_iter().flatten() {
        // Upper case is allowed in the prefix, too.
        let messages = qualified_name(&key.to_lowercase());
        errors.extend(messages.into_iter().map(|message| invalid("metadata.annotations", key.as_str(), message)));
        total_bytes += key.len() + value.as_str().map_or(0, str::len);
    }
    if total_bytes > MAX_ANNOTATION_BYTES {
        errors.push(FieldError {
            kind: FieldErrorKind::TooLong,
            field: "metadata.annotations".into(),
            value: None,
            detail: format!("may not be more than {MAX_ANNOTATION_BYTES} bytes"),
        });
    }
}

fn check_owners(meta: &Value, errors: &mut Vec<FieldError>) {
    let owners = meta.get("ownerReferences").and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default();
    for (index, owner) in owners.iter().enumerate() {
        let path = |field: &str| format!("metadata.ownerReferences[{index}].{field}");
        let str_field = |field: &str| owner.get(field).and_then(Value::as_str).unwrap_or_default();
        if str_field("apiVersion").rsplit('/').next().unwrap_or_default().is_empty() {
            errors.push(invalid(&path("apiVersion"), str_field("apiVersion"), "version must not be empty".into()));
        }
        for field in ["kind", "name", "uid"] {
            if str_field(field).is_empty() {
                errors.push(invalid(&path(field), "", "must not be empty".into()));
            }
        }
        if str_field("apiVersion") == "v1" && str_field("kind") == "Event" {
            let detail = "/v1, Kind=Event is disallowed from being an owner".into();
            errors.push(invalid("metadata.ownerReferences", owner.clone(), detail));
        }
    }
    let mut controllers = owners.iter().filter(|owner| owner.get("controller") == Some(&Value::Bool(true)));
    if let (Some(first), Some(second)) = (controllers.next(), controllers.next()) {
        let name = |owner: &Value| {
            format!("{}/{}", owner["kind"].as_str().unwrap_or_default(), owner["name"].as_str().unwrap_or_default())
        };
        let detail = format!(
            "Only one reference can have Controller set to true. Found \"true\" in references for {} and {}",
            name(first),
            name(second)
        );
        errors.push(invalid("metadata.ownerReferences", Value::Array(owners.to_vec()), detail));
    }
}

fn invalid(field: &str, value: impl Into<Value>, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: field.to_owned(), value: Some(value.into()), detail }
}

fn required(field: &str, detail: &str) -> FieldError {
    FieldError { kind: FieldErrorKind::Required, field: field.to_owned(), value: None, detail: detail.to_owned() }
}
