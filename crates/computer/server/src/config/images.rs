//! The configuration of container images.

use images::CacheLimits;
use oci::registry::{Proxy, mirror_host};
use server_base::addresses::HOST_IP_FROM_GUEST;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// The configuration of container images.
pub struct ImageConfig {
    /// The registries, and whether nodes pull from them themselves.
    pub options: images::Options,
    /// The limits of the cache of pulled images.
    pub cache: CacheLimits,
    /// The archives to import at startup.
    pub archives: Vec<PathBuf>,
    /// The hosts and domains that are reached without the proxy, whether `options` or the environment names it.
    pub no_proxy: Vec<String>,
    /// The operator's credential for each registry or mirror, with which the host pulls public images.
    pub credentials: Vec<(String, oci::RegistryAuth)>,
}

impl ImageConfig {
    /// Maps each registry, mirror and proxy to its address as seen from a node. The node's egress rules allow these
    /// addresses. The map is empty if the host pulls the images.
    pub(crate) fn node_endpoints(&self) -> BTreeMap<String, String> {
        let images::Options { registries, allowed_hosts, direct, .. } = &self.options;
        if !direct {
            return BTreeMap::new();
        }
        let to_node_address = |endpoint: &str| match endpoint.rsplit_once(':').unwrap_or((endpoint, "443")) {
            ("localhost" | "127.0.0.1" | "[::1]", port) => format!("{HOST_IP_FROM_GUEST}:{port}"),
            (name, port) => format!("{name}:{port}"),
        };
        allowed_hosts
            .iter()
            .chain(registries.registry_authorities.keys())
            .chain(registries.mirrors.values().flatten())
            .chain(registries.proxy.iter().map(|proxy| &proxy.address))
            .map(|endpoint| mirror_host(endpoint))
            .map(|endpoint| (endpoint.to_owned(), to_node_address(endpoint)))
            .collect()
    }

    /// Returns the proxy for image pulls. `HTTPS_PROXY` applies only when the host pulls: it may contain credentials,
    /// and tenants can read the settings of their nodes.
    pub(crate) fn proxy(&self) -> Option<Proxy> {
        let mut proxy = match &self.options.registries.proxy {
            None if !self.options.direct => proxy_from_environment()?,
            proxy => proxy.clone()?,
        };
        proxy.bypass.extend_from_slice(&self.no_proxy);
        Some(proxy)
    }
}

pub(crate) fn proxy_from_environment() -> Option<Proxy> {
    let read_env = |name: &str| std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).ok();
    let proxy = images::parse_proxy(&read_env("HTTPS_PROXY").filter(|url| !url.is_empty())?);
    let proxy = proxy.inspect_err(|error| tracing::warn!(%error, "ignoring HTTPS_PROXY")).ok()?;
    let bypass = format!("localhost,127.0.0.1,::1,{}", read_env("NO_PROXY").unwrap_or_default());
    Some(Proxy { bypass: bypass.split(',').map(str::to_owned).collect(), ..proxy })
}
