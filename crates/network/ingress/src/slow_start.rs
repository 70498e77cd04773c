//! Releases the requests that waited for a sleeping cluster a few at a time.
//!
//! If they all connected at once, they would overflow the application's listen backlog, and TCP retransmission would
//! delay some of them by minutes.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::timeout;

/// Below the smallest common listen backlog, which is 5.
const SLOTS_PER_CLUSTER: usize = 4;
/// A slot is freed after this time even if its request is still open, so that long requests do not block the queue.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that has waited this long for a slot proceeds without one.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slots of each cluster that is currently releasing requests.
#[derive(Default)]
pub(crate) struct SlowStart(Mutex<BTreeMap<Arc<str>, Weak<Semaphore>>>);

/// Dropping this lets the next request proceed.
pub(crate) struct Slot {
    _release_on_drop: oneshot::Sender<()>,
}

impl SlowStart {
    /// Waits for a slot. Returns `None` after [`QUEUE_TIMEOUT`].
    pub(crate) async fn acquire(self: Arc<Self>, cluster: Arc<str>) -> Option<Slot> {
        let permit = timeout(QUEUE_TIMEOUT, self.semaphore(cluster).acquire_owned()).await.ok()?.ok()?;
        let (sender, released) = oneshot::channel::<()>();
        runtime::spawn(async move {
            let _ = timeout(SLOT_TIMEOUT, released).await;
            drop(permit);
            self.lock().retain(|_, semaphore| semaphore.strong_count() > 0);
        });
        Some(Slot { _release_on_drop: sender })
    }

    fn semaphore(&self, cluster: Arc<str>) -> Arc<Semaphore> {
        let mut by_cluster = self.lock();
        let entry = by_cluster.entry(cluster).or_default();
        let semaphore = entry.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(SLOTS_PER_CLUSTER)));
        *entry = Arc::downgrade(&semaphore);
        semaphore
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Weak<Semaphore>>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_beyond_the_limit_waits_until_a_slot_expires() {
        let (slow_start, started) = (Arc::new(SlowStart::default()), std::time::Instant::now());
        let mut slots = Vec::new();
        for _ in 0..=SLOTS_PER_CLUSTER {
            slots.push(slow_start.clone().acquire("cluster".into()).await.unwrap());
        }
        assert!(started.elapsed() >= SLOT_TIMEOUT);
        drop(slots);
        test_support::eventually("an empty map", || async { slow_start.lock().is_empty().then_some(()).ok_or(()) })
            .await;
    }
}
