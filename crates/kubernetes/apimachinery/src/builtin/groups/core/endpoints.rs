//! Defaults and validation for Endpoints, and the checks shared with EndpointSlice.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{int_field, list_field, list_items_mut, set_default_str, str_field};
use crate::definition::Rules;
use crate::status::FieldError;
use crate::validation::{NameRule, dns1123_label, dns1123_subdomain, qualified_name};
use serde_json::Value;
use std::net::IpAddr;

pub(crate) const ENDPOINTS: Rules =
    Rules { default: Some(default_endpoints), prepare: None, validate: Some(validate_endpoints) };

fn default_endpoints(endpoints: &mut Value) {
    for subset in list_items_mut(endpoints, "subsets") {
        for port in list_items_mut(subset, "ports") {
            set_default_str(port, "protocol", "TCP");
        }
    }
}

fn validate_endpoints(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    for (i, subset) in list_field(new, "subsets").iter().enumerate() {
        let path = format!("subsets[{i}]");
        if list_field(subset, "addresses").is_empty() && list_field(subset, "notReadyAddresses").is_empty() {
            errors.required(&path, "must specify `addresses` or `notReadyAddresses`");
        }
        for field in ["addresses", "notReadyAddresses"] {
            for (j, address) in list_field(subset, field).iter().enumerate() {
                let path = format!("{path}.{field}[{j}]");
                validate_endpoint_ip(&mut errors, str_field(address, "ip"), &format!("{path}.ip"));
                validate_name_fields(&mut errors, address, &path, &ENDPOINT_NAME_RULES);
            }
        }
        let ports = list_field(subset, "ports");
        for (j, port) in ports.iter().enumerate() {
            let path = format!("{path}.ports[{j}]");
            let name = str_field(port, "name");
            if name.is_empty() && ports.len() > 1 {
                errors.required(&format!("{path}.name"), "");
            } else if !name.is_empty() {
                errors.add_messages(&format!("{path}.name"), name, dns1123_label(name));
            }
            errors.check_port(&format!("{path}.port"), int_field(port, "port").unwrap_or(0));
            validate_name_fields(&mut errors, port, &path, &PORT_NAME_RULES);
        }
    }
    errors.finish()
}

/// Optional name fields and their validation rules.
pub(crate) const ENDPOINT_NAME_RULES: [(&str, NameRule); 2] =
    [("hostname", dns1123_label), ("nodeName", dns1123_subdomain)];
pub(crate) const PORT_NAME_RULES: [(&str, NameRule); 1] = [("appProtocol", qualified_name)];

pub(crate) fn validate_name_fields(errors: &mut Errors, object: &Value, path: &str, name_rules: &[(&str, NameRule)]) {
    for (field, rule) in name_rules {
        let name = str_field(object, field);
        if !name.is_empty() {
            errors.add_messages(&format!("{path}.{field}"), name, rule(name));
        }
    }
}

/// Checks an address that traffic is sent to.
pub(crate) fn validate_endpoint_ip(errors: &mut Errors, address: &str, path: &str) {
    match address.parse() {
        Ok(parsed) if is_ip(address) => reject_special_ip(errors, parsed, path),
        _ => errors.invalid(path, address, "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)"),
    }
}

/// Rejects unspecified, loopback and link-local addresses, whose meaning differs per node.
fn reject_special_ip(errors: &mut Errors, address: IpAddr, path: &str) {
    let (is_link_local, is_link_local_multicast) = match address {
        IpAddr::V4(ip) => (ip.is_link_local(), ip.octets()[..3] == [224, 0, 0]),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip.segments()[0] & 0xff0f == 0xff02),
    };
    let unspecified = format!("unspecified ({address})");
    for (in_range, range) in [
        (address.is_unspecified(), unspecified.as_str()),
        (address.is_loopback(), "in the loopback range (127.0.0.0/8, ::1/128)"),
        (is_link_local, "in the link-local range (169.254.0.0/16, fe80::/10)"),
        (is_link_local_multicast, "in the link-local multicast range (224.0.0.0/24, ff02::/10)"),
    ] {
        if in_range {
            errors.invalid(path, address.to_string(), format!("may not be {range}"));
        }
    }
}
