//! The addresses of a Gateway: its cluster's subdomain, and a host name that reaches only this Gateway.
//!
//! That name is `NAME.NAMESPACE.gateway.SUBDOMAIN`. A namespace has no dot, so two Gateways never have the same one.
//! The cluster already owns every name below its subdomain, so the rules for DNS, takedowns and replicas apply to it.

const MARKER: &str = ".gateway.";
const MAX_LABEL_BYTES: usize = 63;

/// Returns the host name of a Gateway, or `None` if it would not be a valid DNS name.
pub(super) fn own_host(namespace: &str, name: &str, subdomain: &str) -> Option<String> {
    let host = format!("{name}.{namespace}{MARKER}{subdomain}");
    let is_valid = api::ingress::is_host_pattern(&host) && host.split('.').all(|label| label.len() <= MAX_LABEL_BYTES);
    is_valid.then_some(host)
}

/// Returns the namespace and the name of the Gateway to which a host name would belong.
pub(super) fn gateway_of<'a>(host: &'a str, subdomain: &str) -> Option<(&'a str, &'a str)> {
    let (name, namespace) = host.strip_suffix(subdomain)?.strip_suffix(MARKER)?.rsplit_once('.')?;
    Some((namespace, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_identifies_its_gateway() {
        for (namespace, name) in [("default", "public"), ("a", "b.c"), ("gateway", "gateway.gateway")] {
            let host = own_host(namespace, name, "dev.test").unwrap();
            assert_eq!(gateway_of(&host, "dev.test"), Some((namespace, name)), "{host}");
        }
        for host in ["dev.test", "gateway.dev.test", "a.gateway.dev.test", "a.b.gateway.my-dev.test"] {
            assert_eq!(gateway_of(host, "dev.test"), None, "{host}");
        }
    }

    #[test]
    fn a_name_that_dns_cannot_hold_has_no_host() {
        let label = "a".repeat(MAX_LABEL_BYTES);
        assert!(own_host("default", &label, "dev.test").is_some());
        assert_eq!(own_host("default", &format!("{label}a"), "dev.test"), None);
        assert_eq!(own_host(&label, &[label.as_str(); 3].join("."), "dev.test"), None);
    }
}
