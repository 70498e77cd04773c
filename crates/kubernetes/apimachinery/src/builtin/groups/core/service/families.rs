//! Initializes and validates a Service's IP families. Clusters allocate only IPv4 addresses, so IPv6 is allowed only
//! for headless Services without a selector, whose endpoints are user-managed.

use super::HEADLESS;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{is_empty, list_field, set_field, str_field};
use crate::status::FieldError;
use serde_json::Value;
use std::net::IpAddr;

const SINGLE_STACK: &str = "SingleStack";
const REQUIRE_DUAL_STACK: &str = "RequireDualStack";
/// Maximum number of `ipFamilies` entries to validate.
const MAX_FAMILIES_CHECKED: usize = 10;
const FAMILIES: [&str; 2] = ["IPv4", "IPv6"];

/// Such a Service may use IP families that the cluster does not support.
fn is_headless_without_selector(spec: &Value) -> bool {
    str_field(spec, "clusterIP") == HEADLESS && is_empty(spec, "selector")
}

fn is_ipv6(ip: &Value) -> bool {
    ip.as_str().and_then(|ip| ip.parse::<IpAddr>().ok()).is_some_and(|ip| ip.is_ipv6())
}

/// Sets missing family fields. This runs after defaulting so that the client does not become their field manager.
pub(super) fn initialize(spec: &mut Value, old: Option<&Value>) {
    if is_empty(spec, "ipFamilyPolicy") {
        let old_policy = old.map(|old| str_field(old, "ipFamilyPolicy")).filter(|policy| !policy.is_empty());
        let policy =
            old_policy.unwrap_or(if is_headless_without_selector(spec) { REQUIRE_DUAL_STACK } else { SINGLE_STACK });
        set_field(spec, "ipFamilyPolicy", policy);
    }
    let is_single_stack = str_field(spec, "ipFamilyPolicy") == SINGLE_STACK;
    let mut families = list_field(spec, "ipFamilies").to_vec();
    if is_single_stack && old.is_some_and(|old| list_field(old, "ipFamilies") == families) {
        families.truncate(1);
    }
    if families.is_empty() && !list_field(spec, "clusterIPs").first().is_some_and(is_ipv6) {
        families.push("IPv4".into());
    }
    if let [primary] = families.as_slice()
        && is_headless_without_selector(spec)
        && !is_single_stack
    {
        // Unlike upstream, also do this on update, so that reapplying a manifest is a no-op.
        families.push(if *primary == "IPv4" { "IPv6" } else { "IPv4" }.into());
    }
    set_field(spec, "ipFamilies", families);
}

/// Returns the errors of the first failing stage: field syntax, consistency, then cluster support.
pub(super) fn validate(spec: &Value) -> Vec<FieldError> {
    let checks = [syntax_errors, consistency_errors, cluster_support_errors].into_iter();
    checks.map(|check| check(spec)).find(|errors| !errors.is_empty()).unwrap_or_default()
}

fn syntax_errors(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (cluster_ip, cluster_ips) = (str_field(spec, "clusterIP"), list_field(spec, "clusterIPs"));
    let families = list_field(spec, "ipFamilies");
    let mut report = |detail: &str| errors.invalid("spec.clusterIPs", cluster_ips, detail);
    match cluster_ips.first() {
        Some(_) if cluster_ip.is_empty() => report("must be empty when `clusterIP` is not specified"),
        Some(first) if first != cluster_ip => report("first value must match `clusterIP`"),
        _ => {}
    }
    let is_headless = cluster_ips.first().is_some_and(|first| first == HEADLESS);
    if is_headless && cluster_ips.len() > 1 {
        report("'None' must be the first and only value");
    }
    if cluster_ips.len() > 2 {
        report("may only hold up to 2 values");
    }
    let all_valid = cluster_ips.iter().all(|ip| ip.as_str().is_some_and(is_ip));
    if all_valid && cluster_ips.len() > 1 && (cluster_ips.iter().all(is_ipv6) || !cluster_ips.iter().any(is_ipv6)) {
        report("may specify no more than one IP for each IP family");
    }
    for (i, family) in families.iter().enumerate().take(MAX_FAMILIES_CHECKED) {
        let (field, family) = (format!("spec.ipFamilies[{i}]"), family.as_str().unwrap_or_default());
        if !FAMILIES.contains(&family) {
            errors.unsupported(&field, family, &FAMILIES);
        }
        if families[..i].iter().any(|earlier| earlier == family) {
            errors.duplicate(&field, family);
        }
    }
    for (i, ip) in cluster_ips.iter().enumerate().skip(usize::from(is_headless)) {
        let field = format!("spec.clusterIPs[{i}]");
        errors.check_ip(&field, ip.as_str().unwrap_or_default());
        if let Some(family) = families.get(i).filter(|family| all_valid && is_ipv6(ip) != (**family == "IPv6")) {
            let family = family.as_str().unwrap_or_default();
            errors.invalid(&field, ip.clone(), format!("expected an {family} value as indicated by `ipFamilies[{i}]`"));
        }
    }
    errors.finish()
}

fn consistency_errors(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let (cluster_ips, families) = (list_field(spec, "clusterIPs"), list_field(spec, "ipFamilies"));
    let policy = str_field(spec, "ipFamilyPolicy");
    let mut report = |detail: &str| errors.invalid("spec.ipFamilyPolicy", policy, detail);
    for (values, label) in [(cluster_ips, "cluster IPs"), (families, "IP families")] {
        if policy == SINGLE_STACK && values.len() > 1 {
            report(&format!("must be 'RequireDualStack' or 'PreferDualStack' when multiple {label} are specified"));
        }
    }
    for (i, _) in cluster_ips.iter().enumerate().skip(families.len()).filter(|(_, ip)| is_ipv6(ip)) {
        errors.invalid(&format!("spec.clusterIPs[{i}]"), cluster_ips, "IPv6 is not configured on this cluster");
    }
    errors.finish()
}

fn cluster_support_errors(spec: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    if is_headless_without_selector(spec) {
        return Vec::new();
    }
    if str_field(spec, "ipFamilyPolicy") == REQUIRE_DUAL_STACK {
        let detail = "this cluster is not configured for dual-stack services";
        errors.invalid("spec.ipFamilyPolicy", REQUIRE_DUAL_STACK, detail);
    }
    for (i, _) in list_field(spec, "ipFamilies").iter().enumerate().filter(|(_, family)| **family == "IPv6") {
        errors.invalid(&format!("spec.ipFamilies[{i}]"), "IPv6", "not configured on this cluster");
    }
    errors.finish()
}
