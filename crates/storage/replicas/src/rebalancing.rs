//! Decides when a replica may even out the shards after a failure.
//!
//! The nodes of a failed replica have just moved. A second move would add work while the replicas have the least to
//! spare, and would be wasted if the restarted replica failed again.

use std::time::Duration;
use tokio::time::Instant;

/// The time without a failure or an overload that precedes rebalancing.
pub(crate) const CALM_PERIOD: Duration = Duration::from_secs(30);
/// Overload delays rebalancing for at most this long after a failure, because fewer shards may be the only remedy.
const MAX_DELAY: Duration = Duration::from_secs(120);

#[derive(Default)]
pub(crate) struct RebalanceDelay {
    /// `None` if rebalancing is allowed.
    recovery: Option<Recovery>,
}

struct Recovery {
    failed_at: Instant,
    calm_since: Instant,
}

impl RebalanceDelay {
    pub(crate) fn record_failure(&mut self, now: Instant) {
        self.recovery = Some(Recovery { failed_at: now, calm_since: now });
    }

    /// Records the load, and returns whether rebalancing is allowed.
    pub(crate) fn update(&mut self, now: Instant, is_overloaded: bool) -> bool {
        let Some(recovery) = &mut self.recovery else { return true };
        if is_overloaded {
            recovery.calm_since = now;
        }
        let is_over = now >= recovery.calm_since + CALM_PERIOD || now >= recovery.failed_at + MAX_DELAY;
        if is_over {
            self.recovery = None;
        }
        is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_extends_the_delay_after_a_failure_up_to_a_limit() {
        let start = Instant::now();
        for (overloaded_seconds, expected_seconds) in [(0, 30), (20, 50), (1000, 120)] {
            let mut delay = RebalanceDelay::default();
            assert!(delay.update(start, true), "a new replica relieves an overloaded one at once");
            delay.record_failure(start);
            let is_allowed =
                |second: &u64| delay.update(start + Duration::from_secs(*second), *second <= overloaded_seconds);
            assert_eq!((1..1000).find(is_allowed), Some(expected_seconds));
        }
    }
}
