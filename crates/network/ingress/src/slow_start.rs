//! Releases the requests that waited for a sleeping cluster a few at a time.
//!
//! If they all connected at once, they would overflow the application's listen backlog, and TCP retransmission would
//! delay some of them by minutes.

use runtime::KeyedSemaphore;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Below the smallest common listen backlog, which is 5.
const SLOTS_PER_CLUSTER: usize = 4;
/// A slot is freed after this time even if its request is still open, so that long requests do not block the queue.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// A request that has waited this long for a slot proceeds without one.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The slots of each cluster that is currently releasing requests.
pub(crate) struct SlowStart(KeyedSemaphore<Arc<str>>);

impl Default for SlowStart {
    fn default() -> Self {
        Self(KeyedSemaphore::new(SLOTS_PER_CLUSTER))
    }
}

/// Dropping this lets the next request proceed.
pub(crate) struct Slot {
    _release_on_drop: oneshot::Sender<()>,
}

impl SlowStart {
    /// Waits for a slot. Returns `None` after [`QUEUE_TIMEOUT`].
    pub(crate) async fn acquire(&self, cluster: Arc<str>) -> Option<Slot> {
        let permit = timeout(QUEUE_TIMEOUT, self.0.acquire(cluster)).await.ok()?;
        let (sender, released) = oneshot::channel::<()>();
        runtime::spawn(async move {
            let _ = timeout(SLOT_TIMEOUT, released).await;
            drop(permit);
        });
        Some(Slot { _release_on_drop: sender })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_beyond_the_limit_waits_until_a_slot_expires() {
        let (slow_start, started) = (SlowStart::default(), std::time::Instant::now());
        let mut slots = Vec::new();
        for _ in 0..=SLOTS_PER_CLUSTER {
            slots.push(slow_start.acquire("cluster".into()).await.unwrap());
        }
        assert!(started.elapsed() >= SLOT_TIMEOUT);
        drop(slots);
        test_support::eventually("an empty map", || async { slow_start.0.is_empty().then_some(()).ok_or(()) }).await;
    }
}
