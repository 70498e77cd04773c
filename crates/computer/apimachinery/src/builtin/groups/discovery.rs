//! `discovery.k8s.io/v1`: EndpointSlice.

use crate::builtin::common::columns::{age, name, shortened, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, default_text, each, int, list, text};
use crate::builtin::groups::core::endpoints::{ENDPOINT_NAME_RULES, PORT_NAME_RULES, ip, names};
use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{NameRule, dns1123_label, dns1123_subdomain, label_value};
use serde_json::Value;
use std::collections::HashSet;

const ENDPOINT_SLICE: Rules = Rules { default: Some(default_slice), prepare: None, validate: Some(validate_slice) };

/// Maximum endpoints per slice.
const MAX_ENDPOINTS: usize = 1000;

/// Maximum ports per slice.
const MAX_PORTS: usize = 20_000;

/// Maximum zone hints, and node hints, per endpoint.
const MAX_HINTS: usize = 8;

pub(super) fn kinds() -> Vec<Kind> {
    vec![
        Kind::new("discovery.k8s.io", "discovery.v1", "EndpointSlice", "endpointslices", Namespaced)
            .columns(columns())
            .rules(ENDPOINT_SLICE),
    ]
}

fn default_slice(slice: &mut Value) {
    for port in each(slice, "ports") {
        default(port, "name", "");
        default_text(port, "protocol", "TCP");
    }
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
        names(&mut errors, endpoint, &path, &ENDPOINT_NAME_RULES);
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
        names(&mut errors, port, &format!("ports[{i}]"), &PORT_NAME_RULES);
    }
    if let Some(old) = old {
        errors.immutable("addressType", new, old, "addressType");
    }
    errors.finish()
}

/// Validates an endpoint's topology hints.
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

fn columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("AddressType", "Type of the addresses.", |o, _| text(o, "addressType").into()),
        string("Ports", "Ports of every endpoint.", |o, _| {
            let ports: Vec<_> = list(o, "ports")
                .iter()
                .map(|port| match (int(port, "port"), text(port, "name")) {
                    (Some(number), _) => number.to_string(),
                    (None, "") => "*".into(),
                    (None, name) => name.into(),
                })
                .collect();
            if ports.is_empty() { "<unset>".into() } else { shortened(&ports).into() }
        }),
        string("Endpoints", "Addresses of the endpoints.", |o, _| {
            let addresses: Vec<_> = list(o, "endpoints")
                .iter()
                .flat_map(|endpoint| list(endpoint, "addresses"))
                .filter_map(|address| address.as_str().map(str::to_owned))
                .collect();
            if addresses.is_empty() { "<unset>".into() } else { shortened(&addresses).into() }
        }),
        age(),
    ]
}
