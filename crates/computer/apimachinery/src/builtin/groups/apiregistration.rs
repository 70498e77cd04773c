//! `apiregistration.k8s.io/v1`: APIService, which routes a group-version to a server.

use crate::builtin::common::columns::{age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, existing, flag, int, is_empty, is_set, list, set, text};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Cluster;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1035_label, dns1123_subdomain};
use serde_json::{Value, json};

const API_SERVICE: Rules = Rules { default: Some(default_service), prepare: Some(prepare), validate: Some(validate) };

pub(super) fn kinds() -> Vec<Kind> {
    let package = "io.k8s.kube-aggregator.pkg.apis.apiregistration.v1";
    vec![
        Kind::of_package("apiregistration.k8s.io", package, "APIService", "apiservices", Cluster)
            .category("api-extensions")
            .status()
            .columns(columns())
            .rules(API_SERVICE),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Service", "The Service that hosts this API, or Local.", |o, _| match &o["spec"]["service"] {
            Value::Null => "Local".into(),
            service => format!("{}/{}", text(service, "namespace"), text(service, "name")).into(),
        }),
        string("Available", "Whether the API is available.", |o, _| {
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

/// Initializes the status. A local APIService is available immediately.
fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_some() {
        return;
    }
    let mut local = json!({
        "type": "Available", "status": "True", "reason": "Local", "message": "Local APIServices are always available",
    });
    // Base layer objects have no creation time yet; they inherit their cluster's.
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
    let (name, expected) = (text(&new["metadata"], "name"), format!("{version}.{group}"));
    if name != expected {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        errors.invalid("metadata.name", name, detail);
    }
    if !group.is_empty() {
        errors.each_invalid("spec.group", group, dns1123_subdomain(group));
    } else if version != "v1" {
        errors.required("spec.group", "only v1 may have an empty group and it better be legacy kube");
    }
    errors.each_invalid("spec.version", version, dns1035_label(version));
    for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = int(spec, field).unwrap_or(0);
        if !(1..=max).contains(&priority) {
            let detail = format!("must be positive and less than {max}");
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
