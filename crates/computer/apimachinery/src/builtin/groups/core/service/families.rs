//! Initializes and validates a Service's IP families. Clusters allocate only IPv4 addresses, so IPv6 is allowed only
//! for headless Services without a selector, whose endpoints are user-managed.

use super::HEADLESS;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{is_empty, list, set, text};
use crate::status::FieldError;
use serde_json::Value;
use std::net::IpAddr;

const SINGLE: &str = "SingleStack";
const REQUIRED: &str = "RequireDualStack";
/// Maximum number of `ipFamilies` entries to validate.
const MAX_FAMILIES_CHECKED: usize = 10;
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

/// Such a Service may use IP families that the cluster does not support.
fn is_headless_without_selector(spec: &Value) -> bool {
    text(spec, "clusterIP") == HEADLESS && is_empty(spec, "selector")
}

fn is_ipv6(ip: &Value) -> bool {
    ip.as_str().and_then(|ip| ip.parse::<IpAddr>().ok()).is_some_and(|ip| ip.is_ipv6())
}

/// Sets missing family fields. This runs after defaulting so that the client does not become their field manager.
pub(super) fn initialize(spec: &mut Value, old: Option<&Value>) {
    if is_empty(spec, "ipFamilyPolicy") {
        let before = old.map(|old| text(old, "ipFamilyPolicy")).filter(|policy| !policy.is_empty());
        let policy = before.unwrap_or(if is_headless_without_selector(spec) { REQUIRED } else { SINGLE });
        set(spec, "ipFamilyPolicy", policy);
    }
    let single = text(spec, "ipFamilyPolicy") == SINGLE;
    let mut families = list(spec, "ipFamilies").to_vec();
    if single && old.is_some_and(|old| list(old, "ipFamilies") == families) {
        families.truncate(1);
    }
    if families.is_empty() && !list(spec, "clusterIPs").first().is_some_and(is_ipv6) {
        families.push("IPv4".into());
    }
    if let [primary] = families.as_slice()
        && is_headless_without_selector(spec)
        && !single
    {
        // Unlike upstream, also do this on update, so that reapplying a manifest is a no-op.
        families.push(if *primary == "IPv4" { "IPv6" } else { "IPv4" }.into());
    }
    set(spec, "ipFamilies", families);
}

/// Returns the errors of the first failing stage: field syntax, consistency, then cluster support.
pub(super) fn violations(spec: &Value) -> Vec<FieldError> {
    let checks = [malformed, contradictory, unavailable].into_iter();
    checks.map(|check| check(spec)).find(|errors| !errors.is_empty()).unwrap_or_default()
}

fn malformed(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (address, addresses) = (text(spec, "clusterIP"), list(spec, "clusterIPs"));
    let families = list(spec, "ipFamilies");
    let mut report = |detail: &str| errors.invalid("spec.clusterIPs", addresses, detail);
    match addresses.first() {
        Some(_) if address.is_empty() => report("must be empty when `clusterIP` is not specified"),
        Some(first) if first != address => report("first value must match `clusterIP`"),
        _ => {}
    }
    let headless = addresses.first().is_some_and(|first| first == HEADLESS);
    if headless && addresses.len() > 1 {
        report("'None' must be the first and only value");
    }
    if addresses.len() > 2 {
        report("may only hold up to 2 values");
    }
    let all_valid = addresses.iter().all(|ip| ip.as_str().is_some_and(is_ip));
    if all_valid && addresses.len() > 1 && (addresses.iter().all(is_ipv6) || !addresses.iter().any(is_ipv6)) {
        report("may specify no more than one IP for each IP family");
    }
    for (i, family) in families.iter().enumerate().take(MAX_FAMILIES_CHECKED) {
        let (field, family) = (format!("spec.ipFamilies[{i}]"), family.as_str().unwrap_or_default());
        if !FAMILIES.contains(&family) {
            errors.unsupported(&field, family, &FAMILIES);
        }
        if families[..i].iter().any(|before| before == family) {
            errors.duplicate(&field, family);
        }
    }
    for (i, ip) in addresses.iter().enumerate().skip(usize::from(headless)) {
        let field = format!("spec.clusterIPs[{i}]");
        errors.ip(&field, ip.as_str().unwrap_or_default());
        if let Some(family) = families.get(i).filter(|family| all_valid && is_ipv6(ip) != (**family == "IPv6")) {
            let family = family.as_str().unwrap_or_default();
            errors.invalid(&field, ip.clone(), format!("expected an {family} value as indicated by `ipFamilies[{i}]`"));
        }
    }
    errors.finish()
}

fn contradictory(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (addresses, families) = (list(spec, "clusterIPs"), list(spec, "ipFamilies"));
    let policy = text(spec, "ipFamilyPolicy");
    let mut report = |detail: &str| errors.invalid("spec.ipFamilyPolicy", policy, detail);
    for (values, label) in [(addresses, "cluster IPs"), (families, "IP families")] {
        if policy == SINGLE && values.len() > 1 {
            report(&format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {label} are specified"));
        }
    }
    for (i, _) in addresses.iter().enumerate().skip(families.len()).filter(|(_, ip)| is_ipv6(ip)) {
        errors.invalid(&format!("spec.clusterIPs[{i}]"), addresses, "IPv6 is not configured on this cluster");
    }
    errors.finish()
}

fn unavailable(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if is_headless_without_selector(spec) {
        return Vec::new();
    }
    if text(spec, "ipFamilyPolicy") == REQUIRED {
        let detail = "this cluster is not configured for dual-stack services";
        errors.invalid("spec.ipFamilyPolicy", REQUIRED, detail);
    }
    for (i, _) in list(spec, "ipFamilies").iter().enumerate().filter(|(_, family)| **family == "IPv6") {
        errors.invalid(&format!("spec.ipFamilies[{i}]"), "IPv6", "not configured on this cluster");
    }
    errors.finish()
}
