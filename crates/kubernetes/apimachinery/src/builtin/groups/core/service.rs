//! Defaults and validation for Service.

mod external;
mod families;

pub use external::{has_health_port, has_node_ports};

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, items_by_name, list_field, list_items_mut, map_entries, object_field_mut,
    remove_field, set_default, set_default_str, set_field, str_field,
};
use crate::builtin::groups::core::pod::container::validate_target_port;
use crate::builtin::groups::core::pod::spec::validate_label;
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
const DEFAULT_AFFINITY_TIMEOUT_SECONDS: i64 = 3 * 3600;
/// Supported values of `trafficDistribution`.
const TRAFFIC_DISTRIBUTIONS: [&str; 3] = ["PreferClose", "PreferSameZone", "PreferSameNode"];

fn default_service(service: &mut Value) {
    let Some(spec) = object_field_mut(service, "spec") else {
        return;
    };
    set_default_str(spec, "sessionAffinity", "None");
    if str_field(spec, "sessionAffinity") == "None" {
        remove_field(spec, "sessionAffinityConfig");
    } else {
        set_default(spec, "sessionAffinityConfig", json!({}));
        if let Some(config) = object_field_mut(spec, "sessionAffinityConfig") {
            set_default(config, "clientIP", json!({}));
            if let Some(client_ip) = object_field_mut(config, "clientIP") {
                set_default(client_ip, "timeoutSeconds", DEFAULT_AFFINITY_TIMEOUT_SECONDS);
            }
        }
    }
    set_default_str(spec, "type", "ClusterIP");
    for port in list_items_mut(spec, "ports") {
        set_default_str(port, "protocol", "TCP");
        let target = port.get("targetPort");
        if target.is_none_or(|target| target.is_null() || *target == 0 || *target == "") {
            let number = port.get("port").cloned().unwrap_or_default();
            set_field(port, "targetPort", number);
        }
    }
    if is_externally_accessible(spec) {
        set_default_str(spec, "externalTrafficPolicy", "Cluster");
    }
    if str_field(spec, "type") != "ExternalName" {
        set_default_str(spec, "internalTrafficPolicy", "Cluster");
    }
    if is_load_balancer(spec) {
        set_default(spec, "allocateLoadBalancerNodePorts", true);
        let Some(status) =
            object_field_mut(service, "status").and_then(|status| object_field_mut(status, "loadBalancer"))
        else {
            return;
        };
        for ingress_entry in list_items_mut(status, "ingress").filter(|ingress_entry| !is_empty(ingress_entry, "ip")) {
            set_default_str(ingress_entry, "ipMode", "VIP");
        }
    }
}

/// Keeps `clusterIP` and `clusterIPs` in sync. On update, preserves allocated values that the client omitted.
fn prepare(new: &mut Value, old: Option<&Value>) {
    let was_load_balancer = old.is_some_and(|old| is_load_balancer(&old["spec"]));
    if old.is_none() || (was_load_balancer && !is_load_balancer(&new["spec"])) {
        set_field(new, "status", json!({"loadBalancer": {}}));
    }
    let Some(spec) = object_field_mut(new, "spec") else {
        return;
    };
    let old = old.map(|old| &old["spec"]);
    let needs_cluster_ip = |spec: &Value| str_field(spec, "type") != "ExternalName";
    if let Some(old) = old {
        if needs_cluster_ip(spec) && needs_cluster_ip(old) {
            for key in ["clusterIP", "clusterIPs"] {
                if is_empty(spec, key) && !is_empty(old, key) {
                    set_field(spec, key, old[key].clone());
                }
            }
            if str_field(spec, "clusterIP") != str_field(old, "clusterIP")
                && spec.get("clusterIPs") == old.get("clusterIPs")
            {
                remove_field(spec, "clusterIPs");
            }
        }
        keep_node_ports(spec, old);
        drop_type_specific_fields(spec, old);
    }
    let cluster_ip = str_field(spec, "clusterIP").to_owned();
    if !cluster_ip.is_empty() && is_empty(spec, "clusterIPs") {
        set_field(spec, "clusterIPs", json!([cluster_ip]));
    }
    if needs_cluster_ip(spec) {
        families::initialize(spec, old);
    }
}

/// Preserves node ports by port name, unless another port now uses the number.
fn keep_node_ports(spec: &mut Value, old: &Value) {
    if has_node_ports(old) && has_node_ports(spec) {
        let requested_ports: HashSet<_> = list_field(spec, "ports").iter().map(node_port).collect();
        let old_ports = items_by_name(list_field(old, "ports"));
        for port in list_items_mut(spec, "ports").filter(|port| node_port(port) == 0) {
            let old_port = old_ports.get(str_field(port, "name")).copied();
            if let Some(number) = old_port.map(node_port).filter(|number| !requested_ports.contains(number)) {
                set_field(port, "nodePort", number);
            }
        }
    }
    let key = "healthCheckNodePort";
    if has_health_port(old) && has_health_port(spec) && int_field(spec, key).unwrap_or(0) == 0 && is_set(old, key) {
        set_field(spec, key, old[key].clone());
    }
}

/// The node port of a port; 0 when it has none.
fn node_port(port: &Value) -> i64 {
    int_field(port, "nodePort").unwrap_or(0)
}

/// Clears fields that apply only to the previous Service type, unless the same update changes them.
fn drop_type_specific_fields(spec: &mut Value, old: &Value) {
    let (old_type, new_type) = (str_field(old, "type").to_owned(), str_field(spec, "type").to_owned());
    let uses_node_ports = |type_: &str| matches!(type_, "NodePort" | "LoadBalancer");
    if old_type != "ExternalName" && new_type == "ExternalName" {
        for key in ["clusterIP", "clusterIPs", "ipFamilies", "ipFamilyPolicy", "internalTrafficPolicy"] {
            drop_unchanged(spec, old, key);
        }
    }
    if uses_node_ports(&old_type) && !uses_node_ports(&new_type) {
        let node_ports: HashSet<_> = list_field(old, "ports").iter().map(node_port).collect();
        for port in list_items_mut(spec, "ports").filter(|port| node_ports.contains(&node_port(port))) {
            remove_field(port, "nodePort");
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
        remove_field(spec, key);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    external::validate_status(&mut errors, new, old);
    let (spec, old) = (&new["spec"], old.map(|old| &old["spec"]));
    // Skip an unchanged spec, which may predate a rule, so that status and label updates succeed.
    if old == Some(spec) {
        return errors.finish();
    }
    let (type_, cluster_ip) = (str_field(spec, "type"), str_field(spec, "clusterIP"));
    if type_ != "ExternalName" {
        // Upstream allocates IPs before validation, so on create it reports only these errors.
        let family_errors = families::validate(spec);
        if !family_errors.is_empty() && old.is_none() {
            return family_errors;
        }
        errors.extend(family_errors);
    }
    if list_field(spec, "ports").is_empty() && cluster_ip != HEADLESS && type_ != "ExternalName" {
        errors.required("spec.ports", "");
    }
    if type_ == "ExternalName" {
        for key in ["clusterIPs", "ipFamilies", "ipFamilyPolicy"].into_iter().filter(|key| !is_empty(spec, key)) {
            errors.forbidden(&format!("spec.{key}"), "may not be set for ExternalName services");
        }
        let name = str_field(spec, "externalName").trim_end_matches('.');
        if name.is_empty() {
            errors.required("spec.externalName", "");
        } else {
            errors.add_messages("spec.externalName", name, dns1123_subdomain(name));
        }
    }
    if cluster_ip == HEADLESS && matches!(type_, "NodePort" | "LoadBalancer") {
        errors.invalid("spec.clusterIPs[0]", HEADLESS, format!("may not be set to 'None' for {type_} services"));
    }
    validate_ports(&mut errors, spec);
    for (key, value) in map_entries(spec, "selector") {
        validate_label(&mut errors, "spec.selector", key, value);
    }
    let timeout = int_field(&spec["sessionAffinityConfig"]["clientIP"], "timeoutSeconds");
    if let Some(seconds) = timeout.filter(|seconds| !(1..=86400).contains(seconds)) {
        let detail = "must be greater than 0 and less than 86400";
        errors.invalid("spec.sessionAffinityConfig.clientIP.timeoutSeconds", seconds, detail);
    }
    external::validate(&mut errors, spec, old);
    let distribution = str_field(spec, "trafficDistribution");
    if is_set(spec, "trafficDistribution") && !TRAFFIC_DISTRIBUTIONS.contains(&distribution) {
        errors.unsupported("spec.trafficDistribution", distribution, &TRAFFIC_DISTRIBUTIONS);
    }
    if let Some(old) = old {
        validate_cluster_ip_unchanged(&mut errors, spec, old);
    }
    errors.finish()
}

fn validate_ports(errors: &mut Errors, spec: &Value) {
    let (mut seen_names, mut seen_ports, mut seen_node_ports) = (HashSet::new(), HashSet::new(), HashSet::new());
    let ports = list_field(spec, "ports");
    for (i, port) in ports.iter().enumerate() {
        let path = format!("spec.ports[{i}]");
        let (name, protocol) = (str_field(port, "name"), str_field(port, "protocol"));
        if name.is_empty() {
            if ports.len() > 1 {
                errors.required(&format!("{path}.name"), "");
            }
        } else {
            errors.add_messages(&format!("{path}.name"), name, dns1123_label(name));
            if !seen_names.insert(name) {
                errors.duplicate(&format!("{path}.name"), name);
            }
        }
        let number = int_field(port, "port").unwrap_or(0);
        errors.check_port(&format!("{path}.port"), number);
        if !seen_ports.insert((number, protocol)) {
            errors.duplicate(&path, json!({"port": number, "protocol": protocol}));
        }
        validate_target_port(errors, &port["targetPort"], &format!("{path}.targetPort"));
        if let Some(app_protocol) = port.get("appProtocol").and_then(Value::as_str) {
            errors.add_messages(&format!("{path}.appProtocol"), app_protocol, qualified_name(app_protocol));
        }
        if let Some(node_port) = int_field(port, "nodePort").filter(|number| *number != 0) {
            errors.check_port(&format!("{path}.nodePort"), node_port);
            if str_field(spec, "type") == "ClusterIP" {
                errors.forbidden(&format!("{path}.nodePort"), "may not be used when `type` is 'ClusterIP'");
            } else if !seen_node_ports.insert((node_port, protocol)) {
                errors.duplicate(&format!("{path}.nodePort"), node_port);
            }
        }
    }
}

/// The cluster IP is immutable, except when changing to or from `ExternalName`.
fn validate_cluster_ip_unchanged(errors: &mut Errors, spec: &Value, old: &Value) {
    if str_field(spec, "type") == "ExternalName" || str_field(old, "type") == "ExternalName" {
        return;
    }
    let (new, old) = (str_field(spec, "clusterIP"), str_field(old, "clusterIP"));
    if !old.is_empty() && new != old {
        errors.invalid("spec.clusterIPs[0]", spec["clusterIPs"].clone(), "may not change once set");
    }
}
