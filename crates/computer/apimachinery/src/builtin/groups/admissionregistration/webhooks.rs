//! Defaults and validation for admission webhook configurations.

use crate::builtin::common::columns::{age, name, number};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, default_text, each, existing, int, is_empty, is_set, list, text};
use crate::builtin::groups::core::template::label_selector;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain, qualified_name};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const WEBHOOKS: Rules =
    Rules { default: Some(default_webhooks), prepare: None, validate: Some(validate_webhooks) };

/// Maximum `timeoutSeconds`.
const MAX_TIMEOUT: i64 = 30;
/// Maximum number of `matchConditions`.
const MAX_CONDITIONS: usize = 64;
const OPERATIONS: [&str; 5] = ["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![name(), number("Webhooks", "How many webhooks there are.", |o, _| list(o, "webhooks").len().into()), age()]
}

fn default_webhooks(configuration: &mut Value) {
    let mutating = text(configuration, "kind") == "MutatingWebhookConfiguration";
    for webhook in each(configuration, "webhooks") {
        default_text(webhook, "failurePolicy", "Fail");
        default(webhook, "timeoutSeconds", 10);
        if mutating {
            default_text(webhook, "reinvocationPolicy", "Never");
        }
        default_match(webhook, "rules");
        if let Some(service) = existing(webhook, "clientConfig").and_then(|client| existing(client, "service")) {
            default(service, "port", 443);
        }
    }
}

/// Defaults `matchPolicy`, the selectors, and the scope of each rule in the field `rules`.
pub(crate) fn default_match(object: &mut Value, rules: &str) {
    default_text(object, "matchPolicy", "Equivalent");
    default(object, "namespaceSelector", json!({}));
    default(object, "objectSelector", json!({}));
    for rule in each(object, rules) {
        default_text(rule, "scope", "*");
    }
}

fn validate_webhooks(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let mut names = HashSet::new();
    for (i, webhook) in list(new, "webhooks").iter().enumerate() {
        let path = format!("webhooks[{i}]");
        let name = text(webhook, "name");
        full_name(&mut errors, name, &format!("{path}.name"));
        if !name.is_empty() && !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        }
        for (j, entry) in list(webhook, "rules").iter().enumerate() {
            rule(&mut errors, entry, &format!("{path}.rules[{j}]"));
        }
        match text(webhook, "sideEffects") {
            "None" | "NoneOnDryRun" => {}
            "" => errors.required(&format!("{path}.sideEffects"), "must specify one of None, NoneOnDryRun"),
            other => errors.unsupported(&format!("{path}.sideEffects"), other, &["None", "NoneOnDryRun"]),
        }
        if let Some(seconds) = int(webhook, "timeoutSeconds").filter(|seconds| !(1..=MAX_TIMEOUT).contains(seconds)) {
            let detail = format!("the timeout value must be between 1 and {MAX_TIMEOUT} seconds");
            errors.invalid(&format!("{path}.timeoutSeconds"), seconds, detail);
        }
        for selector in ["namespaceSelector", "objectSelector"] {
            label_selector(&mut errors, &webhook[selector], &format!("{path}.{selector}"));
        }
        client(&mut errors, &webhook["clientConfig"], &format!("{path}.clientConfig"));
        conditions(&mut errors, webhook, &path);
        review_versions(
            &mut errors,
            list(webhook, "admissionReviewVersions"),
            &format!("{path}.admissionReviewVersions"),
        );
    }
    errors.finish()
}

fn full_name(errors: &mut Errors, name: &str, path: &str) {
    if name.is_empty() {
        errors.required(path, "");
        return;
    }
    let messages = dns1123_subdomain(name);
    if messages.is_empty() && name.split('.').count() < 3 {
        errors.invalid(path, name, "should be a domain with at least three segments separated by dots");
    }
    errors.each_invalid(path, name, messages);
}

/// Validates a rule's operations, groups, versions, resources and scope.
pub(crate) fn rule(errors: &mut Errors, rule: &Value, path: &str) {
    let wildcard_fields = [("operations", "operations"), ("apiGroups", "API groups"), ("apiVersions", "API versions")];
    for (field, label) in wildcard_fields {
        let (path, values) = (format!("{path}.{field}"), list(rule, field));
        if values.is_empty() {
            errors.required(&path, "");
        }
        if values.len() > 1 && values.iter().any(|value| value == "*") {
            errors.invalid(&path, values.to_vec(), format!("if '*' is present, must not specify other {label}"));
        }
    }
    for (i, operation) in list(rule, "operations").iter().filter_map(Value::as_str).enumerate() {
        if !OPERATIONS.contains(&operation) {
            errors.unsupported(&format!("{path}.operations[{i}]"), operation, &OPERATIONS);
        }
    }
    for (i, _) in list(rule, "apiVersions").iter().enumerate().filter(|(_, version)| *version == "") {
        errors.required(&format!("{path}.apiVersions[{i}]"), "");
    }
    resources(errors, rule, &format!("{path}.resources"));
    let scope = text(rule, "scope");
    if !matches!(scope, "" | "*" | "Cluster" | "Namespaced") {
        errors.unsupported(&format!("{path}.scope"), scope, &["*", "Cluster", "Namespaced"]);
    }
}

fn resources(errors: &mut Errors, rule: &Value, path: &str) {
    let resources: Vec<&str> = list(rule, "resources").iter().filter_map(Value::as_str).collect();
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
        let Some((main, sub)) = resource.split_once('/').filter(|_| *resource != "*/*") else { continue };
        if wildcard_subresource_for.contains(main) {
            let detail = format!("if '{main}/*' is present, must not specify {resource}");
            errors.invalid(&path, *resource, detail);
        }
        if wildcard_resource_for.contains(sub) {
            errors.invalid(&path, *resource, format!("if '*/{sub}' is present, must not specify {resource}"));
        }
        if sub == "*" {
            wildcard_subresource_for.insert(main);
        }
        if main == "*" {
            wildcard_resource_for.insert(sub);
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
pub(crate) fn client(errors: &mut Errors, client: &Value, path: &str) {
    match (is_set(client, "url"), is_set(client, "service")) {
        (true, false) => url(errors, text(client, "url"), &format!("{path}.url")),
        (false, true) => service(errors, &client["service"], &format!("{path}.service")),
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

fn url(errors: &mut Errors, url: &str, path: &str) {
    const FORM: &str = "; desired format: https://host[/path]";
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if scheme != "https" {
        errors.invalid(path, scheme, format!("'https' is the only allowed URL scheme{FORM}"));
    }
    let host = rest.split(['/', '?', '#']).next().unwrap_or_default();
    if scheme.is_empty() || host.is_empty() {
        errors.invalid(path, "", format!("host must be specified{FORM}"));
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

fn service(errors: &mut Errors, service: &Value, path: &str) {
    for part in ["name", "namespace"].iter().filter(|part| is_empty(service, part)) {
        errors.required(&format!("{path}.{part}"), &format!("service {part} is required"));
    }
    if let Some(port) = int(service, "port").filter(|port| !(1..=65535).contains(port)) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid(&format!("{path}.port"), port, detail);
    }
    let url_path = text(service, "path");
    if !is_set(service, "path") || url_path == "/" {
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
            errors.each_invalid(&path, url_path, messages.collect());
        }
    }
}

/// Validates `matchConditions` without compiling the expressions.
pub(crate) fn conditions(errors: &mut Errors, object: &Value, path: &str) {
    let (path, conditions) = (format!("{path}.matchConditions"), list(object, "matchConditions"));
    if conditions.len() > MAX_CONDITIONS {
        errors.too_many(&path, conditions.len(), MAX_CONDITIONS);
    }
    let mut names = HashSet::new();
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{path}[{i}]");
        if text(condition, "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "");
        }
        let name = text(condition, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if !names.insert(name) {
            errors.duplicate(&format!("{path}.name"), name);
        } else {
            errors.each_invalid(&format!("{path}.name"), name, qualified_name(name));
        }
    }
}

/// Validates the review versions that a webhook accepts.
pub(crate) fn review_versions(errors: &mut Errors, versions: &[Value], path: &str) {
    let versions: Vec<&str> = versions.iter().filter_map(Value::as_str).collect();
    if versions.is_empty() {
        errors.required(path, "must specify one of v1, v1beta1");
        return;
    }
    let mut seen = HashSet::new();
    for (i, version) in versions.iter().enumerate() {
        let path = format!("{path}[{i}]");
        if seen.insert(version) {
            errors.each_invalid(&path, version, dns1035_label(version));
        } else {
            errors.invalid(&path, *version, "duplicate version");
        }
    }
    if !versions.iter().any(|version| REVIEW_VERSIONS.contains(version)) {
        errors.invalid(path, versions.as_slice(), "must include at least one of v1, v1beta1");
    }
}
