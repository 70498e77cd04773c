//! Where requests are taken, as the status of a Service or of an Ingress says it.

use super::errors::Errors;
use super::names::is_ip;
use super::value::{list, text};
use crate::validation::dns1123_subdomain;
use serde_json::Value;

/// The points at which requests are taken, if a write changes them: what older rules let pass is in nobody's way.
pub(super) fn changed<'a>(new: &'a Value, old: Option<&Value>) -> &'a [Value] {
    fn points(object: &Value) -> &[Value] {
        list(&object["status"]["loadBalancer"], "ingress")
    }
    if old.is_some_and(|old| points(old) == points(new)) { &[] } else { points(new) }
}

/// Checks such points.
pub(super) fn validate(errors: &mut Errors, points: &[Value]) {
    for (i, point) in points.iter().enumerate() {
        let path = format!("status.loadBalancer.ingress[{i}]");
        let (ip, hostname) = (text(point, "ip"), text(point, "hostname"));
        if !ip.is_empty() {
            errors.ip(&format!("{path}.ip"), ip);
        }
        if !hostname.is_empty() {
            let field = format!("{path}.hostname");
            errors.each_invalid(&field, hostname, dns1123_subdomain(hostname));
            if is_ip(hostname) {
                errors.invalid(&field, hostname, "must be a DNS name, not an IP address");
            }
        }
    }
}
