//! Detects the nodes from the market or a cloud that do not join, or have become unreachable.
//!
//! A node's heartbeat is the renewal of its Lease, or an update of its Ready condition. Silence is measured with the
//! local monotonic clock and is not stored, so neither a node's clock nor the server's own downtime counts. Nor does
//! the time during which the server has no link relay.

use controller_runtime::{Informers, ObjectKey, Store};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use parking_lot::Mutex;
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
#[non_exhaustive]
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
    silences: Mutex<BTreeMap<ObjectKey, Silence>>,
}

impl Heartbeats {
    /// The caller starts the informers afterwards.
    pub fn new(informers: &Informers) -> Self {
        Self {
            nodes: informers.of().store().clone(),
            leases: informers.of().store().clone(),
            silences: Mutex::default(),
        }
    }

    /// Returns what the node has failed to do, as in "did not join the cluster within 10m". Must be called periodically.
    /// `is_reachable` is false while an outage on this side keeps nodes from connecting.
    pub fn check(&self, cluster: &str, node: &str, deadline: Deadline, is_reachable: bool) -> Option<String> {
        let silence = self.observe(cluster, node, is_reachable);
        if !is_reachable {
            return None;
        }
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

    /// Updates and returns the node's silence.
    fn observe(&self, cluster: &str, node: &str, is_reachable: bool) -> Silence {
        let key = ObjectKey::new(cluster, "", node);
        let now = Instant::now();
        let lease = self.leases.get(&ObjectKey::new(cluster, LEASE_NAMESPACE, node));
        let heartbeat = [
            lease.and_then(|lease| Some(lease.spec.as_ref()?.renew_time.as_ref()?.0)),
            self.nodes.get(&key).and_then(|node| status_heartbeat(&node)),
        ];
        let mut silences = self.silences.lock();
        let silence = silences.entry(key).or_insert(Silence::new(heartbeat, now));
        silence.update(heartbeat, now, is_reachable);
        *silence
    }

    /// Gives the node more time, after an outage on this side that lasted for an unknown time.
    pub fn excuse(&self, cluster: &str, node: &str) {
        if let Some(silence) = self.silences.lock().get_mut(&ObjectKey::new(cluster, "", node)) {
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
        self.silences.lock().retain(|key, _| clusters.contains(&*key.cluster));
    }

    /// Forgets a node that is released.
    pub fn remove(&self, cluster: &str, node: &str) {
        self.silences.lock().remove(&ObjectKey::new(cluster, "", node));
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
}

impl Silence {
    fn new(heartbeat: Heartbeat, now: Instant) -> Self {
        Self { heartbeat, checked_at: now, duration: Duration::ZERO, excused: Duration::ZERO }
    }

    /// Returns whether the node has been unreachable for longer than `grace_period`.
    fn exceeds(&self, grace_period: Duration) -> bool {
        let relay_backoff = (grace_period + self.excused).min(MAX_RELAY_BACKOFF);
        self.duration > grace_period + RECONNECT_ALLOWANCE + relay_backoff
    }

    fn update(&mut self, heartbeat: Heartbeat, now: Instant, is_reachable: bool) -> Duration {
        let elapsed = now.duration_since(self.checked_at).min(MAX_CHECK_INTERVAL);
        if !is_reachable {
            self.excused += elapsed;
        }
        if heartbeat != self.heartbeat {
            self.duration = Duration::ZERO;
        } else if is_reachable {
            self.duration += elapsed;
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
}
