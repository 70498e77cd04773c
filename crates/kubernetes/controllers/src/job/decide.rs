//! Computes the Pods that a Job creates and deletes, and its status.
//!
//! A Pod is "tracked" while it has the Job tracking finalizer, which keeps it until its result is in the Job's status.

use super::indexes::IndexSet;
use super::policies::{FailureAction, IndexFailures, failure_action, match_success_policy};
use super::tracking::{TRACKING_FINALIZER, TrackingResult, is_tracked, track};
use crate::event::PlannedEvent;
use crate::meta::{annotation, name, uid};
use crate::pods::{deletion_rank, is_active, is_finished, is_ready, phase, restarts};
use crate::template;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::{Job, JobCondition, JobSpec, JobStatus};
use k8s_openapi::api::core::v1::{EnvVar, EnvVarSource, ObjectFieldSelector, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const COMPLETION_INDEX: &str = "batch.kubernetes.io/job-completion-index";
/// The delay before replacing a failed Pod. It doubles with each consecutive failure.
const INITIAL_BACKOFF: SignedDuration = SignedDuration::from_secs(10);
const MAX_BACKOFF: SignedDuration = SignedDuration::from_secs(600);

/// The changes of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Delete the Job, because `ttlSecondsAfterFinished` has passed.
    pub(super) ttl_expired: bool,
    /// Pods to create, with their completion indexes.
    pub(super) pods_to_create: Vec<Option<i32>>,
    pub(super) pods_to_delete: Vec<Arc<Pod>>,
    /// Pods whose finalizer is removed after the status is written.
    pub(super) pods_to_untrack: Vec<Arc<Pod>>,
    pub(super) status: JobStatus,
    /// The delay until the next backoff, deadline or TTL expires.
    pub(super) requeue_after: Option<Duration>,
    pub(super) event: Option<PlannedEvent>,
}

fn condition<'a>(status: &'a JobStatus, type_: &str) -> Option<&'a JobCondition> {
    status.conditions.iter().flatten().find(|condition| condition.type_ == type_)
}

fn has_condition(status: &JobStatus, type_: &str) -> bool {
    condition(status, type_).is_some_and(|condition| condition.status == "True")
}

/// Whether the Job is Complete or Failed.
pub(super) fn is_job_finished(status: &JobStatus) -> bool {
    has_condition(status, "Complete") || has_condition(status, "Failed")
}

/// Whether the Job has failed, though some of its Pods may still run.
pub(super) fn is_failing(status: &JobStatus) -> bool {
    has_condition(status, "FailureTarget")
}

fn set_condition(status: &mut JobStatus, type_: &str, value: &str, reason: &str, message: &str, now: Timestamp) {
    let condition = JobCondition {
        type_: type_.to_owned(),
        status: value.to_owned(),
        reason: (!reason.is_empty()).then(|| reason.to_owned()),
        message: (!message.is_empty()).then(|| message.to_owned()),
        last_probe_time: Some(Time(now)),
        last_transition_time: Some(Time(now)),
    };
    let conditions = status.conditions.get_or_insert_default();
    if conditions::find_with_status(conditions, type_, value).is_none() {
        conditions::set(conditions, condition);
    }
}

fn time_left(from: Timestamp, delay: SignedDuration, now: Timestamp) -> Option<Duration> {
    let remaining = delay.saturating_sub(now.duration_since(from));
    (remaining > SignedDuration::ZERO).then(|| Duration::try_from(remaining).unwrap_or(Duration::ZERO))
}

pub(super) fn index_of(pod: &Pod) -> Option<i32> {
    annotation(&pod.metadata, COMPLETION_INDEX)?.parse().ok()
}

pub(super) fn is_indexed(spec: &JobSpec) -> bool {
    spec.completion_mode.as_deref() == Some("Indexed")
}

/// Whether a terminating Pod is replaced only after it has finished.
pub(super) fn replaces_only_failed_pods(spec: &JobSpec) -> bool {
    spec.pod_replacement_policy.as_deref() == Some("Failed")
}

/// The reason and message of a Job's failure.
type FailureReason = (&'static str, String);

/// The reasons for which a Job fails.
const FAILURE_REASONS: [&str; 5] =
    ["DeadlineExceeded", "FailedIndexes", "MaxFailedIndexesExceeded", "PodFailurePolicy", "BackoffLimitExceeded"];

/// The best available estimate of when a Pod finished.
fn finish_time(pod: &Pod) -> Option<Timestamp> {
    let status = pod.status.as_ref()?;
    let containers = status.container_statuses.iter().flatten();
    let terminated =
        containers.filter_map(|container| container.state.as_ref()?.terminated.as_ref()?.finished_at.as_ref());
    let last = terminated.map(|time| time.0).max();
    let transition_times =
        status.conditions.iter().flatten().filter_map(|existing| existing.last_transition_time.as_ref());
    last.or_else(|| transition_times.map(|time| time.0).max())
        .or_else(|| pod.metadata.creation_timestamp.as_ref().map(|time| time.0))
}

/// Updates the active, ready and terminating counts.
pub(super) fn update_counts(status: &mut JobStatus, owned_pods: &[Arc<Pod>]) {
    let to_i32 = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let active = owned_pods.iter().filter(|pod| is_active(pod)).count();
    let ready = owned_pods.iter().filter(|pod| is_active(pod) && is_ready(pod)).count();
    let terminating =
        owned_pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_some() && !is_finished(pod)).count();
    status.active = (active > 0).then_some(to_i32(active));
    status.ready = Some(to_i32(ready));
    status.terminating = Some(to_i32(terminating));
}

/// Plans a reconcile that creates at most `max_pods` Pods.
pub(super) fn plan(job: &Job, spec: &JobSpec, owned_pods: &[Arc<Pod>], max_pods: usize, now: Timestamp) -> Plan {
    let mut plan = Plan { status: job.status.clone().unwrap_or_default(), ..Plan::default() };
    if is_job_finished(&plan.status) {
        return plan_finished(plan, spec, owned_pods, now);
    }
    let suspended = spec.suspend == Some(true);
    if plan.status.start_time.is_none() && !suspended {
        plan.status.start_time = Some(Time(now));
    }
    let active: Vec<&Arc<Pod>> = owned_pods.iter().filter(|pod| is_active(pod)).collect();
    let mut finished_indexes = IndexSet::default();
    if is_indexed(spec) {
        let completions = spec.completions.unwrap_or(0);
        let recorded = IndexSet::parse(plan.status.completed_indexes.as_deref().unwrap_or_default(), completions);
        // Ignore untracked Pods: a deleted Pod may exit successfully, and has already been accounted for.
        let indexes = owned_pods.iter().filter(|pod| phase(pod) == "Succeeded" && is_tracked(pod));
        let indexes = indexes.filter_map(|pod| index_of(pod));
        finished_indexes = recorded.union(&IndexSet::of(indexes, completions));
        plan.status.completed_indexes = (!finished_indexes.is_empty()).then(|| finished_indexes.to_string());
    }
    let mut index_failures =
        IndexFailures::of(spec, plan.status.failed_indexes.as_deref().unwrap_or_default(), owned_pods);
    if let Some(index_failures) = &mut index_failures {
        // A replaced Pod can fail after its successor has succeeded. The API server rejects an index in both lists.
        index_failures.failed = index_failures.failed.without(&finished_indexes);
    }
    plan.status.failed_indexes = index_failures.as_ref().map(|index_failures| index_failures.failed.to_string());
    // The failure count of an index is stored on its Pods, so keep the last one until its replacement exists.
    let is_finishing = is_failing(&plan.status) || has_condition(&plan.status, "SuccessCriteriaMet");
    let active_indexes: BTreeSet<i32> = active.iter().filter_map(|pod| index_of(pod)).collect();
    let must_keep = |pod: &Pod| {
        let needs_pod = |index| !finished_indexes.contains(index) && !active_indexes.contains(&index);
        let mut active_failures = index_failures.iter().filter(|_| !is_finishing);
        active_failures
            .any(|failures| index_of(pod).is_some_and(|index| needs_pod(index) && !failures.failed.contains(index)))
    };
    let TrackingResult { pods_to_untrack, mut succeeded, failed } =
        track(&mut plan.status, spec, owned_pods, must_keep, max_pods);
    plan.pods_to_untrack = pods_to_untrack;
    if is_indexed(spec) {
        succeeded = finished_indexes.len();
        plan.status.succeeded = (succeeded > 0).then_some(succeeded);
    }

    if has_condition(&plan.status, "SuccessCriteriaMet") {
        return plan_success(plan, owned_pods, None, now);
    }
    let mut failures = owned_pods.iter().filter(|pod| phase(pod) == "Failed").map(|pod| failure_action(spec, pod));
    let policy_failure = failures.find_map(|action| match action {
        FailureAction::FailJob(cause) => Some(("PodFailurePolicy", cause)),
        _ => None,
    });
    let index_failure =
        index_failures.as_ref().and_then(|index_failures| index_failures.failure(spec, &finished_indexes));
    let index_failure = index_failure.map(|(reason, message)| (reason, message.to_owned()));
    if let Some(failure) = recorded_failure(&plan)
        .or(policy_failure)
        .or_else(|| check_limits(&mut plan, spec, &active, failed, now))
        .or(index_failure)
    {
        return plan_failure(plan, owned_pods, failure, now);
    }
    if let Some(cause) = match_success_policy(spec, &finished_indexes).filter(|_| is_indexed(spec)) {
        return plan_success(plan, owned_pods, Some(cause), now);
    }
    let complete = match spec.completions {
        Some(completions) => succeeded >= completions,
        None => succeeded > 0 && active.is_empty(),
    };
    if complete {
        return plan_success(plan, owned_pods, None, now);
    }
    if suspended {
        plan.pods_to_delete = active.into_iter().cloned().collect();
        if !has_condition(&plan.status, "Suspended") {
            set_condition(&mut plan.status, "Suspended", "True", "JobSuspended", "Job suspended", now);
            plan.event = Some(PlannedEvent::normal("Suspended", "Job suspended"));
        }
        plan.status.start_time = None;
        update_counts(&mut plan.status, owned_pods);
        return plan;
    }
    if has_condition(&plan.status, "Suspended") {
        set_condition(&mut plan.status, "Suspended", "False", "JobResumed", "Job resumed", now);
        plan.event = Some(PlannedEvent::normal("Resumed", "Job resumed"));
    }
    // Failed indexes, like completed ones, get no new Pods.
    if let Some(index_failures) = &index_failures {
        finished_indexes = finished_indexes.union(&index_failures.failed);
    }
    let finished_count = if is_indexed(spec) { finished_indexes.len() } else { succeeded };
    plan_pods(&mut plan, spec, owned_pods, &finished_indexes, finished_count, max_pods, now);
    update_counts(&mut plan.status, owned_pods);
    plan
}

/// Plans for a finished Job: deletes active Pods, and the Job itself after its TTL.
fn plan_finished(mut plan: Plan, spec: &JobSpec, owned_pods: &[Arc<Pod>], now: Timestamp) -> Plan {
    plan.pods_to_delete = owned_pods.iter().filter(|pod| is_active(pod)).cloned().collect();
    update_counts(&mut plan.status, owned_pods);
    let finished_at = condition(&plan.status, "Complete").or_else(|| condition(&plan.status, "Failed"));
    let finished_at = finished_at.and_then(|condition| condition.last_transition_time.as_ref()).map(|time| time.0);
    if let (Some(ttl), Some(finished_at)) = (spec.ttl_seconds_after_finished, finished_at) {
        plan.requeue_after = time_left(finished_at, SignedDuration::from_secs(ttl.into()), now);
        plan.ttl_expired = plan.requeue_after.is_none();
    }
    plan
}

/// The failure that the `FailureTarget` condition already records.
fn recorded_failure(plan: &Plan) -> Option<FailureReason> {
    let target = condition(&plan.status, "FailureTarget").filter(|target| target.status == "True")?;
    let reason = FAILURE_REASONS.into_iter().find(|existing| target.reason.as_deref() == Some(existing));
    Some((reason.unwrap_or("BackoffLimitExceeded"), target.message.clone().unwrap_or_default()))
}

/// Checks the backoff limit and the active deadline. Requeues for a deadline that has not passed.
fn check_limits(
    plan: &mut Plan,
    spec: &JobSpec,
    active: &[&Arc<Pod>],
    failed: i32,
    now: Timestamp,
) -> Option<FailureReason> {
    let backoff_limit = spec.backoff_limit.unwrap_or(6);
    let restarts: i32 = match spec.template.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()) {
        Some("OnFailure") => active.iter().map(|pod| restarts(pod)).fold(0, i32::saturating_add),
        _ => 0,
    };
    let restarted_too_often = if backoff_limit == 0 { restarts > 0 } else { restarts >= backoff_limit };
    if failed > backoff_limit || (restarts > 0 && restarted_too_often) {
        return Some(("BackoffLimitExceeded", "Job has reached the specified backoff limit".to_owned()));
    }
    if let (Some(deadline), Some(start)) = (spec.active_deadline_seconds, &plan.status.start_time)
        && spec.suspend != Some(true)
    {
        plan.requeue_after = time_left(start.0, SignedDuration::from_secs(deadline), now);
        if plan.requeue_after.is_none() {
            return Some(("DeadlineExceeded", "Job was active longer than specified deadline".to_owned()));
        }
    }
    None
}

/// Whether all Pods have finished and been counted.
fn all_pods_counted(owned_pods: &[Arc<Pod>]) -> bool {
    owned_pods.iter().all(|pod| is_finished(pod) && !is_tracked(pod))
}

/// Deletes the active Pods, and marks the Job Failed once all Pods are counted.
fn plan_failure(mut plan: Plan, owned_pods: &[Arc<Pod>], (reason, message): FailureReason, now: Timestamp) -> Plan {
    plan.requeue_after = None;
    plan.pods_to_delete = owned_pods.iter().filter(|pod| is_active(pod)).cloned().collect();
    set_condition(&mut plan.status, "FailureTarget", "True", reason, &message, now);
    if all_pods_counted(owned_pods) {
        set_condition(&mut plan.status, "Failed", "True", reason, &message, now);
        plan.event = Some(PlannedEvent::warning(reason, message));
    }
    update_counts(&mut plan.status, owned_pods);
    plan
}

/// Deletes the active Pods, and marks the Job Complete once all Pods are counted. `cause` is set if a success policy
/// matched.
fn plan_success(mut plan: Plan, owned_pods: &[Arc<Pod>], cause: Option<String>, now: Timestamp) -> Plan {
    plan.requeue_after = None;
    plan.pods_to_delete = owned_pods.iter().filter(|pod| is_active(pod)).cloned().collect();
    let (reason, message) = match cause {
        Some(cause) => ("SuccessPolicy", cause),
        None => ("CompletionsReached", "Reached expected number of succeeded pods".to_owned()),
    };
    set_condition(&mut plan.status, "SuccessCriteriaMet", "True", reason, &message, now);
    if all_pods_counted(owned_pods) {
        // Keep the reason that was recorded first.
        let criteria_met = condition(&plan.status, "SuccessCriteriaMet").cloned().unwrap_or_default();
        let (reason, message) = (criteria_met.reason.unwrap_or_default(), criteria_met.message.unwrap_or_default());
        set_condition(&mut plan.status, "Complete", "True", &reason, &message, now);
        plan.status.completion_time = Some(Time(now));
        plan.event = Some(PlannedEvent::normal("Completed", "Job completed"));
    }
    update_counts(&mut plan.status, owned_pods);
    plan
}

/// Plans Pod creations and deletions for a running Job. `finished_count` is the number of completions that need no more
/// Pods.
fn plan_pods(
    plan: &mut Plan,
    spec: &JobSpec,
    owned_pods: &[Arc<Pod>],
    finished_indexes: &IndexSet,
    finished_count: i32,
    max_pods: usize,
    now: Timestamp,
) {
    let to_i32 = |count: usize| i32::try_from(count).unwrap_or(i32::MAX);
    let parallelism = spec.parallelism.unwrap_or(1).max(0);
    let mut active_pods: Vec<&Arc<Pod>> = owned_pods.iter().filter(|pod| is_active(pod)).collect();
    let desired = match spec.completions {
        Some(completions) => parallelism.min(completions.saturating_sub(finished_count).max(0)),
        // In a work queue Job, no new Pods start after the first success.
        None if finished_count > 0 => to_i32(active_pods.len()).min(parallelism),
        None => parallelism,
    };
    let mut surplus: Vec<&Arc<Pod>> = Vec::new();
    if is_indexed(spec) {
        let mut covered = BTreeSet::new();
        let (keep, duplicates) = active_pods.into_iter().partition(|pod| {
            index_of(pod).is_some_and(|index| !finished_indexes.contains(index) && covered.insert(index))
        });
        active_pods = keep;
        surplus = duplicates;
    }
    let active_count = to_i32(active_pods.len());
    if active_count > desired {
        active_pods.sort_by_cached_key(|pod| deletion_rank(pod, 0));
        let excess = usize::try_from(active_count - desired).unwrap_or(0);
        surplus.extend(active_pods.iter().take(excess).copied());
    }
    plan.pods_to_delete = surplus.into_iter().cloned().collect();
    let terminating = |pod: &&Arc<Pod>| {
        replaces_only_failed_pods(spec) && pod.metadata.deletion_timestamp.is_some() && !is_finished(pod)
    };
    let terminating: Vec<&Arc<Pod>> = owned_pods.iter().filter(terminating).collect();
    let missing_count = usize::try_from(desired - active_count - to_i32(terminating.len())).unwrap_or(0).min(max_pods);
    if missing_count == 0 {
        return;
    }
    let mut requeue_within =
        |delay: Duration| plan.requeue_after = Some(plan.requeue_after.map_or(delay, |existing| existing.min(delay)));
    if !is_indexed(spec) {
        match remaining_backoff(owned_pods.iter(), now) {
            Some(remaining) => requeue_within(remaining),
            None => plan.pods_to_create = vec![None; missing_count],
        }
        return;
    }
    // With `backoffLimitPerIndex`, each index backs off independently.
    let per_index_backoff = spec.backoff_limit_per_index.is_some();
    if let Some(remaining) = remaining_backoff(owned_pods.iter(), now).filter(|_| !per_index_backoff) {
        requeue_within(remaining);
        return;
    }
    let running_indexes: BTreeSet<i32> =
        active_pods.iter().chain(&terminating).filter_map(|pod| index_of(pod)).collect();
    let unstarted_indexes =
        finished_indexes.missing(spec.completions.unwrap_or(0)).filter(|index| !running_indexes.contains(index));
    let mut pods_by_index: BTreeMap<Option<i32>, Vec<&Arc<Pod>>> = BTreeMap::new();
    for pod in owned_pods.iter().filter(|_| per_index_backoff) {
        pods_by_index.entry(index_of(pod)).or_default().push(pod);
    }
    let mut pods_to_create = Vec::new();
    for index in unstarted_indexes {
        match pods_by_index.get(&Some(index)).and_then(|pods| remaining_backoff(pods.iter().copied(), now)) {
            Some(remaining) => requeue_within(remaining),
            None => pods_to_create.push(Some(index)),
        }
        if pods_to_create.len() == missing_count {
            break;
        }
    }
    plan.pods_to_create = pods_to_create;
}

/// The remaining backoff, based on the failures since the last success.
fn remaining_backoff<'a>(pods: impl Iterator<Item = &'a Arc<Pod>> + Clone, now: Timestamp) -> Option<Duration> {
    let last_success = pods.clone().filter(|pod| phase(pod) == "Succeeded").filter_map(|pod| finish_time(pod)).max();
    let failures: Vec<Timestamp> = pods
        .filter(|pod| phase(pod) == "Failed")
        .filter_map(|pod| finish_time(pod))
        .filter(|at| last_success.is_none_or(|success| *at > success))
        .collect();
    let last = failures.iter().max()?;
    let doublings = u32::try_from(failures.len() - 1).unwrap_or(u32::MAX).min(16);
    time_left(*last, (INITIAL_BACKOFF * 2_i32.pow(doublings)).min(MAX_BACKOFF), now)
}

/// Builds a Pod. `index_failures` provides the failure count of its index.
pub(super) fn build_pod(job: &Job, spec: &JobSpec, index: Option<i32>, index_failures: Option<&IndexFailures>) -> Pod {
    let mut pod = template::build_pod(job, &spec.template);
    pod.metadata.finalizers.get_or_insert_default().push(TRACKING_FINALIZER.to_owned());
    let job_name = name(&job.metadata);
    if spec.manual_selector != Some(true) {
        let labels = pod.metadata.labels.get_or_insert_default();
        for prefix in ["batch.kubernetes.io/", ""] {
            labels.insert(format!("{prefix}controller-uid"), uid(&job.metadata).to_owned());
            labels.insert(format!("{prefix}job-name"), job_name.to_owned());
        }
    }
    let Some(index) = index else { return pod };
    pod.metadata.generate_name = Some(format!("{job_name}-{index}-"));
    pod.metadata.labels.get_or_insert_default().insert(COMPLETION_INDEX.to_owned(), index.to_string());
    pod.metadata.annotations.get_or_insert_default().insert(COMPLETION_INDEX.to_owned(), index.to_string());
    if let Some(index_failures) = index_failures {
        index_failures.annotate(&mut pod, index);
    }
    let pod_spec = pod.spec.get_or_insert_default();
    pod_spec.hostname = Some(format!("{job_name}-{index}"));
    for container in pod_spec.containers.iter_mut().chain(pod_spec.init_containers.iter_mut().flatten()) {
        let env = container.env.get_or_insert_default();
        if env.iter().all(|existing| existing.name != "JOB_COMPLETION_INDEX") {
            env.push(EnvVar {
                name: "JOB_COMPLETION_INDEX".to_owned(),
                value: None,
                value_from: Some(EnvVarSource {
                    field_ref: Some(ObjectFieldSelector {
                        api_version: None,
                        field_path: format!("metadata.labels['{COMPLETION_INDEX}']"),
                    }),
                    ..EnvVarSource::default()
                }),
            });
        }
    }
    pod
}
