//! How many Pods a budget lets go now. Without I/O.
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

/// How long an eviction counts of which nothing was seen.
const UNSEEN: SignedDuration = SignedDuration::from_secs(120);
const ALLOWED: &str = "DisruptionAllowed";

/// What a budget is decided on.
pub(super) struct Observation<'a> {
    /// The Pods that it selects.
    pub(super) pods: &'a [Arc<Pod>],
    /// How many Pods their controllers want together, or why that cannot be known.
    pub(super) wanted: Result<i32, String>,
}

/// The status of a budget, and when it changes by the mere passing of time.
pub(super) fn status(
    budget: &PodDisruptionBudget,
    seen: &Observation<'_>,
    now: Timestamp,
) -> (PodDisruptionBudgetStatus, Option<Duration>) {
    let before = budget.status.clone().unwrap_or_default();
    let (disrupted, look_again) = disrupted(&before, seen.pods, now);
    let counts = budget.spec.as_ref().map_or(Ok((0, 0)), |spec| counts(spec, seen));
    let generation = budget.metadata.generation;
    let conditions = |status: bool, reason: &str, message: &str| {
        let mut all = before.conditions.clone().unwrap_or_default();
        let known = all.iter().position(|condition| condition.type_ == ALLOWED).map(|at| all.remove(at));
        let status = if status { "True" } else { "False" };
        let since = known.filter(|known| known.status == status).map(|known| known.last_transition_time);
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
        // What is not known allows nothing.
        Err(why) => {
            let status = PodDisruptionBudgetStatus {
                disruptions_allowed: Some(0),
                observed_generation: generation,
                conditions: conditions(false, "SyncFailed", &why),
                ..before
            };
            return (status, look_again);
        }
    };
    let healthy = seen.pods.iter().filter(|pod| {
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
    (status, look_again)
}

/// Whether a budget depends on how many Pods their controllers want.
pub(super) fn asks_owners(spec: &PodDisruptionBudgetSpec) -> bool {
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// How many Pods there should be, and how many of them must be healthy.
fn counts(spec: &PodDisruptionBudgetSpec, seen: &Observation<'_>) -> Result<(i32, i32), String> {
    let present = seen.pods.iter().filter(|pod| !is_finished(pod)).count();
    let present = i32::try_from(present).unwrap_or(i32::MAX);
    match (&spec.max_unavailable, &spec.min_available) {
        (Some(most), _) => {
            let wanted = seen.wanted.clone()?;
            Ok((wanted, wanted.saturating_sub(resolve(most, wanted, Round::Up)).max(0)))
        }
        (None, Some(IntOrString::Int(least))) => Ok((present, *least)),
        (None, Some(least)) => {
            let wanted = seen.wanted.clone()?;
            Ok((wanted, resolve(least, wanted, Round::Up)))
        }
        (None, None) => Ok((present, 0)),
    }
}

/// Evictions of which the Pod's end is still to be seen, and when the first of them is forgotten.
fn disrupted(
    before: &PodDisruptionBudgetStatus,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (BTreeMap<String, Time>, Option<Duration>) {
    let mut kept = BTreeMap::new();
    let mut look_again: Option<Duration> = None;
    for (pod, since) in before.disrupted_pods.iter().flatten() {
        let there = pods.iter().find(|there| name(&there.metadata) == pod);
        let ends = there.is_none_or(|there| there.metadata.deletion_timestamp.is_some());
        let left = UNSEEN - now.duration_since(since.0);
        if ends || !left.is_positive() {
            continue;
        }
        let left = Duration::try_from(left).unwrap_or_default();
        look_again = Some(look_again.map_or(left, |known| known.min(left)));
        kept.insert(pod.clone(), since.clone());
    }
    (kept, look_again)
}
