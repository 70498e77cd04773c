//! Validates `status.loadBalancer` of Services and Ingresses.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{list_field, str_field};
use crate::validation::dns1123_subdomain;
use serde_json::Value;

/// Returns the `ingress` entries if the write changes them. Unchanged ones are not revalidated, since they may predate
/// a rule.
pub(crate) fn changed_ingress<'a>(new: &'a Value, old: Option<&Value>) -> &'a [Value] {
    fn ingress_of(object: &Value) -> &[Value] {
        list_field(&object["status"]["loadBalancer"], "ingress")
    }
    if old.is_some_and(|old| ingress_of(old) == ingress_of(new)) { &[] } else { ingress_of(new) }
}

/// Validates the IP address and hostname of each `ingress` entry.
pub(crate) fn validate(errors: &mut Errors, ingress_entries: &[Value]) {
    for (i, ingress_entry) in ingress_entries.iter().enumerate() {
        let path = format!("status.loadBalancer.ingress[{i}]");
        let (ip, hostname) = (str_field(ingress_entry, "ip"), str_field(ingress_entry, "hostname"));
        if !ip.is_empty() {
            errors.check_ip(&format!("{path}.ip"), ip);
        }
        if !hostname.is_empty() {
            let field = format!("{path}.hostname");
            errors.add_messages(&field, hostname, dns1123_subdomain(hostname));
            if is_ip(hostname) {
                errors.invalid(&field, hostname, "must be a DNS name, not an IP address");
            }
        }
    }
}
