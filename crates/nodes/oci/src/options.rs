//! Registry settings and image limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::registry::{Proxy, canonical_host};

/// Options for pulling and unpacking images.
#[derive(Debug, Clone)]
pub struct ImageOptions {
    /// Registries (`host` or `host:port`) that use plain HTTP.
    pub insecure_registries: Vec<String>,
    /// Mirrors (`HOST[:PORT][/PATH]`) to try first, in order, by registry. A path is a prefix of the repositories.
    pub mirrors: BTreeMap<String, Vec<String>>,
    /// The registry for references without one.
    pub default_registry: String,
    /// A PEM file of CAs that are trusted for all registries, in addition to `authorities`.
    pub ca_file: Option<PathBuf>,
    /// PEM certificates of CAs that are trusted for all registries.
    pub authorities: Option<String>,
    /// PEM certificates of CAs that are trusted for one `host` or `host:port` only.
    pub registry_authorities: BTreeMap<String, String>,
    /// The proxy for HTTPS requests.
    pub proxy: Option<Proxy>,
    /// Addresses at which a node VM reaches registries on its host's loopback interface, by `host:port`.
    pub registry_addresses: BTreeMap<String, SocketAddr>,
    /// Name servers for registries' names; empty uses the system's resolver.
    pub name_servers: Vec<SocketAddr>,
    /// Maximum size of a manifest, index, configuration or token response.
    pub max_document_bytes: u64,
    /// Maximum size of a layer as it is transferred.
    pub max_layer_bytes: u64,
    /// Maximum size of all files of a layer.
    pub max_unpacked_bytes: u64,
    /// Maximum number of entries of a layer.
    pub max_layer_entries: u64,
    /// Maximum number of layers of an image. The default is close to the limit of an overlay mount.
    pub max_layers: usize,
    /// Maximum number of images in the store and in one archive.
    pub max_images: usize,
    /// Maximum number of entries of an imported archive.
    pub max_archive_entries: usize,
    /// Maximum number of retries of a failed request or transfer.
    pub retries: u32,
    /// Maximum delay before the first retry, in addition to the registry's `Retry-After`. It doubles with each retry.
    pub retry_delay: Duration,
    /// Maximum delay before a retry. A pull fails if `Retry-After` requests a longer one.
    pub max_retry_delay: Duration,
    /// How long connecting may take.
    pub connect_timeout: Duration,
    /// How long to wait for more data from a registry.
    pub read_timeout: Duration,
}

impl Default for ImageOptions {
    fn default() -> Self {
        Self {
            insecure_registries: Vec::new(),
            mirrors: BTreeMap::new(),
            default_registry: DEFAULT_REGISTRY.to_owned(),
            ca_file: None,
            authorities: None,
            registry_authorities: BTreeMap::new(),
            proxy: None,
            registry_addresses: BTreeMap::new(),
            name_servers: Vec::new(),
            max_document_bytes: 4 << 20,
            max_layer_bytes: 8 << 30,
            max_unpacked_bytes: 16 << 30,
            max_layer_entries: 1_000_000,
            max_layers: 127,
            max_images: 256,
            max_archive_entries: 4096,
            retries: 4,
            retry_delay: Duration::from_millis(500),
            max_retry_delay: Duration::from_secs(60),
            connect_timeout: Duration::from_secs(15),
            read_timeout: Duration::from_secs(60),
        }
    }
}

impl ImageOptions {
    /// The mirrors of a registry, under whichever of its names they are configured.
    pub fn mirrors_of(&self, registry: &str) -> &[String] {
        let is_same = |name: &str| canonical_host(name) == canonical_host(registry);
        let of_another_name = || self.mirrors.iter().find(|(name, _)| is_same(name)).map(|(_, mirrors)| mirrors);
        self.mirrors.get(registry).or_else(of_another_name).map(Vec::as_slice).unwrap_or_default()
    }
}

/// The conventional registry for references without one.
pub const DEFAULT_REGISTRY: &str = "docker.io";
