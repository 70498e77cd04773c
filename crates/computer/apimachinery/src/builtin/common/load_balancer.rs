//! Validates `status.loadBalancer` of Services and Ingresses.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{list, text};
use crate::validation::dns1123_subdomain;
use serde_json::Value;

/// Returns the ingress points if the write changes them. Unchanged ones are not revalidated, since they may predate a
/// rule.
pub(crate) fn changed<'a>(new: &'a Value, old: Option<&Value>) -> &'a [Value] {
    fn points(object: &Value) -> &[Value] {
        list(&object["status"]["loadBalancer"], "ingress")
    }
    if old.is_some_and(|old| points(old) == points(new)) { &[] } else { points(new) }
}

/// Validates the IP address and hostname of each ingress point.
pub(crate) fn validate(errors: &mut Errors, points: &[Value]) {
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
