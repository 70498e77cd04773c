//! Sets up the container image store and the image service from the server's command-line flags.

use super::pod_images::PodImageLister;
use crate::arguments::ServeOptions;
use crate::arguments::images::{ImageFlags, PullMode};
use crate::paths::is_disk_full;
use anyhow::{Context, Result};
use compute_api::{DiskAttacher, NodeService};
use controller_runtime::Client;
use images::{CacheLimits, ImageService, Listed, Store};
use oci::registry::Proxy;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

/// Opens the image store of a state directory.
pub(crate) fn open_store(state_dir: &Path, limits: CacheLimits) -> Result<Store> {
    Store::open(&state_dir.join("images"), limits)
        .with_context(|| format!("cannot open the images in {}", state_dir.display()))
}

/// Imports an image archive and returns its images. This function blocks.
pub(crate) fn import(store: &Store, archive: &Path, name: Option<&str>) -> Result<Vec<Listed>> {
    let images = store.import(archive, name).with_context(|| format!("cannot import {}", archive.display()))?;
    for image in images.iter().filter(|image| image.name == image.id.as_str()) {
        tracing::warn!(id = image.name, "the archive does not name this image; name it with `image import --name`");
    }
    Ok(images)
}

/// Opens the store, and imports the archives that were passed with the `--image` flag.
pub(super) async fn prepare_store(state_dir: &Path, options: &ServeOptions) -> Result<Store> {
    let limits =
        CacheLimits { max_bytes: u64::from(options.image_flags.image_cache_mib) << 20, ..CacheLimits::default() };
    let (store, archives) = (open_store(state_dir, limits)?, options.machines.images.clone());
    runtime::spawn_blocking(move || {
        store.clean().context("cannot clean up the image store")?;
        for archive in archives {
            match import(&store, &archive, None) {
                Ok(images) => images.iter().for_each(|image| tracing::info!(name = image.name, "image imported")),
                // Start anyway, because the operator may need the API to free space.
                Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
                Err(error) => return Err(error),
            }
        }
        Ok(store)
    })
    .await?
}

/// Creates the service from which nodes request images.
pub(super) fn create_service(
    store: Store,
    state_dir: &Path,
    disk_attacher: Arc<dyn DiskAttacher>,
    client: &Client,
    serve_options: &ServeOptions,
) -> Arc<dyn NodeService> {
    let flags = &serve_options.image_flags;
    let mut options = images::Options {
        allowed_hosts: flags.allow_registry.clone(),
        // With `direct`, nodes pull from the registries themselves.
        direct: flags.image_pull == PullMode::Node,
        ..images::Options::default()
    };
    options.registries.insecure_registries.clone_from(&serve_options.insecure_registries);
    options.registries.proxy = select_proxy(flags);
    for (registry, pem) in &flags.registry_ca {
        options.registries.registry_authorities.entry(registry.clone()).or_default().push_str(pem);
    }
    for (registry, mirror) in &flags.registry_mirror {
        options.registries.mirrors.entry(registry.clone()).or_default().push(mirror.clone());
    }
    let service = ImageService::new(store, state_dir.join("clusters"), disk_attacher, options);
    Arc::new(service.restricted_to(Arc::new(PodImageLister(client.clone()))))
}

/// Maps each registry, mirror and proxy to its address as seen from a node. The node's egress rules allow these
/// addresses. The map is empty if the host pulls the images.
pub(super) fn node_endpoints(flags: &ImageFlags, host_ip: Ipv4Addr) -> BTreeMap<String, String> {
    if flags.image_pull == PullMode::Host {
        return BTreeMap::new();
    }
    let to_node_address = |endpoint: &str| match endpoint.rsplit_once(':').unwrap_or((endpoint, "443")) {
        ("localhost" | "127.0.0.1" | "[::1]", port) => format!("{host_ip}:{port}"),
        (name, port) => format!("{name}:{port}"),
    };
    flags
        .allow_registry
        .iter()
        .chain(flags.registry_ca.iter().map(|(registry, _)| registry))
        .chain(flags.registry_mirror.iter().map(|(_, mirror)| mirror))
        .chain(flags.registry_proxy.iter().map(|proxy| &proxy.address))
        .map(|endpoint| (endpoint.clone(), to_node_address(endpoint)))
        .collect()
}

/// Returns the proxy for image pulls. `HTTPS_PROXY` applies only when the host pulls: it may contain credentials, and
/// tenants can read the settings of their nodes.
fn select_proxy(flags: &ImageFlags) -> Option<Proxy> {
    let mut proxy = match (&flags.registry_proxy, flags.image_pull) {
        (None, PullMode::Host) => proxy_from_environment()?,
        (proxy, _) => proxy.clone()?,
    };
    proxy.bypass.extend_from_slice(&flags.registry_no_proxy);
    Some(proxy)
}

fn proxy_from_environment() -> Option<Proxy> {
    let read_env = |name: &str| std::env::var(name).or_else(|_| std::env::var(name.to_lowercase())).ok();
    let proxy = images::parse_proxy(&read_env("HTTPS_PROXY").filter(|url| !url.is_empty())?);
    let proxy = proxy.inspect_err(|error| tracing::warn!(%error, "ignoring HTTPS_PROXY")).ok()?;
    let bypass = format!("localhost,127.0.0.1,::1,{}", read_env("NO_PROXY").unwrap_or_default());
    Some(Proxy { bypass: bypass.split(',').map(str::to_owned).collect(), ..proxy })
}
