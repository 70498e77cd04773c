//! How long a Pod is kept whose node is not there. Pure.

use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;
use std::time::Duration;

/// How much longer a Pod is kept: its node may be about to join, and has `quarantine` for that since the Pod was given
/// to it. A Pod that is terminating or has started has nothing to wait for: its node has been removed.
pub(super) fn kept_for(pod: &Pod, now: jiff::Timestamp, quarantine: Duration) -> Option<Duration> {
    if pod.metadata.deletion_timestamp.is_some()
        || pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
    {
        return None;
    }
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let placed = conditions.iter().find(|condition| condition.type_ == "PodScheduled" && condition.status == "True");
    let placed = placed.and_then(|condition| condition.last_transition_time.as_ref());
    let since = placed.max(pod.metadata.creation_timestamp.as_ref())?.0;
    // A clock that went back is no passing of time.
    let passed = Duration::try_from(now.duration_since(since)).unwrap_or_default();
    quarantine.checked_sub(passed).filter(|left| !left.is_zero())
}

/// The finished Pods to delete so that at most `limit` remain: those that finished first.
pub(super) fn excess_finished(mut pods: Vec<Arc<Pod>>, limit: usize) -> Vec<Arc<Pod>> {
    pods.sort_by_cached_key(|pod| {
        let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        let exits =
            containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        exits.chain(&pod.metadata.creation_timestamp).map(|time| time.0).max()
    });
    pods.truncate(pods.len().saturating_sub(limit));
    pods
}
