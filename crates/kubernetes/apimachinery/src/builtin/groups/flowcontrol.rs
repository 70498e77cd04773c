//! `flowcontrol.apiserver.k8s.io/v1`: FlowSchema and PriorityLevelConfiguration. They are stored for compatibility
//! only; this server has its own flow control.

use crate::builtin::common::columns::{NONE, age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    bool_field, int_field, is_empty, is_set, list_field, object_field_mut, set_default, set_field, str_field,
};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};

const FLOW_SCHEMA: Rules =
    Rules { default: Some(default_flow_schema), prepare: Some(prepare), validate: Some(validate_flow_schema) };
const PRIORITY_LEVEL: Rules =
    Rules { default: Some(default_priority_level), prepare: Some(prepare), validate: Some(validate_priority_level) };

/// Default `matchingPrecedence`.
const DEFAULT_PRECEDENCE: i64 = 1000;
const MAX_PRECEDENCE: i64 = 10_000;
const MAX_QUEUES: i64 = 10_000_000;
const VERBS: [&str; 9] = ["create", "delete", "deletecollection", "get", "list", "patch", "proxy", "update", "watch"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("flowcontrol.apiserver.k8s.io", "flowcontrol.v1", name, plural, Cluster);
    vec![
        kind("FlowSchema", "flowschemas").status_subresource().columns(schema_columns()).rules(FLOW_SCHEMA),
        kind("PriorityLevelConfiguration", "prioritylevelconfigurations")
            .status_subresource()
            .columns(level_columns())
            .rules(PRIORITY_LEVEL),
    ]
}

fn schema_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("PriorityLevel", "The priority level of matching requests.", |object, _| {
            str_field(&object["spec"]["priorityLevelConfiguration"], "name").into()
        }),
        string_column("MatchingPrecedence", "Matching order; the lowest value wins.", |object, _| {
            int_field(&object["spec"], "matchingPrecedence").unwrap_or(0).to_string().into()
        }),
        string_column("DistinguisherMethod", "How requests are grouped into flows.", |object, _| {
            let method = &object["spec"]["distinguisherMethod"];
            if method.is_object() { str_field(method, "type").into() } else { NONE.into() }
        }),
        age_column(),
        string_column("MissingPL", "Whether its priority level is missing.", |object, _| {
            let mut conditions = list_field(&object["status"], "conditions").iter();
            let dangling = conditions.find(|condition| str_field(condition, "type") == "Dangling");
            dangling.map_or("?", |condition| str_field(condition, "status")).into()
        }),
    ]
}

fn level_columns() -> Vec<PrinterColumn> {
    fn number_cell(object: &Value, field: &str) -> Value {
        int_field(object, field).map_or_else(|| NONE.to_owned(), |number| number.to_string()).into()
    }
    fn queuing(level: &Value) -> &Value {
        &level["spec"]["limited"]["limitResponse"]["queuing"]
    }
    vec![
        name_column(),
        string_column("Type", "Whether its requests are limited.", |object, _| {
            str_field(&object["spec"], "type").into()
        }),
        string_column("NominalConcurrencyShares", "Share of the server's concurrency limit.", |object, _| {
            number_cell(&object["spec"]["limited"], "nominalConcurrencyShares")
        }),
        string_column("Queues", "Number of queues.", |object, _| number_cell(queuing(object), "queues")),
        string_column("HandSize", "How many queues a flow may be in.", |object, _| {
            number_cell(queuing(object), "handSize")
        }),
        string_column("QueueLengthLimit", "Maximum requests per queue.", |object, _| {
            number_cell(queuing(object), "queueLengthLimit")
        }),
        age_column(),
    ]
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

fn default_flow_schema(schema: &mut Value) {
    if let Some(spec) =
        object_field_mut(schema, "spec").filter(|spec| int_field(spec, "matchingPrecedence").unwrap_or(0) == 0)
    {
        set_field(spec, "matchingPrecedence", DEFAULT_PRECEDENCE);
    }
}

fn default_priority_level(level: &mut Value) {
    let Some(spec) = object_field_mut(level, "spec") else {
        return;
    };
    if let Some(exempt) = object_field_mut(spec, "exempt") {
        set_default(exempt, "nominalConcurrencyShares", 0);
        set_default(exempt, "lendablePercent", 0);
    }
    let Some(limited) = object_field_mut(spec, "limited") else {
        return;
    };
    set_default(limited, "nominalConcurrencyShares", 30);
    set_default(limited, "lendablePercent", 0);
    if let Some(queuing) =
        object_field_mut(limited, "limitResponse").and_then(|response| object_field_mut(response, "queuing"))
    {
        for (field, number) in [("queues", 64), ("handSize", 8), ("queueLengthLimit", 50)] {
            if int_field(queuing, field).unwrap_or(0) == 0 {
                set_field(queuing, field, number);
            }
        }
    }
}

fn validate_flow_schema(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (field, precedence) = ("spec.matchingPrecedence", int_field(spec, "matchingPrecedence").unwrap_or(0));
    match precedence {
        ..=0 => errors.invalid(field, precedence, "must be a positive value"),
        1 if str_field(&new["metadata"], "name") != "exempt" => {
            errors.invalid(field, precedence, "only the schema named 'exempt' may have matchingPrecedence 1");
        }
        _ if precedence > MAX_PRECEDENCE => {
            errors.invalid(field, precedence, format!("must not be greater than {MAX_PRECEDENCE}"));
        }
        _ => {}
    }
    let level = str_field(&spec["priorityLevelConfiguration"], "name");
    if level.is_empty() {
        errors.required("spec.priorityLevelConfiguration.name", "must reference a priority level");
    } else {
        errors.add_messages("spec.priorityLevelConfiguration.name", level, dns1123_subdomain(level));
    }
    let method = &spec["distinguisherMethod"];
    if method.is_object() && !matches!(str_field(method, "type"), "ByNamespace" | "ByUser") {
        errors.unsupported("spec.distinguisherMethod.type", str_field(method, "type"), &["ByNamespace", "ByUser"]);
    }
    for (i, rule) in list_field(spec, "rules").iter().enumerate() {
        let path = format!("spec.rules[{i}]");
        if is_empty(rule, "subjects") {
            errors.required(&format!("{path}.subjects"), "subjects must contain at least one value");
        }
        for (j, entry) in list_field(rule, "subjects").iter().enumerate() {
            validate_subject(&mut errors, entry, &format!("{path}.subjects[{j}]"));
        }
        if is_empty(rule, "resourceRules") && is_empty(rule, "nonResourceRules") {
            errors.required(&path, "at least one of resourceRules and nonResourceRules has to be non-empty");
        }
        for (j, entry) in list_field(rule, "resourceRules").iter().enumerate() {
            validate_resource_rule(&mut errors, entry, &format!("{path}.resourceRules[{j}]"));
        }
        for (j, entry) in list_field(rule, "nonResourceRules").iter().enumerate() {
            let path = format!("{path}.nonResourceRules[{j}]");
            validate_verbs(&mut errors, entry, &path);
            let missing_message = "nonResourceURLs must contain at least one value";
            validate_wildcard_list(
                &mut errors,
                entry,
                ("nonResourceURLs", missing_message, "non-resource URLs"),
                &path,
            );
        }
    }
    errors.finish()
}

fn validate_subject(errors: &mut Errors, subject: &Value, path: &str) {
    let kinds = [("User", "user"), ("Group", "group"), ("ServiceAccount", "serviceAccount")];
    let kind = str_field(subject, "kind");
    if !kinds.iter().any(|(known_kind, _)| *known_kind == kind) {
        errors.unsupported(&format!("{path}.kind"), kind, &["Group", "ServiceAccount", "User"]);
        return;
    }
    for (known_kind, field) in kinds {
        let field_path = format!("{path}.{field}");
        match (known_kind == kind, is_set(subject, field)) {
            (true, false) => {
                errors.required(&field_path, &format!("{field} is required when subject kind is '{known_kind}'"))
            }
            (false, true) => {
                errors.forbidden(&field_path, format!("{field} is forbidden when subject kind is not '{known_kind}'"))
            }
            (true, true) if is_empty(&subject[field], "name") => errors.required(&format!("{field_path}.name"), ""),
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

fn validate_resource_rule(errors: &mut Errors, rule: &Value, path: &str) {
    validate_verbs(errors, rule, path);
    validate_wildcard_list(
        errors,
        rule,
        ("apiGroups", "resource rules must supply at least one api group", "api groups"),
        path,
    );
    validate_wildcard_list(
        errors,
        rule,
        ("resources", "resource rules must supply at least one resource", "resources"),
        path,
    );
    let namespaces = list_field(rule, "namespaces");
    if namespaces.is_empty() && bool_field(rule, "clusterScope") {
        return;
    }
    let missing_message = "resource rules that are not cluster scoped must supply at least one namespace";
    validate_wildcard_list(errors, rule, ("namespaces", missing_message, "namespaces"), path);
    for (i, namespace) in namespaces.iter().filter_map(Value::as_str).enumerate().filter(|(_, name)| *name != "*") {
        let intro = "each member of this list must be '*' or a DNS-1123 label; ";
        let messages = dns1123_label(namespace).into_iter().map(|message| format!("{intro}{message}"));
        errors.add_messages(&format!("{path}.namespaces[{i}]"), namespace, messages.collect());
    }
}

fn validate_verbs(errors: &mut Errors, rule: &Value, path: &str) {
    validate_wildcard_list(errors, rule, ("verbs", "verbs must contain at least one value", "verbs"), path);
    let unknown =
        list_field(rule, "verbs").iter().filter_map(Value::as_str).find(|verb| *verb != "*" && !VERBS.contains(verb));
    if let Some(verb) = unknown {
        errors.unsupported(&format!("{path}.verbs"), verb, &VERBS);
    }
}

/// Requires a non-empty list in which `*`, if present, is the only item.
fn validate_wildcard_list(
    errors: &mut Errors,
    rule: &Value,
    (field, missing_message, label): (&str, &str, &str),
    path: &str,
) {
    let (path, values) = (format!("{path}.{field}"), list_field(rule, field));
    if values.is_empty() {
        errors.required(&path, missing_message);
    } else if values.len() > 1 && values.iter().any(|value| value == "*") {
        errors.invalid(&path, values.to_vec(), format!("if '*' is present, must not specify other {label}"));
    }
}

fn validate_priority_level(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let type_ = str_field(spec, "type");
    if (str_field(&new["metadata"], "name") == "exempt") != (type_ == "Exempt") {
        errors.invalid("spec.type", type_, "type must be 'Exempt' if and only if name is 'exempt'");
    }
    match type_ {
        "Exempt" if is_set(spec, "limited") => {
            errors.forbidden("spec.limited", "must be nil if the type is not Limited");
        }
        "Exempt" => validate_shares(&mut errors, &spec["exempt"], "spec.exempt"),
        "Limited" if is_set(spec, "exempt") => errors.forbidden("spec.exempt", "must be nil if the type is Limited"),
        "Limited" if !is_set(spec, "limited") => {
            errors.required("spec.limited", "must not be empty when type is Limited");
        }
        "Limited" => {
            validate_shares(&mut errors, &spec["limited"], "spec.limited");
            validate_limit_response(&mut errors, &spec["limited"]["limitResponse"], "spec.limited.limitResponse");
        }
        _ => errors.unsupported("spec.type", type_, &["Exempt", "Limited"]),
    }
    errors.finish()
}

fn validate_shares(errors: &mut Errors, level: &Value, path: &str) {
    for field in ["nominalConcurrencyShares", "borrowingLimitPercent"] {
        if let Some(number) = int_field(level, field).filter(|number| *number < 0) {
            errors.invalid(&format!("{path}.{field}"), number, "must be a non-negative integer");
        }
    }
    if let Some(percent) = int_field(level, "lendablePercent").filter(|percent| !(0..=100).contains(percent)) {
        errors.invalid(&format!("{path}.lendablePercent"), percent, "must be between 0 and 100, inclusive");
    }
}

fn validate_limit_response(errors: &mut Errors, response: &Value, path: &str) {
    let queuing = &response["queuing"];
    let queuing_path = format!("{path}.queuing");
    match (str_field(response, "type"), queuing.is_object()) {
        ("Reject", true) => {
            errors.forbidden(&queuing_path, "must be nil if limited.limitResponse.type is not Limited");
        }
        ("Reject", false) => {}
        ("Queue", false) => {
            errors.required(&queuing_path, "must not be empty if limited.limitResponse.type is Limited");
        }
        ("Queue", true) => {
            let setting = |field| int_field(queuing, field).unwrap_or(0);
            for field in ["queueLengthLimit", "queues", "handSize"].into_iter().filter(|field| setting(field) <= 0) {
                errors.invalid(&format!("{queuing_path}.{field}"), setting(field), "must be positive");
            }
            if setting("queues") > MAX_QUEUES {
                let detail = format!("must not be greater than {MAX_QUEUES}");
                errors.invalid(&format!("{queuing_path}.queues"), setting("queues"), detail);
            }
            if setting("handSize") > setting("queues") {
                let detail = format!("should not be greater than queues ({})", setting("queues"));
                errors.invalid(&format!("{queuing_path}.handSize"), setting("handSize"), detail);
            }
        }
        (other, _) => errors.unsupported(&format!("{path}.type"), other, &["Queue", "Reject"]),
    }
}
