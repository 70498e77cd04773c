//! `apiregistration.k8s.io/v1`: APIServices, which say who serves a version of a group.

use super::columns::{age, name, string};
use super::errors::Errors;
use super::value::{default, existing, flag, int, is_empty, is_set, list, set, text};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain};
use serde_json::{Value, json};

pub(super) const API_SERVICE: Rules =
    Rules { default: Some(default_service), prepare: Some(prepare), validate: Some(validate) };

pub(super) fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Service", "Who serves the version.", |o, _| match &o["spec"]["service"] {
            Value::Null => "Local".into(),
            service => format!("{}/{}", text(service, "namespace"), text(service, "name")).into(),
        }),
        string("Available", "Whether it is served.", |o, _| {
            let mut conditions = list(&o["status"], "conditions").iter();
            let Some(available) = conditions.find(|condition| text(condition, "type") == "Available") else {
                return "Unknown".into();
            };
            match (text(available, "status"), text(available, "reason")) {
                ("True", _) => "True".into(),
                (status, "") => status.into(),
                (status, reason) => format!("{status} ({reason})").into(),
            }
        }),
        age(),
    ]
}

fn default_service(object: &mut Value) {
    if let Some(service) = existing(object, "spec").and_then(|spec| existing(spec, "service")) {
        default(service, "port", 443);
    }
}

/// What this server serves itself is there at once.
fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_some() {
        return;
    }
    let mut local = json!({
        "type": "Available", "status": "True", "reason": "Local", "message": "Local APIServices are always available",
    });
    // Those of the base layer are as old as their cluster.
    if let Some(created) = new["metadata"].get("creationTimestamp") {
        local["lastTransitionTime"] = created.clone();
    }
    let status = if is_set(&new["spec"], "service") { json!({}) } else { json!({"conditions": [local]}) };
    set(new, "status", status);
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (group, version) = (text(spec, "group"), text(spec, "version"));
    let (name, wanted) = (text(&new["metadata"], "name"), format!("{version}.{group}"));
    if name != wanted {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {wanted:?}");
        errors.invalid("metadata.name", name, detail);
    }
    if !group.is_empty() {
        errors.each_invalid("spec.group", group, dns1123_subdomain(group));
    } else if version != "v1" {
        errors.required("spec.group", "only v1 may have an empty group and it better be legacy kube");
    }
    errors.each_invalid("spec.version", version, dns1035_label(version));
    for (field, most) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = int(spec, field).unwrap_or(0);
        if !(1..=most).contains(&priority) {
            let detail = format!("must be positive and less than {most}");
            errors.invalid(&format!("spec.{field}"), priority, detail);
        }
    }
    let (bundle, insecure) = (!is_empty(spec, "caBundle"), flag(spec, "insecureSkipTLSVerify"));
    let service = &spec["service"];
    if service.is_null() {
        if bundle {
            let size = format!("{} bytes", text(spec, "caBundle").len() / 4 * 3);
            errors.invalid("spec.caBundle", size, "local APIServices may not have a caBundle");
        }
        if insecure {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.invalid("spec.insecureSkipTLSVerify", true, detail);
        }
        return errors.finish();
    }
    for part in ["namespace", "name"].iter().filter(|part| is_empty(service, part)) {
        errors.required(&format!("spec.service.{part}"), "");
    }
    if let Some(port) = int(service, "port").filter(|port| !(1..=65535).contains(port)) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid("spec.service.port", port, detail);
    }
    if insecure && bundle {
        errors.invalid("spec.insecureSkipTLSVerify", true, "may not be true if caBundle is present");
    }
    errors.finish()
}
