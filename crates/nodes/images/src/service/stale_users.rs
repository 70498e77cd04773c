//! Corrects the cached images whose `user` an earlier release may have missed, and which would therefore run as root.
//!
//! The cache lacks an image's configuration, so the host reads it from the registry again. It asks for the digest, since
//! the tag may have moved, and downloads no layer.

use std::time::Duration;

use compute_api::Architecture;
use oci::protocol::Image;
use oci::{DEFAULT_REGISTRY, Error, IoContext, Reference, blocking};
use tokio::time::timeout;

use super::ImageService;

const READ_TIMEOUT: Duration = Duration::from_secs(5);

impl ImageService {
    /// Sets the user of an image that the cluster may use. If the registry is unavailable or needs the Pod's
    /// credentials, the image stays as it is until its next pull, because a Pod that used to start must still start.
    pub(super) async fn correct_user(
        &self,
        cluster: &str,
        image: &mut Image,
        architecture: Architecture,
    ) -> Result<(), Error> {
        let Some(repo_digest) = image.repo_digest.clone() else { return Ok(()) };
        if !image.config.user.is_empty() {
            return Ok(());
        }
        let caches = self.caches(cluster);
        let name = repo_digest.clone();
        if blocking(move || Ok::<_, Error>(caches.iter().any(|cache| cache.is_stale(&name, architecture)))).await? {
            let read = timeout(READ_TIMEOUT, Box::pin(self.read_again(cluster, &repo_digest, architecture))).await;
            if let Ok(Err(error)) = read {
                tracing::warn!(image = repo_digest, %error, "cannot read the user of a cached image again");
            }
        }
        // The image that a sleep has kept has its own copy of the configuration.
        let caches = self.caches(cluster);
        let cached = blocking(move || {
            let found = caches.iter().find_map(|cache| cache.find_reliable(&repo_digest, architecture).transpose());
            found.transpose().context("read the host's image cache")
        });
        if let Some(cached) = cached.await?
            && cached.image.id == image.id
        {
            image.config.user = cached.image.config.user;
        }
        Ok(())
    }

    async fn read_again(&self, cluster: &str, repo_digest: &str, architecture: Architecture) -> Result<String, Error> {
        let name = Reference::parse(repo_digest, DEFAULT_REGISTRY)?;
        match self.account_images(cluster, &name, &[]) {
            Some(images) => self.puller.pull_from_account(cluster, &name, architecture, &images).await,
            None if self.puller.options.direct => Err(Error::NotFound { reference: repo_digest.to_owned() }),
            None => self.puller.pull(cluster, &name, architecture, &[], &drop::<String>).await,
        }
    }
}
