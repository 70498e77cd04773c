//! Computes the replica counts and conditions of a Deployment's status.

use super::history::is_reused;
use super::rollout::{
    available_replicas, current_set, desired_replicas, is_complete, replicas, rollout_limits, status_replicas,
};
use crate::stored_messages::is_progress_of;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentCondition, DeploymentSpec, DeploymentStatus, ReplicaSet};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::sync::Arc;
use std::time::Duration;

const REASON_AVAILABLE: &str = "NewReplicaSetAvailable";
const REASON_TIMED_OUT: &str = "ProgressDeadlineExceeded";
const REASON_PAUSED: &str = "DeploymentPaused";
const REASON_RESUMED: &str = "DeploymentResumed";

/// Computes the status, and the time left until the progress deadline.
pub(super) fn status(
    deployment: &Deployment,
    spec: &DeploymentSpec,
    sets: &[Arc<ReplicaSet>],
    now: Timestamp,
) -> (DeploymentStatus, Option<Duration>) {
    let old_status = deployment.status.clone().unwrap_or_default();
    let sum = |count: fn(&ReplicaSet) -> i32| super::rollout::sum(sets, |set| count(set).max(0));
    let ready = |set: &ReplicaSet| set.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0);
    let terminating =
        |set: &ReplicaSet| set.status.as_ref().and_then(|status| status.terminating_replicas).unwrap_or(0);
    let total_replicas = sum(status_replicas);
    let available_now = sum(available_replicas);
    let updated = current_set(spec, sets).map_or(0, |set| status_replicas(set));
    let non_zero = |count: i32| (count != 0).then_some(count);
    let mut status = DeploymentStatus {
        observed_generation: deployment.metadata.generation,
        replicas: non_zero(total_replicas),
        updated_replicas: non_zero(updated),
        ready_replicas: non_zero(sum(ready)),
        available_replicas: non_zero(available_now),
        unavailable_replicas: non_zero((sum(replicas) - available_now).max(0)),
        terminating_replicas: Some(sum(terminating)),
        collision_count: old_status.collision_count,
        conditions: None,
    };
    let mut conditions = Conditions { list: old_status.conditions.clone().unwrap_or_default(), now };
    // The desired replicas minus `maxUnavailable`.
    let min_available = desired_replicas(spec) - rollout_limits(spec).1;
    if available_now >= min_available {
        conditions.set("Available", "True", "MinimumReplicasAvailable", "Deployment has minimum availability.");
    } else {
        let message = "Deployment does not have minimum availability.";
        conditions.set("Available", "False", "MinimumReplicasUnavailable", message);
    }
    let requeue_after = sync_progressing(deployment, spec, sets, &old_status, &status, &mut conditions);
    sync_replica_failure(sets, &mut conditions);
    status.conditions = Some(conditions.list);
    (status, requeue_after)
}

struct Conditions {
    list: Vec<DeploymentCondition>,
    now: Timestamp,
}

impl Conditions {
    fn get(&self, type_: &str) -> Option<&DeploymentCondition> {
        self.list.iter().find(|condition| condition.type_ == type_)
    }

    fn reason(&self, type_: &str) -> &str {
        self.get(type_).and_then(|condition| condition.reason.as_deref()).unwrap_or_default()
    }

    /// Sets a condition, unless its status and reason are unchanged.
    fn set(&mut self, type_: &str, status: &str, reason: &str, message: &str) {
        let unchanged = self
            .get(type_)
            .is_some_and(|existing| existing.status == status && existing.reason.as_deref() == Some(reason));
        if !unchanged {
            self.set_and_refresh(type_, status, reason, message);
        }
    }

    /// Sets a condition and its `lastUpdateTime`.
    fn set_and_refresh(&mut self, type_: &str, status: &str, reason: &str, message: &str) {
        let condition = DeploymentCondition {
            type_: type_.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_update_time: Some(Time(self.now)),
            last_transition_time: Some(Time(self.now)),
        };
        conditions::set(&mut self.list, condition);
    }
}

fn sync_progressing(
    deployment: &Deployment,
    spec: &DeploymentSpec,
    sets: &[Arc<ReplicaSet>],
    old_status: &DeploymentStatus,
    status: &DeploymentStatus,
    conditions: &mut Conditions,
) -> Option<Duration> {
    const PROGRESSING: &str = "Progressing";
    // `i32::MAX` means no deadline.
    let deadline_seconds = spec.progress_deadline_seconds.filter(|seconds| *seconds != i32::MAX)?;
    if spec.paused == Some(true) {
        if conditions.reason(PROGRESSING) != REASON_PAUSED {
            conditions.set(PROGRESSING, "Unknown", REASON_PAUSED, "Deployment is paused");
        }
        return None;
    }
    if conditions.reason(PROGRESSING) == REASON_PAUSED {
        conditions.set(PROGRESSING, "Unknown", REASON_RESUMED, "Deployment is resumed");
    }
    let name = deployment.metadata.name.as_deref().unwrap_or_default();
    let current = current_set(spec, sets);
    let subject = match current {
        Some(set) => format!("ReplicaSet {:?}", crate::meta::name(&set.metadata)),
        None => format!("Deployment {name:?}"),
    };
    let complete = is_complete(spec, sets) && deployment.metadata.deletion_timestamp.is_none();
    if complete {
        let message = format!("{subject} has successfully progressed.");
        // With zero replicas, a new rollout completes immediately and only the message changes.
        if conditions.get(PROGRESSING).and_then(|existing| existing.message.as_deref()) != Some(&message) {
            conditions.set_and_refresh(PROGRESSING, "True", REASON_AVAILABLE, &message);
        }
        return None;
    }
    let outdated_replicas =
        |status: &DeploymentStatus| status.replicas.unwrap_or(0).saturating_sub(status.updated_replicas.unwrap_or(0));
    let progressed = status.updated_replicas.unwrap_or(0) > old_status.updated_replicas.unwrap_or(0)
        || outdated_replicas(status) < outdated_replicas(old_status)
        || status.ready_replicas.unwrap_or(0) > old_status.ready_replicas.unwrap_or(0)
        || status.available_replicas.unwrap_or(0) > old_status.available_replicas.unwrap_or(0);
    let subject_name = current.map_or(name, |set| crate::meta::name(&set.metadata));
    let is_new_rollout = is_new_rollout(conditions.get(PROGRESSING), subject_name);
    // A finished rollout has no deadline, even if its Pods are replaced or more are added.
    if !is_new_rollout && conditions.reason(PROGRESSING) == REASON_AVAILABLE {
        return None;
    }
    if is_new_rollout && current.is_some_and(|set| !is_reused(set)) {
        let message = format!("Created new replica set {subject_name:?}");
        conditions.set_and_refresh(PROGRESSING, "True", "NewReplicaSetCreated", &message);
    } else if is_new_rollout || progressed {
        conditions.set_and_refresh(PROGRESSING, "True", "ReplicaSetUpdated", &format!("{subject} is progressing."));
    }
    if conditions.reason(PROGRESSING) == REASON_TIMED_OUT {
        return None;
    }
    let since = conditions
        .get(PROGRESSING)
        .and_then(|existing| existing.last_update_time.as_ref())
        .map_or(conditions.now, |t| t.0);
    let remaining = SignedDuration::from_secs(deadline_seconds.into()) - conditions.now.duration_since(since);
    if remaining > SignedDuration::ZERO {
        return Some(Duration::try_from(remaining).unwrap_or(Duration::ZERO));
    }
    conditions.set(PROGRESSING, "False", REASON_TIMED_OUT, &format!("{subject} has timed out progressing."));
    None
}

/// Whether the condition `Progressing` does not yet describe the rollout of `subject_name`. A resume has restarted the
/// deadline already.
fn is_new_rollout(progressing: Option<&DeploymentCondition>, subject_name: &str) -> bool {
    let Some(progressing) = progressing else { return true };
    let is_resumed = progressing.reason.as_deref() == Some(REASON_RESUMED);
    !is_resumed && !is_progress_of(progressing.message.as_deref().unwrap_or_default(), subject_name)
}

/// Copies the `ReplicaFailure` condition from the ReplicaSets.
fn sync_replica_failure(sets: &[Arc<ReplicaSet>], conditions: &mut Conditions) {
    let failed = sets
        .iter()
        .rev()
        .filter_map(|set| set.status.as_ref()?.conditions.as_ref())
        .flatten()
        .find(|condition| condition.type_ == "ReplicaFailure" && condition.status == "True");
    match failed {
        Some(failed) => {
            let reason = failed.reason.as_deref().unwrap_or_default();
            conditions.set("ReplicaFailure", "True", reason, failed.message.as_deref().unwrap_or_default());
        }
        None => conditions.list.retain(|condition| condition.type_ != "ReplicaFailure"),
    }
}
