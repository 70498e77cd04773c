//! Recreates the members that an `OrderedReady` set had before its cluster slept, even if one waits for its peers.
//!
//! The members still start in order, because one may need its predecessor instead. A condition of the set stores their
//! number, which thus survives a server restart, a failed wake, a fork and a restore.

use super::decide::{
    Plan, Revisions, is_healthy, is_ordered, is_terminating, pods_by_ordinal, revision_for, start_ordinal,
};
use crate::pods::{is_active, is_finished};
use crate::stored_messages;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetCondition, StatefulSetSpec};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

const CONDITION: &str = "socialweb.computer/RestoreOnWake";
/// How long a member may run without becoming available before its successors are created.
const READINESS_TIMEOUT: Duration = Duration::from_secs(15);

fn stored_conditions(set: &StatefulSet) -> &[StatefulSetCondition] {
    set.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default()
}

fn stored_count(set: &StatefulSet) -> Option<i32> {
    let condition = stored_conditions(set).iter().find(|condition| condition.type_ == CONDITION)?;
    stored_messages::restore_count(condition.message.as_deref()?)
}

/// The ordinals of the first `count` members, as far as the spec still has them.
fn first_ordinals(spec: &StatefulSetSpec, count: i32) -> Range<i32> {
    let start = start_ordinal(spec);
    start..start.saturating_add(count.min(spec.replicas.unwrap_or(1)))
}

/// Whether a member of the set can wait for another one.
pub(super) fn has_ordered_members(set: &StatefulSet) -> bool {
    set.spec.as_ref().is_some_and(|spec| is_ordered(spec) && spec.replicas.unwrap_or(1) > 1)
}

/// The number of members to store during a sleep and its wake. Pods that exist may still be discarded with their node.
pub(super) fn count_during_sleep(set: &StatefulSet) -> i32 {
    // The previous status still counts the Pods that the sleep has deleted since.
    let existing = set.status.as_ref().map_or(0, |status| status.replicas);
    stored_count(set).unwrap_or(0).max(existing)
}

/// The number of members to store in an awake cluster, which is zero once all of them exist.
pub(super) fn count_while_awake(set: &StatefulSet, spec: &StatefulSetSpec, pods: &[Arc<Pod>]) -> i32 {
    let Some(count) = stored_count(set) else { return 0 };
    let pods = pods_by_ordinal(set, pods);
    let all_exist = first_ordinals(spec, count).all(|ordinal| pods.get(&ordinal).is_some_and(|pod| is_active(pod)));
    if all_exist { 0 } else { count }
}

/// The conditions of a set that must restore `count` members.
pub(super) fn conditions_with_count(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    count: i32,
    now: Timestamp,
) -> Option<Vec<StatefulSetCondition>> {
    let count = count.min(spec.replicas.unwrap_or(1));
    let desired = (is_ordered(spec) && count > 1).then_some(count);
    if desired == stored_count(set) {
        return set.status.as_ref()?.conditions.clone();
    }
    let mut conditions = stored_conditions(set).to_vec();
    conditions.retain(|condition| condition.type_ != CONDITION);
    if let Some(count) = desired {
        conditions.push(StatefulSetCondition {
            type_: CONDITION.to_owned(),
            status: "True".to_owned(),
            reason: Some("ClusterSlept".to_owned()),
            message: Some(stored_messages::restore_message(count)),
            last_transition_time: Some(Time(now)),
        });
    }
    (!conditions.is_empty()).then_some(conditions)
}

/// Adds the next member to restore to an empty `plan`. Returns the delay if it is too early for that.
pub(super) fn restore_next_member(
    plan: &mut Plan,
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> Option<Duration> {
    if !plan.is_empty() {
        return None;
    }
    let count = stored_count(set)?;
    let pods = pods_by_ordinal(set, pods);
    // The members share one timeout, so that a large quorum forms within the wake's timeout.
    let mut longest_wait = Duration::ZERO;
    for ordinal in first_ordinals(spec, count) {
        match pods.get(&ordinal).copied() {
            Some(pod) if is_terminating(pod) => return None,
            Some(pod) if is_healthy(pod, spec, now) => {}
            Some(pod) if !is_finished(pod) => {
                let waited = Duration::try_from(now.duration_since(first_container_start(pod)?)).unwrap_or_default();
                longest_wait = longest_wait.max(waited);
            }
            _ if longest_wait < READINESS_TIMEOUT => return Some(READINESS_TIMEOUT - longest_wait),
            Some(finished) => {
                plan.pods_to_delete.push(Arc::clone(finished));
                break;
            }
            None => {
                plan.pods_to_create.push((ordinal, revision_for(set, spec, revisions, ordinal)));
                break;
            }
        }
    }
    None
}

/// Includes init containers and earlier runs, because a member may wait for its peers in the former, or exit without them.
fn first_container_start(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers
        .flat_map(|container| container.state.iter().chain(&container.last_state))
        .filter_map(|state| match &state.running {
            Some(running) => running.started_at.as_ref(),
            None => state.terminated.as_ref()?.started_at.as_ref(),
        })
        .map(|time| time.0)
        .min()
}
