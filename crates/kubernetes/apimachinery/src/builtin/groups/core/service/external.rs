//! Validates external access to a Service: external IPs, node ports and load balancer settings.

use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::load_balancer;
use crate::builtin::common::value::{bool_field, field_equals, int_field, is_set, list_field, str_field};
use crate::builtin::groups::core::endpoints::validate_endpoint_ip;
use crate::builtin::groups::networking::addresses;
use crate::validation::qualified_name;
use serde_json::Value;

const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";

pub(super) fn is_load_balancer(spec: &Value) -> bool {
    str_field(spec, "type") == "LoadBalancer"
}

/// Whether the Service accepts traffic from outside the cluster.
pub(super) fn is_externally_accessible(spec: &Value) -> bool {
    match str_field(spec, "type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => !list_field(spec, "externalIPs").is_empty(),
        _ => false,
    }
}

/// Whether each port of a Service gets a node port.
pub fn has_node_ports(spec: &Value) -> bool {
    let allocation_disabled =
        is_set(spec, "allocateLoadBalancerNodePorts") && !bool_field(spec, "allocateLoadBalancerNodePorts");
    str_field(spec, "type") == "NodePort" || (is_load_balancer(spec) && !allocation_disabled)
}

/// Whether the Service needs a `healthCheckNodePort`.
pub fn has_health_port(spec: &Value) -> bool {
    is_load_balancer(spec) && str_field(spec, "externalTrafficPolicy") == "Local"
}

/// Validates the spec fields for external access.
pub(super) fn validate(errors: &mut Errors, spec: &Value, old: Option<&Value>) {
    for (i, address) in list_field(spec, "externalIPs").iter().filter_map(Value::as_str).enumerate() {
        validate_endpoint_ip(errors, address, &format!("spec.externalIPs[{i}]"));
    }
    validate_source_ranges(errors, spec);
    if is_set(spec, "allocateLoadBalancerNodePorts") && !is_load_balancer(spec) {
        errors.forbidden("spec.allocateLoadBalancerNodePorts", LOAD_BALANCER_ONLY);
    }
    validate_load_balancer_class(errors, spec, old);
    if is_set(spec, "externalTrafficPolicy") && !is_externally_accessible(spec) {
        let detail = "may only be set for externally-accessible services";
        errors.invalid("spec.externalTrafficPolicy", str_field(spec, "externalTrafficPolicy"), detail);
    }
    let health_check_port = int_field(spec, "healthCheckNodePort").unwrap_or(0);
    if !has_health_port(spec) {
        if health_check_port != 0 {
            let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
            errors.invalid("spec.healthCheckNodePort", health_check_port, detail);
        }
    } else if old.is_some_and(|old| has_health_port(old) && !field_equals(spec, old, "healthCheckNodePort")) {
        errors.forbidden("spec.healthCheckNodePort", IMMUTABLE_MESSAGE);
    }
}

/// Validates `loadBalancerSourceRanges`.
fn validate_source_ranges(errors: &mut Errors, spec: &Value) {
    let ranges = list_field(spec, "loadBalancerSourceRanges");
    // The capitalization matches upstream's messages.
    let field = "spec.LoadBalancerSourceRanges";
    if !ranges.is_empty() && !is_load_balancer(spec) {
        errors.forbidden(field, LOAD_BALANCER_ONLY);
    }
    for (i, range) in ranges.iter().filter_map(Value::as_str).map(str::trim).enumerate() {
        if addresses::parse_cidr(range).is_none() {
            let detail = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";
            errors.invalid(&format!("{field}[{i}]"), range, detail);
        }
    }
}

/// Validates `loadBalancerClass`.
fn validate_load_balancer_class(errors: &mut Errors, spec: &Value, old: Option<&Value>) {
    let field = "spec.loadBalancerClass";
    let class = spec.get("loadBalancerClass").filter(|class| !class.is_null());
    if !is_load_balancer(spec) {
        if class.is_some() {
            errors.forbidden(field, LOAD_BALANCER_ONLY);
        }
        return;
    }
    if old.is_some_and(|old| is_load_balancer(old) && !field_equals(spec, old, "loadBalancerClass")) {
        errors.invalid(field, class.cloned().unwrap_or_default(), "may not change once set");
    }
    if let Some(class) = class.and_then(Value::as_str) {
        errors.add_messages(field, class, qualified_name(class));
    }
}

/// Validates `status.loadBalancer` if it changed.
pub(super) fn validate_status(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let ingress_entries = load_balancer::changed_ingress(new, old);
    let field = "status.loadBalancer.ingress";
    if !is_load_balancer(&new["spec"]) {
        if !ingress_entries.is_empty() {
            errors.forbidden(field, "may only be used when `spec.type` is 'LoadBalancer'");
        }
        return;
    }
    load_balancer::validate(errors, ingress_entries);
    for (i, ingress_entry) in
        ingress_entries.iter().enumerate().filter(|(_, ingress_entry)| is_set(ingress_entry, "ipMode"))
    {
        let (field, mode) = (format!("{field}[{i}].ipMode"), str_field(ingress_entry, "ipMode"));
        if str_field(ingress_entry, "ip").is_empty() {
            errors.forbidden(&field, "may not be specified when `ip` is not set");
        } else if !matches!(mode, "Proxy" | "VIP") {
            errors.unsupported(&field, mode, &["Proxy", "VIP"]);
        }
    }
}
