//! Computes how many disruptions a budget allows.
//!
//! Source: the Kubernetes documentation of PodDisruptionBudgets.

use crate::meta::name;
use crate::pods::{is_finished, is_ready};
use crate::scale::{Round, resolve};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long an eviction counts against the budget if the Pod's deletion is not observed.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
const ALLOWED: &str = "DisruptionAllowed";

/// The input for a budget's status.
pub(super) struct Observation<'a> {
    /// The Pods that it selects.
    pub(super) pods: &'a [Arc<Pod>],
    /// The total desired replicas of their controllers, or the lookup error.
    pub(super) total_scale: Result<i32, String>,
}

/// Computes the status, and the delay until the next `disruptedPods` entry expires.
pub(super) fn status(
    budget: &PodDisruptionBudget,
    observed: &Observation<'_>,
    now: Timestamp,
) -> (PodDisruptionBudgetStatus, Option<Duration>) {
    let before = budget.status.clone().unwrap_or_default();
    let (disrupted, requeue_after) = disrupted(&before, observed.pods, now);
    let counts = budget.spec.as_ref().map_or(Ok((0, 0)), |spec| counts(spec, observed));
    let generation = budget.metadata.generation;
    let conditions = |status: bool, reason: &str, message: &str| {
        let mut all = before.conditions.clone().unwrap_or_default();
        let existing = all.iter().position(|condition| condition.type_ == ALLOWED).map(|index| all.remove(index));
        let status = if status { "True" } else { "False" };
        let since = existing.filter(|existing| existing.status == status).map(|existing| existing.last_transition_time);
        all.push(Condition {
            type_: ALLOWED.to_owned(),
            status: status.to_owned(),
            reason: reason.to_owned(),
            message: message.to_owned(),
            observed_generation: generation,
            last_transition_time: since.unwrap_or(Time(now)),
        });
        Some(all)
    };
    let (expected, desired) = match counts {
        Ok(counts) => counts,
        // Fail safe: allow no disruptions.
        Err(cause) => {
            let status = PodDisruptionBudgetStatus {
                disruptions_allowed: Some(0),
                observed_generation: generation,
                conditions: conditions(false, "SyncFailed", &cause),
                ..before
            };
            return (status, requeue_after);
        }
    };
    let healthy = observed.pods.iter().filter(|pod| {
        is_ready(pod) && pod.metadata.deletion_timestamp.is_none() && !disrupted.contains_key(name(&pod.metadata))
    });
    let healthy = i32::try_from(healthy.count()).unwrap_or(i32::MAX);
    let allowed = if expected <= 0 { 0 } else { healthy.saturating_sub(desired).max(0) };
    let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
    let status = PodDisruptionBudgetStatus {
        current_healthy: Some(healthy),
        desired_healthy: Some(desired),
        expected_pods: Some(expected),
        disruptions_allowed: Some(allowed),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        observed_generation: generation,
        conditions: conditions(allowed > 0, reason, ""),
    };
    (status, requeue_after)
}

/// Whether a budget depends on the scale of the Pods' controllers.
pub(super) fn needs_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// Returns `expectedPods` and `desiredHealthy`.
fn counts(spec: &PodDisruptionBudgetSpec, observed: &Observation<'_>) -> Result<(i32, i32), String> {
    let present = observed.pods.iter().filter(|pod| !is_finished(pod)).count();
    let present = i32::try_from(present).unwrap_or(i32::MAX);
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max_unavailable), _) => {
            let total_scale = observed.total_scale.clone()?;
            Ok((total_scale, total_scale.saturating_sub(resolve(max_unavailable, total_scale, Round::Up)).max(0)))
        }
        (None, Some(IntOrString::Int(min_available))) => Ok((present, *min_available)),
        (None, Some(min_available)) => {
            let total_scale = observed.total_scale.clone()?;
            Ok((total_scale, resolve(min_available, total_scale, Round::Up)))
        }
        (None, None) => Ok((present, 0)),
    }
}

/// The evictions whose deletion has not been observed yet, and the delay until the first one expires.
fn disrupted(
    before: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (BTreeMap<String, Time>, Option<Duration>) {
    let mut kept = BTreeMap::new();
    let mut requeue_after: Option<Duration> = None;
    for (pod, since) in before.disrupted_pods.iter().flatten() {
        let cached = pods.iter().find(|cached| name(&cached.metadata) == pod);
        let is_deleted = cached.is_none_or(|cached| cached.metadata.deletion_timestamp.is_some());
        let remaining = DELETION_TIMEOUT - now.duration_since(since.0);
        if is_deleted || !remaining.is_positive() {
            continue;
        }
        let remaining = Duration::try_from(remaining).unwrap_or_default();
        requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)));
        kept.insert(pod.clone(), since.clone());
    }
    (kept, requeue_after)
}
