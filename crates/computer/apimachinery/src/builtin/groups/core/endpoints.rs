//! Defaults and validation for Endpoints, and the checks shared with EndpointSlice.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{default_text, each, int, list, text};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{NameRule, dns1123_label, dns1123_subdomain, qualified_name};
use serde_json::Value;
use std::net::IpAddr;

pub(crate) const ENDPOINTS: Rules =
    Rules { default: Some(default_endpoints), prepare: None, validate: Some(validate_endpoints) };

fn default_endpoints(endpoints: &mut Value) {
    for subset in each(endpoints, "subsets") {
        for port in each(subset, "ports") {
            default_text(port, "protocol", "TCP");
        }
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
                names(&mut errors, address, &path, &ENDPOINT_NAME_RULES);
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
            names(&mut errors, port, &path, &PORT_NAME_RULES);
        }
    }
    errors.finish()
}

/// Optional name fields and their validation rules.
pub(crate) const ENDPOINT_NAME_RULES: [(&str, NameRule); 2] =
    [("hostname", dns1123_label), ("nodeName", dns1123_subdomain)];
pub(crate) const PORT_NAME_RULES: [(&str, NameRule); 1] = [("appProtocol", qualified_name)];

pub(crate) fn names(errors: &mut Errors, object: &Value, path: &str, names: &[(&str, NameRule)]) {
    for (field, rule) in names {
        let name = text(object, field);
        if !name.is_empty() {
            errors.each_invalid(&format!("{path}.{field}"), name, rule(name));
        }
    }
}

/// Checks an address that traffic is sent to.
pub(crate) fn ip(errors: &mut Errors, address: &str, path: &str) {
    match address.parse() {
        Ok(parsed) if is_ip(address) => reject_special_ip(errors, parsed, path),
        _ => errors.invalid(path, address, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
    }
}

/// Rejects unspecified, loopback and link-local addresses, whose meaning differs per node.
fn reject_special_ip(errors: &mut Errors, address: IpAddr, path: &str) {
    let (link_local, multicast) = match address {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02),
    };
    let unspecified = format!("unspecified ({address})");
    for (in_range, range) in [
        (address.is_unspecified(), unspecified.as_str()),
        (address.is_loopback(), "in the loopback range (127.0.0.0/8, ::1/128)"),
        (link_local, "in the link-local range (169.254.0.0/16, fe80::/10)"),
        (multicast, "in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
    ] {
        if in_range {
            errors.invalid(path, address.to_string(), format!("may not be {range}"));
        }
    }
}
