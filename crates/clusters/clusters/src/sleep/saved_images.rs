//! Keeps the images of a suspended cluster, for the case that its saved nodes are discarded.
//!
//! The saved nodes have their images, so a failure does not end the sleep.

use compute_api::image_keeper::{ImageKeeper, KeepError, RunningImage};
use controller_runtime::ObjectKey;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::timeout;

const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// A wake cannot begin during a retry. The copies continue after this timeout.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// Tracks the suspended clusters whose images are still being copied.
#[derive(Default)]
pub(super) struct SavedImages {
    unfinished: Mutex<BTreeSet<ObjectKey>>,
}

impl SavedImages {
    pub(super) fn is_unfinished(&self, key: &ObjectKey) -> bool {
        self.unfinished.lock().contains(key)
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        self.unfinished.lock().remove(key);
    }

    /// Returns when to call it again, if the copies have not finished.
    pub(super) async fn keep(
        &self,
        image_keeper: &dyn ImageKeeper,
        key: &ObjectKey,
        logical_cluster: &str,
        mut images: Vec<RunningImage>,
    ) -> Option<Duration> {
        // An image that only a node has must not prevent the record of the others, or of its own digest.
        for image in &mut images {
            image.may_pull_on_wake = true;
            image.missing_secret = None;
        }
        let attempt = image_keeper.keep(logical_cluster, images);
        let result = if self.is_unfinished(key) {
            timeout(RETRY_TIMEOUT, attempt).await.unwrap_or(Err(KeepError::Copying))
        } else {
            attempt.await
        };
        if matches!(result, Err(KeepError::Copying)) {
            self.unfinished.lock().insert(key.clone());
            return Some(RETRY_INTERVAL);
        }
        if let Err(error) = result {
            tracing::info!(cluster = logical_cluster, %error, "cannot keep the images of a suspended cluster");
        }
        self.forget(key);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use async_trait::async_trait;
    use tokio::time::{Instant, sleep_until};

    /// Waits up to 20 s for a copy in each call, as the image service does.
    struct SlowKeeper {
        copied_at: Instant,
        kept: Mutex<Vec<RunningImage>>,
    }

    #[async_trait]
    impl ImageKeeper for SlowKeeper {
        async fn find_on_host(&self, _: &str, _: BTreeSet<String>) -> std::io::Result<BTreeSet<String>> {
            Ok(BTreeSet::new())
        }

        async fn keep(&self, _: &str, images: Vec<RunningImage>) -> Result<(), KeepError> {
            timeout(Duration::from_secs(20), sleep_until(self.copied_at)).await.map_err(|_| KeepError::Copying)?;
            *self.kept.lock() = images;
            Ok(())
        }

        async fn release(&self, _: &str, _: BTreeSet<String>) -> std::io::Result<bool> {
            Ok(false)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_copy_is_retried_without_delaying_a_wake() {
        let keeper = SlowKeeper { copied_at: Instant::now() + Duration::from_secs(60), kept: Mutex::default() };
        let saved = SavedImages::default();
        let key = ObjectKey::new("account", "", "shop");
        let image = RunningImage { missing_secret: Some("login".to_owned()), ..RunningImage::default() };
        assert_eq!(saved.keep(&keeper, &key, "shop", vec![image.clone()]).await, Some(RETRY_INTERVAL));
        assert!(saved.is_unfinished(&key));

        let retried_at = Instant::now();
        assert_eq!(saved.keep(&keeper, &key, "shop", vec![image.clone()]).await, Some(RETRY_INTERVAL));
        assert!(retried_at.elapsed() < 2 * RETRY_TIMEOUT);

        sleep_until(keeper.copied_at).await;
        assert_eq!(saved.keep(&keeper, &key, "shop", vec![image]).await, None);
        assert!(!saved.is_unfinished(&key));
        assert_eq!(*keeper.kept.lock(), [RunningImage { may_pull_on_wake: true, ..RunningImage::default() }]);
    }
}
