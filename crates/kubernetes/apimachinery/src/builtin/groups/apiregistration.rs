//! `apiregistration.k8s.io/v1`: APIService, which routes a group-version to a server.

use crate::builtin::common::columns::{age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    bool_field, int_field, is_empty, is_set, list_field, object_field_mut, set_default, set_field, str_field,
};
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
        Kind::in_package("apiregistration.k8s.io", package, "APIService", "apiservices", Cluster)
            .category("api-extensions")
            .status_subresource()
            .columns(columns())
            .rules(API_SERVICE),
    ]
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column(
            "Service",
            "The Service that hosts this API, or Local.",
            |object, _| match &object["spec"]["service"] {
                Value::Null => "Local".into(),
                service => format!("{}/{}", str_field(service, "namespace"), str_field(service, "name")).into(),
            },
        ),
        string_column("Available", "Whether the API is available.", |object, _| {
            let mut conditions = list_field(&object["status"], "conditions").iter();
            let Some(available) = conditions.find(|condition| str_field(condition, "type") == "Available") else {
                return "Unknown".into();
            };
            match (str_field(available, "status"), str_field(available, "reason")) {
                ("True", _) => "True".into(),
                (status, "") => status.into(),
                (status, reason) => format!("{status} ({reason})").into(),
            }
        }),
        age_column(),
    ]
}

fn default_service(object: &mut Value) {
    if let Some(service) = object_field_mut(object, "spec").and_then(|spec| object_field_mut(spec, "service")) {
        set_default(service, "port", 443);
    }
}

/// Initializes the status. A local APIService is available immediately.
fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_some() {
        return;
    }
    let mut available_condition = json!({
        "type": "Available", "status": "True", "reason": "Local", "message": "Local APIServices are always available",
    });
    // The default APIServices that all clusters share have no creation time here. The API server adds the cluster's
    // creation time when it serves them.
    if let Some(created) = new["metadata"].get("creationTimestamp") {
        available_condition["lastTransitionTime"] = created.clone();
    }
    let status = if is_set(&new["spec"], "service") { json!({}) } else { json!({"conditions": [available_condition]}) };
    set_field(new, "status", status);
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (group, version) = (str_field(spec, "group"), str_field(spec, "version"));
    let (name, expected) = (str_field(&new["metadata"], "name"), format!("{version}.{group}"));
    if name != expected {
        let detail = format!("must be `spec.version+\".\"+spec.group`: {expected:?}");
        errors.invalid("metadata.name", name, detail);
    }
    if !group.is_empty() {
        errors.add_messages("spec.group", group, dns1123_subdomain(group));
    } else if version != "v1" {
        errors.required("spec.group", "only v1 may have an empty group and it better be legacy kube");
    }
    errors.add_messages("spec.version", version, dns1035_label(version));
    for (field, max) in [("groupPriorityMinimum", 20_000), ("versionPriority", 1000)] {
        let priority = int_field(spec, field).unwrap_or(0);
        if !(1..=max).contains(&priority) {
            let detail = format!("must be positive and less than {max}");
            errors.invalid(&format!("spec.{field}"), priority, detail);
        }
    }
    let (has_ca_bundle, skips_tls_verify) = (!is_empty(spec, "caBundle"), bool_field(spec, "insecureSkipTLSVerify"));
    let service = &spec["service"];
    if service.is_null() {
        if has_ca_bundle {
            let decoded_size = format!("{} bytes", str_field(spec, "caBundle").len() / 4 * 3);
            errors.invalid("spec.caBundle", decoded_size, "local APIServices may not have a caBundle");
        }
        if skips_tls_verify {
            let detail = "local APIServices may not have insecureSkipTLSVerify";
            errors.invalid("spec.insecureSkipTLSVerify", true, detail);
        }
        return errors.finish();
    }
    for field in ["namespace", "name"].iter().filter(|field| is_empty(service, field)) {
        errors.required(&format!("spec.service.{field}"), "");
    }
    if let Some(port) = int_field(service, "port").filter(|port| !(1..=65535).contains(port)) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.invalid("spec.service.port", port, detail);
    }
    if skips_tls_verify && has_ca_bundle {
        errors.invalid("spec.insecureSkipTLSVerify", true, "may not be true if caBundle is present");
    }
    errors.finish()
}
