//! Pulls an image from the registry of the cluster's own account. The layers are read in place, and only the file
//! system is cached.
//!
//! A cached file system is used only after all of its layers have been opened in this account's registry.

use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;

use image_registry::Registry;
use oci::protocol::Image;
use oci::registry::{Client, Contents};
use oci::{Architecture, Digest, Error, ImageOptions, IoContext, Reference, blocking};
use serde::Deserialize;

use super::Puller;
use crate::store::cache::WRITE_CONTEXT;
use crate::store::{cache_key, files};

impl Puller {
    /// Returns the image's `name@digest`.
    pub(crate) async fn pull_from_account(
        &self,
        cluster: &str,
        name: &Reference,
        architecture: Architecture,
        registry: &Registry,
    ) -> Result<String, Error> {
        let _pull_permit = self.cluster_pull_permits.acquire(cluster.to_owned()).await;
        let options = ImageOptions { mirrors: Default::default(), ..self.options.registries.clone() };
        let client = Client { transport: registry, options: &options, warn: &drop::<String> };
        let mut remote = client.resolve(name, &[]).await.map_err(|error| match error {
            Error::NotFound { reference } => {
                Error::NotFound { reference: format!("{reference} in the registry of this cluster's account") }
            }
            error => error,
        })?;
        let repo_digest = remote.repo_digest();
        let Contents { id, document, layers } = remote.contents_for(architecture).await?;
        let layer_digests = layers.iter().flat_map(|layer| [layer.digest.as_str(), layer.diff_id.as_str()]);
        let rootfs_key = cache_key(std::iter::once("account").chain(layer_digests));
        let (registry, configuration) = (registry.clone(), id.clone());
        let blobs = blocking(move || {
            check_platform(open_blob(&registry, &configuration)?, architecture)?;
            let mut blobs = Vec::new();
            for layer in layers {
                blobs.push((Arc::new(open_blob(&registry, &layer.digest)?), layer.diff_id));
            }
            Ok(blobs)
        })
        .await?;

        let _write_lock = self.write_locks.lock(repo_digest.clone()).await;
        if self.add_name_if_cached(name, &repo_digest, architecture).await? {
            return Ok(repo_digest);
        }
        let rootfs_lock = self.write_locks.lock(rootfs_key.as_str().to_owned()).await;
        let path = self.cache.rootfs_path(&rootfs_key);
        let rootfs_file = match blocking(move || files::pin_existing(&path).context(WRITE_CONTEXT)).await? {
            Some(file) => file,
            None => self.build_rootfs(cluster, &rootfs_key, rootfs_lock, blobs).await?,
        };
        let size = rootfs_file.metadata().context(WRITE_CONTEXT)?.len();
        let image =
            Image { id, repo_digest: Some(repo_digest.clone()), config: document.config, rootfs: rootfs_key, size };
        let tag = name.to_string();
        self.with_cache(move |cache| cache.insert(tag, image, architecture, Vec::new())).await?;
        Ok(repo_digest)
    }
}

fn open_blob(registry: &Registry, digest: &Digest) -> Result<File, Error> {
    registry.open_blob(digest).map_err(std::io::Error::other).context("read the account's registry")
}

/// Rejects an image that was built for another CPU, which would otherwise fail with only `exec format error`.
fn check_platform(configuration: File, expected: Architecture) -> Result<(), Error> {
    #[derive(Deserialize)]
    struct Platform {
        #[serde(default)]
        architecture: String,
    }
    let Platform { architecture } = serde_json::from_reader(BufReader::new(configuration)).map_err(Error::malformed)?;
    if architecture.is_empty() || architecture == expected.as_str() {
        return Ok(());
    }
    Err(Error::Malformed(format!(
        "it was built for {architecture:.32}, but the node is {expected}; build it with `--platform \
         linux/{expected}`"
    )))
}
