//! Defaults, validation and table columns for ResourceQuota.

use crate::builtin::common::columns::{age_column, name_column, string_column};
use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::quantities::{resource_quantities, resource_quantity, validate_quantity};
use crate::builtin::common::value::{is_set, list_field, object_field_mut, set_field, str_field};
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::definition::{PrinterColumn, Rules};
use crate::quantity::{Format, Quantity};
use crate::status::FieldError;
use crate::validation::qualified_name;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) const QUOTA: Rules =
    Rules { default: Some(default_quota), prepare: Some(prepare), validate: Some(validate) };

/// Resource names that need no domain prefix.
const STANDARD_RESOURCES: [&str; 19] = [
    "configmaps",
    "cpu",
    "ephemeral-storage",
    "limits.cpu",
    "limits.ephemeral-storage",
    "limits.memory",
    "memory",
    "persistentvolumeclaims",
    "pods",
    "replicationcontrollers",
    "requests.cpu",
    "requests.ephemeral-storage",
    "requests.memory",
    "requests.storage",
    "resourcequotas",
    "secrets",
    "services",
    "services.loadbalancers",
    "services.nodeports",
];
const SCOPES: [&str; 7] = [
    "BestEffort",
    "CrossNamespacePodAffinity",
    "NotBestEffort",
    "NotTerminating",
    "PriorityClass",
    "Terminating",
    "VolumeAttributesClass",
];
/// Mutually exclusive scopes.
const CONFLICTING_SCOPES: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Request", "Usage and quota for requests and object counts.", |object, _| {
            usage_cell(object, |name| !name.starts_with("limits."))
        }),
        string_column("Limit", "Usage and quota for limits.", |object, _| {
            usage_cell(object, |name| name.starts_with("limits."))
        }),
        age_column(),
    ]
}

fn usage_cell(quota: &Value, include: fn(&str) -> bool) -> Value {
    let status = &quota["status"];
    let mut parts: Vec<String> = resource_quantities(status, "hard")
        .filter(|(name, _)| include(name))
        .map(|(name, hard)| {
            let used = resource_quantity(status, "used", name).unwrap_or(Quantity::from_units(0, Format::DecimalSi));
            format!("{name}: {used}/{hard}")
        })
        .collect();
    parts.sort_unstable();
    parts.join(", ").into()
}

fn default_quota(quota: &mut Value) {
    if let Some(spec) = object_field_mut(quota, "spec") {
        canonicalize_quantities(spec, "hard");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (section, field) in [("spec", "hard"), ("status", "hard"), ("status", "used")] {
        for (name, amount) in resource_quantities(&new[section], field) {
            let path = format!("{section}.{field}[{name}]");
            validate_resource_name(&mut errors, &path, name);
            validate_quantity(&mut errors, &path, name, amount);
        }
    }
    let spec = &new["spec"];
    validate_scopes(&mut errors, spec);
    if is_set(spec, "scopeSelector") {
        validate_scope_selector(&mut errors, spec);
    }
    let scope_set = |spec: &Value| -> BTreeSet<String> {
        list_field(spec, "scopes").iter().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    if old.is_some_and(|old| scope_set(&old["spec"]) != scope_set(spec)) {
        errors.invalid("spec.scopes", spec["scopes"].clone(), IMMUTABLE_MESSAGE);
    }
    errors.finish()
}

fn is_standard(name: &str) -> bool {
    STANDARD_RESOURCES.contains(&name) || name.starts_with("hugepages-") || name.starts_with("requests.hugepages-")
}

fn validate_resource_name(errors: &mut Errors, path: &str, name: &str) {
    errors.add_messages(path, name, qualified_name(name));
    if !name.contains('/') && !is_standard(name) {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Whether `resource` can be limited under `scope`.
fn scope_supports_resource(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => matches!(
            resource,
            "pods" | "cpu" | "memory" | "limits.cpu" | "limits.memory" | "requests.cpu" | "requests.memory"
        ),
    }
}

fn validate_scopes(errors: &mut Errors, spec: &Value) {
    let scopes: Vec<&str> = list_field(spec, "scopes").iter().filter_map(Value::as_str).collect();
    let mut report_invalid = |detail: &str| errors.invalid("spec.scopes", spec["scopes"].clone(), detail);
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            report_invalid("unsupported scope");
        }
        for _ in resource_quantities(spec, "hard")
            .filter(|(name, _)| is_standard(name) && !scope_supports_resource(scope, name))
        {
            report_invalid("unsupported scope applied to resource");
        }
    }
    if CONFLICTING_SCOPES.iter().any(|pair| pair.iter().all(|scope| scopes.contains(scope))) {
        report_invalid("conflicting scopes");
    }
}

fn validate_scope_selector(errors: &mut Errors, spec: &Value) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let selector = &spec["scopeSelector"];
    let expressions = list_field(selector, "matchExpressions");
    for expression in expressions {
        let (scope, operator) = (str_field(expression, "scopeName"), str_field(expression, "operator"));
        if !SCOPES.contains(&scope) {
            errors.invalid(&format!("{PATH}.scopeName"), scope, "unsupported scope");
        }
        for _ in resource_quantities(spec, "hard")
            .filter(|(name, _)| is_standard(name) && !scope_supports_resource(scope, name))
        {
            errors.invalid(PATH, selector.clone(), "unsupported scope applied to resource");
        }
        if !matches!(scope, "PriorityClass" | "VolumeAttributesClass")
            && SCOPES.contains(&scope)
            && operator != "Exists"
        {
            errors.invalid(
                &format!("{PATH}.operator"),
                operator,
                "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, ResourceQuotaScopeNotTerminating, \
                 ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or \
                 ResourceQuotaScopeCrossNamespacePodAffinity",
            );
        }
        let values = list_field(expression, "values");
        match operator {
            "In" | "NotIn" if values.is_empty() => {
                let detail = "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
                errors.required(&format!("{PATH}.values"), detail);
            }
            "Exists" | "DoesNotExist" if !values.is_empty() => {
                let detail = "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
                errors.invalid(&format!("{PATH}.values"), values.to_vec(), detail);
            }
            "In" | "NotIn" | "Exists" | "DoesNotExist" => {}
            other => errors.invalid(&format!("{PATH}.operator"), other, "not a valid selector operator"),
        }
    }
    let has_scope = |scope: &&str| expressions.iter().any(|expression| str_field(expression, "scopeName") == *scope);
    if CONFLICTING_SCOPES.iter().any(|pair| pair.iter().all(has_scope)) {
        errors.invalid(PATH, spec["scopes"].clone(), "conflicting scopes");
    }
}
