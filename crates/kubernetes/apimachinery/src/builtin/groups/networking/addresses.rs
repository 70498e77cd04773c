//! Validation and table columns for IPAddress and ServiceCIDR.

use crate::builtin::common::columns::{NONE, age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{is_empty, is_set, list_field, set_field, str_field};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_subdomain, path_segment};
use serde_json::{Value, json};
use std::net::IpAddr;

/// Error message for input that [`parse_cidr`] rejects.
pub(crate) const INVALID_CIDR_MESSAGE: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

pub(crate) const IP_ADDRESS: Rules = Rules { default: None, prepare: None, validate: Some(validate_address) };
pub(crate) const SERVICE_CIDR: Rules =
    Rules { default: None, prepare: Some(prepare_service_cidr), validate: Some(validate_service_cidr) };

pub(crate) fn address_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("ParentRef", "The object that owns the address.", |object, _| {
            let parent = &object["spec"]["parentRef"];
            if !parent.is_object() {
                return NONE.into();
            }
            let group = str_field(parent, "group");
            let dot = if group.is_empty() { "" } else { "." };
            let mut reference = format!("{}{dot}{group}", str_field(parent, "resource")).to_lowercase();
            for key in ["namespace", "name"].iter().filter(|key| !is_empty(parent, key)) {
                reference = format!("{reference}/{}", str_field(parent, key));
            }
            reference.into()
        }),
        age_column(),
    ]
}

pub(crate) fn service_cidr_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("CIDRs", "The CIDRs, at most one per IP family.", |object, _| {
            spec_cidrs(object).join(",").into()
        }),
        age_column(),
    ]
}

fn spec_cidrs(object: &Value) -> Vec<&str> {
    list_field(&object["spec"], "cidrs").iter().filter_map(Value::as_str).collect()
}

/// An IPAddress must be named after its address in canonical form.
pub(crate) fn ip_address_name_errors(name: &str) -> Vec<String> {
    match name.parse::<IpAddr>() {
        Err(_) => vec![format!("ParseAddr({name:?}): unable to parse IP")],
        Ok(address) if address.to_string() != name => vec!["must be a canonical format IP address".into()],
        Ok(_) => Vec::new(),
    }
}

fn validate_address(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let parent = &spec["parentRef"];
    if !is_set(spec, "parentRef") {
        errors.required("spec.parentRef", "");
        return errors.finish();
    }
    let group = str_field(parent, "group");
    if !group.is_empty() {
        errors.add_messages("spec.parentRef.group", group, dns1123_subdomain(group));
    }
    for key in ["resource", "name", "namespace"] {
        let (field, value) = (format!("spec.parentRef.{key}"), str_field(parent, key));
        if !value.is_empty() {
            errors.add_messages(&field, value, path_segment(value));
        } else if key != "namespace" {
            errors.required(&field, "");
        }
    }
    if let Some(old) = old {
        errors.check_immutable("spec.parentRef", spec, &old["spec"], "parentRef");
    }
    errors.finish()
}

fn prepare_service_cidr(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

fn validate_service_cidr(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (spec, cidrs) = (&new["spec"], spec_cidrs(new));
    let parsed: Vec<_> = cidrs.iter().map(|text| parse_cidr(text)).collect();
    match parsed.as_slice() {
        [] => errors.required("spec.cidrs", "at least one CIDR required"),
        [_, _, _, ..] => errors.invalid("spec.cidrs", spec.clone(), "may only hold up to 2 values"),
        [Some((first, _)), Some((second, _))] if first.is_ipv4() == second.is_ipv4() => {
            let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            errors.invalid("spec.cidrs", spec.clone(), detail);
        }
        _ => {
            for (i, (cidr, parsed)) in cidrs.iter().zip(&parsed).enumerate() {
                let field = format!("spec.cidrs[{i}]");
                match parsed {
                    None => errors.invalid(&field, *cidr, format!("netip.ParsePrefix({cidr:?}): invalid CIDR")),
                    Some((address, prefix_length)) if network_address(*address, *prefix_length) != *address => {
                        let detail = "wrong CIDR format, IP doesn't match network IP address";
                        errors.invalid(&field, *cidr, detail);
                    }
                    Some((address, prefix_length)) if format!("{address}/{prefix_length}") != *cidr => {
                        errors.invalid(&field, *cidr, "CIDR not in RFC 5952 canonical format");
                    }
                    Some(_) => {}
                }
            }
        }
    }
    if let Some(old) = old {
        errors.check_immutable("spec.cidrs", spec, &old["spec"], "cidrs");
    }
    errors.finish()
}

/// Parses a CIDR into its address and prefix length.
pub(crate) fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, prefix_length) = text.split_once('/')?;
    let (address, prefix_length): (IpAddr, u32) = (address.parse().ok()?, prefix_length.parse().ok()?);
    (prefix_length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, prefix_length))
}

/// Returns the network address of a prefix.
pub(crate) fn network_address(address: IpAddr, prefix_length: u32) -> IpAddr {
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32 - prefix_length).unwrap_or(0);
            std::net::Ipv4Addr::from_bits(address.to_bits() & mask).into()
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - prefix_length).unwrap_or(0);
            std::net::Ipv6Addr::from_bits(address.to_bits() & mask).into()
        }
    }
}
