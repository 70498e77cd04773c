//! Defaults and validation for admission webhook configurations.

use crate::builtin::common::columns::{age_column, integer_column, name_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, list_items_mut, object_field_mut, set_default, set_default_str, str_field,
};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain, qualified_name};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const WEBHOOKS: Rules =
    Rules { default: Some(default_webhooks), prepare: None, validate: Some(validate_webhooks) };

/// Maximum `timeoutSeconds`.
const MAX_TIMEOUT_SECONDS: i64 = 30;
/// Maximum number of `matchConditions`.
const MAX_CONDITIONS: usize = 64;
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        integer_column("Webhooks", "How many webhooks there are.", |object, _| {
            list_field(object, "webhooks").len().into()
        }),
        age_column(),
    ]
}

fn default_webhooks(configuration: &mut Value) {
    let is_mutating = str_field(configuration, "kind") == "MutatingWebhookConfiguration";
    for webhook in list_items_mut(configuration, "webhooks") {
        set_default_str(webhook, "failurePolicy", "Fail");
        set_default(webhook, "timeoutSeconds", 10);
        if is_mutating {
            set_default_str(webhook, "reinvocationPolicy", "Never");
        }
        default_match_criteria(webhook, "rules");
        if let Some(service) = object_field_mut(webhook, "clientConfig")
            .and_then(|client_config| object_field_mut(client_config, "service"))
        {
            set_default(service, "port", 443);
        }
    }
}

/// Defaults `matchPolicy`, the selectors, and the scope of each rule in the field `rules_field`.
pub(crate) fn default_match_criteria(object: &mut Value, rules_field: &str) {
    set_default_str(object, "matchPolicy", "Equivalent");
    set_default(object, "namespaceSelector", json!({}));
    set_default(object, "objectSelector", json!({}));
    for rule in list_items_mut(object, rules_field) {
        set_default_str(rule, "scope", "*");
    }
}

fn validate_webhooks(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut names = HashSet::new();
    for (i, webhook) in list_field(new, "webhooks").iter().enumerate() {
        let path = format!("webhooks[{i}]");
        let name = str_field(webhook, "name");
        validate_webhook_name(&mut errors, name, &format!("{path}.name"));
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        }
        for (j, rule) in list_field(webhook, "rules").iter().enumerate() {
            validate_rule(&mut errors, rule, &format!("{path}.rules[{j}]"));
        }
        match str_field(webhook, "sideEffects") {
            "None" | "NoneOnDryRun" => {}
            "" => errors.required(&format!("{path}.sideEffects"), "must specify one of None, NoneOnDryRun"),
            other => errors.unsupported(&format!("{path}.sideEffects"), other, &["None", "NoneOnDryRun"]),
        }
        if let Some(seconds) =
            int_field(webhook, "timeoutSeconds").filter(|seconds| !(1..=MAX_TIMEOUT_SECONDS).contains(seconds))
        {
            let detail = format!("the timeout value must be between 1 and {MAX_TIMEOUT_SECONDS} seconds");
            errors.invalid(&format!("{path}.timeoutSeconds"), seconds, detail);
        }
        for selector in ["namespaceSelector", "objectSelector"] {
            validate_label_selector(&mut errors, &webhook[selector], &format!("{path}.{selector}"));
        }
        validate_client_config(&mut errors, &webhook["clientConfig"], &format!("{path}.clientConfig"));
        validate_match_conditions(&mut errors, webhook, &path);
        validate_review_versions(
            &mut errors,
            list_field(webhook, "admissionReviewVersions"),
            &format!("{path}.admissionReviewVersions"),
        );
    }
    errors.finish()
}

fn validate_webhook_name(errors: &mut Errors, name: &str, path: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    let messages = dns1123_subdomain(name);
    if messages.is_empty() && name.split('.').count() < 3 {
        errors.invalid(path, name, "should be a domain with at least three segments separated by dots");
    }
    errors.add_messages(path, name, messages);
}

/// Validates a rule's operations, groups, versions, resources and scope.
pub(crate) fn validate_rule(errors: &mut Errors, rule: &Value, path: &str) {
    let wildcard_fields = [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions")];
    for (field, label) in wildcard_fields {
        let (path, values) = (format!("{path}.{field}"), list_field(rule, field));
        if values.is_empty() {
            errors.required(&path, "");
        }
        if values.len() > 1 && values.iter().any(|value| value == "*") {
            errors.invalid(&path, values.to_vec(), format!("if '*' is present, must not specify other {label}"));
        }
    }
    for (i, operation) in list_field(rule, "operations").iter().filter_map(Value::as_str).enumerate() {
        if !OPERATIONS.contains(&operation) {
            errors.unsupported(&format!("{path}.operations[{i}]"), operation, &OPERATIONS);
        }
    }
    for (i, _) in list_field(rule, "apiVersions").iter().enumerate().filter(|(_, version)| *version == "") {
        errors.required(&format!("{path}.apiVersions[{i}]"), "");
    }
    validate_rule_resources(errors, rule, &format!("{path}.resources"));
    let scope = str_field(rule, "scope");
    if !matches!(scope, "" | "*" | "Cluster" | "Namespaced") {
        errors.unsupported(&format!("{path}.scope"), scope, &["*", "Cluster", "Namespaced"]);
    }
}

fn validate_rule_resources(errors: &mut Errors, rule: &Value, path: &str) {
    let resources: Vec<&str> = list_field(rule, "resources").iter().filter_map(Value::as_str).collect();
    if resources.is_empty() {
        errors.required(path, "");
    }
    let (mut wildcard_resource_for, mut wildcard_subresource_for) = (HashSet::new(), HashSet::new());
    for (i, resource) in resources.iter().enumerate() {
        let path = format!("{path}[{i}]");
        if resource.is_empty() {
            errors.required(&path, "");
            continue;
        }
        let Some((parent, subresource)) = resource.split_once('/').filter(|_| *resource != "*/*") else { continue };
        if wildcard_subresource_for.contains(parent) {
            let detail = format!("if '{parent}/*' is present, must not specify {resource}");
            errors.invalid(&path, *resource, detail);
        }
        if wildcard_resource_for.contains(subresource) {
            errors.invalid(&path, *resource, format!("if '*/{subresource}' is present, must not specify {resource}"));
        }
        if subresource == "*" {
            wildcard_subresource_for.insert(parent);
        }
        if parent == "*" {
            wildcard_resource_for.insert(subresource);
        }
    }
    if resources.len() > 1 && resources.contains(&"*/*") {
        errors.invalid(path, resources.as_slice(), "if '*/*' is present, must not specify other resources");
    }
    if resources.contains(&"*") && resources.iter().any(|resource| *resource != "*" && !resource.contains('/')) {
        let detail = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, resources.as_slice(), detail);
    }
}

/// Validates a `clientConfig`.
pub(crate) fn validate_client_config(errors: &mut Errors, client_config: &Value, path: &str) {
    match (is_set(client_config, "url"), is_set(client_config, "service")) {
        (true, false) => validate_url(errors, str_field(client_config, "url"), &format!("{path}.url")),
        (false, true) => validate_service_reference(errors, &client_config["service"], &format!("{path}.service")),
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

fn validate_url(errors: &mut Errors, url: &str, path: &str) {
    const FORMAT_HINT: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if scheme != "https" {
        errors.invalid(path, scheme, format!("'https' is the only allowed URL scheme{FORMAT_HINT}"));
    }
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if scheme.is_empty() || host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{FORMAT_HINT}"));
    }
    if let Some((user, _)) = host.rsplit_once('@') {
        errors.invalid(path, user, "user information is not permitted in the URL");
    }
    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    if !fragment.is_empty() {
        errors.invalid(path, fragment, "fragments are not permitted in the URL");
    }
    if let Some((_, query)) = rest.split_once('?').filter(|(_, query)| !query.is_empty()) {
        errors.invalid(path, query, "query parameters are not permitted in the URL");
    }
}

fn validate_service_reference(errors: &mut Errors, service: &Value, path: &str) {
    for field in ["name", "namespace"].iter().filter(|field| is_empty(service, field)) {
        errors.required(&format!("{path}.{field}"), &format!("service {field} is required"));
    }
    if let Some(port) = int_field(service, "port").filter(|port| !(1..=65535).contains(port)) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&format!("{path}.port"), port, detail);
    }
    let url_path = str_field(service, "path");
    if url_path.is_empty() || url_path == "/" {
        return;
    }
    let path = format!("{path}.path");
    let Some(segments) = url_path.strip_prefix('/') else {
        errors.invalid(&path, url_path, "must start with a '/'");
        return;
    };
    for (i, segment) in segments.strip_suffix('/').unwrap_or(segments).split('/').enumerate() {
        if segment.is_empty() {
            errors.invalid(&path, url_path, format!("segment[{i}] may not be empty"));
        } else {
            let messages = dns1123_subdomain(segment).into_iter().map(|message| format!("segment[{i}]: {message}"));
            errors.add_messages(&path, url_path, messages.collect());
        }
    }
}

/// Validates `matchConditions` without compiling the expressions.
pub(crate) fn validate_match_conditions(errors: &mut Errors, object: &Value, path: &str) {
    let (path, conditions) = (format!("{path}.matchConditions"), list_field(object, "matchConditions"));
    if conditions.len() > MAX_CONDITIONS {
        errors.too_many(&path, conditions.len(), MAX_CONDITIONS);
    }
    let mut names = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{i}]");
        if str_field(condition, "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "");
        }
        let name = str_field(condition, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        } else {
            errors.add_messages(&format!("{path}.name"), name, qualified_name(name));
        }
    }
}

/// Validates the review versions that a webhook accepts.
pub(crate) fn validate_review_versions(errors: &mut Errors, versions: &[Value], path: &str) {
    let versions: Vec<&str> = versions.iter().filter_map(Value::as_str).collect();
    if versions.is_empty() {
        errors.required(path, "must specify one of v1, v1beta1");
        return;
    }
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().enumerate() {
        let path = format!("{path}[{i}]");
        if seen.insert(version) {
            errors.add_messages(&path, version, dns1035_label(version));
        } else {
            errors.invalid(&path, *version, "duplicate version");
        }
    }
    if !versions.iter().any(|version| REVIEW_VERSIONS.contains(version)) {
        errors.invalid(path, versions.as_slice(), "must include at least one of v1, v1beta1");
    }
}
