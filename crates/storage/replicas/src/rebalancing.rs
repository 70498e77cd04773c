//! Decides when a replica may even out the shards after a failure.
//!
//! The nodes of a failed replica have just moved. A second move would add work while the replicas have the least to
//! spare, and would be wasted if the restarted replica failed again. A replica with few nodes and no lasting overload
//! can afford that, and does not wait.

use std::time::Duration;
use tokio::time::Instant;

/// The time without a failure or an overload that precedes rebalancing.
pub(crate) const CALM_PERIOD: Duration = Duration::from_secs(30);
/// A replica with this many nodes waits even without an overload, because their reconnects could cause one.
pub(crate) const MANY_NODES: usize = 100;
/// Overload delays rebalancing for at most this long after a failure, because fewer shards may be the only remedy.
const MAX_DELAY: Duration = Duration::from_secs(120);
/// A shorter overload does not count. A process that was frozen appears overloaded for a few seconds.
const MIN_OVERLOAD_TIME: Duration = Duration::from_secs(10);
/// A longer time between two updates means that the store was unavailable or the process was frozen.
const MAX_UPDATE_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct RebalanceDelay {
    /// `None` if there has been no recent failure.
    recovery: Option<Recovery>,
}

struct Recovery {
    failed_at: Instant,
    calm_since: Instant,
    updated_at: Instant,
    /// The total time of overload during this recovery.
    overload_time: Duration,
}

impl RebalanceDelay {
    pub(crate) fn record_failure(&mut self, now: Instant) {
        let overload_time = self.recovery.as_ref().map_or(Duration::ZERO, |recovery| recovery.overload_time);
        self.recovery = Some(Recovery { failed_at: now, calm_since: now, updated_at: now, overload_time });
    }

    /// Records the load, and returns whether rebalancing is allowed.
    pub(crate) fn update(&mut self, now: Instant, is_overloaded: bool, node_count: usize) -> bool {
        let Some(recovery) = &mut self.recovery else { return true };
        let elapsed = now - std::mem::replace(&mut recovery.updated_at, now);
        if is_overloaded {
            recovery.calm_since = now;
            recovery.overload_time += elapsed.min(MAX_UPDATE_INTERVAL);
        }
        if now >= recovery.calm_since + CALM_PERIOD || now >= recovery.failed_at + MAX_DELAY {
            self.recovery = None;
            return true;
        }
        node_count < MANY_NODES && recovery.overload_time < MIN_OVERLOAD_TIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_many_nodes_or_a_lasting_overload_delay_rebalancing_up_to_a_limit() {
        let start = Instant::now();
        for (node_count, overloaded_seconds, last_refused_second) in [
            (0, 0, None),
            (MANY_NODES - 1, 5, None),
            (0, 20, Some(49)),
            (MANY_NODES, 0, Some(29)),
            (MANY_NODES, 1000, Some(119)),
        ] {
            let mut delay = RebalanceDelay::default();
            assert!(delay.update(start, true, node_count), "a new replica relieves an overloaded one at once");
            delay.record_failure(start);
            let mut last_refusal = None;
            for second in 1..1000 {
                if !delay.update(start + Duration::from_secs(second), second <= overloaded_seconds, node_count) {
                    last_refusal = Some(second);
                }
            }
            assert_eq!(last_refusal, last_refused_second, "{node_count} nodes, {overloaded_seconds} s of overload");
        }
    }
}
