//! Computes an autoscaler's desired replicas and status.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling.

use super::behavior::{Bounds, History};
use super::proposal::{Failure, Reading, Workload, propose};
use super::usage::Tolerances;
use crate::event::PlannedEvent;
use apimachinery::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::sync::Arc;

/// The default relative deviation from the target that causes no scaling.
const DEFAULT_TOLERANCE: f64 = 0.1;

pub(super) const ABLE_TO_SCALE: &str = "AbleToScale";
const SCALING_ACTIVE: &str = "ScalingActive";
const SCALING_LIMITED: &str = "ScalingLimited";

/// The replica counts of a scale target.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ReplicaCounts {
    /// `spec.replicas`.
    pub(super) desired: i32,
    /// `status.replicas`.
    pub(super) actual: i32,
}

/// The target's Pods and metrics.
#[derive(Debug)]
pub(super) struct Observation<'a> {
    pub(super) pods: &'a [Arc<Pod>],
    /// One reading for each entry of `spec.metrics`.
    pub(super) readings: &'a [Reading],
}

/// The scale change, status and events to write.
#[derive(Debug)]
pub(super) struct Decision {
    /// The new replica count and the reason, if the count changes.
    pub(super) rescale: Option<(i32, String)>,
    pub(super) status: HorizontalPodAutoscalerStatus,
    pub(super) events: Vec<PlannedEvent>,
}

/// Sets a condition. `lastTransitionTime` changes only if the status does.
pub(super) fn set_condition(
    status: &mut HorizontalPodAutoscalerStatus,
    type_: &str,
    is_true: bool,
    (reason, message): (&str, impl Into<String>),
    now: Timestamp,
) {
    let condition = HorizontalPodAutoscalerCondition {
        type_: type_.to_owned(),
        status: conditions::status(is_true).to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.into()),
        last_transition_time: Some(Time(now)),
    };
    conditions::set(status.conditions.get_or_insert_default(), condition);
}

/// Whether the decision needs metrics. It does not if the target is scaled to zero or is outside the replica bounds.
pub(super) fn needs_metrics(spec: &HorizontalPodAutoscalerSpec, replica_counts: &ReplicaCounts) -> bool {
    replica_counts.desired != 0 && (min_replicas(spec)..=spec.max_replicas).contains(&replica_counts.desired)
}

fn min_replicas(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

fn tolerances(spec: &HorizontalPodAutoscalerSpec) -> Tolerances {
    let behavior = spec.behavior.as_ref();
    #[allow(clippy::cast_precision_loss, reason = "tolerances are small")]
    let tolerance = |rules: Option<&HPAScalingRules>| {
        let quantity =
            rules.and_then(|rules| rules.tolerance.as_ref()).and_then(|quantity| Quantity::parse(&quantity.0).ok());
        quantity.map_or(DEFAULT_TOLERANCE, |quantity| quantity.milli_value() as f64 / 1000.0)
    };
    Tolerances {
        down: tolerance(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
        up: tolerance(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
    }
}

/// Computes the next decision. `observed` is used only if [`needs_metrics`] is true.
pub(super) fn decide(
    autoscaler: &HorizontalPodAutoscaler,
    spec: &HorizontalPodAutoscalerSpec,
    replica_counts: &ReplicaCounts,
    observed: &Observation<'_>,
    history: &mut History,
    now: Timestamp,
) -> Decision {
    let mut status = autoscaler.status.clone().unwrap_or_default();
    let message = "the HPA controller was able to get the target's current scale";
    set_condition(&mut status, ABLE_TO_SCALE, true, ("SucceededGetScale", message), now);
    status.current_replicas = Some(replica_counts.desired);
    status.observed_generation = autoscaler.metadata.generation;
    status.current_metrics = None;
    let (min, max) = (min_replicas(spec), spec.max_replicas);
    let mut decision = Decision { rescale: None, status, events: Vec::new() };
    if replica_counts.desired == 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        set_condition(&mut decision.status, SCALING_ACTIVE, false, ("ScalingDisabled", message), now);
        decision.status.desired_replicas = 0;
        return decision;
    }
    if replica_counts.desired > max {
        decision.rescale = Some((max, "Current number of replicas above Spec.MaxReplicas".to_owned()));
    } else if replica_counts.desired < min {
        decision.rescale = Some((min, "Current number of replicas below Spec.MinReplicas".to_owned()));
    } else if let Some((desired, metric)) =
        largest_proposal(&mut decision, autoscaler, spec, replica_counts, observed, now)
    {
        let bounds = Bounds { min, max, current: replica_counts.desired };
        let limited = history.stabilize_and_limit(desired, bounds, spec.behavior.as_ref(), now);
        set_condition(&mut decision.status, ABLE_TO_SCALE, true, limited.able_to_scale_reason, now);
        set_condition(&mut decision.status, SCALING_LIMITED, limited.limited, limited.limit_reason, now);
        if limited.replicas != replica_counts.desired {
            let cause = match desired.cmp(&replica_counts.desired) {
                std::cmp::Ordering::Greater => format!("{metric} above target"),
                std::cmp::Ordering::Less => "All metrics below target".to_owned(),
                std::cmp::Ordering::Equal => String::new(),
            };
            decision.rescale = Some((limited.replicas, cause));
        }
        decision.status.desired_replicas = replica_counts.desired;
    }
    decision
}

/// The largest proposal and its metric's name, or `None` if failed metrics prevent a decision.
fn largest_proposal(
    decision: &mut Decision,
    autoscaler: &HorizontalPodAutoscaler,
    spec: &HorizontalPodAutoscalerSpec,
    replica_counts: &ReplicaCounts,
    observed: &Observation<'_>,
    now: Timestamp,
) -> Option<(i32, String)> {
    let namespace = autoscaler.metadata.namespace.as_deref().unwrap_or_default();
    let workload =
        Workload { namespace, pods: observed.pods, desired: replica_counts.desired, actual: replica_counts.actual };
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    let (mut largest, mut statuses, mut failures) = (None, Vec::new(), Vec::new());
    for (metric, reading) in metrics.iter().zip(observed.readings) {
        match propose(metric, reading, workload, tolerances(spec), now) {
            Ok(proposal) => {
                statuses.push(proposal.status);
                if largest.as_ref().is_none_or(|(replicas, _)| proposal.replicas > *replicas) {
                    largest = Some((proposal.replicas, proposal.metric));
                }
            }
            Err(failure) => {
                statuses.push(MetricStatus::default());
                decision.events.push(PlannedEvent::warning(failure.reason, failure.cause.clone()));
                failures.push(failure);
            }
        }
    }
    decision.status.current_metrics = (!statuses.is_empty()).then_some(statuses);
    // Do not scale down while a metric is unavailable: it might require more replicas.
    let largest = largest.filter(|(replicas, _)| failures.is_empty() || *replicas >= replica_counts.desired);
    match (&largest, failures.first()) {
        (Some((_, metric)), _) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            set_condition(&mut decision.status, SCALING_ACTIVE, true, ("ValidMetricFound", message), now);
        }
        (None, Some(Failure { reason, cause, context })) => {
            let message = format!("the HPA was unable to compute the replica count: {cause}");
            set_condition(&mut decision.status, SCALING_ACTIVE, false, (reason, message), now);
            let first_error = if context.is_empty() { cause.clone() } else { format!("{context}: {cause}") };
            let (failure_count, metric_count) = (failures.len(), metrics.len());
            let message = format!(
                "invalid metrics ({failure_count} invalid out of {metric_count}), first error is: {first_error}"
            );
            decision.events.push(PlannedEvent::warning("FailedComputeMetricsReplicas", message));
        }
        (None, None) => {}
    }
    largest
}

/// Records a successful rescale in the status.
pub(super) fn record_rescale(status: &mut HorizontalPodAutoscalerStatus, replicas: i32, now: Timestamp) {
    let message = format!("the HPA controller was able to update the target scale to {replicas}");
    set_condition(status, ABLE_TO_SCALE, true, ("SucceededRescale", message), now);
    status.desired_replicas = replicas;
    status.last_scale_time = Some(Time(now));
}
