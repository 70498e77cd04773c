//! Caches the disk usage of directories, because walking a large one takes longer than a scraper waits.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A directory is measured again when its size is requested after this time.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// How long a request waits for measurements. They then continue in the background.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time after which a size is evicted.
const MAX_AGE: Duration = Duration::from_secs(600);

/// The latest size of each directory. Clones share state.
#[derive(Clone, Default)]
pub(super) struct TreeSizes {
    sizes: Arc<Mutex<HashMap<PathBuf, (Instant, u64)>>>,
    /// Held by the one thread that walks directories.
    walker: Arc<tokio::sync::Mutex<()>>,
}

impl TreeSizes {
    /// Returns the size in bytes of each directory that has been measured.
    pub(super) async fn get(&self, paths: Vec<PathBuf>) -> HashMap<PathBuf, u64> {
        let outdated: Vec<_> = paths.iter().filter(|path| self.is_outdated(path)).cloned().collect();
        if !outdated.is_empty() {
            let _ = tokio::time::timeout(WAIT_TIMEOUT, self.clone().measure(outdated)).await;
        }
        let mut sizes = self.sizes.lock();
        sizes.retain(|_, (measured_at, _)| measured_at.elapsed() < MAX_AGE);
        paths.into_iter().filter_map(|path| sizes.get(&path).map(|(_, bytes)| (path, *bytes))).collect()
    }

    fn is_outdated(&self, path: &std::path::Path) -> bool {
        self.sizes.lock().get(path).is_none_or(|(measured_at, _)| measured_at.elapsed() >= REFRESH_INTERVAL)
    }

    async fn measure(self, paths: Vec<PathBuf>) {
        let guard = self.walker.clone().lock_owned().await;
        let walk = move || {
            let _guard = guard;
            for path in paths.into_iter().filter(|path| self.is_outdated(path)) {
                if let Ok(bytes) = os_linux::tree::size(&path) {
                    self.sizes.lock().insert(path, (Instant::now(), bytes));
                }
            }
        };
        let _ = runtime::spawn_blocking(walk).await;
    }
}
