//! The validation of Workspaces and WorkspaceTypes that needs no other objects.

use super::{MAX_TYPE_ITEMS, is_path};
use crate::rules::{invalid, validate_name, validate_workspace as validate_account};
use apimachinery::definition::Rules;
use apimachinery::status::{FieldError, FieldErrorKind};
use apimachinery::validation::{dns1123_label, dns1123_subdomain, label_value, qualified_name};
use serde_json::{Value, json};

pub(super) const WORKSPACE: Rules = Rules { default: None, prepare: None, validate: Some(validate_workspace) };
pub(super) const WORKSPACE_TYPE: Rules = Rules { default: None, prepare: None, validate: Some(validate_type) };

/// The fields of a WorkspaceType's spec that kcp has and this server lacks, with an alternative to each.
const UNSUPPORTED_TYPE_FIELDS: [(&str, &str); 4] = [
    ("terminator", "a workspace is deleted without waiting for other controllers"),
    ("terminatorPermissions", "a workspace is deleted without waiting for other controllers"),
    ("initializerPermissions", "an initializer is an administrator of the workspace until it has finished"),
    ("authenticationConfigurations", "configure issuers on the server (CLI: `serve --authentication-config`)"),
];

fn validate_workspace(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let (mut errors, spec) = (validate_account(new, old), &new["spec"]);
    if is_set(&spec["location"]) {
        errors.push(unsupported("spec.location", "the server chooses the replica of a workspace"));
    }
    // Clients send an empty type to request the default.
    if spec["type"].as_object().is_some_and(|fields| fields.values().any(is_set)) {
        check_type_reference(&mut errors, "spec.type", &spec["type"]);
        if spec["mount"].is_object() {
            errors.push(invalid("spec.type", &spec["type"], "must be absent, because a mount has no type".into()));
        }
    }
    for field in ["name", "namespace"] {
        if let Some(name) = spec["mount"]["ref"][field].as_str().filter(|name| field == "name" || !name.is_empty()) {
            let path = format!("spec.mount.ref.{field}");
            errors.extend(dns1123_subdomain(name).into_iter().map(|reason| invalid(&path, &json!(name), reason)));
        }
    }
    for field in ["type", "mount"] {
        if old.is_some_and(|old| old["spec"][field] != spec[field]) {
            errors.push(invalid(&format!("spec.{field}"), &spec[field], "field is immutable".into()));
        }
    }
    errors
}

fn validate_type(new: &Value, _old: Option<&Value>) -> Vec<FieldError> {
    let (mut errors, spec) = (validate_name(new), &new["spec"]);
    for (field, alternative) in UNSUPPORTED_TYPE_FIELDS {
        if is_set(&spec[field]) {
            errors.push(unsupported(&format!("spec.{field}"), alternative));
        }
    }
    let lifecycle = &spec["defaultAPIBindingLifecycle"];
    if is_set(lifecycle) && lifecycle != "InitializeOnly" {
        let detail = "only InitializeOnly is supported; create APIBindings in existing workspaces directly";
        errors.push(invalid("spec.defaultAPIBindingLifecycle", lifecycle, detail.into()));
    }
    if spec["defaultChildWorkspaceType"].is_object() {
        check_type_reference(&mut errors, "spec.defaultChildWorkspaceType", &spec["defaultChildWorkspaceType"]);
    }
    for (field, reference) in items(&mut errors, "spec.extend.with", &spec["extend"]["with"]) {
        check_type_reference(&mut errors, &field, reference);
    }
    for name in ["limitAllowedChildren", "limitAllowedParents"] {
        let (field, selector) = (format!("spec.{name}.types"), &spec[name]);
        if selector["none"] == true && is_set(&selector["types"]) {
            errors.push(invalid(&field, &selector["types"], "must be empty if none is true".into()));
        }
        for (field, reference) in items(&mut errors, &field, &selector["types"]) {
            check_type_reference(&mut errors, &field, reference);
            if !is_set(&reference["path"]) {
                errors.push(invalid(&format!("{field}.path"), &json!(""), "must be set, for example to root".into()));
            }
        }
    }
    for (field, binding) in items(&mut errors, "spec.defaultAPIBindings", &spec["defaultAPIBindings"]) {
        check_path(&mut errors, &field, binding);
        let reasons = dns1123_subdomain(binding["export"].as_str().unwrap_or_default());
        errors
            .extend(reasons.into_iter().map(|reason| invalid(&format!("{field}.export"), &binding["export"], reason)));
    }
    for (key, value) in spec["additionalWorkspaceLabels"].as_object().into_iter().flatten() {
        let reasons = qualified_name(key).into_iter().chain(label_value(value.as_str().unwrap_or_default()));
        errors.extend(reasons.map(|reason| invalid(&format!("spec.additionalWorkspaceLabels[{key}]"), value, reason)));
    }
    errors
}

/// Returns the items of a list with their field paths, or reports that there are too many.
fn items<'a>(errors: &mut Vec<FieldError>, field: &str, list: &'a Value) -> Vec<(String, &'a Value)> {
    let items = list.as_array().map_or(&[][..], Vec::as_slice);
    if items.len() > MAX_TYPE_ITEMS {
        errors.push(invalid(field, &json!(items.len()), format!("must have at most {MAX_TYPE_ITEMS} items")));
        return Vec::new();
    }
    items.iter().enumerate().map(|(index, item)| (format!("{field}[{index}]"), item)).collect()
}

fn check_type_reference(errors: &mut Vec<FieldError>, field: &str, reference: &Value) {
    let name = reference["name"].as_str().unwrap_or_default();
    errors
        .extend(dns1123_label(name).into_iter().map(|reason| invalid(&format!("{field}.name"), &json!(name), reason)));
    check_path(errors, field, reference);
}

fn check_path(errors: &mut Vec<FieldError>, field: &str, reference: &Value) {
    if reference["path"].as_str().is_some_and(|path| !path.is_empty() && !is_path(path)) {
        let detail = "must be the path of a workspace, such as root or root:team";
        errors.push(invalid(&format!("{field}.path"), &reference["path"], detail.into()));
    }
}

/// Whether a value differs from the zero value that a Go client would send.
fn is_set(value: &Value) -> bool {
    match value {
        Value::Null | Value::Bool(false) => false,
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
        Value::Bool(true) | Value::Number(_) => true,
    }
}

fn unsupported(field: &str, alternative: &str) -> FieldError {
    let detail = format!("this server does not support the field; {alternative}");
    FieldError { kind: FieldErrorKind::Forbidden, field: field.to_owned(), value: None, detail }
}
