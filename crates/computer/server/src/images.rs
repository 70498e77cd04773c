//! Sets up the container image store and the image service.

use super::pod_images::PodImageLister;
use crate::accounts::ImageQuota;
use crate::config::Config;
use anyhow::{Context, Result};
use apiserver::registry::Registry;
use compute_api::DiskAttacher;
use controller_runtime::Client;
use images::{AccountRegistries, CacheLimits, ImageService, Listed, Overflow, Store};
use runtime::TaskSet;
use server_base::files::tolerate_full_disk;
use server_base::tasks::spawn_until_shutdown;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use stored_files::{ClustersDirectory, Owner};

/// The directory in which replicas keep the imported images. It is on their shared file system.
const SHARED_IMPORTS_DIRECTORY: &str = "clusters/.images";
/// How long an image stays in an account's overflow directory after a node has requested it, unless it is attached.
const OVERFLOW_MIN_AGE: Duration = Duration::from_secs(300);
const OVERFLOW_SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// Opens the image store of a state directory.
pub fn open_store(state_dir: &Path, limits: CacheLimits) -> Result<Store> {
    Store::open(&state_dir.join(Owner::ImageStore.parent()), limits)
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

/// Opens the directories for the accounts' images that do not fit in the cache, and starts to remove the unused ones.
pub(super) fn start_overflow(config: &Config, registry: Registry, tasks: &mut TaskSet) -> Overflow {
    let quota = Arc::new(ImageQuota { registry, state_dir: config.state_dir.clone() });
    let directory = volumes::image_overflow_directory(&config.state_dir);
    let overflow = Overflow::new(directory, config.images.cache.min_free_bytes, quota);
    let swept = overflow.clone();
    spawn_until_shutdown(tasks, "image overflow", move || {
        let overflow = swept.clone();
        async move {
            loop {
                tokio::time::sleep(OVERFLOW_SWEEP_INTERVAL).await;
                let overflow = overflow.clone();
                if let Err(error) = runtime::spawn_blocking(move || overflow.remove_unused(OVERFLOW_MIN_AGE)).await? {
                    tracing::warn!(%error, "cannot remove the unused images of accounts");
                }
            }
        }
    });
    overflow
}

/// Creates the service from which nodes request images.
pub(super) fn create_service(
    config: &Config,
    store: Store,
    overflow: Overflow,
    disk_attacher: Arc<dyn DiskAttacher>,
    client: &Client,
    registry_hosts: Vec<String>,
) -> ImageService {
    let mut options = config.images.options.clone();
    options.registries.proxy = config.images.proxy();
    let service = ImageService::new(store, config.state_dir.join(ClustersDirectory::NAME), disk_attacher, options);
    let credentials = config.images.credentials.iter().cloned();
    let shared_pulls = credentials
        .fold(images::SharedPulls::new(api::account::account_of), |shared, (host, credential)| {
            shared.credential(host, credential)
        });
    let registries = AccountRegistries {
        internal_host: gateway::OWN_REGISTRY_HOST.to_owned(),
        gateway_hosts: registry_hosts,
        operator_account: api::account::ROOT.to_owned(),
    };
    let service = service.with_shared_pulls(shared_pulls).with_account_registries(registries).with_overflow(overflow);
    service.restricted_to(Arc::new(PodImageLister(client.clone())))
}
