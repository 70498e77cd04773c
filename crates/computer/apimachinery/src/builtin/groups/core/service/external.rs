//! Validates external access to a Service: external IPs, node ports and load balancer settings.

use crate::builtin::common::errors::{Errors, IMMUTABLE};
use crate::builtin::common::load_balancer;
use crate::builtin::common::value::{flag, int, is_set, list, same, text};
use crate::builtin::groups::core::endpoints::ip;
use crate::builtin::groups::networking::addresses;
use crate::validation::qualified_name;
use serde_json::Value;

const LOAD_BALANCER_ONLY: &str = "may only be used when `type` is 'LoadBalancer'";

pub(super) fn is_load_balancer(spec: &Value) -> bool {
    text(spec, "type") == "LoadBalancer"
}

/// Whether the Service accepts traffic from outside the cluster.
pub(super) fn is_externally_accessible(spec: &Value) -> bool {
    match text(spec, "type") {
        "NodePort" | "LoadBalancer" => true,
        "ClusterIP" => !list(spec, "externalIPs").is_empty(),
        _ => false,
    }
}

/// Whether each port of a Service gets a node port.
#[must_use]
pub fn has_node_ports(spec: &Value) -> bool {
    let disabled = is_set(spec, "allocateLoadBalancerNodePorts") && !flag(spec, "allocateLoadBalancerNodePorts");
    text(spec, "type") == "NodePort" || (is_load_balancer(spec) && !disabled)
}

/// Whether the Service needs a `healthCheckNodePort`.
#[must_use]
pub fn has_health_port(spec: &Value) -> bool {
    is_load_balancer(spec) && text(spec, "externalTrafficPolicy") == "Local"
}

/// Validates the spec fields for external access.
pub(super) fn validate(errors: &mut Errors, spec: &Value, old: Option<&Value>) {
    for (i, address) in list(spec, "externalIPs").iter().filter_map(Value::as_str).enumerate() {
        ip(errors, address, &format!("spec.externalIPs[{i}]"));
    }
    ranges(errors, spec);
    if is_set(spec, "allocateLoadBalancerNodePorts") && !is_load_balancer(spec) {
        errors.forbidden("spec.allocateLoadBalancerNodePorts", LOAD_BALANCER_ONLY);
    }
    class(errors, spec, old);
    if is_set(spec, "externalTrafficPolicy") && !is_externally_accessible(spec) {
        let detail = "may only be set for externally-accessible services";
        errors.invalid("spec.externalTrafficPolicy", text(spec, "externalTrafficPolicy"), detail);
    }
    let health = int(spec, "healthCheckNodePort").unwrap_or(0);
    if !has_health_port(spec) {
        if health != 0 {
            let detail = "may only be set when `type` is 'LoadBalancer' and `externalTrafficPolicy` is 'Local'";
            errors.invalid("spec.healthCheckNodePort", health, detail);
        }
    } else if old.is_some_and(|old| has_health_port(old) && !same(spec, old, "healthCheckNodePort")) {
        errors.forbidden("spec.healthCheckNodePort", IMMUTABLE);
    }
}

/// Validates `loadBalancerSourceRanges`.
fn ranges(errors: &mut Errors, spec: &Value) {
    let ranges = list(spec, "loadBalancerSourceRanges");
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
fn class(errors: &mut Errors, spec: &Value, old: Option<&Value>) {
    let field = "spec.loadBalancerClass";
    let class = spec.get("loadBalancerClass").filter(|class| !class.is_null());
    if !is_load_balancer(spec) {
        if class.is_some() {
            errors.forbidden(field, LOAD_BALANCER_ONLY);
        }
        return;
    }
    if old.is_some_and(|old| is_load_balancer(old) && !same(spec, old, "loadBalancerClass")) {
        errors.invalid(field, class.cloned().unwrap_or_default(), "may not change once set");
    }
    if let Some(class) = class.and_then(Value::as_str) {
        errors.each_invalid(field, class, qualified_name(class));
    }
}

/// Validates `status.loadBalancer` if it changed.
pub(super) fn status(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let points = load_balancer::changed(new, old);
    let field = "status.loadBalancer.ingress";
    if !is_load_balancer(&new["spec"]) {
        if !points.is_empty() {
            errors.forbidden(field, "may only be used when `spec.type` is 'LoadBalancer'");
        }
        return;
    }
    load_balancer::validate(errors, points);
    for (i, point) in points.iter().enumerate().filter(|(_, point)| is_set(point, "ipMode")) {
        let (field, mode) = (format!("{field}[{i}].ipMode"), text(point, "ipMode"));
        if text(point, "ip").is_empty() {
            errors.forbidden(&field, "may not be specified when `ip` is not set");
        } else if !matches!(mode, "Proxy" | "VIP") {
            errors.unsupported(&field, mode, &["Proxy", "VIP"]);
        }
    }
}
