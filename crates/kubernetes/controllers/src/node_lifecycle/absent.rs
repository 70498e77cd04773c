//! Decides when to delete Pods that are bound to a node that does not exist.
//!
//! The node lifecycle controller gives such a node a grace period (the quarantine) in which to register. It also keeps
//! a limited number of finished Pods after their node is gone, so that their status stays readable.

use k8s_openapi::api::core::v1::Pod;
use std::sync::Arc;
use std::time::Duration;

/// The time left before a Pod on a missing node is deleted. The node may be about to join, so the Pod is kept for
/// `quarantine` after it was bound. Returns `None` if the Pod should be deleted now: the time has passed, the Pod is
/// terminating, or it has started, which means that its node existed and was removed.
pub(super) fn quarantine_left(pod: &Pod, now: jiff::Timestamp, quarantine: Duration) -> Option<Duration> {
    if pod.metadata.deletion_timestamp.is_some()
        || pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
    {
        return None;
    }
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let scheduled = conditions.iter().find(|condition| condition.type_ == "PodScheduled" && condition.status == "True");
    let scheduled = scheduled.and_then(|condition| condition.last_transition_time.as_ref());
    let bound_at = scheduled.max(pod.metadata.creation_timestamp.as_ref())?.0;
    // If the clock went backwards, no time has elapsed.
    let elapsed = Duration::try_from(now.duration_since(bound_at)).unwrap_or_default();
    quarantine.checked_sub(elapsed).filter(|remaining| !remaining.is_zero())
}

/// The finished Pods to delete so that at most `limit` remain: those that finished first.
pub(super) fn excess_finished(mut pods: Vec<Arc<Pod>>, limit: usize) -> Vec<Arc<Pod>> {
    pods.sort_by_cached_key(|pod| {
        let containers = pod.status.iter().flat_map(|status| status.container_statuses.iter().flatten());
        let exit_times =
            containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
        exit_times.chain(&pod.metadata.creation_timestamp).map(|time| time.0).max()
    });
    pods.truncate(pods.len().saturating_sub(limit));
    pods
}
