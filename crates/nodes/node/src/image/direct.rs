//! Settings for *direct* pulls, in which the node contacts a registry itself.
//!
//! Normally the host of the node's VM pulls images for it. The host cannot do so if, for example, the registry runs
//! inside the cluster. This module recognizes such registries and builds the options for the node's registry client.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};

use node_api::BootConfig;
use oci::ImageOptions;
use oci::protocol::DirectPull;
use oci::registry::canonical_host;

use ipnet::Ipv4Net;

/// The address at which a node reaches its host's loopback interface.
const HOST_IP: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// Whether a registry's address is valid only in the node's networks.
pub(super) fn is_in_cluster(config: &BootConfig, registry: &str) -> bool {
    let (host, _) = split_host_port(registry);
    let Ok(address) = host.parse::<Ipv4Addr>() else { return host.ends_with(&format!(".{}", config.cluster_domain)) };
    let ranges = [&config.cluster_cidr, &config.service_cidr];
    address == HOST_IP
        || ranges.iter().any(|range| range.parse::<Ipv4Net>().is_ok_and(|range| range.contains(&address)))
}

/// Combines the boot configuration with the settings that the host sent for a pull from `registry`.
pub(super) fn pull_options(config: &BootConfig, registry: &str, settings: DirectPull) -> ImageOptions {
    let DirectPull { mut mirrors, authorities, proxy, .. } = settings;
    // `registry_mirrors` holds real mirrors, and aliases that map a registry on the host's loopback interface to
    // `HOST_IP`. Separate them, because credentials are never sent to a mirror but must be sent to an alias.
    let (aliases, boot_mirrors): (BTreeMap<_, _>, BTreeMap<_, _>) =
        config.registry_mirrors.clone().into_iter().partition(|(name, target)| address_from_node(name) == *target);
    let registry_addresses =
        aliases.into_iter().filter_map(|(name, target)| Some((name, target.parse().ok()?))).collect();
    let boot_mirrors = boot_mirrors.into_iter().filter(|(name, _)| canonical_host(name) == canonical_host(registry));
    mirrors.extend(boot_mirrors.map(|(_, mirror)| mirror));
    ImageOptions {
        insecure_registries: config.insecure_registries.clone(),
        mirrors: [(registry.to_owned(), mirrors)].into(),
        registry_authorities: authorities,
        registry_addresses,
        proxy,
        name_servers: config.cluster_dns.parse().into_iter().map(|address| SocketAddr::new(address, 53)).collect(),
        ..ImageOptions::default()
    }
}

/// Rewrites a loopback endpoint of the host to the address at which a node reaches it.
fn address_from_node(endpoint: &str) -> String {
    match split_host_port(endpoint) {
        ("localhost" | "127.0.0.1" | "[::1]", port) => format!("{HOST_IP}:{port}"),
        (name, port) => format!("{name}:{port}"),
    }
}

fn split_host_port(registry: &str) -> (&str, &str) {
    registry.rsplit_once(':').unwrap_or((registry, "443"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> BootConfig {
        test_support::from_value(serde_json::json!({
            "server": "", "cluster": "c", "nodeName": "n", "certificateAuthority": "", "podCidr": "10.244.0.0/24",
            "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16", "clusterDns": "10.96.0.10",
            "clusterDomain": "cluster.local", "insecureRegistries": ["localhost:5000", "10.0.2.2:5000"],
            "registryMirrors": {"localhost:5000": "10.0.2.2:5000", "r.test": "m.test"},
        }))
        .unwrap()
    }

    #[test]
    fn service_and_pod_addresses_are_in_the_cluster() {
        let is_internal = |registry| is_in_cluster(&config(), registry);
        assert_eq!(
            ["10.96.3.4:80", "10.244.7.1", "10.0.2.2:5000", "r.ns.svc.cluster.local:80"].map(is_internal),
            [true; 4]
        );
        assert_eq!(["localhost:5000", "10.1.0.1:80", "r.test"].map(is_internal), [false; 3]);
    }

    #[test]
    fn a_loopback_registry_is_reached_on_the_host_and_not_as_a_mirror() {
        let loopback = pull_options(&config(), "localhost:5000", DirectPull::default());
        assert_eq!(loopback.registry_addresses, [("localhost:5000".to_owned(), (HOST_IP, 5000).into())].into());
        assert!(loopback.mirrors["localhost:5000"].is_empty());
        assert_eq!(pull_options(&config(), "r.test", DirectPull::default()).mirrors["r.test"], ["m.test"]);
    }
}
