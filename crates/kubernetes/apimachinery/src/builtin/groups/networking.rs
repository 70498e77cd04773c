//! `networking.k8s.io/v1`: Ingress, IngressClass, NetworkPolicy, IPAddress and ServiceCIDR.

pub(crate) mod addresses;

use crate::builtin::admission::classes::INGRESS_CLASS_ANNOTATION;
use crate::builtin::common::columns::{
    NONE, age_column, format_selector, join_truncated, name_column, or_none, string_column,
};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::load_balancer;
use crate::builtin::common::names::port_name_errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, list_items_mut, object_field_mut, set_default, set_default_str, set_field,
    str_field,
};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::builtin::groups::networking::addresses::{INVALID_CIDR_MESSAGE, network_address, parse_cidr};
use crate::builtin::kind::Kind;
use crate::definition::Scope::{Cluster, Namespaced};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain, path_segment};
use serde_json::{Value, json};
use std::net::IpAddr;

const INGRESS: Rules = Rules { default: None, prepare: Some(prepare_ingress), validate: Some(validate_ingress) };
const INGRESS_CLASS: Rules = Rules { default: Some(default_class), prepare: None, validate: Some(validate_class) };
const NETWORK_POLICY: Rules = Rules { default: Some(default_policy), prepare: None, validate: Some(validate_policy) };

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("networking.k8s.io", "networking.v1", name, plural, scope);
    vec![
        kind("Ingress", "ingresses", Namespaced)
            .short_name("ing")
            .status_subresource()
            .columns(ingress_columns())
            .rules(INGRESS),
        kind("IngressClass", "ingressclasses", Cluster).columns(ingress_class_columns()).rules(INGRESS_CLASS),
        kind("NetworkPolicy", "networkpolicies", Namespaced)
            .short_name("netpol")
            .columns(network_policy_columns())
            .rules(NETWORK_POLICY),
        kind("IPAddress", "ipaddresses", Cluster)
            .short_name("ip")
            .columns(addresses::address_columns())
            .rules(addresses::IP_ADDRESS),
        kind("ServiceCIDR", "servicecidrs", Cluster)
            .status_subresource()
            .columns(addresses::service_cidr_columns())
            .rules(addresses::SERVICE_CIDR),
    ]
}

fn ingress_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Class", "The class of the Ingress.", |object, _| {
            or_none(str_field(&object["spec"], "ingressClassName"))
        }),
        string_column("Hosts", "Hosts that the rules match.", |object, _| {
            let hosts: Vec<String> =
                list_field(&object["spec"], "rules").iter().map(|rule| str_field(rule, "host").to_owned()).collect();
            let hosts: Vec<String> = hosts.into_iter().filter(|host| !host.is_empty()).collect();
            if hosts.is_empty() { "*".into() } else { join_truncated(&hosts).into() }
        }),
        string_column("Address", "Addresses of the load balancer.", |object, _| {
            let ingress_entries = list_field(&object["status"]["loadBalancer"], "ingress").iter();
            let addresses: Vec<&str> = ingress_entries
                .map(|ingress_entry| {
                    if is_empty(ingress_entry, "ip") {
                        str_field(ingress_entry, "hostname")
                    } else {
                        str_field(ingress_entry, "ip")
                    }
                })
                .filter(|address| !address.is_empty())
                .collect();
            addresses.join(",").into()
        }),
        string_column("Ports", "Ports of the Ingress.", |object, _| {
            if list_field(&object["spec"], "tls").is_empty() { "80" } else { "80, 443" }.into()
        }),
        age_column(),
    ]
}

fn ingress_class_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Controller", "The controller that acts on Ingresses of the class.", |object, _| {
            str_field(&object["spec"], "controller").into()
        }),
        string_column("Parameters", "Reference to additional controller configuration.", |object, _| {
            let parameters = &object["spec"]["parameters"];
            if parameters.is_null() {
                return NONE.into();
            }
            let group = str_field(parameters, "apiGroup");
            let dot = if group.is_empty() { "" } else { "." };
            format!("{}{dot}{group}/{}", str_field(parameters, "kind"), str_field(parameters, "name")).into()
        }),
        age_column(),
    ]
}

fn network_policy_columns() -> Vec<PrinterColumn> {
    let pod_selector_cell = |object: &Value, _| match &object["spec"]["podSelector"] {
        Value::Object(fields) if fields.is_empty() => NONE.into(),
        pod_selector => format_selector(pod_selector).into(),
    };
    vec![
        name_column(),
        string_column("Pod-Selector", "The Pods that the policy is for.", pod_selector_cell),
        age_column(),
    ]
}

fn prepare_ingress(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"loadBalancer": {}}));
    }
}

fn validate_ingress(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    load_balancer::validate(&mut errors, load_balancer::changed_ingress(new, old));
    let spec = &new["spec"];
    if is_empty(spec, "rules") && !is_set(spec, "defaultBackend") {
        let detail = "either `defaultBackend` or `rules` must be specified";
        errors.invalid("spec", spec.clone(), detail);
    }
    for (i, tls) in list_field(spec, "tls").iter().enumerate() {
        for (j, host) in list_field(tls, "hosts").iter().enumerate() {
            validate_host_name(&mut errors, &format!("spec.tls[{i}].hosts[{j}]"), host.as_str().unwrap_or_default());
        }
        let secret = str_field(tls, "secretName");
        if !secret.is_empty() && old.is_none_or(|old| old["spec"]["tls"] != spec["tls"]) {
            errors.add_messages(&format!("spec.tls[{i}].secretName"), secret, dns1123_subdomain(secret));
        }
    }
    if is_set(spec, "defaultBackend") {
        validate_backend(&mut errors, "spec.defaultBackend", &spec["defaultBackend"]);
    }
    for (i, rule) in list_field(spec, "rules").iter().enumerate() {
        let path = format!("spec.rules[{i}]");
        let host = str_field(rule, "host");
        if !host.is_empty() {
            if host.parse::<std::net::IpAddr>().is_ok() {
                errors.invalid(&format!("{path}.host"), host, "must be a DNS name, not an IP address");
            } else {
                validate_host_name(&mut errors, &format!("{path}.host"), host);
            }
        }
        if !is_set(rule, "http") {
            continue;
        }
        if is_empty(&rule["http"], "paths") {
            errors.required(&format!("{path}.http.paths"), "");
        }
        for (j, entry) in list_field(&rule["http"], "paths").iter().enumerate() {
            validate_http_path(&mut errors, &format!("{path}.http.paths[{j}]"), entry);
        }
    }
    if is_set(spec, "ingressClassName") {
        let class = str_field(spec, "ingressClassName");
        errors.add_messages("spec.ingressClassName", class, dns1123_subdomain(class));
        let annotated_class = new["metadata"]["annotations"].get(INGRESS_CLASS_ANNOTATION).and_then(Value::as_str);
        if let Some(other) = annotated_class.filter(|other| old.is_none() && *other != class) {
            let detail = "must match `ingressClassName` when both are specified";
            errors.invalid(&format!("annotations.{INGRESS_CLASS_ANNOTATION}"), other, detail);
        }
    }
    errors.finish()
}

fn validate_host_name(errors: &mut Errors, field: &str, host: &str) {
    // The first label may be a wildcard.
    let rest = host.strip_prefix("*.").unwrap_or(host);
    errors.add_messages(field, host, dns1123_subdomain(rest));
}

fn validate_http_path(errors: &mut Errors, field: &str, entry: &Value) {
    let url_path = str_field(entry, "path");
    match str_field(entry, "pathType") {
        "" => errors.required(&format!("{field}.pathType"), "pathType must be specified"),
        "Exact" | "Prefix" => {
            let field = format!("{field}.path");
            if !url_path.starts_with('/') {
                errors.invalid(&field, url_path, "must be an absolute path");
            }
            for sequence in ["//", "/./", "/../", "%2f", "%2F"] {
                if url_path.contains(sequence) {
                    errors.invalid(&field, url_path, format!("must not contain '{sequence}'"));
                }
            }
            for suffix in ["/..", "/."] {
                if url_path.ends_with(suffix) {
                    errors.invalid(&field, url_path, format!("cannot end with '{suffix}'"));
                }
            }
        }
        "ImplementationSpecific" => {
            if !url_path.is_empty() && !url_path.starts_with('/') {
                errors.invalid(&format!("{field}.path"), url_path, "must be an absolute path");
            }
        }
        other => {
            errors.unsupported(&format!("{field}.pathType"), other, &["Exact", "ImplementationSpecific", "Prefix"]);
        }
    }
    validate_backend(errors, &format!("{field}.backend"), &entry["backend"]);
}

fn validate_backend(errors: &mut Errors, field: &str, backend: &Value) {
    let (service, resource) = (&backend["service"], &backend["resource"]);
    match (service.is_object(), resource.is_object()) {
        (true, true) => errors.invalid(field, "", "cannot set both resource and service backends"),
        (false, false) => errors.required(field, "resource or service backend is required"),
        (false, true) => {
            let group = str_field(resource, "apiGroup");
            if !group.is_empty() {
                errors.add_messages(&format!("{field}.resource.apiGroup"), group, dns1123_subdomain(group));
            }
            for key in ["kind", "name"] {
                let (field, value) = (format!("{field}.resource.{key}"), str_field(resource, key));
                if value.is_empty() {
                    errors.required(&field, "");
                } else {
                    errors.add_messages(&field, value, path_segment(value));
                }
            }
        }
        (true, false) => {
            let service_name = str_field(service, "name");
            let field = format!("{field}.service");
            if service_name.is_empty() {
                errors.required(&format!("{field}.name"), "");
            } else {
                errors.add_messages(&format!("{field}.name"), service_name, dns1123_label(service_name));
            }
            let port = &service["port"];
            match (is_empty(port, "name"), int_field(port, "number").unwrap_or(0)) {
                (true, 0) => errors.required(&field, "port name or number is required"),
                (false, 0) | (true, _) => {
                    if let Some(number) = int_field(port, "number").filter(|number| *number != 0) {
                        errors.check_port(&format!("{field}.port.number"), number);
                    }
                    let name = str_field(port, "name");
                    if !name.is_empty() {
                        errors.add_messages(&format!("{field}.port.name"), name, port_name_errors(name));
                    }
                }
                (false, _) => errors.invalid(&field, "", "cannot set both port name & port number"),
            }
        }
    }
}

fn default_class(class: &mut Value) {
    if let Some(parameters) = object_field_mut(class, "spec").and_then(|spec| object_field_mut(spec, "parameters")) {
        set_default_str(parameters, "scope", "Cluster");
    }
}

fn validate_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let controller = str_field(spec, "controller");
    if controller.is_empty() {
        errors.required("spec.controller", "");
    } else {
        let (domain, rest) = controller.split_once('/').unwrap_or((controller, ""));
        if rest.is_empty() {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid("spec.controller", controller, detail);
        } else {
            errors.add_messages("spec.controller", domain, dns1123_subdomain(domain));
        }
    }
    let parameters = &spec["parameters"];
    if parameters.is_object() {
        for key in ["kind", "name"] {
            if is_empty(parameters, key) {
                errors.required(&format!("spec.parameters.{key}"), &format!("{key} is required"));
            }
        }
        let field = "spec.parameters.namespace";
        match (str_field(parameters, "scope"), is_empty(parameters, "namespace")) {
            ("Namespace", true) => errors.required(field, "`parameters.scope` is set to 'Namespace'"),
            ("Cluster", false) => errors.forbidden(field, "`parameters.scope` is set to 'Cluster'"),
            ("Namespace" | "Cluster", _) => {}
            (other, _) => errors.unsupported("spec.parameters.scope", other, &["Cluster", "Namespace"]),
        }
    }
    if let Some(old) = old {
        errors.check_immutable("spec.controller", spec, &old["spec"], "controller");
    }
    errors.finish()
}

fn default_policy(policy: &mut Value) {
    let Some(spec) = object_field_mut(policy, "spec") else {
        return;
    };
    set_default(spec, "podSelector", json!({}));
    if is_empty(spec, "policyTypes") {
        let types = if is_empty(spec, "egress") { json!(["Ingress"]) } else { json!(["Ingress", "Egress"]) };
        set_field(spec, "policyTypes", types);
    }
    for direction in ["ingress", "egress"] {
        for rule in list_items_mut(spec, direction) {
            for port in list_items_mut(rule, "ports") {
                set_default_str(port, "protocol", "TCP");
            }
        }
    }
}

fn validate_policy(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    validate_label_selector(&mut errors, &spec["podSelector"], "spec.podSelector");
    for (direction, peers_field) in [("ingress", "from"), ("egress", "to")] {
        for (i, rule) in list_field(spec, direction).iter().enumerate() {
            let path = format!("spec.{direction}[{i}]");
            for (j, port) in list_field(rule, "ports").iter().enumerate() {
                validate_policy_port(&mut errors, &format!("{path}.ports[{j}]"), port);
            }
            for (j, peer) in list_field(rule, peers_field).iter().enumerate() {
                validate_policy_peer(&mut errors, &format!("{path}.{peers_field}[{j}]"), peer);
            }
        }
    }
    let types = list_field(spec, "policyTypes");
    if types.len() > 2 {
        errors.invalid("spec.policyTypes", spec["policyTypes"].clone(), "may not specify more than two policyTypes");
        return errors.finish();
    }
    for (i, kind) in types.iter().filter_map(Value::as_str).enumerate() {
        if !matches!(kind, "Ingress" | "Egress") {
            errors.unsupported(&format!("spec.policyTypes[{i}]"), kind, &["Egress", "Ingress"]);
        }
    }
    errors.finish()
}

fn validate_policy_port(errors: &mut Errors, field: &str, port: &Value) {
    let protocol = str_field(port, "protocol");
    if !matches!(protocol, "TCP" | "UDP" | "SCTP") {
        errors.unsupported(&format!("{field}.protocol"), protocol, &["SCTP", "TCP", "UDP"]);
    }
    let start_port = int_field(port, "port");
    if let Some(number) = start_port {
        errors.check_port(&format!("{field}.port"), number);
    }
    if let Some(name) = port["port"].as_str() {
        errors.add_messages(&format!("{field}.port"), name, port_name_errors(name));
    }
    if let Some(end_port) = int_field(port, "endPort") {
        let field = format!("{field}.endPort");
        match start_port {
            None if port["port"].is_string() => {
                errors.invalid(&field, end_port, "may not be specified when `port` is non-numeric");
            }
            None => errors.invalid(&field, end_port, "may not be specified when `port` is not specified"),
            Some(start_port) if end_port < start_port => {
                errors.invalid(&field, end_port, "must be greater than or equal to `port`")
            }
            Some(_) => errors.check_port(&field, end_port),
        }
    }
}

fn validate_policy_peer(errors: &mut Errors, field: &str, peer: &Value) {
    let selectors = ["podSelector", "namespaceSelector"];
    let has_selector = selectors.iter().any(|selector| is_set(peer, selector));
    for entry in selectors.into_iter().filter(|entry| is_set(peer, entry)) {
        validate_label_selector(errors, &peer[entry], &format!("{field}.{entry}"));
    }
    if !is_set(peer, "ipBlock") {
        if !has_selector {
            errors.required(field, "must specify a peer");
        }
        return;
    }
    if has_selector {
        errors.forbidden(field, "may not specify both ipBlock and another peer");
    }
    validate_ip_block(errors, &format!("{field}.ipBlock"), &peer["ipBlock"]);
}

fn validate_ip_block(errors: &mut Errors, field: &str, block: &Value) {
    let cidr = str_field(block, "cidr");
    let Some(parent) = parse_cidr(cidr) else {
        match cidr {
            "" => errors.required(&format!("{field}.cidr"), ""),
            _ => errors.invalid(&format!("{field}.cidr"), cidr, INVALID_CIDR_MESSAGE),
        }
        return;
    };
    for (j, except) in list_field(block, "except").iter().filter_map(Value::as_str).enumerate() {
        let field = format!("{field}.except[{j}]");
        match parse_cidr(except) {
            None => errors.invalid(&field, except, INVALID_CIDR_MESSAGE),
            Some(excluded) if !is_strict_subnet(excluded, parent) => {
                errors.invalid(&field, except, "must be a strict subset of `cidr`");
            }
            Some(_) => {}
        }
    }
}

/// Whether the first CIDR is a strict subset of the second.
fn is_strict_subnet((address, length): (IpAddr, u32), (parent, parent_length): (IpAddr, u32)) -> bool {
    length > parent_length
        && address.is_ipv4() == parent.is_ipv4()
        && network_address(address, parent_length) == network_address(parent, parent_length)
}
