//! `discovery.k8s.io/v1`: EndpointSlice.

use crate::builtin::common::columns::{age_column, join_truncated, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, list_field, list_items_mut, set_default, set_default_str, str_field};
use crate::builtin::groups::core::endpoints::{
    ENDPOINT_NAME_RULES, PORT_NAME_RULES, validate_endpoint_ip, validate_name_fields,
};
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
    for port in list_items_mut(slice, "ports") {
        set_default(port, "name", "");
        set_default_str(port, "protocol", "TCP");
    }
}

fn validate_slice(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let address_type = str_field(new, "addressType");
    if address_type.is_empty() {
        errors.required("addressType", "");
    }
    let endpoints = list_field(new, "endpoints");
    if endpoints.len() > MAX_ENDPOINTS {
        errors.too_many("endpoints", endpoints.len(), MAX_ENDPOINTS);
        return errors.finish();
    }
    for (i, endpoint) in endpoints.iter().enumerate() {
        let path = format!("endpoints[{i}]");
        validate_name_fields(&mut errors, endpoint, &path, &ENDPOINT_NAME_RULES);
        validate_hints(&mut errors, &endpoint["hints"], &format!("{path}.hints"));
        let path = format!("{path}.addresses");
        let addresses = list_field(endpoint, "addresses");
        if addresses.is_empty() {
            errors.required(&path, "must contain at least 1 address");
        }
        for (j, address) in addresses.iter().filter_map(Value::as_str).enumerate() {
            let path = format!("{path}[{j}]");
            match address_type {
                "IPv4" if address.parse::<std::net::Ipv4Addr>().is_err() => {
                    errors.invalid(&path, address, "must be an IPv4 address");
                }
                "IPv6" if address.parse::<std::net::Ipv6Addr>().is_err() => {
                    errors.invalid(&path, address, "must be an IPv6 address");
                }
                "IPv4" | "IPv6" => validate_endpoint_ip(&mut errors, address, &path),
                "FQDN" => errors.add_messages(&path, address, dns1123_subdomain(address)),
                _ => {}
            }
        }
    }
    let ports = list_field(new, "ports");
    if ports.len() > MAX_PORTS {
        errors.too_many("ports", ports.len(), MAX_PORTS);
        return errors.finish();
    }
    let mut seen = HashSet::new();
    for (i, port) in ports.iter().enumerate() {
        let name = str_field(port, "name");
        if !seen.insert(name) {
            errors.duplicate(&format!("ports[{i}].name"), name);
        } else if !name.is_empty() {
            errors.add_messages(&format!("ports[{i}].name"), name, dns1123_label(name));
        }
        validate_name_fields(&mut errors, port, &format!("ports[{i}]"), &PORT_NAME_RULES);
    }
    if let Some(old) = old {
        errors.check_immutable("addressType", new, old, "addressType");
    }
    errors.finish()
}

/// Validates an endpoint's topology hints.
fn validate_hints(errors: &mut Errors, hints: &Value, path: &str) {
    for (field, rule) in [("forZones", label_value as NameRule), ("forNodes", dns1123_subdomain)] {
        let (path, hints) = (format!("{path}.{field}"), list_field(hints, field));
        if hints.len() > MAX_HINTS {
            errors.too_many(&path, hints.len(), MAX_HINTS);
            continue;
        }
        let mut seen = HashSet::new();
        for (i, name) in hints.iter().map(|hint| str_field(hint, "name")).enumerate() {
            let path = format!("{path}[{i}].name");
            if !seen.insert(name) {
                errors.duplicate(&path, name);
            }
            errors.add_messages(&path, name, rule(name));
        }
    }
}

fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("AddressType", "Type of the addresses.", |object, _| str_field(object, "addressType").into()),
        string_column("Ports", "Ports of every endpoint.", |object, _| {
            let ports: Vec<_> = list_field(object, "ports")
                .iter()
                .map(|port| match (int_field(port, "port"), str_field(port, "name")) {
                    (Some(number), _) => number.to_string(),
                    (None, "") => "*".into(),
                    (None, name) => name.into(),
                })
                .collect();
            if ports.is_empty() { "<unset>".into() } else { join_truncated(&ports).into() }
        }),
        string_column("Endpoints", "Addresses of the endpoints.", |object, _| {
            let addresses: Vec<_> = list_field(object, "endpoints")
                .iter()
                .flat_map(|endpoint| list_field(endpoint, "addresses"))
                .filter_map(|address| address.as_str().map(str::to_owned))
                .collect();
            if addresses.is_empty() { "<unset>".into() } else { join_truncated(&addresses).into() }
        }),
        age_column(),
    ]
}
