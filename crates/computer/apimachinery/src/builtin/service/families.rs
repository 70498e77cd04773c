//! Which families of IP addresses a Service has. A cluster gives IPv4 addresses only, so others are for headless
//! Services that select no Pods: whoever writes their endpoints knows.

use super::HEADLESS;
use crate::builtin::errors::Errors;
use crate::builtin::names::is_ip;
use crate::builtin::value::{is_empty, list, set, text};
use crate::status::FieldError;
use serde_json::Value;
use std::net::IpAddr;

const SINGLE: &str = "SingleStack";
const REQUIRED: &str = "RequireDualStack";
/// Families that are looked at, of which there are two.
const MOST_TOLD: usize = 10;
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

/// Whether the endpoints of a Service may have addresses that its cluster does not give.
fn is_free(spec: &Value) -> bool {
    text(spec, "clusterIP") == HEADLESS && is_empty(spec, "selector")
}

fn is_ipv6(ip: &Value) -> bool {
    ip.as_str().and_then(|ip| ip.parse::<IpAddr>().ok()).is_some_and(|ip| ip.is_ipv6())
}

/// Sets what the user left open. These are no defaults, which whoever creates the Service would manage.
pub(super) fn complete(spec: &mut Value, old: Option<&Value>) {
    if is_empty(spec, "ipFamilyPolicy") {
        let before = old.map(|old| text(old, "ipFamilyPolicy")).filter(|policy| !policy.is_empty());
        let policy = before.unwrap_or(if is_free(spec) { REQUIRED } else { SINGLE });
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
    if let [one] = families.as_slice()
        && is_free(spec)
        && !single
    {
        // Also on update, where upstream refuses what it took before: who applies the same again changes nothing.
        families.push(if *one == "IPv4" { "IPv6" } else { "IPv4" }.into());
    }
    set(spec, "ipFamilies", families);
}

/// What is wrong with the addresses of a Service and their families: what the fields say, else what they say
/// together, else what the cluster does not have.
pub(super) fn violations(spec: &Value) -> Vec<FieldError> {
    let checks = [malformed, contradictory, unavailable].into_iter();
    checks.map(|check| check(spec)).find(|wrong| !wrong.is_empty()).unwrap_or_default()
}

fn malformed(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (address, addresses) = (text(spec, "clusterIP"), list(spec, "clusterIPs"));
    let families = list(spec, "ipFamilies");
    let mut all = |detail: &str| errors.invalid("spec.clusterIPs", addresses, detail);
    match addresses.first() {
        Some(_) if address.is_empty() => all("must be empty when `clusterIP` is not specified"),
        Some(first) if first != address => all("first value must match `clusterIP`"),
        _ => {}
    }
    let none = addresses.first().is_some_and(|first| first == HEADLESS);
    if none && addresses.len() > 1 {
        all("'None' must be the first and only value");
    }
    if addresses.len() > 2 {
        all("may only hold up to 2 values");
    }
    let known = addresses.iter().all(|ip| ip.as_str().is_some_and(is_ip));
    if known && addresses.len() > 1 && (addresses.iter().all(is_ipv6) || !addresses.iter().any(is_ipv6)) {
        all("may specify no more than one IP for each IP family");
    }
    // Of more, the first ones tell enough.
    for (i, family) in families.iter().enumerate().take(MOST_TOLD) {
        let (field, family) = (format!("spec.ipFamilies[{i}]"), family.as_str().unwrap_or_default());
        if !FAMILIES.contains(&family) {
            errors.unsupported(&field, family, &FAMILIES);
        }
        if families[..i].iter().any(|before| before == family) {
            errors.duplicate(&field, family);
        }
    }
    for (i, ip) in addresses.iter().enumerate().skip(usize::from(none)) {
        let field = format!("spec.clusterIPs[{i}]");
        errors.ip(&field, ip.as_str().unwrap_or_default());
        if let Some(family) = families.get(i).filter(|family| known && is_ipv6(ip) != (**family == "IPv6")) {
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
    let mut refuse = |detail: &str| errors.invalid("spec.ipFamilyPolicy", policy, detail);
    for (some, what) in [(addresses, "cluster IPs"), (families, "IP families")] {
        if policy == SINGLE && some.len() > 1 {
            refuse(&format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {what} are specified"));
        }
    }
    for (i, _) in addresses.iter().enumerate().skip(families.len()).filter(|(_, ip)| is_ipv6(ip)) {
        errors.invalid(&format!("spec.clusterIPs[{i}]"), addresses, "IPv6 is not configured on this cluster");
    }
    errors.finish()
}

fn unavailable(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if is_free(spec) {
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
