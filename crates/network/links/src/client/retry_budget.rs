//! Delays dials after failures. All clients and protocols of an endpoint share the delay for a peer.
//!
//! A node has one budget for all endpoints of its server, which every failed dial spends: a server that is too slow to
//! refuse looks like one that is down. Other peers are unrelated to each other, and only their own refusals delay them.

use std::collections::HashSet;
use std::time::Duration;

use iroh::EndpointId;
use runtime::{Backoff, BackoffOptions};
use tokio::time::Instant;

/// A refusal is cheap, and an endpoint also refuses while it closes, so the factor is small.
const BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(200), max: Duration::from_secs(60), factor: 1.5, jitter: 1.0 };
/// Consecutive refusals raise a node's maximum delay twice as fast, up to this one. A longer delay would leave the seats
/// of a server empty that has just recovered.
const FAST_BACKOFF_LIMIT: Duration = Duration::from_secs(30);
/// The backoff starts over after this time without a failure. One successful dial does not show that an overload is over.
const HEALTHY_PERIOD: Duration = Duration::from_secs(60);
/// With this many failures, the backoff has reached its maximum.
const MAX_FAILURES: u32 = 15;
/// The time that the next dial may take to be refused too.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Connected,
    Refused,
    TimedOut,
    HandshakeFailed,
}

/// The recent failures of a node's dials to any endpoint of its server.
#[derive(Debug, Default)]
pub(super) struct NodeBudget {
    endpoints: HashSet<EndpointId>,
    failures: u32,
    /// The refusals since the last dial that had another outcome.
    refusals: u32,
    expires_at: Option<Instant>,
}

impl NodeBudget {
    pub(super) fn set_endpoints(&mut self, endpoints: HashSet<EndpointId>) {
        self.endpoints = endpoints;
    }

    /// Returns the delay before the next dial to `peer`, or `None` if this budget does not apply.
    pub(super) fn spend(&mut self, peer: EndpointId, outcome: Outcome, now: Instant) -> Option<Duration> {
        if !self.endpoints.contains(&peer) {
            return None;
        }
        if outcome != Outcome::Refused {
            self.refusals = 0;
        }
        if outcome == Outcome::Connected {
            return None;
        }
        if self.expires_at.is_some_and(|expires_at| now >= expires_at) {
            self.reset();
        }
        let mut delay = Backoff::new(BackoffOptions { initial: self.max_delay(), ..BACKOFF }).next_delay();
        if outcome == Outcome::Refused {
            self.refusals = MAX_FAILURES.min(self.refusals + 1);
        }
        if outcome == Outcome::TimedOut {
            // The dial has already waited, and a server that was down must be found before it taints the node.
            delay /= 2;
        }
        self.failures = MAX_FAILURES.min(self.failures + 1);
        self.expires_at = self.expires_at.max(Some(now + delay + HEALTHY_PERIOD));
        Some(delay)
    }

    fn max_delay(&self) -> Duration {
        let fast_delay = BACKOFF.delay(self.failures + self.refusals, 0.0).min(FAST_BACKOFF_LIMIT);
        BACKOFF.delay(self.failures, 0.0).max(fast_delay)
    }

    fn reset(&mut self) {
        self.failures = 0;
        self.refusals = 0;
    }

    pub(super) fn refund_half(&mut self) {
        self.failures /= 2;
        self.refusals /= 2;
    }

    /// Starts over if `peer` is an endpoint of the server.
    pub(super) fn reset_for(&mut self, peer: EndpointId) {
        if self.endpoints.contains(&peer) {
            self.reset();
        }
    }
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

    /// `node_delay` is the result of [`NodeBudget::spend`].
    pub(super) fn record(&mut self, outcome: Outcome, node_delay: Option<Duration>, now: Instant) {
        self.last_outcome = outcome;
        self.timeouts = if outcome == Outcome::TimedOut { self.timeouts + 1 } else { 0 };
        match (outcome, node_delay) {
            (Outcome::Connected, _) => {}
            (_, Some(delay)) => self.next_dial_at = now + delay,
            (Outcome::Refused, None) => self.next_dial_at = now + self.backoff.next_delay(),
            (Outcome::TimedOut | Outcome::HandshakeFailed, None) => self.next_dial_at = now,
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
            budget.record(outcome, None, now);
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

    fn new_id() -> EndpointId {
        iroh::SecretKey::generate().public()
    }

    #[test]
    fn every_failure_at_one_endpoint_of_the_server_delays_the_retries_at_the_others() {
        let now = Instant::now();
        let owner = new_id();
        let replica = new_id();
        for outcome in [Outcome::Refused, Outcome::TimedOut, Outcome::HandshakeFailed] {
            let mut node = NodeBudget::default();
            node.set_endpoints(HashSet::from([owner, replica]));
            assert!(node.spend(owner, outcome, now).unwrap() <= BACKOFF.initial);
            for _ in 0..MAX_FAILURES {
                node.spend(owner, outcome, now);
            }
            let mut budget = RetryBudget::new(now);
            let mut longest_delay = Duration::ZERO;
            for _ in 0..100 {
                budget.record(outcome, node.spend(replica, outcome, now), now);
                longest_delay = longest_delay.max(budget.next_dial_at - now);
            }
            assert!((BACKOFF.max / 4..=BACKOFF.max).contains(&longest_delay), "{outcome:?}: {longest_delay:?}");
            assert_eq!(node.spend(new_id(), outcome, now), None);

            let later = now + BACKOFF.max + HEALTHY_PERIOD;
            assert!(node.spend(owner, outcome, later).unwrap() <= BACKOFF.initial);
        }
    }

    #[test]
    fn consecutive_refusals_raise_the_delay_faster_than_timeouts() {
        let now = Instant::now();
        let server = new_id();
        let mut node = NodeBudget::default();
        node.set_endpoints(HashSet::from([server]));
        for _ in 0..7 {
            node.spend(server, Outcome::Refused, now);
        }
        assert_eq!(node.max_delay(), FAST_BACKOFF_LIMIT);

        // The replica has died meanwhile.
        assert!(node.spend(server, Outcome::TimedOut, now).unwrap() < Duration::from_secs(2));
    }

    #[test]
    fn a_quick_restart_of_the_server_hardly_delays_a_node() {
        let server = new_id();
        let mut node = NodeBudget::default();
        node.set_endpoints(HashSet::from([server]));
        // The probes of 15 seconds.
        for _ in 0..5 {
            assert!(node.spend(server, Outcome::TimedOut, Instant::now()).unwrap() < Duration::from_secs(1));
        }
    }

    #[test]
    fn another_peer_that_is_down_is_dialed_without_delay() {
        let start = Instant::now();
        let mut budget = RetryBudget::new(start);
        record_all(&mut budget, &[Outcome::TimedOut], 100);
        assert_eq!((budget.next_dial_at, budget.timeouts), (start, 100));
        assert!(!budget.is_refused(start));

        budget.record(Outcome::Refused, None, start);
        assert_eq!(budget.timeouts, 0);
        assert!(budget.is_refused(budget.next_dial_at));
        assert!(!budget.is_refused(budget.next_dial_at + REFUSAL_LIFETIME));
    }
}
