//! Counts the Pods on a node, so that the legacy node autoscaler can tell whether it is idle and may be removed.
//!
//! The *baseline* is the set of built-in workloads, whose Pods do not keep a node alive.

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

/// Computes the load of a node. Ignores DaemonSet, static and finished Pods.
pub fn load(observation: &Observation, baseline: &Baseline, node: &str) -> Load {
    let mut load = Load::default();
    for pod in observation.pods.iter().filter(|pod| !pod.is_finished() && !pod.is_daemon_or_static()) {
        match pod.node.as_deref() {
            Some(bound) if bound == node && in_baseline(observation, baseline, pod) => load.evictable += 1,
            Some(bound) if bound == node => load.busy += 1,
            None if pod.target_node() == Some(node) => load.incoming = true,
            _ => {}
        }
    }
    load
}

/// Returns the time until which scale-in should wait, because the scheduler may be about to bind a new Pod to an idle
/// node. A pending Pod counts as new for `hold_seconds`, or always if its age is unknown.
pub(super) fn binding_expected_until(observation: &Observation, now: i64, hold_seconds: i64) -> Option<i64> {
    let is_pending = |pod: &&Pod| {
        !pod.is_finished() && !pod.is_daemon_or_static() && pod.node.is_none() && pod.target_node().is_none()
    };
    let pods = observation.pods.iter().filter(is_pending);
    pods.map(|pod| pod.created.unwrap_or(now) + hold_seconds).filter(|until| *until > now).max()
}

fn in_baseline(observation: &Observation, baseline: &Baseline, pod: &Pod) -> bool {
    pod.workload.as_ref().is_some_and(|key| {
        observation.workloads.iter().any(|workload| workload.key == *key && baseline.covers(workload))
    })
}
