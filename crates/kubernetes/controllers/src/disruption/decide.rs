//! Computes how many disruptions a budget allows.
//!
//! Source: the Kubernetes documentation of PodDisruptionBudgets.

use crate::meta::name;
use crate::pods::{is_finished, is_ready};
use crate::scale::{Round, resolve};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long an eviction counts against the budget if the Pod's deletion is not observed.
const DELETION_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
const DISRUPTION_ALLOWED: &str = "DisruptionAllowed";

/// The input for a budget's status.
pub(super) struct Observation<'a> {
    /// The Pods that the budget selects.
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
    let old_status = budget.status.clone().unwrap_or_default();
    let (disrupted, requeue_after) = pending_evictions(&old_status, observed.pods, now);
    let counts = budget.spec.as_ref().map_or(Ok((0, 0)), |spec| expected_and_desired_pods(spec, observed));
    let generation = budget.metadata.generation;
    let build_conditions = |is_allowed: bool, reason: &str, message: &str| {
        let mut updated = old_status.conditions.clone().unwrap_or_default();
        let mut condition = conditions::new(DISRUPTION_ALLOWED, conditions::status(is_allowed), reason, message, now);
        condition.observed_generation = generation;
        conditions::keep_transition_time(&mut condition, &updated);
        conditions::set_last(&mut updated, condition);
        Some(updated)
    };
    let (expected_pods, desired_healthy) = match counts {
        Ok(counts) => counts,
        // Fail safe: allow no disruptions.
        Err(cause) => {
            let status = PodDisruptionBudgetStatus {
                disruptions_allowed: Some(0),
                observed_generation: generation,
                conditions: build_conditions(false, "SyncFailed", &cause),
                ..old_status
            };
            return (status, requeue_after);
        }
    };
    let healthy = observed.pods.iter().filter(|pod| {
        is_ready(pod) && pod.metadata.deletion_timestamp.is_none() && !disrupted.contains_key(name(&pod.metadata))
    });
    let healthy = i32::try_from(healthy.count()).unwrap_or(i32::MAX);
    let allowed = if expected_pods <= 0 { 0 } else { healthy.saturating_sub(desired_healthy).max(0) };
    let reason = if allowed > 0 { "SufficientPods" } else { "InsufficientPods" };
    let status = PodDisruptionBudgetStatus {
        current_healthy: Some(healthy),
        desired_healthy: Some(desired_healthy),
        expected_pods: Some(expected_pods),
        disruptions_allowed: Some(allowed),
        disrupted_pods: (!disrupted.is_empty()).then_some(disrupted),
        observed_generation: generation,
        conditions: build_conditions(allowed > 0, reason, ""),
    };
    (status, requeue_after)
}

/// Whether a budget depends on the scale of the Pods' controllers.
pub(super) fn needs_scale(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// Returns `expectedPods` and `desiredHealthy`.
fn expected_and_desired_pods(spec: &PodDisruptionBudgetSpec, observed: &Observation<'_>) -> Result<(i32, i32), String> {
    let unfinished_pods = observed.pods.iter().filter(|pod| !is_finished(pod)).count();
    let unfinished_pods = i32::try_from(unfinished_pods).unwrap_or(i32::MAX);
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(max_unavailable), _) => {
            let total_scale = observed.total_scale.clone()?;
            Ok((total_scale, total_scale.saturating_sub(resolve(max_unavailable, total_scale, Round::Up)).max(0)))
        }
        (None, Some(IntOrString::Int(min_available))) => Ok((unfinished_pods, *min_available)),
        (None, Some(min_available)) => {
            let total_scale = observed.total_scale.clone()?;
            Ok((total_scale, resolve(min_available, total_scale, Round::Up)))
        }
        (None, None) => Ok((unfinished_pods, 0)),
    }
}

/// The evictions whose deletion has not been observed yet, and the delay until the first one expires.
fn pending_evictions(
    old_status: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (BTreeMap<String, Time>, Option<Duration>) {
    let mut pending = BTreeMap::new();
    let mut requeue_after: Option<Duration> = None;
    let Some(disrupted) = &old_status.disrupted_pods else { return (pending, requeue_after) };
    for cached in pods {
        let Some((pod, since)) = disrupted.get_key_value(name(&cached.metadata)) else { continue };
        let is_deleted = cached.metadata.deletion_timestamp.is_some();
        let remaining = DELETION_TIMEOUT - now.duration_since(since.0);
        if is_deleted || !remaining.is_positive() {
            continue;
        }
        let remaining = Duration::try_from(remaining).unwrap_or_default();
        requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)));
        pending.insert(pod.clone(), since.clone());
    }
    (pending, requeue_after)
}
