//! Defaults and validation for Node.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::quantities::{resource_quantities, validate_quantity};
use crate::builtin::common::value::{
    field_equals, is_empty, list_field, object_field_mut, set_default, set_field, str_field,
};
use crate::builtin::groups::core::pod::defaults::canonicalize_quantities;
use crate::builtin::groups::networking::addresses::{INVALID_CIDR_MESSAGE, parse_cidr};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{label_value, qualified_name};
use serde_json::{Value, json};

pub(crate) const NODE: Rules =
    Rules { default: Some(default_node), prepare: Some(prepare_node), validate: Some(validate_node) };

/// `status.nodeInfo` fields that are serialized even when empty.
const NODE_INFO_FIELDS: [&str; 10] = [
    "architecture",
    "bootID",
    "containerRuntimeVersion",
    "kernelVersion",
    "kubeProxyVersion",
    "kubeletVersion",
    "machineID",
    "operatingSystem",
    "osImage",
    "systemUUID",
];

fn default_node(node: &mut Value) {
    if let Some(status) = object_field_mut(node, "status") {
        if let Some(info) = object_field_mut(status, "nodeInfo") {
            NODE_INFO_FIELDS.into_iter().for_each(|field| set_default(info, field, ""));
        }
        canonicalize_quantities(status, "capacity");
        canonicalize_quantities(status, "allocatable");
        if is_empty(status, "allocatable") && !is_empty(status, "capacity") {
            let capacity = status["capacity"].clone();
            set_field(status, "allocatable", capacity);
        }
    }
    if let Some(spec) = object_field_mut(node, "spec") {
        let cidr = str_field(spec, "podCIDR").to_owned();
        if !cidr.is_empty() && is_empty(spec, "podCIDRs") {
            set_field(spec, "podCIDRs", json!([cidr]));
        }
    }
}

/// Keeps the status on create, because the kubelet registers a Node with it.
fn prepare_node(new: &mut Value, _: Option<&Value>) {
    set_default(new, "spec", json!({}));
    set_default(new, "status", json!({}));
}

fn validate_node(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let mut seen = std::collections::HashSet::new();
    for (i, taint) in list_field(spec, "taints").iter().enumerate() {
        let path = format!("spec.taints[{i}]");
        let (key, effect) = (str_field(taint, "key"), str_field(taint, "effect"));
        errors.add_messages(&format!("{path}.key"), key, qualified_name(key));
        let value = str_field(taint, "value");
        errors.add_messages(&format!("{path}.value"), value, label_value(value));
        if effect.is_empty() {
            errors.required(&format!("{path}.effect"), "");
        }
        if !seen.insert((key, effect)) {
            errors.duplicate(&path, taint.clone());
        }
    }
    for (i, address) in list_field(&new["status"], "addresses").iter().enumerate() {
        let (type_, value) = (str_field(address, "type"), str_field(address, "address"));
        if matches!(type_, "InternalIP" | "ExternalIP") && !is_ip(value) {
            let detail = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
            errors.invalid(&format!("status.addresses[{i}].address"), value, detail);
        }
    }
    validate_pod_cidrs(&mut errors, spec);
    for field in ["capacity", "allocatable"] {
        for (name, amount) in resource_quantities(&new["status"], field) {
            validate_quantity(&mut errors, &format!("status.{field}.{name}"), name, amount);
        }
    }
    if let Some(old_spec) = old.map(|old| &old["spec"]) {
        if !is_empty(old_spec, "podCIDRs") && !field_equals(old_spec, spec, "podCIDRs") {
            errors.forbidden("spec.podCIDRs", "node updates may not change podCIDR except from \"\" to valid");
        }
        if !is_empty(old_spec, "providerID") && !field_equals(old_spec, spec, "providerID") {
            errors.forbidden("spec.providerID", "node updates may not change providerID except from \"\" to valid");
        }
    }
    errors.finish()
}

/// A Node has at most one Pod CIDR per IP family.
fn validate_pod_cidrs(errors: &mut Errors, spec: &Value) {
    let cidrs = list_field(spec, "podCIDRs");
    let mut families = std::collections::HashSet::new();
    for (i, text) in cidrs.iter().filter_map(Value::as_str).enumerate() {
        match parse_cidr(text) {
            Some((address, _)) => _ = families.insert(address.is_ipv4()),
            None => errors.invalid(&format!("spec.podCIDRs[{i}]"), text, INVALID_CIDR_MESSAGE),
        }
    }
    if cidrs.len() > 1 && families.len() < cidrs.len() {
        errors.invalid("spec.podCIDRs", cidrs.to_vec(), "may specify no more than one CIDR for each IP family");
    }
}
