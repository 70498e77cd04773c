//! `networking.k8s.io/v1`: Ingress, IngressClass, NetworkPolicy, IPAddress and ServiceCIDR.

pub(crate) mod addresses;

use crate::builtin::admission::classes::INGRESS_ANNOTATION;
use crate::builtin::common::columns::{NONE, age, name, or_none, selector, shortened, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::load_balancer;
use crate::builtin::common::names::port_name;
use crate::builtin::common::value::{default, default_text, each, existing, int, is_empty, is_set, list, set, text};
use crate::builtin::groups::core::template::label_selector;
use crate::builtin::groups::networking::addresses::{INVALID_CIDR, network, parse_cidr};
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
        kind("Ingress", "ingresses", Namespaced).short("ing").status().columns(ingress_columns()).rules(INGRESS),
        kind("IngressClass", "ingressclasses", Cluster).columns(ingress_class_columns()).rules(INGRESS_CLASS),
        kind("NetworkPolicy", "networkpolicies", Namespaced)
            .short("netpol")
            .columns(network_policy_columns())
            .rules(NETWORK_POLICY),
        kind("IPAddress", "ipaddresses", Cluster)
            .short("ip")
            .columns(addresses::address_columns())
            .rules(addresses::IP_ADDRESS),
        kind("ServiceCIDR", "servicecidrs", Cluster)
            .status()
            .columns(addresses::range_columns())
            .rules(addresses::SERVICE_CIDR),
    ]
}

fn ingress_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Class", "The class of the Ingress.", |o, _| or_none(text(&o["spec"], "ingressClassName"))),
        string("Hosts", "Hosts that the rules match.", |o, _| {
            let hosts: Vec<String> =
                list(&o["spec"], "rules").iter().map(|rule| text(rule, "host").to_owned()).collect();
            let hosts: Vec<String> = hosts.into_iter().filter(|host| !host.is_empty()).collect();
            if hosts.is_empty() { "*".into() } else { shortened(&hosts).into() }
        }),
        string("Address", "Addresses of the load balancer.", |o, _| {
            let points = list(&o["status"]["loadBalancer"], "ingress").iter();
            let addresses: Vec<&str> = points
                .map(|point| if is_empty(point, "ip") { text(point, "hostname") } else { text(point, "ip") })
                .filter(|address| !address.is_empty())
                .collect();
            addresses.join(",").into()
        }),
        string("Ports", "Ports of the Ingress.", |o, _| {
            if list(&o["spec"], "tls").is_empty() { "80" } else { "80, 443" }.into()
        }),
        age(),
    ]
}

fn ingress_class_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Controller", "The controller that acts on Ingresses of the class.", |o, _| {
            text(&o["spec"], "controller").into()
        }),
        string("Parameters", "Reference to additional controller configuration.", |o, _| {
            let parameters = &o["spec"]["parameters"];
            if parameters.is_null() {
                return NONE.into();
            }
            let group = text(parameters, "apiGroup");
            let dot = if group.is_empty() { "" } else { "." };
            format!("{}{dot}{group}/{}", text(parameters, "kind"), text(parameters, "name")).into()
        }),
        age(),
    ]
}

fn network_policy_columns() -> Vec<PrinterColumn> {
    let pods = |o: &Value, _| match &o["spec"]["podSelector"] {
        Value::Object(fields) if fields.is_empty() => NONE.into(),
        chosen => selector(chosen).into(),
    };
    vec![name(), string("Pod-Selector", "The Pods that the policy is for.", pods), age()]
}

fn prepare_ingress(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"loadBalancer": {}}));
    }
}

fn validate_ingress(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    load_balancer::validate(&mut errors, load_balancer::changed(new, old));
    let spec = &new["spec"];
    if is_empty(spec, "rules") && !is_set(spec, "defaultBackend") {
        let detail = "either `defaultBackend` or `rules` must be specified";
        errors.invalid("spec", spec.clone(), detail);
    }
    for (index, tls) in list(spec, "tls").iter().enumerate() {
        for (at, host) in list(tls, "hosts").iter().enumerate() {
            host_name(&mut errors, &format!("spec.tls[{index}].hosts[{at}]"), host.as_str().unwrap_or_default());
        }
        let secret = text(tls, "secretName");
        if !secret.is_empty() && old.is_none_or(|old| old["spec"]["tls"] != spec["tls"]) {
            errors.each_invalid(&format!("spec.tls[{index}].secretName"), secret, dns1123_subdomain(secret));
        }
    }
    if is_set(spec, "defaultBackend") {
        backend(&mut errors, "spec.defaultBackend", &spec["defaultBackend"]);
    }
    for (index, rule) in list(spec, "rules").iter().enumerate() {
        let path = format!("spec.rules[{index}]");
        let host = text(rule, "host");
        if !host.is_empty() {
            if host.parse::<std::net::IpAddr>().is_ok() {
                errors.invalid(&format!("{path}.host"), host, "must be a DNS name, not an IP address");
            } else {
                host_name(&mut errors, &format!("{path}.host"), host);
            }
        }
        if !is_set(rule, "http") {
            continue;
        }
        if is_empty(&rule["http"], "paths") {
            errors.required(&format!("{path}.http.paths"), "");
        }
        for (at, entry) in list(&rule["http"], "paths").iter().enumerate() {
            http_path(&mut errors, &format!("{path}.http.paths[{at}]"), entry);
        }
    }
    if is_set(spec, "ingressClassName") {
        let class = text(spec, "ingressClassName");
        errors.each_invalid("spec.ingressClassName", class, dns1123_subdomain(class));
        let annotated = new["metadata"]["annotations"].get(INGRESS_ANNOTATION).and_then(Value::as_str);
        if let Some(other) = annotated.filter(|other| old.is_none() && *other != class) {
            let detail = "must match `ingressClassName` when both are specified";
            errors.invalid(&format!("annotations.{INGRESS_ANNOTATION}"), other, detail);
        }
    }
    errors.finish()
}

fn host_name(errors: &mut Errors, field: &str, host: &str) {
    // The first label may be a wildcard.
    let rest = host.strip_prefix("*.").unwrap_or(host);
    errors.each_invalid(field, host, dns1123_subdomain(rest));
}

fn http_path(errors: &mut Errors, field: &str, entry: &Value) {
    let path = text(entry, "path");
    match text(entry, "pathType") {
        "" => errors.required(&format!("{field}.pathType"), "pathType must be specified"),
        "Exact" | "Prefix" => {
            let field = format!("{field}.path");
            if !path.starts_with('/') {
                errors.invalid(&field, path, "must be an absolute path");
            }
            for sequence in ["//", "/./", "/../", "%2f", "%2F"] {
                if path.contains(sequence) {
                    errors.invalid(&field, path, format!("must not contain '{sequence}'"));
                }
            }
            for suffix in ["/..", "/."] {
                if path.ends_with(suffix) {
                    errors.invalid(&field, path, format!("cannot end with '{suffix}'"));
                }
            }
        }
        "ImplementationSpecific" => {
            if !path.is_empty() && !path.starts_with('/') {
                errors.invalid(&format!("{field}.path"), path, "must be an absolute path");
            }
        }
        other => {
            errors.unsupported(&format!("{field}.pathType"), other, &["Exact", "ImplementationSpecific", "Prefix"]);
        }
    }
    backend(errors, &format!("{field}.backend"), &entry["backend"]);
}

fn backend(errors: &mut Errors, field: &str, backend: &Value) {
    let (service, resource) = (&backend["service"], &backend["resource"]);
    match (service.is_object(), resource.is_object()) {
        (true, true) => errors.invalid(field, "", "cannot set both resource and service backends"),
        (false, false) => errors.required(field, "resource or service backend is required"),
        (false, true) => {
            let group = text(resource, "apiGroup");
            if !group.is_empty() {
                errors.each_invalid(&format!("{field}.resource.apiGroup"), group, dns1123_subdomain(group));
            }
            for part in ["kind", "name"] {
                let (field, value) = (format!("{field}.resource.{part}"), text(resource, part));
                if value.is_empty() {
                    errors.required(&field, "");
                } else {
                    errors.each_invalid(&field, value, path_segment(value));
                }
            }
        }
        (true, false) => {
            let service_name = text(service, "name");
            let field = format!("{field}.service");
            if service_name.is_empty() {
                errors.required(&format!("{field}.name"), "");
            } else {
                errors.each_invalid(&format!("{field}.name"), service_name, dns1123_label(service_name));
            }
            let port = &service["port"];
            match (is_empty(port, "name"), int(port, "number").unwrap_or(0)) {
                (true, 0) => errors.required(&field, "port name or number is required"),
                (false, 0) | (true, _) => {
                    if let Some(number) = int(port, "number").filter(|number| *number != 0) {
                        errors.port(&format!("{field}.port.number"), number);
                    }
                    let name = text(port, "name");
                    if !name.is_empty() {
                        errors.each_invalid(&format!("{field}.port.name"), name, port_name(name));
                    }
                }
                (false, _) => errors.invalid(&field, "", "cannot set both port name & port number"),
            }
        }
    }
}

fn default_class(class: &mut Value) {
    if let Some(parameters) = existing(class, "spec").and_then(|spec| existing(spec, "parameters")) {
        default_text(parameters, "scope", "Cluster");
    }
}

fn validate_class(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let controller = text(spec, "controller");
    if controller.is_empty() {
        errors.required("spec.controller", "");
    } else {
        let (domain, rest) = controller.split_once('/').unwrap_or((controller, ""));
        if rest.is_empty() {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid("spec.controller", controller, detail);
        } else {
            errors.each_invalid("spec.controller", domain, dns1123_subdomain(domain));
        }
    }
    let parameters = &spec["parameters"];
    if parameters.is_object() {
        for part in ["kind", "name"] {
            if is_empty(parameters, part) {
                errors.required(&format!("spec.parameters.{part}"), &format!("{part} is required"));
            }
        }
        let field = "spec.parameters.namespace";
        match (text(parameters, "scope"), is_empty(parameters, "namespace")) {
            ("Namespace", true) => errors.required(field, "`parameters.scope` is set to 'Namespace'"),
            ("Cluster", false) => errors.forbidden(field, "`parameters.scope` is set to 'Cluster'"),
            ("Namespace" | "Cluster", _) => {}
            (other, _) => errors.unsupported("spec.parameters.scope", other, &["Cluster", "Namespace"]),
        }
    }
    if let Some(old) = old {
        errors.immutable("spec.controller", spec, &old["spec"], "controller");
    }
    errors.finish()
}

fn default_policy(policy: &mut Value) {
    let Some(spec) = existing(policy, "spec") else {
        return;
    };
    default(spec, "podSelector", json!({}));
    if is_empty(spec, "policyTypes") {
        let types = if is_empty(spec, "egress") { json!(["Ingress"]) } else { json!(["Ingress", "Egress"]) };
        set(spec, "policyTypes", types);
    }
    for rules in ["ingress", "egress"] {
        for rule in each(spec, rules) {
            for port in each(rule, "ports") {
                default_text(port, "protocol", "TCP");
            }
        }
    }
}

fn validate_policy(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    label_selector(&mut errors, &spec["podSelector"], "spec.podSelector");
    for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
        for (index, rule) in list(spec, rules).iter().enumerate() {
            let path = format!("spec.{rules}[{index}]");
            for (at, port) in list(rule, "ports").iter().enumerate() {
                policy_port(&mut errors, &format!("{path}.ports[{at}]"), port);
            }
            for (at, peer) in list(rule, peers).iter().enumerate() {
                policy_peer(&mut errors, &format!("{path}.{peers}[{at}]"), peer);
            }
        }
    }
    let types = list(spec, "policyTypes");
    if types.len() > 2 {
        errors.invalid("spec.policyTypes", spec["policyTypes"].clone(), "may not specify more than two policyTypes");
        return errors.finish();
    }
    for (index, kind) in types.iter().filter_map(Value::as_str).enumerate() {
        if !matches!(kind, "Ingress" | "Egress") {
            errors.unsupported(&format!("spec.policyTypes[{index}]"), kind, &["Egress", "Ingress"]);
        }
    }
    errors.finish()
}

fn policy_port(errors: &mut Errors, field: &str, port: &Value) {
    let protocol = text(port, "protocol");
    if !matches!(protocol, "TCP" | "UDP" | "SCTP") {
        errors.unsupported(&format!("{field}.protocol"), protocol, &["SCTP", "TCP", "UDP"]);
    }
    let first = int(port, "port");
    if let Some(number) = first {
        errors.port(&format!("{field}.port"), number);
    }
    if let Some(name) = port["port"].as_str() {
        errors.each_invalid(&format!("{field}.port"), name, port_name(name));
    }
    if let Some(last) = int(port, "endPort") {
        let field = format!("{field}.endPort");
        match first {
            None if port["port"].is_string() => {
                errors.invalid(&field, last, "may not be specified when `port` is non-numeric");
            }
            None => errors.invalid(&field, last, "may not be specified when `port` is not specified"),
            Some(first) if last < first => errors.invalid(&field, last, "must be greater than or equal to `port`"),
            Some(_) => errors.port(&field, last),
        }
    }
}

fn policy_peer(errors: &mut Errors, field: &str, peer: &Value) {
    let selectors = ["podSelector", "namespaceSelector"];
    let by_selector = selectors.iter().any(|selector| is_set(peer, selector));
    for entry in selectors.into_iter().filter(|entry| is_set(peer, entry)) {
        label_selector(errors, &peer[entry], &format!("{field}.{entry}"));
    }
    if !is_set(peer, "ipBlock") {
        if !by_selector {
            errors.required(field, "must specify a peer");
        }
        return;
    }
    if by_selector {
        errors.forbidden(field, "may not specify both ipBlock and another peer");
    }
    ip_block(errors, &format!("{field}.ipBlock"), &peer["ipBlock"]);
}

fn ip_block(errors: &mut Errors, field: &str, block: &Value) {
    let cidr = text(block, "cidr");
    let Some(parent) = parse_cidr(cidr) else {
        match cidr {
            "" => errors.required(&format!("{field}.cidr"), ""),
            _ => errors.invalid(&format!("{field}.cidr"), cidr, INVALID_CIDR),
        }
        return;
    };
    for (at, except) in list(block, "except").iter().filter_map(Value::as_str).enumerate() {
        let field = format!("{field}.except[{at}]");
        match parse_cidr(except) {
            None => errors.invalid(&field, except, INVALID_CIDR),
            Some(part) if !is_strict_subnet(part, parent) => {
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
        && network(address, parent_length) == network(parent, parent_length)
}
