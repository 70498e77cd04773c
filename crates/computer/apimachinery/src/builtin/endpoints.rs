//! Endpoints and EndpointSlices.

use super::errors::Errors;
use super::names::is_ip;
use super::value::{default, default_text, each, int, list, text};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{NameRule, dns1123_label, dns1123_subdomain, label_value, qualified_name};
use serde_json::Value;
use std::collections::HashSet;
use std::net::IpAddr;

pub(super) const ENDPOINTS: Rules =
    Rules { default: Some(default_endpoints), prepare: None, validate: Some(validate_endpoints) };
pub(super) const ENDPOINT_SLICE: Rules =
    Rules { default: Some(default_slice), prepare: None, validate: Some(validate_slice) };

/// The most endpoints that one slice holds.
const MAX_ENDPOINTS: usize = 1000;
/// The most ports that one slice holds.
const MAX_PORTS: usize = 20_000;
/// The most zones, and the most nodes, that an endpoint is meant for.
const MAX_HINTS: usize = 8;

fn default_endpoints(endpoints: &mut Value) {
    for subset in each(endpoints, "subsets") {
        for port in each(subset, "ports") {
            default_text(port, "protocol", "TCP");
        }
    }
}

fn default_slice(slice: &mut Value) {
    for port in each(slice, "ports") {
        default(port, "name", "");
        default_text(port, "protocol", "TCP");
    }
}

fn validate_endpoints(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, subset) in list(new, "subsets").iter().enumerate() {
        let path = format!("subsets[{i}]");
        if list(subset, "addresses").is_empty() && list(subset, "notReadyAddresses").is_empty() {
            errors.required(&path, "must specify `addresses` or `notReadyAddresses`");
        }
        for kind in ["addresses", "notReadyAddresses"] {
            for (j, address) in list(subset, kind).iter().enumerate() {
                let path = format!("{path}.{kind}[{j}]");
                ip(&mut errors, text(address, "ip"), &format!("{path}.ip"));
                names(&mut errors, address, &path, &OF_ENDPOINTS);
            }
        }
        let ports = list(subset, "ports");
        for (j, port) in ports.iter().enumerate() {
            let path = format!("{path}.ports[{j}]");
            let name = text(port, "name");
            if name.is_empty() && ports.len() > 1 {
                errors.required(&format!("{path}.name"), "");
            } else if !name.is_empty() {
                errors.each_invalid(&format!("{path}.name"), name, dns1123_label(name));
            }
            errors.port(&format!("{path}.port"), int(port, "port").unwrap_or(0));
            names(&mut errors, port, &path, &OF_PORTS);
        }
    }
    errors.finish()
}

fn validate_slice(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let type_ = text(new, "addressType");
    if type_.is_empty() {
        errors.required("addressType", "");
    }
    let endpoints = list(new, "endpoints");
    if endpoints.len() > MAX_ENDPOINTS {
        errors.too_many("endpoints", endpoints.len(), MAX_ENDPOINTS);
        return errors.finish();
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        let path = format!("endpoints[{i}]");
        names(&mut errors, endpoint, &path, &OF_ENDPOINTS);
        hints(&mut errors, &endpoint["hints"], &format!("{path}.hints"));
        let path = format!("{path}.addresses");
        let addresses = list(endpoint, "addresses");
        if addresses.is_empty() {
            errors.required(&path, "must contain at least 1 address");
        }
        for (j, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
            let path = format!("{path}[{j}]");
            match type_ {
                "IPv4" if address.parse::<std::net::Ipv4Addr>().is_err() => {
                    errors.invalid(&path, address, "must be an IPv4 address");
                }
                "IPv6" if address.parse::<std::net::Ipv6Addr>().is_err() => {
                    errors.invalid(&path, address, "must be an IPv6 address");
                }
                "IPv4" | "IPv6" => ip(&mut errors, address, &path),
                "FQDN" => errors.each_invalid(&path, address, dns1123_subdomain(address)),
                _ => {}
            }
        }
    }
    let ports = list(new, "ports");
    if ports.len() > MAX_PORTS {
        errors.too_many("ports", ports.len(), MAX_PORTS);
        return errors.finish();
    }
    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let name = text(port, "name");
        if !seen.insert(name) {
            errors.duplicate(&format!("ports[{i}].name"), name);
        } else if !name.is_empty() {
            errors.each_invalid(&format!("ports[{i}].name"), name, dns1123_label(name));
        }
        names(&mut errors, port, &format!("ports[{i}]"), &OF_PORTS);
    }
    if let Some(old) = old {
        errors.immutable("addressType", new, old, "addressType");
    }
    errors.finish()
}

/// What names of endpoints and ports follow.
const OF_ENDPOINTS: [(&str, NameRule); 2] = [("hostname", dns1123_label), ("nodeName", dns1123_subdomain)];
const OF_PORTS: [(&str, NameRule); 1] = [("appProtocol", qualified_name)];

fn names(errors: &mut Errors, object: &Value, path: &str, names: &[(&str, NameRule)]) {
    for (field, rule) in names {
        let name = text(object, field);
        if !name.is_empty() {
            errors.each_invalid(&format!("{path}.{field}"), name, rule(name));
        }
    }
}

/// Checks for whom an endpoint is meant.
fn hints(errors: &mut Errors, hints: &Value, path: &str) {
    for (field, rule) in [("forZones", label_value as NameRule), ("forNodes", dns1123_subdomain)] {
        let (path, hints) = (format!("{path}.{field}"), list(hints, field));
        if hints.len() > MAX_HINTS {
            errors.too_many(&path, hints.len(), MAX_HINTS);
            continue;
        }
        let mut seen = HashSet::new();
        for (i, name) in hints.iter().map(|hint| text(hint, "name")).enumerate() {
            let path = format!("{path}[{i}].name");
            if !seen.insert(name) {
                errors.duplicate(&path, name);
            }
            errors.each_invalid(&path, name, rule(name));
        }
    }
}

/// Checks an address that traffic is sent to.
pub(super) fn ip(errors: &mut Errors, address: &str, path: &str) {
    match address.parse() {
        Ok(parsed) if is_ip(address) => own_to_a_node(errors, parsed, path),
        _ => errors.invalid(path, address, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
    }
}

/// Refuses addresses that mean something else on every node.
fn own_to_a_node(errors: &mut Errors, address: IpAddr, path: &str) {
    let (link_local, multicast) = match address {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02),
    };
    let unspecified = format!("unspecified ({address})");
    for (is, range) in [
        (address.is_unspecified(), unspecified.as_str()),
        (address.is_loopback(), "in the loopback range (127.0.0.0/8, ::1/128)"),
        (link_local, "in the link-local range (169.254.0.0/16, fe80::/10)"),
        (multicast, "in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
    ] {
        if is {
            errors.invalid(path, address.to_string(), format!("may not be {range}"));
        }
    }
}
