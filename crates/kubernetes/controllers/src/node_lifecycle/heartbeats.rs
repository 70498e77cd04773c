//! Follows the heartbeats of all nodes, and measures the silence that counts against each.
//!
//! It uses the local monotonic clock, so that clock skew or a controller restart does not look like a missed heartbeat.

use controller_runtime::ObjectKey;
use controller_runtime::node_silence::{Arrival, Survey};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use runtime::Shrink;
use runtime::load::Load;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The times in a node's Lease and Ready condition.
type Heartbeat = [Option<jiff::Timestamp>; 2];

/// The silence that counts against a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Silence {
    pub(super) duration: Duration,
    /// The time to add to the node's grace period.
    pub(super) extra_grace: Duration,
    /// Whether an overload or a mass silence excuses the node now. No event announces the end of either.
    pub(super) is_excused: bool,
}

#[derive(Default)]
pub(super) struct Heartbeats {
    /// One entry per existing node.
    nodes: HashMap<ObjectKey, (Heartbeat, Arrival)>,
    survey: Survey,
    /// The last time at which a mass silence was observed. All grace periods begin again then.
    mass_silence_at: Option<Instant>,
}

impl Heartbeats {
    /// Records the node's heartbeat if it is new, and returns its silence.
    pub(super) fn observe(
        &mut self,
        key: &ObjectKey,
        node: &Node,
        lease: Option<&Lease>,
        now: Instant,
        load: Load,
    ) -> Silence {
        let heartbeat = heartbeat_of(node, lease);
        let latest = (heartbeat, Arrival::new(lease, now, load));
        let last = self.nodes.entry(key.clone()).or_insert(latest);
        if last.0 != heartbeat {
            *last = latest;
        }
        let arrival = last.1;

        let mut duration = arrival.silence(now, load);
        let mut is_excused = load.is_overloaded() && !duration.is_zero();
        if arrival.is_late(now, load) && arrival.is_recent(now, load) {
            let nodes = self.nodes.iter().map(|(key, (_, arrival))| (&*key.cluster, *arrival));
            if self.survey.detect(nodes, now, load) {
                self.mass_silence_at = Some(now);
                is_excused = true;
            }
            if let Some(time) = self.mass_silence_at {
                duration = duration.min(now.saturating_duration_since(time));
            }
        }
        if is_excused {
            duration = Duration::ZERO;
        }
        Silence { duration, extra_grace: arrival.extra_grace(), is_excused }
    }

    /// Forgets a node. Returns whether it was known.
    pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
        let existed = self.nodes.remove(key).is_some();
        self.nodes.shrink_if_sparse();
        existed
    }
}

fn heartbeat_of(node: &Node, lease: Option<&Lease>) -> Heartbeat {
    let renew_time = lease.and_then(|lease| Some(lease.spec.as_ref()?.renew_time.as_ref()?.0));
    let conditions = node.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let ready = conditions.iter().find(|condition| condition.type_ == "Ready");
    [renew_time, ready.and_then(|ready| ready.last_heartbeat_time.as_ref()).map(|time| time.0)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Each node belongs to an account of its own.
    struct Fixture {
        heartbeats: Heartbeats,
        start: Instant,
        load: Load,
    }

    impl Fixture {
        fn with_nodes(count: usize) -> Self {
            let mut fixture = Self { heartbeats: Heartbeats::default(), start: Instant::now(), load: Load::default() };
            for node in 0..count {
                fixture.silence(node, 0, 0);
            }
            fixture
        }

        /// Returns the seconds that count at `second` against a node whose Lease was renewed at `renewed_at`.
        fn silence(&mut self, node: usize, renewed_at: i64, second: u64) -> u64 {
            let key = ObjectKey::new(format!("web-{node:016x}"), "", "node");
            let renew_time = format!("{:.6}", jiff::Timestamp::from_second(renewed_at).unwrap());
            let lease = json!({"metadata": {}, "spec": {"renewTime": renew_time}});
            let lease: Lease = test_support::from_value(lease).unwrap();
            let now = self.start + Duration::from_secs(second);
            self.heartbeats.observe(&key, &Node::default(), Some(&lease), now, self.load).duration.as_secs()
        }
    }

    #[test]
    fn a_pause_of_the_server_does_not_count() {
        let mut fixture = Fixture::with_nodes(1);
        fixture.load.lost_time = Duration::from_secs(120);
        assert_eq!(fixture.silence(0, 0, 130), 0);
        assert_eq!(fixture.silence(0, 0, 190), 40);
    }

    #[test]
    fn nothing_counts_during_an_overload() {
        let mut fixture = Fixture::with_nodes(1);
        fixture.load.queue_delay = Duration::from_secs(1);
        assert_eq!(fixture.silence(0, 0, 60), 0);
        fixture.load.queue_delay = Duration::ZERO;
        assert_eq!(fixture.silence(0, 0, 61), 61);
    }

    #[test]
    fn two_silent_nodes_are_not_excused() {
        assert_eq!(Fixture::with_nodes(2).silence(0, 0, 40), 40);
    }

    #[test]
    fn the_grace_period_begins_again_after_a_mass_silence() {
        let mut fixture = Fixture::with_nodes(4);
        assert_eq!([fixture.silence(0, 0, 40), fixture.silence(0, 0, 300)], [0, 0]);
        for second in [301, 339] {
            for node in 1..4 {
                fixture.silence(node, i64::try_from(second).unwrap(), second);
            }
        }
        assert_eq!(fixture.silence(0, 0, 340), 40);
    }

    #[test]
    fn a_mass_silence_excuses_a_node_for_a_limited_time() {
        let mut fixture = Fixture::with_nodes(4);
        assert_eq!([fixture.silence(0, 0, 899), fixture.silence(0, 0, 900)], [0, 900]);
    }
}
