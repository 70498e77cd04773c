//! Checks that the server's host names resolve to this host.

use super::{Finding, probe};
use futures_util::future::join_all;
use std::net::IpAddr;

const CHECK: &str = "dns";

/// Returns a name below `domain` that only a wildcard record or certificate covers.
pub fn wildcard_sample(domain: &str) -> String {
    format!("doctor-check.{domain}")
}

/// A host name that users need.
pub struct Name {
    /// The name. `*.` marks a wildcard.
    pub name: String,
    /// The name of the DNS record that should cover it.
    pub record: String,
}

/// Returns a finding for each name.
pub async fn check(names: Vec<Name>) -> Vec<Finding> {
    let own_addresses = &server_base::addresses::public_addresses();
    let check_name = |Name { name, record }: Name| async move {
        let host = name.strip_prefix("*.").map_or_else(|| name.clone(), wildcard_sample);
        let resolved = probe::resolve(&host).await.map_err(|error| format!("{error:#}"));
        judge(&name, &record, resolved.as_deref().map_err(String::as_str), own_addresses)
    };
    join_all(names.into_iter().map(check_name)).await
}

/// `own_addresses` are this host's public addresses.
fn judge(name: &str, record: &str, resolved: Result<&[IpAddr], &str>, own_addresses: &[IpAddr]) -> Finding {
    let list = |addresses: &[IpAddr]| addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(", ");
    let own_ipv4 = own_addresses.iter().find(|address| address.is_ipv4());
    let target = own_ipv4.map_or("this host's public IPv4 address".to_owned(), IpAddr::to_string);
    let addresses = match resolved {
        Ok(addresses) => addresses,
        Err(reason) => {
            let fix =
                format!("create the DNS record `{record} A` with {target}. A new record can take an hour to appear");
            return Finding::error(CHECK, format!("{name} does not resolve: {reason}"), fix);
        }
    };
    // Behind NAT, this host does not know its public address of that family.
    let is_foreign = |address: &&IpAddr| {
        !own_addresses.contains(address) && own_addresses.iter().any(|own| own.is_ipv4() == address.is_ipv4())
    };
    match addresses.iter().find(is_foreign) {
        Some(foreign) => Finding::warning(
            CHECK,
            format!("{name} resolves to {foreign}, but this host has {}", list(own_addresses)),
            format!("point the DNS record {record} at this host, unless {foreign} forwards its connections here"),
        ),
        None => Finding::ok(CHECK, format!("{name} resolves to {}", list(addresses))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Severity;

    #[test]
    fn a_name_must_resolve_and_should_point_at_this_host() {
        let [own, other, ipv6] = ["203.0.113.5", "203.0.113.6", "2001:db8::1"].map(|ip| ip.parse::<IpAddr>().unwrap());
        let severity = |resolved: &[IpAddr], own: &[IpAddr]| judge("a.test", "a.test", Ok(resolved), own).severity;
        assert_eq!(severity(&[own], &[own]), Severity::Ok);
        assert_eq!(severity(&[own, other], &[own]), Severity::Warning);
        assert_eq!(severity(&[other], &[]), Severity::Ok);
        assert_eq!(severity(&[other, ipv6], &[ipv6]), Severity::Ok);
        let missing = judge("api.a.test", "*.a.test", Err("not found"), &[ipv6, own]);
        assert_eq!(missing.severity, Severity::Error);
        assert!(missing.fix.unwrap().contains("`*.a.test A` with 203.0.113.5"));
    }
}
