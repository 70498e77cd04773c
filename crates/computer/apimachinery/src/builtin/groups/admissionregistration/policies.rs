//! Defaults and validation for CEL admission policies and their bindings. The API server compiles the expressions
//! separately.

use crate::builtin::common::columns::{age, name, number, selector, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default_text, existing, is_empty, is_set, list, set, text};
use crate::builtin::groups::admissionregistration::webhooks::{conditions, default_match, rule};
use crate::builtin::groups::core::template::label_selector;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain, path_segment, qualified_name};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const VALIDATING: Rules =
    Rules { default: Some(default_policy), prepare: Some(prepare), validate: Some(validate_validating) };
pub(crate) const MUTATING: Rules =
    Rules { default: Some(default_policy), prepare: None, validate: Some(validate_mutating) };
pub(crate) const VALIDATING_BINDING: Rules =
    Rules { default: Some(default_binding), prepare: None, validate: Some(validate_validating_binding) };
pub(crate) const MUTATING_BINDING: Rules =
    Rules { default: Some(default_binding), prepare: None, validate: Some(validate_mutating_binding) };

/// Maximum audit annotations per policy.
const MAX_ANNOTATIONS: usize = 20;
/// CEL reserved words.
const RESERVED: [&str; 21] = [
    "as",
    "break",
    "const",
    "continue",
    "else",
    "false",
    "for",
    "function",
    "if",
    "import",
    "in",
    "let",
    "loop",
    "namespace",
    "null",
    "package",
    "return",
    "true",
    "var",
    "void",
    "while",
];

pub(crate) fn validating_columns() -> Vec<PrinterColumn> {
    let rules =
        number("Validations", "How many validations there are.", |o, _| list(&o["spec"], "validations").len().into());
    vec![name(), rules, param_kind(), age()]
}

pub(crate) fn mutating_columns() -> Vec<PrinterColumn> {
    let rules = number("Mutations", "How many mutations there are.", |o, _| list(&o["spec"], "mutations").len().into());
    vec![name(), rules, param_kind(), age()]
}

fn param_kind() -> PrinterColumn {
    string("ParamKind", "The kind of the policy's parameters.", |o, _| match &o["spec"]["paramKind"] {
        Value::Null => "<unset>".into(),
        kind => format!("{}/{}", text(kind, "apiVersion"), text(kind, "kind")).into(),
    })
}

pub(crate) fn binding_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("PolicyName", "The policy that is bound.", |o, _| text(&o["spec"], "policyName").into()),
        string("ParamRef", "The parameters of the policy.", |o, _| {
            let reference = &o["spec"]["paramRef"];
            match (text(reference, "namespace"), text(reference, "name")) {
                ("", "") if is_set(reference, "selector") => selector(&reference["selector"]).into(),
                (_, "") => "<unset>".into(),
                ("", name) => format!("*/{name}").into(),
                (namespace, name) => format!("{namespace}/{name}").into(),
            }
        }),
        age(),
    ]
}

fn default_policy(policy: &mut Value) {
    let Some(spec) = existing(policy, "spec") else {
        return;
    };
    default_text(spec, "failurePolicy", "Fail");
    default_resources(spec, "matchConstraints");
}

fn default_binding(binding: &mut Value) {
    if let Some(spec) = existing(binding, "spec") {
        default_resources(spec, "matchResources");
    }
}

fn default_resources(spec: &mut Value, field: &str) {
    if let Some(resources) = existing(spec, field) {
        default_match(resources, "resourceRules");
        default_match(resources, "excludeResourceRules");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({}));
    }
}

fn validate_validating(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    policy(&mut errors, spec);
    let (validations, annotations) = (list(spec, "validations"), list(spec, "auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.required("spec.validations", detail);
        errors.required("spec.auditAnnotations", detail);
    }
    for (i, validation) in validations.iter().enumerate() {
        self::validation(&mut errors, validation, &format!("spec.validations[{i}]"));
    }
    if annotations.len() > MAX_ANNOTATIONS {
        let detail = format!("must not have more than {MAX_ANNOTATIONS} auditAnnotations");
        errors.invalid("spec.auditAnnotations", annotations.to_vec(), detail);
    }
    let mut keys = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let path = format!("spec.auditAnnotations[{i}]");
        let key = text(annotation, "key");
        let qualified_key = format!("{}/{key}", text(&new["metadata"], "name"));
        errors.each_invalid(&format!("{path}.key"), &qualified_key, qualified_name(&qualified_key));
        if text(annotation, "valueExpression").trim().is_empty() {
            errors.required(&format!("{path}.valueExpression"), "valueExpression is not specified");
        }
        if !keys.insert(key) {
            errors.duplicate(&format!("{path}.key"), key);
        }
    }
    errors.finish()
}

/// Validates the fields shared by validating and mutating policies.
fn policy(errors: &mut Errors, spec: &Value) {
    let failure = text(spec, "failurePolicy");
    if !matches!(failure, "Fail" | "Ignore") {
        errors.unsupported("spec.failurePolicy", failure, &["Fail", "Ignore"]);
    }
    let kind = &spec["paramKind"];
    if kind.is_object() {
        let (version, name) = (text(kind, "apiVersion"), text(kind, "kind"));
        let (group, number) = version.split_once('/').unwrap_or(("", version));
        let messages = match (version, group) {
            ("", _) => {
                errors.required("spec.paramKind.apiVersion", "");
                Vec::new()
            }
            (_, "") => dns1035_label(number),
            _ => [dns1123_subdomain(group), dns1035_label(number)].concat(),
        };
        errors.each_invalid("spec.paramKind.apiVersion", version, messages);
        if name.is_empty() {
            errors.required("spec.paramKind.kind", "");
        } else {
            let messages = dns1035_label(&name.to_lowercase()).into_iter();
            let messages = messages.map(|cause| format!("may have mixed case, but should otherwise match: {cause}"));
            errors.each_invalid("spec.paramKind.kind", name, messages.collect());
        }
    }
    if is_set(spec, "matchConstraints") {
        match_resources(errors, &spec["matchConstraints"], "spec.matchConstraints");
        if is_empty(&spec["matchConstraints"], "resourceRules") {
            errors.required("spec.matchConstraints.resourceRules", "");
        }
    } else {
        errors.required("spec.matchConstraints", "");
    }
    conditions(errors, spec, "spec");
    for (i, variable) in list(spec, "variables").iter().enumerate() {
        let (path, name) = (format!("spec.variables[{i}]"), text(variable, "name"));
        if name.trim().is_empty() {
            errors.required(&format!("{path}.name"), "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&format!("{path}.name"), name, "name is not a valid CEL identifier");
        }
        if text(variable, "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "expression is not specified");
        }
    }
}

fn is_identifier(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
        && !RESERVED.contains(&name)
}

fn match_resources(errors: &mut Errors, resources: &Value, path: &str) {
    for selector in ["namespaceSelector", "objectSelector"] {
        label_selector(errors, &resources[selector], &format!("{path}.{selector}"));
    }
    for rules in ["resourceRules", "excludeResourceRules"] {
        for (i, entry) in list(resources, rules).iter().enumerate() {
            let path = format!("{path}.{rules}[{i}]");
            let mut names = HashSet::new();
            for (j, name) in list(entry, "resourceNames").iter().filter_map(Value::as_str).enumerate() {
                let path = format!("{path}.resourceNames[{j}]");
                errors.each_invalid(&path, name, path_segment(name));
                if !names.insert(name) {
                    errors.duplicate(&path, name);
                }
            }
            rule(errors, entry, &path);
        }
    }
}

fn validation(errors: &mut Errors, validation: &Value, path: &str) {
    if text(validation, "expression").trim().is_empty() {
        errors.required(&format!("{path}.expression"), "expression is not specified");
    }
    let (message, expression) = (text(validation, "message"), text(validation, "messageExpression"));
    if !expression.is_empty() && expression.trim().is_empty() {
        errors.invalid(&format!("{path}.messageExpression"), expression, "must be non-empty if specified");
    }
    if !message.is_empty() && message.trim().is_empty() {
        errors.invalid(&format!("{path}.message"), message, "message must be non-empty if specified");
    } else if message.trim().contains(['\n', '\r']) {
        errors.invalid(&format!("{path}.message"), message, "message must not contain line breaks");
    }
    let reason = text(validation, "reason");
    if is_set(validation, "reason") && !matches!(reason, "Forbidden" | "Invalid" | "RequestEntityTooLarge") {
        let supported = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
        errors.unsupported(&format!("{path}.reason"), reason, &supported);
    }
}

fn validate_mutating(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    policy(&mut errors, spec);
    forbid_delete(&mut errors, spec, "matchConstraints");
    if list(spec, "mutations").is_empty() {
        errors.required("spec.mutations", "mutations must contain at least one item");
    }
    for (i, mutation) in list(spec, "mutations").iter().enumerate() {
        let path = format!("spec.mutations[{i}]");
        let (type_, forms) = (text(mutation, "patchType"), ["applyConfiguration", "jsonPatch"]);
        let (expected, other) = match type_ {
            "ApplyConfiguration" => (forms[0], forms[1]),
            "JSONPatch" => (forms[1], forms[0]),
            "" => {
                errors.required(&format!("{path}.patchType"), "");
                continue;
            }
            _ => {
                errors.unsupported(&format!("{path}.patchType"), type_, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };
        if !is_set(mutation, expected) {
            let detail = format!("must be specified when patchType is {type_}");
            errors.required(&format!("{path}.{expected}"), &detail);
        } else if text(&mutation[expected], "expression").trim().is_empty() {
            errors.required(&format!("{path}.{expected}.expression"), "");
        }
        if is_set(mutation, other) {
            let detail = format!("must not be specified when patchType is {type_}");
            errors.invalid(&format!("{path}.{other}"), format!("{{{other}}}"), detail);
        }
    }
    let reinvocation = text(spec, "reinvocationPolicy");
    match reinvocation {
        "Never" | "IfNeeded" => {}
        "" => errors.required("spec.reinvocationPolicy", ""),
        _ => errors.unsupported("spec.reinvocationPolicy", reinvocation, &["IfNeeded", "Never"]),
    }
    errors.finish()
}

/// Mutating policies cannot match `DELETE`.
fn forbid_delete(errors: &mut Errors, spec: &Value, field: &str) {
    let rules = list(&spec[field], "resourceRules").iter();
    if rules.flat_map(|rule| list(rule, "operations")).any(|operation| operation == "DELETE") {
        let path = format!("spec.{field}.resourceRules.operations");
        errors.unsupported(&path, "DELETE", &["*", "CONNECT", "CREATE", "UPDATE"]);
    }
}

fn validate_validating_binding(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    binding(&mut errors, spec);
    let actions: Vec<&str> = list(spec, "validationActions").iter().filter_map(Value::as_str).collect();
    let mut seen = HashSet::new();
    for (i, action) in actions.iter().enumerate() {
        let path = format!("spec.validationActions[{i}]");
        if !matches!(*action, "Audit" | "Deny" | "Warn") {
            errors.unsupported(&path, action, &["Audit", "Deny", "Warn"]);
        }
        if !seen.insert(action) {
            errors.duplicate(&path, *action);
        }
    }
    if actions.contains(&"Deny") && actions.contains(&"Warn") {
        let detail = "must not contain both Deny and Warn (repeating the same validation failure information in the API \
                      response and headers serves no purpose)";
        errors.invalid("spec.validationActions", actions.as_slice(), detail);
    }
    if actions.is_empty() {
        errors.required("spec.validationActions", "at least one validation action is required");
    }
    errors.finish()
}

fn validate_mutating_binding(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    binding(&mut errors, &new["spec"]);
    forbid_delete(&mut errors, &new["spec"], "matchResources");
    errors.finish()
}

fn binding(errors: &mut Errors, spec: &Value) {
    let policy = text(spec, "policyName");
    if policy.is_empty() {
        errors.required("spec.policyName", "");
    } else {
        errors.each_invalid("spec.policyName", policy, dns1123_subdomain(policy));
    }
    if is_set(spec, "matchResources") {
        match_resources(errors, &spec["matchResources"], "spec.matchResources");
    }
    let reference = &spec["paramRef"];
    if !reference.is_object() {
        return;
    }
    let name = text(reference, "name");
    match (name.is_empty(), is_set(reference, "selector")) {
        (true, false) => errors.required("spec.paramRef", "one of name or selector must be specified"),
        (false, true) => {
            for field in ["name", "selector"] {
                errors.forbidden(&format!("spec.paramRef.{field}"), "name and selector are mutually exclusive");
            }
        }
        (false, false) => errors.each_invalid("spec.paramRef.name", name, path_segment(name)),
        (true, true) => {
            label_selector(errors, &reference["selector"], "spec.paramRef.selector");
        }
    }
    match text(reference, "parameterNotFoundAction") {
        "Allow" | "Deny" => {}
        "" => errors.required("spec.paramRef.parameterNotFoundAction", ""),
        other => errors.unsupported("spec.paramRef.parameterNotFoundAction", other, &["Allow", "Deny"]),
    }
}
