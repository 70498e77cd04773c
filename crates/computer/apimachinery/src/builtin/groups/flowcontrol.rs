//! `flowcontrol.apiserver.k8s.io/v1`: FlowSchema and PriorityLevelConfiguration. They are stored for compatibility
//! only; this server has its own flow control.

use crate::builtin::common::columns::{NONE, age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, existing, flag, int, is_empty, is_set, list, set, text};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

const SCHEMA: Rules = Rules { default: Some(default_schema), prepare: Some(prepare), validate: Some(validate_schema) };
const LEVEL: Rules = Rules { default: Some(default_level), prepare: Some(prepare), validate: Some(validate_level) };

/// Default `matchingPrecedence`.
const DEFAULT_PRECEDENCE: i64 = 1000;
const MAX_PRECEDENCE: i64 = 10_000;
const MAX_QUEUES: i64 = 10_000_000;
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("flowcontrol.apiserver.k8s.io", "flowcontrol.v1", name, plural, Cluster);
    vec![
        kind("FlowSchema", "flowschemas").status().columns(schema_columns()).rules(SCHEMA),
        kind("PriorityLevelConfiguration", "prioritylevelconfigurations")
            .status()
            .columns(level_columns())
            .rules(LEVEL),
    ]
}

fn schema_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("PriorityLevel", "The priority level of matching requests.", |o, _| {
            text(&o["spec"]["priorityLevelConfiguration"], "name").into()
        }),
        string("MatchingPrecedence", "Matching order; the lowest value wins.", |o, _| {
            int(&o["spec"], "matchingPrecedence").unwrap_or(0).to_string().into()
        }),
        string("DistinguisherMethod", "How requests are grouped into flows.", |o, _| {
            let method = &o["spec"]["distinguisherMethod"];
            if method.is_object() { text(method, "type").into() } else { NONE.into() }
        }),
        age(),
        string("MissingPL", "Whether its priority level is missing.", |o, _| {
            let mut conditions = list(&o["status"], "conditions").iter();
            let dangling = conditions.find(|condition| text(condition, "type") == "Dangling");
            dangling.map_or("?", |condition| text(condition, "status")).into()
        }),
    ]
}

fn level_columns() -> Vec<PrinterColumn> {
    fn number_cell(object: &Value, field: &str) -> Value {
        int(object, field).map_or_else(|| NONE.to_owned(), |number| number.to_string()).into()
    }
    fn queuing(level: &Value) -> &Value {
        &level["spec"]["limited"]["limitResponse"]["queuing"]
    }
    vec![
        name(),
        string("Type", "Whether its requests are limited.", |o, _| text(&o["spec"], "type").into()),
        string("NominalConcurrencyShares", "Share of the server's concurrency limit.", |o, _| {
            number_cell(&o["spec"]["limited"], "nominalConcurrencyShares")
        }),
        string("Queues", "Number of queues.", |o, _| number_cell(queuing(o), "queues")),
        string("HandSize", "How many queues a flow may be in.", |o, _| number_cell(queuing(o), "handSize")),
        string("QueueLengthLimit", "Maximum requests per queue.", |o, _| number_cell(queuing(o), "queueLengthLimit")),
        age(),
    ]
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({}));
    }
}

fn default_schema(schema: &mut Value) {
    if let Some(spec) = existing(schema, "spec").filter(|spec| int(spec, "matchingPrecedence").unwrap_or(0) == 0) {
        set(spec, "matchingPrecedence", DEFAULT_PRECEDENCE);
    }
}

fn default_level(level: &mut Value) {
    let Some(spec) = existing(level, "spec") else {
        return;
    };
    if let Some(exempt) = existing(spec, "exempt") {
        default(exempt, "nominalConcurrencyShares", 0);
        default(exempt, "lendablePercent", 0);
    }
    let Some(limited) = existing(spec, "limited") else {
        return;
    };
    default(limited, "nominalConcurrencyShares", 30);
    default(limited, "lendablePercent", 0);
    if let Some(queuing) = existing(limited, "limitResponse").and_then(|response| existing(response, "queuing")) {
        for (field, number) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
            if int(queuing, field).unwrap_or(0) == 0 {
                set(queuing, field, number);
            }
        }
    }
}

fn validate_schema(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (field, precedence) = ("spec.matchingPrecedence", int(spec, "matchingPrecedence").unwrap_or(0));
    match precedence {
        ..=0 => errors.invalid(field, precedence, "must be a positive value"),
        1 if text(&new["metadata"], "name") != "exempt" => {
            errors.invalid(field, precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        _ if precedence > MAX_PRECEDENCE => {
            errors.invalid(field, precedence, format!("must not be greater than {MAX_PRECEDENCE}"));
        }
        _ => {}
    }
    let level = text(&spec["priorityLevelConfiguration"], "name");
    if level.is_empty() {
        errors.required("spec.priorityLevelConfiguration.name", "must reference a priority level");
    } else {
        errors.each_invalid("spec.priorityLevelConfiguration.name", level, dns1123_subdomain(level));
    }
    let method = &spec["distinguisherMethod"];
    if method.is_object() && !matches!(text(method, "type"), "ByNamespace" | "ByUser") {
        errors.unsupported("spec.distinguisherMethod.type", text(method, "type"), &["ByNamespace", "ByUser"]);
    }
    for (i, rule) in list(spec, "rules").iter().enumerate() {
        let path = format!("spec.rules[{i}]");
        if is_empty(rule, "subjects") {
            errors.required(&format!("{path}.subjects"), "subjects must contain at least one value");
        }
        for (j, entry) in list(rule, "subjects").iter().enumerate() {
            subject(&mut errors, entry, &format!("{path}.subjects[{j}]"));
        }
        if is_empty(rule, "resourceRules") && is_empty(rule, "nonResourceRules") {
            errors.required(&path, "at least one of resourceRules and nonResourceRules has to be non-empty");
        }
        for (j, entry) in list(rule, "resourceRules").iter().enumerate() {
            resource_rule(&mut errors, entry, &format!("{path}.resourceRules[{j}]"));
        }
        for (j, entry) in list(rule, "nonResourceRules").iter().enumerate() {
            let path = format!("{path}.nonResourceRules[{j}]");
            verbs(&mut errors, entry, &path);
            let missing = "nonResourceURLs must contain at least one value";
            wildcard_list(&mut errors, entry, ("nonResourceURLs", missing, "non-resource URLs"), &path);
        }
    }
    errors.finish()
}

fn subject(errors: &mut Errors, subject: &Value, path: &str) {
    let kinds = [("User", "user"), ("Group", "group"), ("ServiceAccount", "serviceAccount")];
    let kind = text(subject, "kind");
    if !kinds.iter().any(|(known, _)| *known == kind) {
        errors.unsupported(&format!("{path}.kind"), kind, &["Group", "ServiceAccount", "User"]);
        return;
    }
    for (known, field) in kinds {
        let at = format!("{path}.{field}");
        match (known == kind, is_set(subject, field)) {
            (true, false) => errors.required(&at, &format!("{field} is required when subject kind is '{known}'")),
            (false, true) => errors.forbidden(&at, format!("{field} is forbidden when subject kind is not '{known}'")),
            (true, true) if is_empty(&subject[field], "name") => errors.required(&format!("{at}.name"), ""),
            _ => {}
        }
    }
    if kind == "ServiceAccount"
        && is_set(subject, "serviceAccount")
        && is_empty(&subject["serviceAccount"], "namespace")
    {
        let detail = "must specify namespace for service account";
        errors.required(&format!("{path}.serviceAccount.namespace"), detail);
    }
}

fn resource_rule(errors: &mut Errors, rule: &Value, path: &str) {
    verbs(errors, rule, path);
    wildcard_list(errors, rule, ("apiGroups", "resource rules must supply at least one api group", "api groups"), path);
    wildcard_list(errors, rule, ("resources", "resource rules must supply at least one resource", "resources"), path);
    let namespaces = list(rule, "namespaces");
    if namespaces.is_empty() && flag(rule, "clusterScope") {
        return;
    }
    let missing = "resource rules that are not cluster scoped must supply at least one namespace";
    wildcard_list(errors, rule, ("namespaces", missing, "namespaces"), path);
    for (i, namespace) in namespaces.iter().filter_map(Value::as_str).enumerate().filter(|(_, name)| *name != "*") {
        let intro = "each member of this list must be '*' or a DNS-1123 label; ";
        let messages = dns1123_label(namespace).into_iter().map(|message| format!("{intro}{message}"));
        errors.each_invalid(&format!("{path}.namespaces[{i}]"), namespace, messages.collect());
    }
}

fn verbs(errors: &mut Errors, rule: &Value, path: &str) {
    wildcard_list(errors, rule, ("verbs", "verbs must contain at least one value", "verbs"), path);
    let unknown =
        list(rule, "verbs").iter().filter_map(Value::as_str).find(|verb| *verb != "*" && !VERBS.contains(verb));
    if let Some(verb) = unknown {
        errors.unsupported(&format!("{path}.verbs"), verb, &VERBS);
    }
}

/// Requires a non-empty list in which `*`, if present, is the only item.
fn wildcard_list(errors: &mut Errors, rule: &Value, (field, missing, label): (&str, &str, &str), path: &str) {
    let (path, values) = (format!("{path}.{field}"), list(rule, field));
    if values.is_empty() {
        errors.required(&path, missing);
    } else if values.len() > 1 && values.iter().any(|value| value == "*") {
        errors.invalid(&path, values.to_vec(), format!("if '*' is present, must not specify other {label}"));
    }
}

fn validate_level(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let type_ = text(spec, "type");
    if (text(&new["metadata"], "name") == "exempt") != (type_ == "Exempt") {
        errors.invalid("spec.type", type_, "type must be 'Exempt' if and only if name is 'exempt'");
    }
    match type_ {
        "Exempt" if is_set(spec, "limited") => {
            errors.forbidden("spec.limited", "must be nil if the type is not Limited");
        }
        "Exempt" => shares(&mut errors, &spec["exempt"], "spec.exempt"),
        "Limited" if is_set(spec, "exempt") => errors.forbidden("spec.exempt", "must be nil if the type is Limited"),
        "Limited" if !is_set(spec, "limited") => {
            errors.required("spec.limited", "must not be empty when type is Limited");
        }
        "Limited" => {
            shares(&mut errors, &spec["limited"], "spec.limited");
            response(&mut errors, &spec["limited"]["limitResponse"], "spec.limited.limitResponse");
        }
        _ => errors.unsupported("spec.type", type_, &["Exempt", "Limited"]),
    }
    errors.finish()
}

fn shares(errors: &mut Errors, level: &Value, path: &str) {
    for field in ["nominalConcurrencyShares", "borrowingLimitPercent"] {
        if let Some(number) = int(level, field).filter(|number| *number < 0) {
            errors.invalid(&format!("{path}.{field}"), number, "must be a non-negative integer");
        }
    }
    if let Some(percent) = int(level, "lendablePercent").filter(|percent| !(0..=100).contains(percent)) {
        errors.invalid(&format!("{path}.lendablePercent"), percent, "must be between 0 and 100, inclusive");
    }
}

fn response(errors: &mut Errors, response: &Value, path: &str) {
    let queuing = &response["queuing"];
    let queuing_path = format!("{path}.queuing");
    match (text(response, "type"), queuing.is_object()) {
        ("Reject", true) => {
            errors.forbidden(&queuing_path, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Reject", false) => {}
        ("Queue", false) => {
            errors.required(&queuing_path, "must not be empty if limited.limitResponse.type is Limited");
        }
        ("Queue", true) => {
            let number = |field| int(queuing, field).unwrap_or(0);
            for field in ["queueLengthLimit", "queues", "handSize"].into_iter().filter(|field| number(field) <= 0) {
                errors.invalid(&format!("{queuing_path}.{field}"), number(field), "must be positive");
            }
            if number("queues") > MAX_QUEUES {
                let detail = format!("must not be greater than {MAX_QUEUES}");
                errors.invalid(&format!("{queuing_path}.queues"), number("queues"), detail);
            }
            if number("handSize") > number("queues") {
                let detail = format!("should not be greater than queues ({})", number("queues"));
                errors.invalid(&format!("{queuing_path}.handSize"), number("handSize"), detail);
            }
        }
        (other, _) => errors.unsupported(&format!("{path}.type"), other, &["Queue", "Reject"]),
    }
}
