//! Defaults and validation for Service.

mod external;
mod families;

pub use external::{has_health_port, has_node_ports};

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    default, default_text, each, entries, existing, int, is_empty, is_set, list, remove, set, text,
};
use crate::builtin::groups::core::pod::container::target_port;
use crate::builtin::groups::core::pod::spec::label;
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain, qualified_name};
use external::{is_externally_accessible, is_load_balancer};
use serde_json::{Value, json};
use std::collections::HashSet;

pub(crate) const RULES: Rules =
    Rules { default: Some(default_service), prepare: Some(prepare), validate: Some(validate) };

/// `clusterIP` of a Service without an address.
const HEADLESS: &str = "None";
/// Supported values of `trafficDistribution`.
const DISTRIBUTIONS: [&str; 3] = ["PreferClose", "PreferSameZone", "PreferSameNode"];

fn default_service(service: &mut Value) {
    let Some(spec) = existing(service, "spec") else {
        return;
    };
    default_text(spec, "sessionAffinity", "None");
    if text(spec, "sessionAffinity") == "None" {
        remove(spec, "sessionAffinityConfig");
    } else {
        default(spec, "sessionAffinityConfig", json!({}));
        if let Some(config) = existing(spec, "sessionAffinityConfig") {
            default(config, "clientIP", json!({}));
            if let Some(client) = existing(config, "clientIP") {
                default(client, "timeoutSeconds", 10800);
            }
        }
    }
    default_text(spec, "type", "ClusterIP");
    for port in each(spec, "ports") {
        default_text(port, "protocol", "TCP");
        let target = port.get("targetPort");
        if target.is_none_or(|target| target.is_null() || *target == 0 || *target == "") {
            let number = port.get("port").cloned().unwrap_or_default();
            set(port, "targetPort", number);
        }
    }
    if is_externally_accessible(spec) {
        default_text(spec, "externalTrafficPolicy", "Cluster");
    }
    if text(spec, "type") != "ExternalName" {
        default_text(spec, "internalTrafficPolicy", "Cluster");
    }
    if is_load_balancer(spec) {
        default(spec, "allocateLoadBalancerNodePorts", true);
        let Some(status) = existing(service, "status").and_then(|status| existing(status, "loadBalancer")) else {
            return;
        };
        for point in each(status, "ingress").filter(|point| !is_empty(point, "ip")) {
            default_text(point, "ipMode", "VIP");
        }
    }
}

/// Keeps `clusterIP` and `clusterIPs` in sync. On update, preserves allocated values that the client omitted.
fn prepare(new: &mut Value, old: Option<&Value>) {
    let was_load_balancer = old.is_some_and(|old| is_load_balancer(&old["spec"]));
    if old.is_none() || (was_load_balancer && !is_load_balancer(&new["spec"])) {
        set(new, "status", json!({"loadBalancer": {}}));
    }
    let Some(spec) = existing(new, "spec") else {
        return;
    };
    let old = old.map(|old| &old["spec"]);
    let needs_cluster_ip = |spec: &Value| text(spec, "type") != "ExternalName";
    if let Some(old) = old {
        if needs_cluster_ip(spec) && needs_cluster_ip(old) {
            for key in ["clusterIP", "clusterIPs"] {
                if is_empty(spec, key) && !is_empty(old, key) {
                    set(spec, key, old[key].clone());
                }
            }
            if text(spec, "clusterIP") != text(old, "clusterIP") && spec.get("clusterIPs") == old.get("clusterIPs") {
                remove(spec, "clusterIPs");
            }
        }
        keep_node_ports(spec, old);
        drop_type_specific_fields(spec, old);
    }
    let address = text(spec, "clusterIP").to_owned();
    if !address.is_empty() && is_empty(spec, "clusterIPs") {
        set(spec, "clusterIPs", json!([address]));
    }
    if needs_cluster_ip(spec) {
        families::initialize(spec, old);
    }
}

/// Preserves node ports by port name, unless another port now uses the number.
fn keep_node_ports(spec: &mut Value, old: &Value) {
    if has_node_ports(old) && has_node_ports(spec) {
        let given: HashSet<_> = list(spec, "ports").iter().map(node_port).collect();
        for port in each(spec, "ports").filter(|port| node_port(port) == 0) {
            let before = list(old, "ports").iter().find(|before| text(before, "name") == text(port, "name"));
            if let Some(number) = before.map(node_port).filter(|number| !given.contains(number)) {
                set(port, "nodePort", number);
            }
        }
    }
    let key = "healthCheckNodePort";
    if has_health_port(old) && has_health_port(spec) && int(spec, key).unwrap_or(0) == 0 && is_set(old, key) {
        set(spec, key, old[key].clone());
    }
}

/// The node port of a port; 0 when it has none.
fn node_port(port: &Value) -> i64 {
    int(port, "nodePort").unwrap_or(0)
}

/// Clears fields that apply only to the previous Service type, unless the same update changes them.
fn drop_type_specific_fields(spec: &mut Value, old: &Value) {
    let (before, after) = (text(old, "type").to_owned(), text(spec, "type").to_owned());
    let uses_node_ports = |type_: &str| matches!(type_, "NodePort" | "LoadBalancer");
    if before != "ExternalName" && after == "ExternalName" {
        for key in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            drop_unchanged(spec, old, key);
        }
    }
    if uses_node_ports(&before) && !uses_node_ports(&after) {
        let node_ports: Vec<_> = list(old, "ports").iter().map(node_port).collect();
        for port in each(spec, "ports").filter(|port| node_ports.contains(&node_port(port))) {
            remove(port, "nodePort");
        }
    }
    if has_health_port(old) && !has_health_port(spec) {
        drop_unchanged(spec, old, "healthCheckNodePort");
    }
    if is_externally_accessible(old) && !is_externally_accessible(spec) {
        drop_unchanged(spec, old, "externalTrafficPolicy");
    }
    if is_load_balancer(old) && !is_load_balancer(spec) {
        drop_unchanged(spec, old, "allocateLoadBalancerNodePorts");
        drop_unchanged(spec, old, "loadBalancerClass");
    }
}

fn drop_unchanged(spec: &mut Value, old: &Value, key: &str) {
    if spec.get(key) == old.get(key) {
        remove(spec, key);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    external::status(&mut errors, new, old);
    let (spec, old) = (&new["spec"], old.map(|old| &old["spec"]));
    // Skip an unchanged spec, which may predate a rule, so that status and label updates succeed.
    if old == Some(spec) {
        return errors.finish();
    }
    let (type_, address) = (text(spec, "type"), text(spec, "clusterIP"));
    if type_ != "ExternalName" {
        // Upstream allocates IPs before validation, so on create it reports only these errors.
        let family_errors = families::violations(spec);
        if !family_errors.is_empty() && old.is_none() {
            return family_errors;
        }
        errors.extend(family_errors);
    }
    if list(spec, "ports").is_empty() && address != HEADLESS && type_ != "ExternalName" {
        errors.required("spec.ports", "");
    }
    if type_ == "ExternalName" {
        for key in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"].into_iter().filter(|key| !is_empty(spec, key)) {
            errors.forbidden(&format!("spec.{key}"), "may not be set for ExternalName services");
        }
        let name = text(spec, "externalName").trim_end_matches('.');
        if name.is_empty() {
            errors.required("spec.externalName", "");
        } else {
            errors.each_invalid("spec.externalName", name, dns1123_subdomain(name));
        }
    }
    if address == HEADLESS && matches!(type_, "NodePort" | "LoadBalancer") {
        errors.invalid("spec.clusterIPs[0]", HEADLESS, format!("may not be set to 'None' for {type_} services"));
    }
    ports(&mut errors, spec);
    for (key, value) in entries(spec, "selector") {
        label(&mut errors, "spec.selector", key, value);
    }
    let timeout = int(&spec["sessionAffinityConfig"]["clientIP"], "timeoutSeconds");
    if let Some(seconds) = timeout.filter(|seconds| !(1..=86400).contains(seconds)) {
        let detail = "must be greater than 0 and less than 86400";
        errors.invalid("spec.sessionAffinityConfig.clientIP.timeoutSeconds", seconds, detail);
    }
    external::validate(&mut errors, spec, old);
    let distribution = text(spec, "trafficDistribution");
    if is_set(spec, "trafficDistribution") && !DISTRIBUTIONS.contains(&distribution) {
        errors.unsupported("spec.trafficDistribution", distribution, &DISTRIBUTIONS);
    }
    if let Some(old) = old {
        validate_cluster_ip_unchanged(&mut errors, spec, old);
    }
    errors.finish()
}

fn ports(errors: &mut Errors, spec: &Value) {
    let (mut names, mut numbers, mut node_ports) = (HashSet::new(), HashSet::new(), HashSet::new());
    let ports = list(spec, "ports");
    for (i, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{i}]");
        let (name, protocol) = (text(port, "name"), text(port, "protocol"));
        if name.is_empty() {
            if ports.len() > 1 {
                errors.required(&format!("{path}.name"), "");
            }
        } else {
            errors.each_invalid(&format!("{path}.name"), name, dns1123_label(name));
            if !names.insert(name) {
                errors.duplicate(&format!("{path}.name"), name);
            }
        }
        let number = int(port, "port").unwrap_or(0);
        errors.port(&format!("{path}.port"), number);
        if !numbers.insert((number, protocol)) {
            errors.duplicate(&path, json!({"port": number, "protocol": protocol}));
        }
        target_port(errors, &port["targetPort"], &format!("{path}.targetPort"));
        if let Some(app_protocol) = port.get("appProtocol").and_then(Value::as_str) {
            errors.each_invalid(&format!("{path}.appProtocol"), app_protocol, qualified_name(app_protocol));
        }
        if let Some(node_port) = int(port, "nodePort").filter(|number| *number != 0) {
            errors.port(&format!("{path}.nodePort"), node_port);
            if text(spec, "type") == "ClusterIP" {
                errors.forbidden(&format!("{path}.nodePort"), "may not be used when `type` is 'ClusterIP'");
            } else if !node_ports.insert((node_port, protocol)) {
                errors.duplicate(&format!("{path}.nodePort"), node_port);
            }
        }
    }
}

/// The cluster IP is immutable, except when changing to or from `ExternalName`.
fn validate_cluster_ip_unchanged(errors: &mut Errors, spec: &Value, old: &Value) {
    if text(spec, "type") == "ExternalName" || text(old, "type") == "ExternalName" {
        return;
    }
    let (new, old) = (text(spec, "clusterIP"), text(old, "clusterIP"));
    if !old.is_empty() && new != old {
        errors.invalid("spec.clusterIPs[0]", spec["clusterIPs"].clone(), "may not change once set");
    }
}
