//! Counts every Pod of a Job once, whatever is deleted and whoever stops in between. Without I/O.
//!
//! A Pod has a finalizer until it is counted. When it has ended, the status names it; then it loses the finalizer; and
//! then it is part of the status' numbers, and no longer named. Source: KEP 2307.

use super::decide::{is_indexed, waits_for_the_end};
use super::policies::{Verdict, judge};
use crate::meta::uid;
use crate::pods::phase;
use k8s_openapi::api::batch::v1::{JobSpec, JobStatus};
use k8s_openapi::api::core::v1::Pod;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Holds a Pod that is still to be counted.
pub(super) const FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// Whether a Pod is still to be counted.
pub(super) fn is_tracked(pod: &Pod) -> bool {
    pod.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER)
}

/// Whether a Pod counts as a failure: also one that is being deleted, unless the Job waits for its end.
fn has_failed(spec: &JobSpec, pod: &Pod) -> bool {
    phase(pod) == "Failed" || (pod.metadata.deletion_timestamp.is_some() && !waits_for_the_end(spec))
}

/// What is known of the Pods of a Job that have ended.
pub(super) struct Tracked {
    /// Pods that may lose the finalizer once the status is written.
    pub(super) release: Vec<Arc<Pod>>,
    /// How many have succeeded, with those that the status does not count yet.
    pub(super) succeeded: i32,
    /// How many have failed, likewise.
    pub(super) failed: i32,
}

/// Brings the counts up to date and names the Pods that ended since, as long as no more than `most` are to be released.
/// The others are known all the same, and named later. A failed one that `stays` does not count yet.
pub(super) fn track(
    status: &mut JobStatus,
    spec: &JobSpec,
    owned: &[Arc<Pod>],
    stays: impl Fn(&Pod) -> bool,
    most: usize,
) -> Tracked {
    let mut tracked: Vec<&Arc<Pod>> = owned.iter().filter(|pod| is_tracked(pod)).collect();
    let uids: BTreeSet<&str> = tracked.iter().map(|pod| uid(&pod.metadata)).collect();
    let named = status.uncounted_terminated_pods.take().unwrap_or_default();
    let (mut succeeded, mut failed) = (named.succeeded.unwrap_or_default(), named.failed.unwrap_or_default());
    let known: BTreeSet<String> = succeeded.iter().chain(&failed).cloned().collect();
    for (named, count) in [(&mut succeeded, &mut status.succeeded), (&mut failed, &mut status.failed)] {
        let all = named.len();
        named.retain(|uid| uids.contains(uid.as_str()));
        let sum = count.unwrap_or(0).saturating_add(number(all - named.len()));
        *count = (sum > 0).then_some(sum);
    }
    let total = |count: Option<i32>, named: &[String]| count.unwrap_or(0).saturating_add(number(named.len()));
    let mut all = Tracked {
        release: Vec::new(),
        succeeded: total(status.succeeded, &succeeded),
        failed: total(status.failed, &failed),
    };
    // What is named goes first, so that the status never names more than `most`.
    tracked.sort_by_key(|pod| !known.contains(uid(&pod.metadata)));
    for pod in tracked {
        let own = uid(&pod.metadata);
        let counts = if known.contains(own) {
            // It is named, but has not lost its finalizer yet.
            None
        } else if phase(pod) == "Succeeded" {
            // An index that is done is not counted twice anyhow.
            (!is_indexed(spec)).then_some((&mut succeeded, &mut all.succeeded))
        } else if !has_failed(spec, pod) || stays(pod) {
            continue;
        } else {
            (judge(spec, pod) != Verdict::Ignored).then_some((&mut failed, &mut all.failed))
        };
        let has_room = all.release.len() < most;
        if let Some((named, total)) = counts {
            *total = total.saturating_add(1);
            if has_room {
                named.push(own.to_owned());
            }
        }
        if has_room {
            all.release.push(pod.clone());
        }
    }
    let some = |uids: Vec<String>| (!uids.is_empty()).then_some(uids);
    let named = status.uncounted_terminated_pods.get_or_insert_default();
    (named.succeeded, named.failed) = (some(succeeded), some(failed));
    all
}

fn number(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}
