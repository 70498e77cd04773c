//! Spreads the reconnects of nodes over time.
//!
//! A node that moves needs several handshakes and lists. If all nodes of a failed replica moved at once, the other
//! replicas would drop the packets of their own nodes, and could lose their leases.

use std::num::NonZeroUsize;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// The time between two nodes on an idle host with one CPU.
const INTERVAL_PER_CPU: Duration = Duration::from_millis(120);
/// The timers of an idle process are up to this late.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Any further lag of a timer shows that the process lacks CPU time, and delays the next node by this multiple.
const LAG_FACTOR: u32 = 20;
const MAX_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Pacer {
    idle_interval: Duration,
    next_move_at: Mutex<Instant>,
}

impl Pacer {
    pub(super) fn new(cpus: NonZeroUsize) -> Self {
        let idle_interval = INTERVAL_PER_CPU / u32::try_from(cpus.get()).unwrap_or(u32::MAX);
        Self { idle_interval, next_move_at: Mutex::new(Instant::now()) }
    }

    /// Waits until one more node may move. Callers proceed in order, and a cancelled one does not delay the others.
    pub(super) async fn wait(&self) {
        let mut next_move_at = self.next_move_at.lock().await;
        let due_at = Instant::now().max(*next_move_at);
        sleep_until(due_at).await;
        *next_move_at = Instant::now() + self.interval(due_at.elapsed());
    }

    fn interval(&self, lag: Duration) -> Duration {
        let overload_delay = lag.saturating_sub(TIMER_RESOLUTION) * LAG_FACTOR;
        MAX_INTERVAL.min(self.idle_interval + overload_delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;

    #[tokio::test(start_paused = true)]
    async fn nodes_move_one_at_a_time() {
        let pacer = Pacer::new(NonZeroUsize::new(3).unwrap());
        let started_at = Instant::now();
        let delays = join_all((0..4).map(|_| async {
            pacer.wait().await;
            started_at.elapsed().as_millis()
        }));
        assert_eq!(delays.await, [0, 40, 80, 120]);
    }

    #[test]
    fn a_late_timer_delays_the_next_node() {
        let pacer = Pacer::new(NonZeroUsize::MIN);
        let intervals = [1, 11, 5000].map(|lag| pacer.interval(Duration::from_millis(lag)).as_millis());
        assert_eq!(intervals, [120, 320, 1000]);
    }
}
