//! Spreads the reconnects of nodes over time.
//!
//! A node that moves needs several handshakes and lists. If all nodes of a failed replica moved at once, the other
//! replicas would drop the packets of their own nodes, and could lose their leases.

use runtime::{Rate, TokenBucket};
use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

/// The time between two nodes on a host with one CPU.
const INTERVAL_PER_CPU: Duration = Duration::from_millis(150);
/// This many nodes move without a delay.
const BURST: u32 = 10;

pub(super) struct Pacer {
    interval: Duration,
    bucket: Mutex<TokenBucket>,
}

impl Pacer {
    pub(super) fn new(cpus: NonZeroUsize) -> Self {
        let interval = INTERVAL_PER_CPU / u32::try_from(cpus.get()).unwrap_or(u32::MAX);
        Self { interval, bucket: Mutex::new(TokenBucket::new(Instant::now().into_std())) }
    }

    /// Waits until one more node may move. Callers proceed in order, and a cancelled one does not delay the others.
    pub(super) async fn wait(&self) {
        let rate = Rate::new(self.interval, BURST);
        let mut bucket = self.bucket.lock().await;
        loop {
            let has_token = bucket.try_take(rate, 1, Instant::now().into_std());
            if has_token {
                return;
            }
            sleep(self.interval).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn the_nodes_after_the_burst_move_one_at_a_time() {
        let pacer = Pacer::new(NonZeroUsize::new(3).unwrap());
        let started_at = Instant::now();
        let delays = join_all((0..BURST + 3).map(|_| async {
            pacer.wait().await;
            started_at.elapsed().as_millis()
        }));
        assert_eq!(delays.await[BURST as usize - 1..], [0, 50, 100, 150]);
    }
}
