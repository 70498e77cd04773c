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

/// Returns each host with which a workload can refer to the registry of its account.
pub fn image_hosts(public_url: &Url) -> Vec<String> {
    let mut hosts = registry_hosts(public_url);
    hosts.push(OWN_REGISTRY_HOST.to_owned());
    hosts
}

/// Returns the host to write into workloads. A gateway without HTTPS is on loopback, where its port can change.
pub fn stable_image_host(public_url: &Url) -> String {
    if public_url.scheme() == "https" {
        registry_hosts(public_url).swap_remove(0)
    } else {
        OWN_REGISTRY_HOST.to_owned()
    }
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

    #[test]
    fn only_a_public_name_is_written_into_workloads() {
        for (url, expected) in [
            ("https://k8s.test", "k8s.test"),
            ("http://127.0.0.1:8080", OWN_REGISTRY_HOST),
            ("http://localhost", OWN_REGISTRY_HOST),
        ] {
            assert_eq!(stable_image_host(&url.parse().unwrap()), expected);
        }
    }
}
