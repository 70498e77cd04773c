//! `flowcontrol.apiserver.k8s.io/v1`: which requests belong together, and how many of them are served at once. They are
//! kept for clients that bring them; this server shares itself in its own way.

use super::columns::{NONE, age, name, string};
use super::errors::Errors;
use super::value::{default, existing, flag, int, is_empty, is_set, list, set, text};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

pub(super) const SCHEMA: Rules =
    Rules { default: Some(default_schema), prepare: Some(prepare), validate: Some(validate_schema) };
pub(super) const LEVEL: Rules =
    Rules { default: Some(default_level), prepare: Some(prepare), validate: Some(validate_level) };

/// Precedence of schemas that do not say theirs, and the last of all.
const DEFAULT_PRECEDENCE: i64 = 1000;
const MAX_PRECEDENCE: i64 = 10_000;
const MAX_QUEUES: i64 = 10_000_000;
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) fn schema_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("PriorityLevel", "Where its requests are counted.", |o, _| {
            text(&o["spec"]["priorityLevelConfiguration"], "name").into()
        }),
        string("MatchingPrecedence", "The lowest that matches a request has it.", |o, _| {
            int(&o["spec"], "matchingPrecedence").unwrap_or(0).to_string().into()
        }),
        string("DistinguisherMethod", "What tells flows apart.", |o, _| {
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

pub(super) fn level_columns() -> Vec<PrinterColumn> {
    fn shown(object: &Value, field: &str) -> Value {
        int(object, field).map_or_else(|| NONE.to_owned(), |number| number.to_string()).into()
    }
    fn queuing(level: &Value) -> &Value {
        &level["spec"]["limited"]["limitResponse"]["queuing"]
    }
    vec![
        name(),
        string("Type", "Whether its requests are limited.", |o, _| text(&o["spec"], "type").into()),
        string("NominalConcurrencyShares", "Its share of the server.", |o, _| {
            shown(&o["spec"]["limited"], "nominalConcurrencyShares")
        }),
        string("Queues", "How many queues there are.", |o, _| shown(queuing(o), "queues")),
        string("HandSize", "How many queues a flow may be in.", |o, _| shown(queuing(o), "handSize")),
        string("QueueLengthLimit", "How many requests wait in a queue.", |o, _| shown(queuing(o), "queueLengthLimit")),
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
        for (j, one) in list(rule, "subjects").iter().enumerate() {
            subject(&mut errors, one, &format!("{path}.subjects[{j}]"));
        }
        if is_empty(rule, "resourceRules") && is_empty(rule, "nonResourceRules") {
            errors.required(&path, "at least one of resourceRules and nonResourceRules has to be non-empty");
        }
        for (j, one) in list(rule, "resourceRules").iter().enumerate() {
            resource_rule(&mut errors, one, &format!("{path}.resourceRules[{j}]"));
        }
        for (j, one) in list(rule, "nonResourceRules").iter().enumerate() {
            let path = format!("{path}.nonResourceRules[{j}]");
            verbs(&mut errors, one, &path);
            let missing = "nonResourceURLs must contain at least one value";
            words(&mut errors, one, ("nonResourceURLs", missing, "non-resource URLs"), &path);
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
    words(errors, rule, ("apiGroups", "resource rules must supply at least one api group", "api groups"), path);
    words(errors, rule, ("resources", "resource rules must supply at least one resource", "resources"), path);
    let namespaces = list(rule, "namespaces");
    if namespaces.is_empty() && flag(rule, "clusterScope") {
        return;
    }
    let missing = "resource rules that are not cluster scoped must supply at least one namespace";
    words(errors, rule, ("namespaces", missing, "namespaces"), path);
    for (i, namespace) in namespaces.iter().filter_map(Value::as_str).enumerate().filter(|(_, name)| *name != "*") {
        let intro = "each member of this list must be '*' or a DNS-1123 label; ";
        let messages = dns1123_label(namespace).into_iter().map(|message| format!("{intro}{message}"));
        errors.each_invalid(&format!("{path}.namespaces[{i}]"), namespace, messages.collect());
    }
}

fn verbs(errors: &mut Errors, rule: &Value, path: &str) {
    words(errors, rule, ("verbs", "verbs must contain at least one value", "verbs"), path);
    let unknown =
        list(rule, "verbs").iter().filter_map(Value::as_str).find(|verb| *verb != "*" && !VERBS.contains(verb));
    if let Some(verb) = unknown {
        errors.unsupported(&format!("{path}.verbs"), verb, &VERBS);
    }
}

/// Checks that a list says something, and that `*` is alone in it.
fn words(errors: &mut Errors, rule: &Value, (field, missing, called): (&str, &str, &str), path: &str) {
    let (path, words) = (format!("{path}.{field}"), list(rule, field));
    if words.is_empty() {
        errors.required(&path, missing);
    } else if words.len() > 1 && words.iter().any(|word| word == "*") {
        errors.invalid(&path, words.to_vec(), format!("if '*' is present, must not specify other {called}"));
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
    let path_of = format!("{path}.queuing");
    match (text(response, "type"), queuing.is_object()) {
        ("Reject", true) => {
            errors.forbidden(&path_of, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Reject", false) => {}
        ("Queue", false) => {
            errors.required(&path_of, "must not be empty if limited.limitResponse.type is Limited");
        }
        ("Queue", true) => {
            let of = |field| int(queuing, field).unwrap_or(0);
            for field in ["queueLengthLimit", "queues", "handSize"].into_iter().filter(|field| of(field) <= 0) {
                errors.invalid(&format!("{path_of}.{field}"), of(field), "must be positive");
            }
            if of("queues") > MAX_QUEUES {
                let detail = format!("must not be greater than {MAX_QUEUES}");
                errors.invalid(&format!("{path_of}.queues"), of("queues"), detail);
            }
            if of("handSize") > of("queues") {
                let detail = format!("should not be greater than queues ({})", of("queues"));
                errors.invalid(&format!("{path_of}.handSize"), of("handSize"), detail);
            }
        }
        (other, _) => errors.unsupported(&format!("{path}.type"), other, &["Queue", "Reject"]),
    }
}
