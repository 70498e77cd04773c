//! Counts the Pods of each node, for scale-in. Part of the legacy algorithm.
//!
//! The *baseline* is the set of built-in workloads, whose Pods do not keep a node alive. `names_node` is the node that
//! an unbound Pod targets by nomination, selector or affinity. `hold_seconds` is how long an idle node is kept.

use super::baseline::Baseline;
use super::observation::{Observation, Pod};

/// The Pod counts of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// The number of unfinished Pods that are not part of the baseline.
    pub busy: usize,
    /// The number of unfinished baseline Pods, which can move to another node.
    pub evictable: usize,
    /// Whether an unbound Pod targets this node.
    pub incoming: bool,
}

/// Computes the load of a node. Ignores DaemonSet and static Pods (`follows_node`) and finished Pods (`terminal`).
#[must_use]
pub fn load(observation: &Observation, baseline: &Baseline, node: &str) -> Load {
    let mut load = Load::default();
    for pod in observation.pods.iter().filter(|pod| !pod.terminal && !pod.follows_node) {
        match pod.node.as_deref() {
            Some(bound) if bound == node && in_baseline(observation, baseline, pod) => load.evictable += 1,
            Some(bound) if bound == node => load.busy += 1,
            None if pod.names_node.as_deref() == Some(node) => load.incoming = true,
            _ => {}
        }
    }
    load
}

/// The time at which the newest unbound Pod without a target node is `hold_seconds` old, if that is in the future.
/// Until then, the scheduler may be about to bind it to an idle node. A Pod of unknown age counts as new.
pub(super) fn unplaced_until(observation: &Observation, now: i64, hold_seconds: i64) -> Option<i64> {
    let is_pending = |pod: &&Pod| !pod.terminal && !pod.follows_node && pod.node.is_none() && pod.names_node.is_none();
    let pods = observation.pods.iter().filter(is_pending);
    pods.map(|pod| pod.created.unwrap_or(now) + hold_seconds).filter(|until| *until > now).max()
}

fn in_baseline(observation: &Observation, baseline: &Baseline, pod: &Pod) -> bool {
    pod.workload.as_ref().is_some_and(|key| {
        observation.workloads.iter().any(|workload| workload.key == *key && baseline.covers(workload))
    })
}
