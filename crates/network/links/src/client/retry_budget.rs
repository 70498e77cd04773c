//! Delays the dials to a peer that refuses connections. All clients and protocols of an endpoint share the delay.
//!
//! A dial that times out causes no delay: it has already waited, and a peer that is down must be found promptly when it
//! returns. An overloaded peer refuses.

use std::time::Duration;

use runtime::{Backoff, BackoffOptions};
use tokio::time::Instant;

/// A refusal is cheap, and an endpoint also refuses while it closes, so the factor is small.
const BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(200), max: Duration::from_secs(60), factor: 1.5, jitter: 1.0 };
/// The backoff starts over after this time without a failure. One successful dial does not show that an overload is over.
const HEALTHY_PERIOD: Duration = Duration::from_secs(60);
/// The time that the next dial may take to be refused too.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Connected,
    Refused,
    TimedOut,
}

/// The recent dials to one peer.
#[derive(Debug)]
pub(super) struct RetryBudget {
    backoff: Backoff,
    pub(super) next_dial_at: Instant,
    last_outcome: Outcome,
    /// The dials that have timed out since the peer last responded to one.
    pub(super) timeouts: usize,
}

impl RetryBudget {
    pub(super) fn new(now: Instant) -> Self {
        Self { backoff: Backoff::new(BACKOFF), next_dial_at: now, last_outcome: Outcome::Connected, timeouts: 0 }
    }

    pub(super) fn record(&mut self, outcome: Outcome, now: Instant) {
        self.last_outcome = outcome;
        self.timeouts = if outcome == Outcome::TimedOut { self.timeouts + 1 } else { 0 };
        match outcome {
            Outcome::Connected => {}
            Outcome::Refused => self.next_dial_at = now + self.backoff.next_delay(),
            Outcome::TimedOut => self.next_dial_at = now,
        }
    }

    pub(super) fn is_expired(&self, now: Instant) -> bool {
        now >= self.next_dial_at + HEALTHY_PERIOD
    }

    /// Whether the peer is known to be running, and wants this endpoint to wait.
    pub(super) fn is_refused(&self, now: Instant) -> bool {
        self.last_outcome == Outcome::Refused && now < self.next_dial_at + REFUSAL_LIFETIME
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dials as often as the budget allows.
    fn record_all(budget: &mut RetryBudget, outcomes: &[Outcome], rounds: usize) {
        for outcome in outcomes.repeat(rounds) {
            let now = budget.next_dial_at;
            budget.record(outcome, now);
            assert!(budget.next_dial_at - now <= BACKOFF.max);
        }
    }

    #[test]
    fn a_successful_dial_does_not_reset_the_backoff() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        record_all(&mut budget, &[Outcome::Refused, Outcome::Connected], 100);
        assert!(budget.next_dial_at - start > Duration::from_secs(1000));
        assert!(!budget.is_expired(budget.next_dial_at + HEALTHY_PERIOD / 2));
        assert!(budget.is_expired(budget.next_dial_at + HEALTHY_PERIOD));
    }

    #[test]
    fn a_peer_that_is_down_is_dialed_without_delay() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        record_all(&mut budget, &[Outcome::TimedOut], 100);
        assert_eq!((budget.next_dial_at, budget.timeouts), (start, 100));
        assert!(!budget.is_refused(start));

        budget.record(Outcome::Refused, start);
        assert_eq!(budget.timeouts, 0);
        assert!(budget.is_refused(budget.next_dial_at));
        assert!(!budget.is_refused(budget.next_dial_at + REFUSAL_LIFETIME));
    }
}
