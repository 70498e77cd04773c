//! Sets up the container image store and the image service.

use super::pod_images::PodImageLister;
use crate::Config;
use anyhow::{Context, Result};
use compute_api::{DiskAttacher, NodeService};
use controller_runtime::Client;
use images::{CacheLimits, ImageService, Listed, Store};
use oci::registry::Proxy;
use server_base::addresses::HOST_IP_FROM_GUEST;
use server_base::files::tolerate_full_disk;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The directory in which replicas keep the imported images. It is on their shared file system.
const SHARED_IMPORTS_DIRECTORY: &str = "clusters/.images";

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
            .map(|endpoint| (endpoint.clone(), to_node_address(endpoint)))
            .collect()
    }

    /// Returns the proxy for image pulls. `HTTPS_PROXY` applies only when the host pulls: it may contain credentials,
    /// and tenants can read the settings of their nodes.
    fn proxy(&self) -> Option<Proxy> {
        let mut proxy = match &self.options.registries.proxy {
            None if !self.options.direct => proxy_from_environment()?,
            proxy => proxy.clone()?,
        };
        proxy.bypass.extend_from_slice(&self.no_proxy);
        Some(proxy)
    }
}

/// Opens the image store of a state directory.
pub fn open_store(state_dir: &Path, limits: CacheLimits) -> Result<Store> {
    Store::open(&state_dir.join("images"), limits)
        .with_context(|| format!("cannot open the images in {}", state_dir.display()))
}

/// Imports an image archive and returns its images. This function blocks.
pub fn import(store: &Store, archive: &Path, name: Option<&str>) -> Result<Vec<Listed>> {
    let images = store.import(archive, name).with_context(|| format!("cannot import {}", archive.display()))?;
    for image in images.iter().filter(|image| image.name == image.id.as_str()) {
        tracing::warn!(
            id = image.name,
            "the archive does not name this image; name it with `admin image import --name`"
        );
    }
    Ok(images)
}

/// Opens the store, and imports the configured archives.
pub(super) async fn prepare_store(config: &Config) -> Result<Store> {
    let (store, archives) = (open_store(&config.state_dir, config.images.cache)?, config.images.archives.clone());
    // Replicas without volumes need not have a shared file system.
    let is_shared = config.storage.url.is_some() && config.volumes.max_cluster_bytes > 0;
    let shared_directory = config.state_dir.join(SHARED_IMPORTS_DIRECTORY);
    runtime::spawn_blocking(move || {
        if is_shared {
            let context = || format!("cannot move the imported images to {}", shared_directory.display());
            tolerate_full_disk(store.share_imported(&shared_directory).with_context(context))?;
        }
        store.clean().context("cannot clean up the image store")?;
        let log =
            |images: Vec<Listed>| images.iter().for_each(|image| tracing::info!(name = image.name, "image imported"));
        for archive in archives {
            tolerate_full_disk(import(&store, &archive, None).map(log))?;
        }
        Ok(store)
    })
    .await?
}

/// Creates the service from which nodes request images.
pub(super) fn create_service(
    config: &Config,
    store: Store,
    disk_attacher: Arc<dyn DiskAttacher>,
    client: &Client,
    registry_hosts: Vec<String>,
) -> Arc<dyn NodeService> {
    let mut options = config.images.options.clone();
    options.registries.proxy = config.images.proxy();
    let service = ImageService::new(store, config.state_dir.join("clusters"), disk_attacher, options);
    let credentials = config.images.credentials.iter().cloned();
    let shared_pulls = credentials
        .fold(images::SharedPulls::new(api::account::account_of), |shared, (host, credential)| {
            shared.credential(host, credential)
        });
    let service = service.with_shared_pulls(shared_pulls).with_account_registries(registry_hosts);
    Arc::new(service.restricted_to(Arc::new(PodImageLister(client.clone()))))
}

fn proxy_from_environment() -> Option<Proxy> {
    let read_env = |name: &str| std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).ok();
    let proxy = images::parse_proxy(&read_env("HTTPS_PROXY").filter(|url| !url.is_empty())?);
    let proxy = proxy.inspect_err(|error| tracing::warn!(%error, "ignoring HTTPS_PROXY")).ok()?;
    let bypass = format!("localhost,127.0.0.1,::1,{}", read_env("NO_PROXY").unwrap_or_default());
    Some(Proxy { bypass: bypass.split(',').map(str::to_owned).collect(), ..proxy })
}
