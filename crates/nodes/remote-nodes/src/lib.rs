//! Detects the nodes from the market or a cloud that do not join, or have become unreachable.
//!
//! A node's heartbeat is the renewal of its Lease, or an update of its Ready condition. Silence is measured with the
//! local monotonic clock and is not stored, so neither a node's clock nor the server's own downtime counts. Nor does
//! the time during which the server has no link relay or no lease, is overloaded, or hears from
//! [few of its nodes](controller_runtime::node_silence).

use controller_runtime::node_silence::{Arrival, Survey};
use controller_runtime::{Informers, ObjectKey, Store};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
use runtime::load::{self, Load};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const LEASE_NAMESPACE: &str = "kube-node-lease";
/// An outage can begin one heartbeat interval after the last heartbeat, and the node then needs time to reconnect.
const RECONNECT_ALLOWANCE: Duration = Duration::from_secs(25);
/// The maximum delay between a node's attempts to reconnect to its link relay. The delay grows during an outage.
const MAX_RELAY_BACKOFF: Duration = Duration::from_secs(35);
/// Nodes are checked every second. A longer gap means that this process was paused, and could not receive heartbeats.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The times in a node's Lease and Ready condition.
type Heartbeat = [Option<Timestamp>; 2];

/// The timeout that applies to a node: the join timeout, or the grace period for its heartbeats.
#[derive(Clone, Copy, Debug)]
pub enum Deadline {
    /// It has not joined yet.
    Join {
        /// The start of its VM, if that has been confirmed.
        started_at: Option<Timestamp>,
        /// The join timeout, counted from `started_at`.
        timeout: Duration,
    },
    /// It has joined.
    Heartbeat {
        /// The time for which the node may be unreachable.
        grace_period: Duration,
    },
}

/// Follows the heartbeats of remote nodes.
pub struct Heartbeats {
    nodes: Store<Node>,
    leases: Store<Lease>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    silences: BTreeMap<ObjectKey, Silence>,
    /// The last heartbeat of each node that has joined.
    arrivals: BTreeMap<ObjectKey, Arrival>,
    survey: Survey,
}

/// The input of one check of a node.
struct Observation<'a> {
    heartbeat: Heartbeat,
    lease: Option<&'a Lease>,
    has_joined: bool,
    is_reachable: bool,
    now: Instant,
    load: Load,
}

impl State {
    /// Updates and returns the node's silence, or returns `None` while a fault on this side excuses it.
    fn observe(&mut self, key: ObjectKey, observation: &Observation<'_>) -> Option<Silence> {
        let Observation { heartbeat, lease, has_joined, is_reachable, now, load } = *observation;
        let first = Silence { lost_time: load.lost_time, ..Silence::new(heartbeat, now) };
        let silence = self.silences.entry(key.clone()).or_insert(first);
        silence.excuse_lost_time(load.lost_time, now);
        let mut is_excusable = true;
        if has_joined {
            let latest = Arrival::new(lease, now, load);
            let arrival = self.arrivals.entry(key).or_insert(latest);
            if heartbeat != silence.heartbeat {
                *arrival = latest;
            }
            silence.extra_grace = arrival.extra_grace();
            is_excusable = arrival.is_recent(now, load);
        }
        let nodes = self.arrivals.iter().map(|(key, arrival)| (&*key.cluster, *arrival));
        let is_in_mass_silence = is_excusable && self.survey.detect(nodes, now, load);
        let is_counted = is_reachable && !load.is_overloaded() && !is_in_mass_silence;
        silence.update(heartbeat, now, is_counted);
        is_counted.then_some(*silence)
    }
}

impl Heartbeats {
    /// The caller starts the informers afterwards.
    pub fn new(informers: &Informers) -> Self {
        Self { nodes: informers.of().store().clone(), leases: informers.of().store().clone(), state: Mutex::default() }
    }

    /// Returns what the node has failed to do, as in "did not join the cluster within 10m". Must be called periodically.
    /// `is_reachable` is false while an outage on this side keeps nodes from connecting.
    pub fn check(&self, cluster: &str, node: &str, deadline: Deadline, is_reachable: bool) -> Option<String> {
        let has_joined = matches!(deadline, Deadline::Heartbeat { .. });
        let silence = self.observe(cluster, node, has_joined, is_reachable)?;
        let (problem, timeout) = match deadline {
            Deadline::Heartbeat { grace_period } if silence.exceeds(grace_period) => {
                ("has been unreachable for more than", grace_period)
            }
            Deadline::Join { started_at: Some(time), timeout }
                if time + timeout + silence.excused < Timestamp::now() =>
            {
                ("did not join the cluster within", timeout)
            }
            _ => return None,
        };
        Some(format!("{problem} {:#}", SignedDuration::try_from(timeout).ok()?))
    }

    fn observe(&self, cluster: &str, node: &str, has_joined: bool, is_reachable: bool) -> Option<Silence> {
        let key = ObjectKey::new(cluster, "", node);
        let cached_lease = self.leases.get(&ObjectKey::new(cluster, LEASE_NAMESPACE, node));
        let lease = cached_lease.as_deref();
        let heartbeat = [
            lease.and_then(|lease| Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)),
            self.nodes.get(&key).and_then(|node| status_heartbeat(&node)),
        ];
        let observation =
            Observation { heartbeat, lease, has_joined, is_reachable, now: Instant::now(), load: load::current() };
        self.state.lock().observe(key, &observation)
    }

    /// Gives the node more time, after an outage on this side that lasted for an unknown time.
    pub fn excuse(&self, cluster: &str, node: &str) {
        if let Some(silence) = self.state.lock().silences.get_mut(&ObjectKey::new(cluster, "", node)) {
            silence.duration = Duration::ZERO;
            silence.excused += RECONNECT_ALLOWANCE + MAX_RELAY_BACKOFF;
        }
    }

    /// Returns the cached Node.
    pub fn node(&self, cluster: &str, node: &str) -> Option<std::sync::Arc<Node>> {
        self.nodes.get(&ObjectKey::new(cluster, "", node))
    }

    /// Whether the cached Node is Ready.
    pub fn is_ready(&self, cluster: &str, node: &str) -> bool {
        let Some(node) = self.node(cluster, node) else { return false };
        let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
        conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    }

    /// Forgets the nodes of all other logical clusters.
    pub fn retain_clusters(&self, clusters: &BTreeSet<String>) {
        let mut state = self.state.lock();
        state.silences.retain(|key, _| clusters.contains(&*key.cluster));
        state.arrivals.retain(|key, _| clusters.contains(&*key.cluster));
    }

    /// Forgets a node that is released.
    pub fn remove(&self, cluster: &str, node: &str) {
        let key = ObjectKey::new(cluster, "", node);
        let mut state = self.state.lock();
        state.silences.remove(&key);
        state.arrivals.remove(&key);
    }
}

fn status_heartbeat(node: &Node) -> Option<Timestamp> {
    let ready = node.status.as_ref()?.conditions.iter().flatten().find(|condition| condition.type_ == "Ready")?;
    Some(ready.last_heartbeat_time.as_ref()?.0)
}

/// The time for which a node's heartbeat has not changed.
#[derive(Clone, Copy)]
struct Silence {
    heartbeat: Heartbeat,
    checked_at: Instant,
    duration: Duration,
    /// The total length of the outages on this side.
    excused: Duration,
    /// See [`Arrival::extra_grace`].
    extra_grace: Duration,
    /// The part of [`Load::lost_time`] that precedes the first check, or has been excused.
    lost_time: Duration,
}

impl Silence {
    fn new(heartbeat: Heartbeat, now: Instant) -> Self {
        Self {
            heartbeat,
            checked_at: now,
            duration: Duration::ZERO,
            excused: Duration::ZERO,
            extra_grace: Duration::ZERO,
            lost_time: Duration::ZERO,
        }
    }

    /// Excuses the time that this process has lost since the last check. It includes the pause of a replica, which
    /// refuses heartbeats without being overloaded. What exceeds the time since that check is left for the next one.
    fn excuse_lost_time(&mut self, lost_time: Duration, now: Instant) {
        let elapsed = now.saturating_duration_since(self.checked_at);
        let lost = lost_time.saturating_sub(self.lost_time).min(elapsed);
        self.lost_time += lost;
        self.checked_at += lost;
        self.excused += lost;
    }

    /// Returns whether the node has been unreachable for longer than `grace_period`.
    fn exceeds(&self, grace_period: Duration) -> bool {
        let relay_backoff = (grace_period + self.excused).min(MAX_RELAY_BACKOFF);
        self.duration > grace_period + self.extra_grace + RECONNECT_ALLOWANCE + relay_backoff
    }

    fn update(&mut self, heartbeat: Heartbeat, now: Instant, is_reachable: bool) -> Duration {
        let elapsed = now.duration_since(self.checked_at);
        let counted = if is_reachable { elapsed.min(MAX_CHECK_INTERVAL) } else { Duration::ZERO };
        self.excused += elapsed - counted;
        if heartbeat == self.heartbeat {
            self.duration += counted;
        } else {
            self.duration = Duration::ZERO;
        }
        (self.heartbeat, self.checked_at) = (heartbeat, now);
        self.duration
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_excludes_pauses_of_the_server_and_ends_at_any_new_heartbeat() {
        let (start, heartbeat) = (Instant::now(), [Some(Timestamp::MAX), None]);
        let mut silence = Silence::new(heartbeat, start);
        let mut check =
            |heartbeat, second| silence.update(heartbeat, start + Duration::from_secs(second), true).as_secs();
        assert_eq!([check(heartbeat, 1), check(heartbeat, 3), check(heartbeat, 3600)], [1, 3, 13]);
        assert_eq!(check([Some(Timestamp::UNIX_EPOCH), None], 3601), 0, "the node's clock may go backwards");
    }

    #[test]
    fn an_outage_of_the_link_relay_does_not_count() {
        let (start, heartbeat) = (Instant::now(), [None, None]);
        let mut silence = Silence::new(heartbeat, start);
        for second in 1..=600 {
            let has_relay = !(11..=590).contains(&second);
            silence.update(heartbeat, start + Duration::from_secs(second), has_relay);
        }
        assert_eq!((silence.duration.as_secs(), silence.excused.as_secs()), (20, 580));
        assert!(!silence.exceeds(Duration::from_secs(120)));
    }

    #[test]
    fn a_pause_of_the_server_extends_the_join_timeout() {
        let start = Instant::now();
        let mut silence = Silence::new([None, None], start);
        silence.update([None, None], start + Duration::from_secs(3600), true);
        assert_eq!(silence.excused.as_secs(), 3590);
    }

    /// Returns the second at which the first node is given up, if none sends a heartbeat. Each has its own account.
    fn first_loss(nodes: usize, load_at: impl Fn(u64) -> Load) -> Option<u64> {
        let start = Instant::now();
        let mut state = State::default();
        for second in 0..2000 {
            let observation = Observation {
                heartbeat: [None, None],
                lease: None,
                has_joined: true,
                is_reachable: true,
                now: start + Duration::from_secs(second),
                load: load_at(second),
            };
            for node in 0..nodes {
                let silence = state.observe(ObjectKey::new(format!("web-{node:016x}"), "", "node"), &observation);
                if silence.is_some_and(|silence| silence.exceeds(Duration::from_secs(120))) {
                    return Some(second);
                }
            }
        }
        None
    }

    #[test]
    fn an_overload_or_a_mass_silence_delays_the_loss_of_a_node() {
        let idle = |_: u64| Load::default();
        let overloaded =
            |second: u64| Load { queue_delay: Duration::from_secs(u64::from(second < 600)), ..Load::default() };
        assert_eq!(first_loss(2, idle), Some(181));
        assert_eq!(first_loss(2, overloaded), Some(780));
        // The mass silence begins at second 20, and excuses the nodes until second 900.
        assert_eq!(first_loss(3, idle), Some(1061));
    }

    #[test]
    fn the_pause_of_a_replica_delays_the_loss_of_a_node() {
        // The process had lost 10 s before the first check, and pauses from second 10 to second 130.
        let paused = |second: u64| Load { lost_time: Duration::from_secs(second.clamp(10, 130)), ..Load::default() };
        assert_eq!(first_loss(2, paused), Some(301));
    }
}
