//! Validates the status of Namespaces, Nodes, storage, load balancers and admission policies.

use super::conditions;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::{is_extended_resource, resource_quantities};
use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::table::JsonPath;
use crate::validation::qualified_name;
use serde_json::Value;
use std::collections::HashSet;
use std::net::IpAddr;

/// Maximum length of the message of a VolumeAttachment's error.
const MAX_VOLUME_ERROR_BYTES: usize = 1024;

/// Requires an IP address that all parsers read alike, and returns it.
pub(super) fn validate_ip(errors: &mut Errors, path: &str, text: &str) -> Option<IpAddr> {
    errors.check_ip(path, text);
    validate_not_mapped(errors, path, text);
    text.parse().ok()
}

pub(super) fn validate_not_mapped(errors: &mut Errors, path: &str, text: &str) {
    if text.parse::<IpAddr>().is_ok_and(|address| address.to_canonical() != address) {
        errors.invalid(path, text, "must not be an IPv4-mapped IPv6 address");
    }
}

/// The phase that follows from a Namespace's metadata.
pub(super) fn namespace_phase(namespace: &Value) -> &'static str {
    if is_set(&namespace["metadata"], "deletionTimestamp") { "Terminating" } else { "Active" }
}

pub(super) fn namespace(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    let (phase, expected) = (str_field(&new["status"], "phase"), namespace_phase(new));
    if phase != expected {
        errors.invalid("status.phase", phase, format!("must be {expected}, according to metadata.deletionTimestamp"));
    }
}

pub(super) fn node(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    let mut seen = HashSet::new();
    for (index, address) in list_field(&new["status"], "addresses").iter().enumerate() {
        if !seen.insert((str_field(address, "type"), str_field(address, "address"))) {
            errors.duplicate(&format!("status.addresses[{index}]"), address.clone());
        }
    }
}

pub(super) fn volume_claim(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    let status = &new["status"];
    for field in ["capacity", "allocatedResources"] {
        for (name, amount) in resource_quantities(status, field).filter(|(_, amount)| amount.is_negative()) {
            errors.invalid(
                &format!("status.{field}[{name}]"),
                amount.to_string(),
                "must be greater than or equal to 0",
            );
        }
    }
    for field in ["allocatedResources", "allocatedResourceStatuses"] {
        let path = format!("status.{field}");
        for (name, _) in map_entries(status, field) {
            errors.add_messages(&path, name, qualified_name(name));
            if name != "storage" && !is_extended_resource(name) {
                errors.invalid(&path, name.as_str(), "must be storage, or a name with a prefix outside kubernetes.io");
            }
        }
    }
}

pub(super) fn volume_attachment(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    for field in ["attachError", "detachError"] {
        let error = &new["status"][field];
        errors.check_length(&format!("status.{field}.message"), str_field(error, "message"), MAX_VOLUME_ERROR_BYTES);
        errors.check_non_negative(&format!("status.{field}.errorCode"), int_field(error, "errorCode"));
    }
}

pub(super) fn load_balancer(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    for (index, entry) in list_field(&new["status"]["loadBalancer"], "ingress").iter().enumerate() {
        validate_not_mapped(errors, &format!("status.loadBalancer.ingress[{index}].ip"), str_field(entry, "ip"));
    }
}

pub(super) fn admission_policy(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    let status = &new["status"];
    conditions::validate_standard(errors, status, "status");
    for (index, warning) in list_field(&status["typeChecking"], "expressionWarnings").iter().enumerate() {
        let path = format!("status.typeChecking.expressionWarnings[{index}]");
        if is_empty(warning, "warning") {
            errors.required(&format!("{path}.warning"), "");
        }
        let reference = str_field(warning, "fieldRef").trim();
        if reference.is_empty() {
            errors.required(&format!("{path}.fieldRef"), "");
        } else if let Err(message) = JsonPath::parse(&format!(".{}", reference.trim_start_matches('.'))) {
            errors.invalid(&format!("{path}.fieldRef"), reference, format!("invalid JSONPath: {message}"));
        }
    }
}
