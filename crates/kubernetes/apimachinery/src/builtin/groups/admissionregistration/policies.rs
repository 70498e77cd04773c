//! Defaults and validation for CEL admission policies and their bindings. The API server compiles the expressions
//! separately.

use crate::builtin::common::columns::{age_column, format_selector, integer_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    is_empty, is_set, list_field, object_field_mut, set_default_str, set_field, str_field,
};
use crate::builtin::groups::admissionregistration::webhooks::{
    default_match_criteria, validate_match_conditions, validate_rule,
};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain, path_segment, qualified_name};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const VALIDATING: Rules =
    Rules { default: Some(default_policy), prepare: Some(prepare), validate: Some(validate_validating_policy) };
pub(crate) const MUTATING: Rules =
    Rules { default: Some(default_policy), prepare: None, validate: Some(validate_mutating_policy) };
pub(crate) const VALIDATING_BINDING: Rules =
    Rules { default: Some(default_binding), prepare: None, validate: Some(validate_validating_binding) };
pub(crate) const MUTATING_BINDING: Rules =
    Rules { default: Some(default_binding), prepare: None, validate: Some(validate_mutating_binding) };

/// Maximum audit annotations per policy.
const MAX_AUDIT_ANNOTATIONS: usize = 20;
/// CEL reserved words.
const RESERVED_WORDS: [&str; 21] = [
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
    let count_column = integer_column("Validations", "How many validations there are.", |object, _| {
        list_field(&object["spec"], "validations").len().into()
    });
    vec![name_column(), count_column, param_kind_column(), age_column()]
}

pub(crate) fn mutating_columns() -> Vec<PrinterColumn> {
    let count_column = integer_column("Mutations", "How many mutations there are.", |object, _| {
        list_field(&object["spec"], "mutations").len().into()
    });
    vec![name_column(), count_column, param_kind_column(), age_column()]
}

fn param_kind_column() -> PrinterColumn {
    string_column("ParamKind", "The kind of the policy's parameters.", |object, _| match &object["spec"]["paramKind"] {
        Value::Null => "<unset>".into(),
        kind => format!("{}/{}", str_field(kind, "apiVersion"), str_field(kind, "kind")).into(),
    })
}

pub(crate) fn binding_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("PolicyName", "The policy that is bound.", |object, _| {
            str_field(&object["spec"], "policyName").into()
        }),
        string_column("ParamRef", "The parameters of the policy.", |object, _| {
            let param_ref = &object["spec"]["paramRef"];
            match (str_field(param_ref, "namespace"), str_field(param_ref, "name")) {
                ("", "") if is_set(param_ref, "selector") => format_selector(&param_ref["selector"]).into(),
                (_, "") => "<unset>".into(),
                ("", name) => format!("*/{name}").into(),
                (namespace, name) => format!("{namespace}/{name}").into(),
            }
        }),
        age_column(),
    ]
}

fn default_policy(policy: &mut Value) {
    let Some(spec) = object_field_mut(policy, "spec") else {
        return;
    };
    set_default_str(spec, "failurePolicy", "Fail");
    default_match_resources(spec, "matchConstraints");
}

fn default_binding(binding: &mut Value) {
    if let Some(spec) = object_field_mut(binding, "spec") {
        default_match_resources(spec, "matchResources");
    }
}

fn default_match_resources(spec: &mut Value, field: &str) {
    if let Some(resources) = object_field_mut(spec, field) {
        default_match_criteria(resources, "resourceRules");
        default_match_criteria(resources, "excludeResourceRules");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

fn validate_validating_policy(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    validate_policy_spec(&mut errors, spec);
    let (validations, annotations) = (list_field(spec, "validations"), list_field(spec, "auditAnnotations"));
    if validations.is_empty() && annotations.is_empty() {
        let detail = "validations or auditAnnotations must contain at least one item";
        errors.required("spec.validations", detail);
        errors.required("spec.auditAnnotations", detail);
    }
    for (i, validation) in validations.iter().enumerate() {
        validate_cel_validation(&mut errors, validation, &format!("spec.validations[{i}]"));
    }
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        let detail = format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations");
        errors.invalid("spec.auditAnnotations", annotations.to_vec(), detail);
    }
    let mut keys = HashSet::new();
    for (i, annotation) in annotations.iter().enumerate() {
        let path = format!("spec.auditAnnotations[{i}]");
        let key = str_field(annotation, "key");
        let qualified_key = format!("{}/{key}", str_field(&new["metadata"], "name"));
        errors.add_messages(&format!("{path}.key"), &qualified_key, qualified_name(&qualified_key));
        if str_field(annotation, "valueExpression").trim().is_empty() {
            errors.required(&format!("{path}.valueExpression"), "valueExpression is not specified");
        }
        if !keys.insert(key) {
            errors.duplicate(&format!("{path}.key"), key);
        }
    }
    errors.finish()
}

/// Validates the fields shared by validating and mutating policies.
fn validate_policy_spec(errors: &mut Errors, spec: &Value) {
    let failure_policy = str_field(spec, "failurePolicy");
    if !matches!(failure_policy, "Fail" | "Ignore") {
        errors.unsupported("spec.failurePolicy", failure_policy, &["Fail", "Ignore"]);
    }
    let param_kind = &spec["paramKind"];
    if param_kind.is_object() {
        let (api_version, name) = (str_field(param_kind, "apiVersion"), str_field(param_kind, "kind"));
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let messages = match (api_version, group) {
            ("", _) => {
                errors.required("spec.paramKind.apiVersion", "");
                Vec::new()
            }
            (_, "") => dns1035_label(version),
            _ => [dns1123_subdomain(group), dns1035_label(version)].concat(),
        };
        errors.add_messages("spec.paramKind.apiVersion", api_version, messages);
        if name.is_empty() {
            errors.required("spec.paramKind.kind", "");
        } else {
            let messages = dns1035_label(&name.to_lowercase()).into_iter();
            let messages = messages.map(|cause| format!("may have mixed case, but should otherwise match: {cause}"));
            errors.add_messages("spec.paramKind.kind", name, messages.collect());
        }
    }
    if is_set(spec, "matchConstraints") {
        validate_match_resources(errors, &spec["matchConstraints"], "spec.matchConstraints");
        if is_empty(&spec["matchConstraints"], "resourceRules") {
            errors.required("spec.matchConstraints.resourceRules", "");
        }
    } else {
        errors.required("spec.matchConstraints", "");
    }
    validate_match_conditions(errors, spec, "spec");
    for (i, variable) in list_field(spec, "variables").iter().enumerate() {
        let (path, name) = (format!("spec.variables[{i}]"), str_field(variable, "name"));
        if name.trim().is_empty() {
            errors.required(&format!("{path}.name"), "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&format!("{path}.name"), name, "name is not a valid CEL identifier");
        }
        if str_field(variable, "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "expression is not specified");
        }
    }
}

fn is_identifier(name: &str) -> bool {
    name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
        && name.bytes().next().is_some_and(|first| !first.is_ascii_digit())
        && !RESERVED_WORDS.contains(&name)
}

fn validate_match_resources(errors: &mut Errors, resources: &Value, path: &str) {
    for selector in ["namespaceSelector", "objectSelector"] {
        validate_label_selector(errors, &resources[selector], &format!("{path}.{selector}"));
    }
    for rules_field in ["resourceRules", "excludeResourceRules"] {
        for (i, rule) in list_field(resources, rules_field).iter().enumerate() {
            let path = format!("{path}.{rules_field}[{i}]");
            let mut names = HashSet::new();
            for (j, name) in list_field(rule, "resourceNames").iter().filter_map(Value::as_str).enumerate() {
                let path = format!("{path}.resourceNames[{j}]");
                errors.add_messages(&path, name, path_segment(name));
                if !names.insert(name) {
                    errors.duplicate(&path, name);
                }
            }
            validate_rule(errors, rule, &path);
        }
    }
}

fn validate_cel_validation(errors: &mut Errors, validation: &Value, path: &str) {
    if str_field(validation, "expression").trim().is_empty() {
        errors.required(&format!("{path}.expression"), "expression is not specified");
    }
    let (message, expression) = (str_field(validation, "message"), str_field(validation, "messageExpression"));
    if !expression.is_empty() && expression.trim().is_empty() {
        errors.invalid(&format!("{path}.messageExpression"), expression, "must be non-empty if specified");
    }
    if !message.is_empty() && message.trim().is_empty() {
        errors.invalid(&format!("{path}.message"), message, "message must be non-empty if specified");
    } else if message.trim().contains(['\n', '\r']) {
        errors.invalid(&format!("{path}.message"), message, "message must not contain line breaks");
    }
    let reason = str_field(validation, "reason");
    if is_set(validation, "reason") && !matches!(reason, "Forbidden" | "Invalid" | "RequestEntityTooLarge") {
        let supported = ["Forbidden", "Invalid", "RequestEntityTooLarge"];
        errors.unsupported(&format!("{path}.reason"), reason, &supported);
    }
}

fn validate_mutating_policy(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    validate_policy_spec(&mut errors, spec);
    forbid_delete(&mut errors, spec, "matchConstraints");
    if list_field(spec, "mutations").is_empty() {
        errors.required("spec.mutations", "mutations must contain at least one item");
    }
    for (i, mutation) in list_field(spec, "mutations").iter().enumerate() {
        let path = format!("spec.mutations[{i}]");
        let patch_type = str_field(mutation, "patchType");
        let (required_field, forbidden_field) = match patch_type {
            "ApplyConfiguration" => ("applyConfiguration", "jsonPatch"),
            "JSONPatch" => ("jsonPatch", "applyConfiguration"),
            "" => {
                errors.required(&format!("{path}.patchType"), "");
                continue;
            }
            _ => {
                errors.unsupported(&format!("{path}.patchType"), patch_type, &["ApplyConfiguration", "JSONPatch"]);
                continue;
            }
        };
        if !is_set(mutation, required_field) {
            let detail = format!("must be specified when patchType is {patch_type}");
            errors.required(&format!("{path}.{required_field}"), &detail);
        } else if str_field(&mutation[required_field], "expression").trim().is_empty() {
            errors.required(&format!("{path}.{required_field}.expression"), "");
        }
        if is_set(mutation, forbidden_field) {
            let detail = format!("must not be specified when patchType is {patch_type}");
            errors.invalid(&format!("{path}.{forbidden_field}"), format!("{{{forbidden_field}}}"), detail);
        }
    }
    let reinvocation = str_field(spec, "reinvocationPolicy");
    match reinvocation {
        "Never" | "IfNeeded" => {}
        "" => errors.required("spec.reinvocationPolicy", ""),
        _ => errors.unsupported("spec.reinvocationPolicy", reinvocation, &["IfNeeded", "Never"]),
    }
    errors.finish()
}

/// Mutating policies cannot match `DELETE`.
fn forbid_delete(errors: &mut Errors, spec: &Value, field: &str) {
    let rules = list_field(&spec[field], "resourceRules").iter();
    if rules.flat_map(|rule| list_field(rule, "operations")).any(|operation| operation == "DELETE") {
        let path = format!("spec.{field}.resourceRules.operations");
        errors.unsupported(&path, "DELETE", &["*", "CONNECT", "CREATE", "UPDATE"]);
    }
}

fn validate_validating_binding(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    validate_binding_spec(&mut errors, spec);
    let actions: Vec<&str> = list_field(spec, "validationActions").iter().filter_map(Value::as_str).collect();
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
    validate_binding_spec(&mut errors, &new["spec"]);
    forbid_delete(&mut errors, &new["spec"], "matchResources");
    errors.finish()
}

fn validate_binding_spec(errors: &mut Errors, spec: &Value) {
    let policy_name = str_field(spec, "policyName");
    if policy_name.is_empty() {
        errors.required("spec.policyName", "");
    } else {
        errors.add_messages("spec.policyName", policy_name, dns1123_subdomain(policy_name));
    }
    if is_set(spec, "matchResources") {
        validate_match_resources(errors, &spec["matchResources"], "spec.matchResources");
    }
    let param_ref = &spec["paramRef"];
    if !param_ref.is_object() {
        return;
    }
    let name = str_field(param_ref, "name");
    match (name.is_empty(), is_set(param_ref, "selector")) {
        (true, false) => errors.required("spec.paramRef", "one of name or selector must be specified"),
        (false, true) => {
            for field in ["name", "selector"] {
                errors.forbidden(&format!("spec.paramRef.{field}"), "name and selector are mutually exclusive");
            }
        }
        (false, false) => errors.add_messages("spec.paramRef.name", name, path_segment(name)),
        (true, true) => {
            validate_label_selector(errors, &param_ref["selector"], "spec.paramRef.selector");
        }
    }
    match str_field(param_ref, "parameterNotFoundAction") {
        "Allow" | "Deny" => {}
        "" => errors.required("spec.paramRef.parameterNotFoundAction", ""),
        other => errors.unsupported("spec.paramRef.parameterNotFoundAction", other, &["Allow", "Deny"]),
    }
}
