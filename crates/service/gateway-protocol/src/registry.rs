//! The host names of a gateway's container registry.

use atproto::Url;

/// The host with which an image name refers to the registry of its cluster's account, whatever URL the gateway has.
pub const OWN_REGISTRY_HOST: &str = "registry.socialweb.internal";

/// Returns each `HOST[:PORT]` with which an image name can refer to the gateway at `public_url`. The first is canonical.
pub fn registry_hosts(public_url: &Url) -> Vec<String> {
    let host = public_url.host_str().unwrap_or_default();
    let port = public_url.port_or_known_default().unwrap_or_default();
    let mut hosts = Vec::new();
    if public_url.port().is_none() {
        hosts.push(host.to_owned());
    }
    hosts.push(format!("{host}:{port}"));
    // Plain HTTP is served only on loopback.
    if public_url.scheme() == "http" {
        hosts.push(format!("localhost:{port}"));
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_has_several_names_as_a_registry() {
        for (url, expected) in [
            ("https://k8s.test", &["k8s.test", "k8s.test:443"][..]),
            ("https://k8s.test:8443", &["k8s.test:8443"]),
            ("http://127.0.0.1:8080", &["127.0.0.1:8080", "localhost:8080"]),
        ] {
            assert_eq!(registry_hosts(&url.parse().unwrap()), expected);
        }
    }
}
