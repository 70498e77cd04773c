//! Validation and table columns for IPAddress and ServiceCIDR.

use crate::builtin::common::columns::{NONE, age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{is_empty, is_set, list, set, text};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_subdomain, path_segment};
use serde_json::{Value, json};
use std::net::IpAddr;

/// Error message for input that [`parse_cidr`] rejects.
pub(crate) const INVALID_CIDR: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

pub(crate) const IP_ADDRESS: Rules = Rules { default: None, prepare: None, validate: Some(validate_address) };
pub(crate) const SERVICE_CIDR: Rules =
    Rules { default: None, prepare: Some(prepare_range), validate: Some(validate_range) };

pub(crate) fn address_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("ParentRef", "The object that owns the address.", |o, _| {
            let parent = &o["spec"]["parentRef"];
            if !parent.is_object() {
                return NONE.into();
            }
            let group = text(parent, "group");
            let dot = if group.is_empty() { "" } else { "." };
            let mut shown = format!("{}{dot}{group}", text(parent, "resource")).to_lowercase();
            for part in ["namespace", "name"].iter().filter(|part| !is_empty(parent, part)) {
                shown = format!("{shown}/{}", text(parent, part));
            }
            shown.into()
        }),
        age(),
    ]
}

pub(crate) fn range_columns() -> Vec<PrinterColumn> {
    vec![name(), string("CIDRs", "The CIDRs, at most one per IP family.", |o, _| ranges(o).join(",").into()), age()]
}

fn ranges(object: &Value) -> Vec<&str> {
    list(&object["spec"], "cidrs").iter().filter_map(Value::as_str).collect()
}

/// An IPAddress must be named after its address in canonical form.
pub(crate) fn address_name(name: &str) -> Vec<String> {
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
    let group = text(parent, "group");
    if !group.is_empty() {
        errors.each_invalid("spec.parentRef.group", group, dns1123_subdomain(group));
    }
    for part in ["resource", "name", "namespace"] {
        let (field, value) = (format!("spec.parentRef.{part}"), text(parent, part));
        if !value.is_empty() {
            errors.each_invalid(&field, value, path_segment(value));
        } else if part != "namespace" {
            errors.required(&field, "");
        }
    }
    if let Some(old) = old {
        errors.immutable("spec.parentRef", spec, &old["spec"], "parentRef");
    }
    errors.finish()
}

fn prepare_range(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({}));
    }
}

fn validate_range(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (spec, ranges) = (&new["spec"], ranges(new));
    let parsed: Vec<_> = ranges.iter().map(|text| parse_cidr(text)).collect();
    match parsed.as_slice() {
        [] => errors.required("spec.cidrs", "at least one CIDR required"),
        [_, _, _, ..] => errors.invalid("spec.cidrs", spec.clone(), "may only hold up to 2 values"),
        [Some((one, _)), Some((other, _))] if one.is_ipv4() == other.is_ipv4() => {
            let detail = "may specify no more than one IP for each IP family, i.e 192.168.0.0/24 and 2001:db8::/64";
            errors.invalid("spec.cidrs", spec.clone(), detail);
        }
        _ => {
            for (i, (range, parsed)) in ranges.iter().zip(&parsed).enumerate() {
                let field = format!("spec.cidrs[{i}]");
                match parsed {
                    None => errors.invalid(&field, *range, format!("netip.ParsePrefix({range:?}): invalid CIDR")),
                    Some((address, length)) if network(*address, *length) != *address => {
                        let detail = "wrong CIDR format, IP doesn't match network IP address";
                        errors.invalid(&field, *range, detail);
                    }
                    Some((address, length)) if format!("{address}/{length}") != *range => {
                        errors.invalid(&field, *range, "CIDR not in RFC 5952 canonical format");
                    }
                    Some(_) => {}
                }
            }
        }
    }
    if let Some(old) = old {
        errors.immutable("spec.cidrs", spec, &old["spec"], "cidrs");
    }
    errors.finish()
}

/// Parses a CIDR into its address and prefix length.
pub(crate) fn parse_cidr(text: &str) -> Option<(IpAddr, u32)> {
    let (address, length) = text.split_once('/')?;
    let (address, length): (IpAddr, u32) = (address.parse().ok()?, length.parse().ok()?);
    (length <= if address.is_ipv4() { 32 } else { 128 }).then_some((address, length))
}

/// Returns the network address of a prefix.
pub(crate) fn network(address: IpAddr, length: u32) -> IpAddr {
    match address {
        IpAddr::V4(address) => {
            let mask = u32::MAX.checked_shl(32 - length).unwrap_or(0);
            std::net::Ipv4Addr::from_bits(address.to_bits() & mask).into()
        }
        IpAddr::V6(address) => {
            let mask = u128::MAX.checked_shl(128 - length).unwrap_or(0);
            std::net::Ipv6Addr::from_bits(address.to_bits() & mask).into()
        }
    }
}
