//! Validates CRDs.
//!
//! The rules and messages match k8s.io/apiextensions-apiserver.

use super::{is_established, structural};
use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::value::{bool_field, is_empty, is_set, list_field, str_field};
use crate::builtin::groups::admissionregistration::webhooks::{validate_client_config, validate_review_versions};
use crate::schema::Schema;
use crate::status::FieldError;
use crate::table::JsonPath;
use crate::validation::{dns1035_label, dns1123_subdomain};
use serde_json::Value;
use std::collections::HashSet;

const APPROVAL_ANNOTATION: &str = "api-approved.kubernetes.io";
const COLUMN_TYPES: [&str; 5] = ["boolean", "date", "integer", "number", "string"];
const SELECTABLE_TYPES: [&str; 3] = ["boolean", "integer", "string"];
/// Maximum versions per CRD.
const MAX_VERSIONS: usize = 256;
/// Maximum short names, and maximum categories, per CRD.
const MAX_ALIASES: usize = 64;
/// Maximum selectable fields per version.
const MAX_SELECTABLE_FIELDS: usize = 8;
/// Maximum length of `deprecationWarning`, in characters.
const MAX_WARNING_CHARS: usize = 256;

pub(super) fn validate_crd(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (metadata, spec) = (&new["metadata"], &new["spec"]);
    let (group, plural) = (str_field(spec, "group"), str_field(&spec["names"], "plural"));
    if str_field(metadata, "name") != format!("{plural}.{group}") {
        errors.invalid("metadata.name", str_field(metadata, "name"), "must be spec.names.plural+\".\"+spec.group");
    }
    check_group(&mut errors, metadata, group);
    match str_field(spec, "scope") {
        "" => errors.required("spec.scope", ""),
        "Cluster" | "Namespaced" => {}
        other => errors.unsupported("spec.scope", other, &["Cluster", "Namespaced"]),
    }
    check_names(&mut errors, &spec["names"]);
    let mut new_errors = version_errors(spec);
    if let Some(old) = old.filter(|_| !new_errors.is_empty()) {
        // Ratcheting: ignore errors that the stored CRD already has.
        let old_errors = version_errors(&old["spec"]);
        new_errors.retain(|error| !old_errors.contains(error));
    }
    errors.extend(new_errors);
    if let Some(old) = old {
        check_update(&mut errors, new, old);
    }
    check_stored_versions(&mut errors, new);
    errors.finish()
}

/// Validates `spec.versions` and `spec.conversion`.
fn version_errors(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    check_versions(&mut errors, spec);
    check_conversion(&mut errors, &spec["conversion"]);
    errors.finish()
}

fn check_group(errors: &mut Errors, metadata: &Value, group: &str) {
    if group.is_empty() {
        return errors.required("spec.group", "");
    }
    errors.add_messages("spec.group", group, dns1123_subdomain(group));
    if !group.contains('.') {
        errors.invalid("spec.group", group, "should be a domain with at least one dot");
    }
    let is_protected = ["k8s.io", "kubernetes.io"].iter().any(|domain| group.ends_with(&format!(".{domain}")));
    if is_protected && str_field(&metadata["annotations"], APPROVAL_ANNOTATION).is_empty() {
        errors.required(
            &format!("metadata.annotations[{APPROVAL_ANNOTATION}]"),
            "protected groups must have approval annotation \"api-approved.kubernetes.io\", see \
             https://github.com/kubernetes/enhancements/pull/1111",
        );
    }
}

fn check_names(errors: &mut Errors, names: &Value) {
    for field in ["plural", "kind", "listKind"].into_iter().filter(|field| is_empty(names, field)) {
        errors.required(&format!("spec.names.{field}"), "");
    }
    check_name_formats(errors, names, "spec.names");
}

/// Validates `status.acceptedNames`, in which a name is empty until it is accepted.
pub(crate) fn validate_accepted_names(errors: &mut Errors, crd: &Value, _: Option<&Value>) {
    check_name_formats(errors, &crd["status"]["acceptedNames"], "status.acceptedNames");
}

/// Validates the names that are set.
fn check_name_formats(errors: &mut Errors, names: &Value, path: &str) {
    for field in ["plural", "singular"].into_iter().filter(|field| !is_empty(names, field)) {
        let name = str_field(names, field);
        errors.add_messages(&format!("{path}.{field}"), name, dns1035_label(name));
    }
    for field in ["kind", "listKind"].into_iter().filter(|field| !is_empty(names, field)) {
        let (path, name) = (format!("{path}.{field}"), str_field(names, field));
        for message in dns1035_label(&name.to_lowercase()) {
            errors.invalid(&path, name, format!("may have mixed case, but should otherwise match: {message}"));
        }
    }
    if !is_empty(names, "kind") && str_field(names, "kind") == str_field(names, "listKind") {
        errors.invalid(
            &format!("{path}.listKind"),
            str_field(names, "listKind"),
            "kind and listKind may not be the same",
        );
    }
    for field in ["shortNames", "categories"] {
        for (index, name) in list_field(names, field).iter().enumerate() {
            let name = name.as_str().unwrap_or_default();
            errors.add_messages(&format!("{path}.{field}[{index}]"), name, dns1035_label(name));
        }
    }
}

fn check_versions(errors: &mut Errors, spec: &Value) {
    let versions = list_field(spec, "versions");
    if versions.len() > MAX_VERSIONS {
        return errors.too_many("spec.versions", versions.len(), MAX_VERSIONS);
    }
    // Each version holds a copy of these names.
    for field in ["shortNames", "categories"] {
        let count = list_field(&spec["names"], field).len();
        if count > MAX_ALIASES {
            errors.too_many(&format!("spec.names.{field}"), count, MAX_ALIASES);
        }
    }
    let (mut names, mut usage) = (HashSet::new(), structural::Usage::default());
    for (index, version) in versions.iter().enumerate() {
        let (path, name) = (format!("spec.versions[{index}]"), str_field(version, "name"));
        errors.add_messages(&format!("{path}.name"), name, dns1035_label(name));
        if !names.insert(name) {
            errors.invalid("spec.versions", name, "must contain unique version names");
        }
        let schema = &version["schema"]["openAPIV3Schema"];
        let schema_path = format!("{path}.schema.openAPIV3Schema");
        if schema.is_object() {
            structural::check(errors, schema, &schema_path, &mut usage);
        } else {
            errors.required(&schema_path, "schemas are required");
        }
        check_scale(errors, &version["subresources"]["scale"], &format!("{path}.subresources.scale"));
        for (column_index, column) in list_field(version, "additionalPrinterColumns").iter().enumerate() {
            check_column(errors, column, &format!("{path}.additionalPrinterColumns[{column_index}]"));
        }
        check_selectable_fields(
            errors,
            schema,
            list_field(version, "selectableFields"),
            &format!("{path}.selectableFields"),
        );
        check_deprecation(errors, version, &format!("{path}.deprecationWarning"));
    }
    if versions.iter().filter(|version| version["storage"] == true).count() != 1 {
        let names: Vec<&str> = versions.iter().map(|version| str_field(version, "name")).collect();
        errors.invalid("spec.versions", names, "must have exactly one version marked as storage version");
    }
    if spec["preserveUnknownFields"] == true {
        errors.invalid(
            "spec.preserveUnknownFields",
            true,
            "cannot set to true, set x-kubernetes-preserve-unknown-fields to true in \
             spec.versions[*].schema instead",
        );
    }
}

/// Selectable fields must be strings, integers or booleans.
fn check_selectable_fields(errors: &mut Errors, schema: &Value, fields: &[Value], path: &str) {
    if fields.is_empty() {
        return;
    }
    if fields.len() > MAX_SELECTABLE_FIELDS {
        errors.too_many(path, fields.len(), MAX_SELECTABLE_FIELDS);
    }
    let (schema, mut seen) = (Schema::from_props(schema), HashSet::new());
    for (index, field) in fields.iter().enumerate() {
        let (error_path, field) = (format!("{path}[{index}].jsonPath"), str_field(field, "jsonPath"));
        let is_selectable = |field_schema: &Schema| {
            !field_schema.int_or_string && SELECTABLE_TYPES.contains(&field_schema.type_.as_str())
        };
        let message = match schema.at(field) {
            _ if field.is_empty() => {
                errors.required(&error_path, "");
                continue;
            }
            _ if field.contains('[') => "is an invalid path: array notation is not allowed".to_owned(),
            _ if !field.starts_with('.') => {
                let first_segment = field.split('.').next().unwrap_or_default();
                format!("is an invalid path: expected [ or . but got: {first_segment}")
            }
            _ if field.ends_with('.') => "is an invalid path: unexpected end of JSON path".to_owned(),
            None => "is an invalid path: does not refer to a valid field".to_owned(),
            Some(_) if field.starts_with(".metadata.") => "must not point to fields in metadata".to_owned(),
            Some(field_schema) if !is_selectable(field_schema) => {
                "must point to a field of type string, boolean or integer. Enum string \
                                              fields and strings with formats are allowed."
                    .to_owned()
            }
            Some(_) if !seen.insert(field) => {
                errors.duplicate(&error_path, field);
                continue;
            }
            Some(_) => continue,
        };
        errors.invalid(&error_path, field, message);
    }
}

fn check_deprecation(errors: &mut Errors, version: &Value, path: &str) {
    let Some(warning) = version["deprecationWarning"].as_str() else { return };
    if !bool_field(version, "deprecated") {
        errors.invalid(path, warning, "can only be set for deprecated versions");
    }
    if warning.is_empty() {
        errors.invalid(path, warning, "must not be an empty string");
    }
    if warning.chars().count() > MAX_WARNING_CHARS {
        errors.invalid(path, warning, format!("must be <= {MAX_WARNING_CHARS} characters long"));
    }
    if let Some(index) = warning.find(char::is_control) {
        let message = "must only contain printable UTF-8 characters; non-printable character found at index";
        errors.invalid(path, warning, format!("{message} {index}"));
    }
}

fn check_scale(errors: &mut Errors, scale: &Value, path: &str) {
    if !scale.is_object() {
        return;
    }
    for (field, allowed_prefixes, is_required) in [
        ("specReplicasPath", &[".spec."][..], true),
        ("statusReplicasPath", &[".status."], true),
        ("labelSelectorPath", &[".spec.", ".status."], false),
    ] {
        let (path, value) = (format!("{path}.{field}"), str_field(scale, field));
        if value.is_empty() {
            if is_required {
                errors.required(&path, "");
            }
            continue;
        }
        if value.contains(['[', '*']) || JsonPath::parse(value).is_err() {
            errors.invalid(&path, value, "should be a simple json path without array notation");
        } else if !allowed_prefixes.iter().any(|prefix| value.starts_with(prefix)) {
            let names: Vec<&str> = allowed_prefixes.iter().map(|prefix| prefix.trim_end_matches('.')).collect();
            errors.invalid(&path, value, format!("should be a json path under {}", names.join(" or ")));
        }
    }
}

fn check_column(errors: &mut Errors, column: &Value, path: &str) {
    if is_empty(column, "name") {
        errors.required(&format!("{path}.name"), "");
    }
    match str_field(column, "type") {
        "" => errors.required(&format!("{path}.type"), &format!("must be one of {}", COLUMN_TYPES.join(","))),
        known if COLUMN_TYPES.contains(&known) => {}
        other => errors.invalid(&format!("{path}.type"), other, format!("must be one of {}", COLUMN_TYPES.join(","))),
    }
    check_json_path(errors, str_field(column, "jsonPath"), &format!("{path}.jsonPath"));
}

fn check_json_path(errors: &mut Errors, json_path: &str, field: &str) {
    if json_path.is_empty() {
        errors.required(field, "");
    } else if !json_path.starts_with('.') {
        errors.invalid(field, json_path, "must be a simple json path starting with .");
    } else if JsonPath::parse(json_path).is_err() {
        errors.invalid(field, json_path, "is an invalid path");
    }
}

fn check_conversion(errors: &mut Errors, conversion: &Value) {
    let path = "spec.conversion";
    match str_field(conversion, "strategy") {
        "" => errors.required(&format!("{path}.strategy"), ""),
        "None" => {
            if is_set(conversion, "webhook") {
                errors.forbidden(&format!("{path}.webhook"), "should not be set when strategy is not set to Webhook");
            }
        }
        "Webhook" => {
            let webhook = &conversion["webhook"];
            let (config, versions) = (&webhook["clientConfig"], list_field(webhook, "conversionReviewVersions"));
            if config.is_object() {
                validate_client_config(errors, config, &format!("{path}.webhook.clientConfig"));
            } else {
                errors.required(&format!("{path}.webhook.clientConfig"), "required when strategy is set to Webhook");
            }
            validate_review_versions(errors, versions, &format!("{path}.webhook.conversionReviewVersions"));
        }
        other => errors.unsupported(&format!("{path}.strategy"), other, &["None", "Webhook"]),
    }
}

fn check_update(errors: &mut Errors, new: &Value, old: &Value) {
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    for (path, updated, previous) in [
        ("spec.group", str_field(new_spec, "group"), str_field(old_spec, "group")),
        ("spec.names.plural", str_field(&new_spec["names"], "plural"), str_field(&old_spec["names"], "plural")),
    ] {
        if updated != previous {
            errors.invalid(path, updated, IMMUTABLE_MESSAGE);
        }
    }
    if is_established(old) {
        errors.check_immutable("spec.scope", new_spec, old_spec, "scope");
        errors.check_immutable("spec.names.kind", &new_spec["names"], &old_spec["names"], "kind");
    }
}

/// Every stored version must remain in the spec, or its objects would become unreadable.
fn check_stored_versions(errors: &mut Errors, new: &Value) {
    let versions: HashSet<&str> =
        list_field(&new["spec"], "versions").iter().map(|version| str_field(version, "name")).collect();
    for (index, stored) in list_field(&new["status"], "storedVersions").iter().enumerate() {
        let name = stored.as_str().unwrap_or_default();
        if !versions.contains(name) {
            errors.invalid(
                &format!("status.storedVersions[{index}]"),
                name,
                format!(
                    "missing from spec.versions; {name} was previously a storage version, and must remain in \
                     spec.versions until a storage migration ensures no data remains persisted in {name} and removes \
                     {name} from status.storedVersions"
                ),
            );
        }
    }
}
