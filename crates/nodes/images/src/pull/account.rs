//! Pulls an image from the registry of the cluster's own account. The layers are read in place, and only the file
//! system is cached. If the shared cache is full, the file system goes to the account's [`Overflow`] directory.
//!
//! A cached file system is used only after all of its layers have been opened in this account's registry.

use std::fs::File;
use std::io::{Read, Seek};
use std::sync::Arc;

use image_registry::Registry;
use oci::protocol::Image;
use oci::registry::{Client, Contents};
use oci::{Architecture, Digest, Error, ImageOptions, IoContext, Reference, blocking};
use serde::Deserialize;

use super::{Puller, add_name_if_cached, with_cache};
use crate::Overflow;
use crate::store::cache::{Cache, WRITE_CONTEXT};
use crate::store::{cache_key, files};

/// The images of one account.
pub(crate) struct AccountImages {
    pub(crate) account: String,
    pub(crate) registry: Registry,
    pub(crate) overflow: Option<Overflow>,
}

/// An image whose layers have been opened.
struct OpenImage<'a> {
    name: &'a Reference,
    repo_digest: String,
    architecture: Architecture,
    /// Its size is not known yet.
    image: Image,
    /// The layers and their diff IDs.
    blobs: Vec<(Arc<File>, Digest)>,
}

impl Puller {
    /// Returns the image's `name@digest`.
    pub(crate) async fn pull_from_account(
        &self,
        cluster: &str,
        name: &Reference,
        architecture: Architecture,
        images: &AccountImages,
    ) -> Result<String, Error> {
        let AccountImages { account, registry, overflow } = images;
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
        let Contents { id, document, layers } = remote.contents(architecture).await?;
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

        let image =
            Image { id, repo_digest: Some(repo_digest.clone()), config: document.config, rootfs: rootfs_key, size: 0 };
        let opened = OpenImage { name, repo_digest: repo_digest.clone(), architecture, image, blobs };
        let _write_lock = self.write_locks.lock(repo_digest.clone()).await;
        if let Some(overflow) = overflow
            && is_cached(&overflow.open(account), &opened).await?
        {
            return Ok(repo_digest);
        }
        match (self.store(&self.cache, cluster, &opened).await, overflow) {
            (Err(full @ Error::CacheFull { .. }), Some(overflow)) => {
                tracing::info!(cluster, %name, "the image cache is full; storing the image with its account");
                match self.store(&overflow.open_for_writing(account).await?, cluster, &opened).await {
                    // This error has the size of the shared cache.
                    Err(Error::CacheFull { .. }) => return Err(full),
                    result => result?,
                }
            }
            (result, _) => result?,
        }
        Ok(repo_digest)
    }

    /// Adds an image to `cache`, unless it is there.
    async fn store(&self, cache: &Cache, cluster: &str, opened: &OpenImage<'_>) -> Result<(), Error> {
        let OpenImage { name, repo_digest, architecture, image, blobs } = opened;
        let architecture = *architecture;
        if add_name_if_cached(cache, name, repo_digest, architecture).await? {
            return Ok(());
        }
        let rootfs_lock = self.write_locks.lock(image.rootfs.as_str().to_owned()).await;
        let path = cache.rootfs_path(&image.rootfs);
        let rootfs_file = match blocking(move || files::pin_existing(&path).context(WRITE_CONTEXT)).await? {
            Some(file) => file,
            None => {
                // An attempt with another cache may have read the layers.
                for (blob, _) in blobs {
                    blob.as_ref().rewind().context("read the account's registry")?;
                }
                self.build_rootfs(cache, cluster, &image.rootfs, rootfs_lock, blobs.clone()).await?
            }
        };
        let size = rootfs_file.metadata().context(WRITE_CONTEXT)?.len();
        let image = Image { size, ..image.clone() };
        let tag = name.to_string();
        with_cache(cache, move |cache| cache.insert(tag, image, architecture, Vec::new())).await
    }
}

async fn is_cached(cache: &Cache, opened: &OpenImage<'_>) -> Result<bool, Error> {
    let repo_digest = opened.repo_digest.clone();
    let architecture = opened.architecture;
    with_cache(cache, move |cache| {
        Ok(cache.find_reliable(&repo_digest, architecture).context(WRITE_CONTEXT)?.is_some())
    })
    .await
}

fn open_blob(registry: &Registry, digest: &Digest) -> Result<File, Error> {
    registry.open_blob(digest).map_err(std::io::Error::other).context("read the account's registry")
}

/// Rejects an image that was built for another CPU, which would otherwise fail with only `exec format error`.
fn check_platform(mut configuration: File, expected: Architecture) -> Result<(), Error> {
    #[derive(Deserialize)]
    struct Platform {
        #[serde(default)]
        architecture: String,
    }
    let mut bytes = Vec::new();
    configuration.read_to_end(&mut bytes).context("read the account's registry")?;
    let Platform { architecture } = oci::parse_document(&bytes)?;
    if architecture.is_empty() || architecture == expected.as_str() {
        return Ok(());
    }
    Err(Error::Malformed(format!(
        "it was built for {architecture:.32}, but the node is {expected}; build it for linux/{expected} (CLI: `docker \
         build --platform linux/{expected}`)"
    )))
}
