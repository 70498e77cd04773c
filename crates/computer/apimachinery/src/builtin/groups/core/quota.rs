//! Defaults, validation and table columns for ResourceQuota.

use crate::builtin::common::columns::{age, name, string};
use crate::builtin::common::errors::{Errors, IMMUTABLE};
use crate::builtin::common::quantities::{amount, amounts, validate_quantity};
use crate::builtin::common::value::{existing, is_set, list, set, text};
use crate::builtin::groups::core::pod::defaults::canonical_quantities;
use crate::definition::{PrinterColumn, Rules};
use crate::quantity::{Format, Quantity};
use crate::status::FieldError;
use crate::validation::qualified_name;
use serde_json::{Value, json};
use std::collections::BTreeSet;

pub(crate) const QUOTA: Rules = Rules { default: Some(default), prepare: Some(prepare), validate: Some(validate) };

/// Resource names that need no domain prefix.
const STANDARD: [&str; 19] = [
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
const CONFLICTING: [[&str; 2]; 2] = [["BestEffort", "NotBestEffort"], ["Terminating", "NotTerminating"]];

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Request", "Usage and quota for requests and object counts.", |o, _| {
            used(o, |name| !name.starts_with("limits."))
        }),
        string("Limit", "Usage and quota for limits.", |o, _| used(o, |name| name.starts_with("limits."))),
        age(),
    ]
}

fn used(quota: &Value, include: fn(&str) -> bool) -> Value {
    let status = &quota["status"];
    let mut parts: Vec<String> = amounts(status, "hard")
        .filter(|(name, _)| include(name))
        .map(|(name, hard)| {
            let used = amount(status, "used", name).unwrap_or(Quantity::from_units(0, Format::DecimalSi));
            format!("{name}: {used}/{hard}")
        })
        .collect();
    parts.sort_unstable();
    parts.join(", ").into()
}

fn default(quota: &mut Value) {
    if let Some(spec) = existing(quota, "spec") {
        canonical_quantities(spec, "hard");
    }
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({}));
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (object, field) in [("spec", "hard"), ("status", "hard"), ("status", "used")] {
        for (name, amount) in amounts(&new[object], field) {
            let path = format!("{object}.{field}[{name}]");
            resource_name(&mut errors, &path, name);
            validate_quantity(&mut errors, &path, name, amount);
        }
    }
    let spec = &new["spec"];
    scopes(&mut errors, spec);
    if is_set(spec, "scopeSelector") {
        scope_selector(&mut errors, spec);
    }
    let all = |spec: &Value| -> BTreeSet<String> {
        list(spec, "scopes").iter().filter_map(Value::as_str).map(str::to_owned).collect()
    };
    if old.is_some_and(|old| all(&old["spec"]) != all(spec)) {
        errors.invalid("spec.scopes", spec["scopes"].clone(), IMMUTABLE);
    }
    errors.finish()
}

fn is_standard(name: &str) -> bool {
    STANDARD.contains(&name) || name.starts_with("hugepages-") || name.starts_with("requests.hugepages-")
}

fn resource_name(errors: &mut Errors, path: &str, name: &str) {
    errors.each_invalid(path, name, qualified_name(name));
    if !name.contains('/') && !is_standard(name) {
        errors.invalid(path, name, "must be a standard resource for quota");
    }
}

/// Whether `resource` can be limited under `scope`.
fn applies(scope: &str, resource: &str) -> bool {
    match scope {
        "BestEffort" => resource == "pods",
        "VolumeAttributesClass" => matches!(resource, "persistentvolumeclaims" | "requests.storage"),
        _ => matches!(
            resource,
            "pods" | "cpu" | "memory" | "limits.cpu" | "limits.memory" | "requests.cpu" | "requests.memory"
        ),
    }
}

fn scopes(errors: &mut Errors, spec: &Value) {
    let scopes: Vec<&str> = list(spec, "scopes").iter().filter_map(Value::as_str).collect();
    let mut invalid = |detail: &str| errors.invalid("spec.scopes", spec["scopes"].clone(), detail);
    for scope in &scopes {
        if !SCOPES.contains(scope) {
            invalid("unsupported scope");
        }
        for _ in amounts(spec, "hard").filter(|(name, _)| is_standard(name) && !applies(scope, name)) {
            invalid("unsupported scope applied to resource");
        }
    }
    if CONFLICTING.iter().any(|pair| pair.iter().all(|scope| scopes.contains(scope))) {
        invalid("conflicting scopes");
    }
}

fn scope_selector(errors: &mut Errors, spec: &Value) {
    const PATH: &str = "spec.scopeSelector.matchExpressions";
    let selector = &spec["scopeSelector"];
    let expressions = list(selector, "matchExpressions");
    for expression in expressions {
        let (scope, operator) = (text(expression, "scopeName"), text(expression, "operator"));
        if !SCOPES.contains(&scope) {
            errors.invalid(&format!("{PATH}.scopeName"), scope, "unsupported scope");
        }
        for _ in amounts(spec, "hard").filter(|(name, _)| is_standard(name) && !applies(scope, name)) {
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
        let values = list(expression, "values");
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
    let has = |scope: &&str| expressions.iter().any(|expression| text(expression, "scopeName") == *scope);
    if CONFLICTING.iter().any(|pair| pair.iter().all(has)) {
        errors.invalid(PATH, spec["scopes"].clone(), "conflicting scopes");
    }
}
