//! Counts each Pod of a Job exactly once, despite Pod deletions and controller restarts (KEP 2307).
//!
//! A finished Pod passes through three steps:
//!
//! 1. Its uid is added to `status.uncountedTerminatedPods`.
//! 2. Its tracking finalizer is removed.
//! 3. Its uid is removed from the list, and `status.succeeded` or `status.failed` is incremented.

use super::decide::{is_indexed, replaces_only_failed_pods};
use super::policies::{FailureAction, failure_action};
use crate::meta::uid;
use crate::pods::phase;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Blocks the deletion of a Pod until it is counted.
pub(super) const TRACKING_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Whether a Pod has the tracking finalizer.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == TRACKING_FINALIZER)
}

/// Whether a Pod counts as failed. A terminating Pod does, unless `podReplacementPolicy` is `Failed`.
fn has_failed(spec: &JobSpec, pod: &Pod) -> bool {
    phase(pod) == "Failed" || (pod.metadata.deletion_timestamp.is_some() && !replaces_only_failed_pods(spec))
}

/// The result of [`track`].
pub(super) struct TrackingResult {
    /// Pods whose finalizer is removed after the status is written.
    pub(super) pods_to_untrack: Vec<Arc<Pod>>,
    /// The number of succeeded Pods, including uncounted ones.
    pub(super) succeeded: i32,
    /// The number of failed Pods, including uncounted ones.
    pub(super) failed: i32,
}

/// Updates the counters and records up to `max_pods` finished Pods as uncounted. Further Pods are recorded later, but
/// are included in the returned totals. Failed Pods for which `must_keep` is true are skipped.
pub(super) fn track(
    status: &mut JobStatus,
    spec: &JobSpec,
    owned_pods: &[Arc<Pod>],
    must_keep: impl Fn(&Pod) -> bool,
    max_pods: usize,
) -> TrackingResult {
    let mut tracked: Vec<&Arc<Pod>> = owned_pods.iter().filter(|pod| is_tracked(pod)).collect();
    let tracked_uids: BTreeSet<&str> = tracked.iter().map(|pod| uid(&pod.metadata)).collect();
    let uncounted = status.uncounted_terminated_pods.take().unwrap_or_default();
    let (mut succeeded, mut failed) = (uncounted.succeeded.unwrap_or_default(), uncounted.failed.unwrap_or_default());
    let recorded_uids: BTreeSet<String> = succeeded.iter().chain(&failed).cloned().collect();
    for (uncounted, count) in [(&mut succeeded, &mut status.succeeded), (&mut failed, &mut status.failed)] {
        let len_before = uncounted.len();
        uncounted.retain(|uid| tracked_uids.contains(uid.as_str()));
        let sum = count.unwrap_or(0).saturating_add(to_i32(len_before - uncounted.len()));
        *count = (sum > 0).then_some(sum);
    }
    let total = |count: Option<i32>, uncounted: &[String]| count.unwrap_or(0).saturating_add(to_i32(uncounted.len()));
    let mut result = TrackingResult {
        pods_to_untrack: Vec::new(),
        succeeded: total(status.succeeded, &succeeded),
        failed: total(status.failed, &failed),
    };
    // Handle recorded Pods first, so that the list never exceeds `max_pods`.
    tracked.sort_by_key(|pod| !recorded_uids.contains(uid(&pod.metadata)));
    for pod in tracked {
        let pod_uid = uid(&pod.metadata);
        let counts = if recorded_uids.contains(pod_uid) {
            // Already recorded; only the finalizer remains to be removed.
            None
        } else if phase(pod) == "Succeeded" {
            // Indexed Jobs count successes through `completedIndexes`.
            (!is_indexed(spec)).then_some((&mut succeeded, &mut result.succeeded))
        } else if !has_failed(spec, pod) || must_keep(pod) {
            continue;
        } else {
            (failure_action(spec, pod) != FailureAction::Ignore).then_some((&mut failed, &mut result.failed))
        };
        let within_limit = result.pods_to_untrack.len() < max_pods;
        if let Some((uncounted, total)) = counts {
            *total = total.saturating_add(1);
            if within_limit {
                uncounted.push(pod_uid.to_owned());
            }
        }
        if within_limit {
            result.pods_to_untrack.push(pod.clone());
        }
    }
    let non_empty = |tracked_uids: Vec<String>| (!tracked_uids.is_empty()).then_some(tracked_uids);
    let uncounted = status.uncounted_terminated_pods.get_or_insert_default();
    (uncounted.succeeded, uncounted.failed) = (non_empty(succeeded), non_empty(failed));
    result
}

fn to_i32(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
