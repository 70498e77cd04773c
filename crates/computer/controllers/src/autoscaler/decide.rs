//! How many replicas an autoscaler wants, and what it says about itself. Without I/O.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling.

use super::behavior::{Bounds, History};
use super::proposal::{Failure, Reading, Scaled, propose};
use super::usage::Tolerances;
use crate::notice::Notice;
use apimachinery::quantity::Quantity;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HPAScalingRules, HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerSpec,
    HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::sync::Arc;

/// How far a metric may be off, unless the autoscaler says otherwise.
const TOLERANCE: f64 = 0.1;

pub(super) const ABLE: &str = "AbleToScale";
const ACTIVE: &str = "ScalingActive";
const LIMITED: &str = "ScalingLimited";

/// What an autoscaler's target says of its size.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Size {
    /// How many replicas are wanted.
    pub(super) wanted: i32,
    /// How many there are.
    pub(super) present: i32,
}

/// What is known of the target's Pods.
#[derive(Debug)]
pub(super) struct Observation<'a> {
    pub(super) pods: &'a [Arc<Pod>],
    /// One for each metric of the autoscaler.
    pub(super) readings: &'a [Reading],
}

/// What to do, and what the autoscaler then says.
#[derive(Debug)]
pub(super) struct Decision {
    /// The number of replicas to ask for, and why, when it is another one.
    pub(super) rescale: Option<(i32, String)>,
    pub(super) status: HorizontalPodAutoscalerStatus,
    pub(super) notices: Vec<Notice>,
}

/// Sets a condition; its time is when its status changed.
pub(super) fn set(
    status: &mut HorizontalPodAutoscalerStatus,
    type_: &str,
    holds: bool,
    (reason, message): (&str, impl Into<String>),
    now: Timestamp,
) {
    let holds = if holds { "True" } else { "False" };
    let conditions = status.conditions.get_or_insert_default();
    let at = conditions.iter().position(|known| known.type_ == type_).unwrap_or_else(|| {
        conditions.push(HorizontalPodAutoscalerCondition { type_: type_.to_owned(), ..Default::default() });
        conditions.len() - 1
    });
    let condition = &mut conditions[at];
    if condition.status != holds {
        condition.last_transition_time = Some(Time(now));
    }
    condition.status = holds.to_owned();
    condition.reason = Some(reason.to_owned());
    condition.message = Some(message.into());
}

/// Whether metrics have a say: not when the target is off, or has more or fewer than it may have.
pub(super) fn asks_metrics(spec: &HorizontalPodAutoscalerSpec, size: &Size) -> bool {
    size.wanted != 0 && (least(spec)..=spec.max_replicas).contains(&size.wanted)
}

fn least(spec: &HorizontalPodAutoscalerSpec) -> i32 {
    spec.min_replicas.unwrap_or(1)
}

fn tolerances(spec: &HorizontalPodAutoscalerSpec) -> Tolerances {
    let behavior = spec.behavior.as_ref();
    #[allow(clippy::cast_precision_loss, reason = "a share of one")]
    let of = |rules: Option<&HPAScalingRules>| {
        let said = rules.and_then(|rules| rules.tolerance.as_ref()).and_then(|said| Quantity::parse(&said.0).ok());
        said.map_or(TOLERANCE, |said| said.milli_value() as f64 / 1000.0)
    };
    Tolerances {
        down: of(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
        up: of(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
    }
}

/// Decides for a target of that size. `seen` is only looked at when [`asks_metrics`].
pub(super) fn decide(
    autoscaler: &HorizontalPodAutoscaler,
    spec: &HorizontalPodAutoscalerSpec,
    size: &Size,
    seen: &Observation<'_>,
    history: &mut History,
    now: Timestamp,
) -> Decision {
    let mut status = autoscaler.status.clone().unwrap_or_default();
    let message = "the HPA controller was able to get the target's current scale";
    set(&mut status, ABLE, true, ("SucceededGetScale", message), now);
    status.current_replicas = Some(size.wanted);
    status.observed_generation = autoscaler.metadata.generation;
    status.current_metrics = None;
    let (least, most) = (least(spec), spec.max_replicas);
    let mut decision = Decision { rescale: None, status, notices: Vec::new() };
    if size.wanted == 0 {
        let message = "scaling is disabled since the replica count of the target is zero";
        set(&mut decision.status, ACTIVE, false, ("ScalingDisabled", message), now);
        decision.status.desired_replicas = 0;
        return decision;
    }
    if size.wanted > most {
        decision.rescale = Some((most, "Current number of replicas above Spec.MaxReplicas".to_owned()));
    } else if size.wanted < least {
        decision.rescale = Some((least, "Current number of replicas below Spec.MinReplicas".to_owned()));
    } else if let Some((wanted, metric)) = by_metrics(&mut decision, autoscaler, spec, size, seen, now) {
        let bounds = Bounds { least, most, current: size.wanted };
        let limited = history.limit(wanted, bounds, spec.behavior.as_ref(), now);
        set(&mut decision.status, ABLE, true, limited.able, now);
        set(&mut decision.status, LIMITED, limited.limited, limited.because, now);
        if limited.replicas != size.wanted {
            let why = match wanted.cmp(&size.wanted) {
                std::cmp::Ordering::Greater => format!("{metric} above target"),
                std::cmp::Ordering::Less => "All metrics below target".to_owned(),
                std::cmp::Ordering::Equal => String::new(),
            };
            decision.rescale = Some((limited.replicas, why));
        }
        decision.status.desired_replicas = size.wanted;
    }
    decision
}

/// The most that a metric asks for, and its name; `None` when too little is known to say.
fn by_metrics(
    decision: &mut Decision,
    autoscaler: &HorizontalPodAutoscaler,
    spec: &HorizontalPodAutoscalerSpec,
    size: &Size,
    seen: &Observation<'_>,
    now: Timestamp,
) -> Option<(i32, String)> {
    let namespace = autoscaler.metadata.namespace.as_deref().unwrap_or_default();
    let scaled = Scaled { namespace, pods: seen.pods, wanted: size.wanted, present: size.present };
    let metrics = spec.metrics.as_deref().unwrap_or_default();
    let (mut most, mut statuses, mut failures) = (None, Vec::new(), Vec::new());
    for (metric, reading) in metrics.iter().zip(seen.readings) {
        match propose(metric, reading, scaled, tolerances(spec), now) {
            Ok(proposal) => {
                statuses.push(proposal.status);
                if most.as_ref().is_none_or(|(replicas, _)| proposal.replicas > *replicas) {
                    most = Some((proposal.replicas, proposal.metric));
                }
            }
            Err(failure) => {
                statuses.push(MetricStatus::default());
                decision.notices.push(Notice::warning(failure.reason, failure.why.clone()));
                failures.push(failure);
            }
        }
    }
    decision.status.current_metrics = (!statuses.is_empty()).then_some(statuses);
    // What is not known might have asked for more.
    let most = most.filter(|(replicas, _)| failures.is_empty() || *replicas >= size.wanted);
    match (&most, failures.first()) {
        (Some((_, metric)), _) => {
            let message = format!("the HPA was able to successfully calculate a replica count from {metric}");
            set(&mut decision.status, ACTIVE, true, ("ValidMetricFound", message), now);
        }
        (None, Some(Failure { reason, why, what })) => {
            let message = format!("the HPA was unable to compute the replica count: {why}");
            set(&mut decision.status, ACTIVE, false, (reason, message), now);
            let first = if what.is_empty() { why.clone() } else { format!("{what}: {why}") };
            let (failed, all) = (failures.len(), metrics.len());
            let message = format!("invalid metrics ({failed} invalid out of {all}), first error is: {first}");
            decision.notices.push(Notice::warning("FailedComputeMetricsReplicas", message));
        }
        (None, None) => {}
    }
    most
}

/// What the autoscaler says once its target was told of another size.
pub(super) fn rescaled(status: &mut HorizontalPodAutoscalerStatus, replicas: i32, now: Timestamp) {
    let message = format!("the HPA controller was able to update the target scale to {replicas}");
    set(status, ABLE, true, ("SucceededRescale", message), now);
    status.desired_replicas = replicas;
    status.last_scale_time = Some(Time(now));
}
