//! Pulls an image into the host's cache, which all tenants' clusters share. A pull downloads the layers and flattens
//! them into one root file system file.
//!
//! A tenant must not get another tenant's private layer by listing its digest in a manifest. Cached layers and file
//! systems are therefore keyed by registry, and a pull reuses them only after that registry has confirmed that the
//! repository being pulled contains each layer. The write locks use the same keys, so a slow registry delays only the
//! pulls from that registry.

mod account;

pub(crate) use account::AccountImages;

use std::sync::Arc;

use oci::protocol::Image;
use oci::registry::{BlobFile, Client, Contents, Layer, Remote, Warn, canonical_host};
use oci::{Architecture, Digest, Error, IoContext, Reference, RegistryAuth, blocking};
use runtime::{KeyedGuard, KeyedMutex, KeyedSemaphore, error_chain};
use tokio::sync::Semaphore;

use crate::Options;
use crate::allowance::{SharedPulls, Usage};
use crate::http::GuardedHttp;
use crate::rootfs::Builder;
use crate::store::cache::{Cache, WRITE_CONTEXT};
use crate::store::{cache_key, files};

pub(crate) struct Puller {
    pub(crate) options: Options,
    pub(crate) shared: SharedPulls,
    usage: Usage,
    cache: Cache,
    /// Allows one writer per image, per file system and per layer. The locks are acquired in that order.
    write_locks: KeyedMutex<String>,
    cluster_pull_permits: KeyedSemaphore<String>,
    cluster_build_permits: KeyedSemaphore<String>,
    build_permits: Arc<Semaphore>,
}

impl Puller {
    pub(crate) fn new(cache: Cache, options: Options) -> Self {
        Self {
            shared: SharedPulls::new(|_| None),
            usage: Usage::default(),
            cache,
            write_locks: KeyedMutex::default(),
            cluster_pull_permits: KeyedSemaphore::new(options.pulls_per_cluster),
            cluster_build_permits: KeyedSemaphore::new(1),
            build_permits: Arc::new(Semaphore::new(options.builds)),
            options,
        }
    }

    /// Returns the image's `name@digest`. Success proves that one of the credentials gives access to it.
    pub(crate) async fn pull(
        &self,
        cluster: &str,
        name: &Reference,
        architecture: Architecture,
        credentials: &[RegistryAuth],
        warn: Warn<'_>,
    ) -> Result<String, Error> {
        let _pull_permit = self.cluster_pull_permits.acquire(cluster.to_owned()).await;
        let transport = GuardedHttp::new(&self.options, &name.registry);
        let client = Client { transport: &transport, options: &self.options.registries, warn };
        let (mut remote, is_shared) = self.resolve(client, name, credentials).await?;
        let repo_digest = remote.repo_digest();
        let _write_lock = self.write_locks.lock(repo_digest.clone()).await;
        if add_name_if_cached(&self.cache, name, &repo_digest, architecture).await? {
            return Ok(repo_digest);
        }
        // The operator's credential is used only for a public image, so it never gives a tenant a private one.
        if remote.is_anonymous()
            && let Some(login) = self.shared.login(remote.host())
            && let Err(error) = remote.try_log_in(login).await
        {
            tracing::warn!(
                registry = name.registry,
                error = error_chain(&error),
                "pulling without the --registry-login"
            );
        }
        if is_shared {
            self.count_shared_pull(cluster, &remote)?;
        }
        let Contents { id, document, layers } = remote.contents(architecture).await?;
        let layer_key = |layer: &Layer| cache_key([&name.registry, layer.digest.as_str(), &layer.size.to_string()]);
        let layers: Vec<_> = layers.into_iter().map(|layer| (layer_key(&layer), layer)).collect();
        let rootfs_key = cache_key(layers.iter().flat_map(|(key, layer)| [key.as_str(), layer.diff_id.as_str()]));
        let rootfs_file = self.ensure_rootfs(cluster, &mut remote, &rootfs_key, &layers).await?;
        let size = rootfs_file.metadata().context(WRITE_CONTEXT)?.len();
        let image =
            Image { id, repo_digest: Some(repo_digest.clone()), config: document.config, rootfs: rootfs_key, size };
        let tag = name.to_string();
        with_cache(&self.cache, move |cache| {
            cache.insert(tag, image, architecture, layers.into_iter().map(|(key, _)| key).collect())
        })
        .await?;
        Ok(repo_digest)
    }

    /// Resolves a name, and returns whether that took none of the tenant's credentials.
    async fn resolve<'a>(
        &'a self,
        client: Client<'a>,
        name: &'a Reference,
        credentials: &'a [RegistryAuth],
    ) -> Result<(Remote<'a>, bool), Error> {
        let error = match client.resolve(name, credentials).await {
            Ok(remote) => {
                let is_shared = remote.is_anonymous();
                return Ok((remote, is_shared));
            }
            Err(error) => error,
        };
        let is_at_anonymous_limit =
            credentials.is_empty() && matches!(error.without_reason(), Error::Status { status: 429, .. });
        if is_at_anonymous_limit && let Some(login) = self.shared.login(&name.registry) {
            match client.resolve_public(name, login).await {
                Ok(remote) => return Ok((remote, true)),
                Err(error) => tracing::info!(%name, error = error_chain(&error), "cannot use the --registry-login"),
            }
        }
        Err(error)
    }

    /// Counts the download of a public image toward its account's share of the registry's allowance.
    fn count_shared_pull(&self, cluster: &str, remote: &Remote<'_>) -> Result<(), Error> {
        if let (Some(account), Some(allowance)) = ((self.shared.account_of)(cluster), remote.allowance())
            && !self.usage.try_count(account, canonical_host(remote.host()), allowance)
        {
            return Err(Error::ShareUsed { host: remote.host().to_owned() });
        }
        Ok(())
    }

    /// Returns the file system for these layers, pinned against eviction. Builds it if it is not cached.
    async fn ensure_rootfs(
        &self,
        cluster: &str,
        remote: &mut Remote<'_>,
        rootfs_key: &Digest,
        layers: &[(Digest, Layer)],
    ) -> Result<files::LockedFile, Error> {
        let write_lock = self.write_locks.lock(rootfs_key.as_str().to_owned()).await;
        let path = self.cache.rootfs_path(rootfs_key);
        if let Some(file) = blocking(move || files::pin_existing(&path).context(WRITE_CONTEXT)).await? {
            drop(write_lock);
            for (_, layer) in layers {
                remote.check_access(layer).await?;
            }
            return Ok(file);
        }
        let mut blobs = Vec::new();
        for (key, layer) in layers.iter().cloned() {
            let _write_lock = self.write_locks.lock(key.as_str().to_owned()).await;
            let blob = Arc::new(with_cache(&self.cache, move |cache| cache.open_layer(&key)).await?);
            remote.download(&layer, blob.clone()).await?;
            blobs.push((blob, layer.diff_id));
        }
        self.build_rootfs(&self.cache, cluster, rootfs_key, write_lock, blobs).await
    }

    /// Builds a file system from layers with their diff IDs, and returns it pinned against eviction.
    async fn build_rootfs(
        &self,
        cache: &Cache,
        cluster: &str,
        rootfs_key: &Digest,
        write_lock: KeyedGuard<String>,
        blobs: Vec<(Arc<impl BlobFile + 'static>, Digest)>,
    ) -> Result<files::LockedFile, Error> {
        let permits = (
            write_lock,
            self.cluster_build_permits.acquire(cluster.to_owned()).await,
            self.build_permits.clone().acquire_owned().await,
        );
        let path = cache.rootfs_path(rootfs_key);
        let options = self.options.registries.clone();
        with_cache(cache, move |cache| {
            // The build continues if the pull is cancelled, so it owns the permits.
            let _permits = permits;
            let file = files::create_temporary(&path).context(WRITE_CONTEXT)?;
            let output = cache.writer(file.file());
            let mut builder = Builder::new(&output, &options);
            for (blob, diff_id) in blobs {
                builder.add_layer(&mut blob.file(), &diff_id)?;
            }
            builder.finish()?;
            files::commit(file).context(WRITE_CONTEXT)
        })
        .await
    }
}

/// Returns whether the image is in `cache`. If it is, records `name` for it.
async fn add_name_if_cached(
    cache: &Cache,
    name: &Reference,
    repo_digest: &str,
    architecture: Architecture,
) -> Result<bool, Error> {
    let name = name.to_string();
    let repo_digest = repo_digest.to_owned();
    with_cache(cache, move |cache| {
        let Some(cached) = cache.find_reliable(&repo_digest, architecture).context(WRITE_CONTEXT)? else {
            return Ok(false);
        };
        cache.insert(name, cached.image.clone(), architecture, Vec::new()).map(|()| true)
    })
    .await
}

async fn with_cache<T: Send + 'static>(
    cache: &Cache,
    work: impl FnOnce(&Cache) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    let cache = cache.clone();
    blocking(move || work(&cache)).await
}
