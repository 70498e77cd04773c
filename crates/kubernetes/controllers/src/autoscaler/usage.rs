//! Calculates the replica count for a per-Pod metric.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling, "Algorithm details".

use crate::meta::name;
use crate::pods::{is_ready, phase};
use apimachinery::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use std::collections::BTreeMap;
use std::sync::Arc;

/// For this long after a Pod starts, a CPU sample counts only if it was taken while the Pod was ready.
const CPU_INITIALIZATION_PERIOD: SignedDuration = SignedDuration::from_secs(300);
/// An unready Pod whose last transition was within this time of its start has never been ready.
const INITIAL_READINESS_DELAY: SignedDuration = SignedDuration::from_secs(30);

/// One Pod's metric value, in milli-units.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    pub(super) value: i64,
    pub(super) at: Timestamp,
    /// The duration that the sample covers.
    pub(super) window: SignedDuration,
}

/// Samples by Pod name.
pub(super) type Samples = BTreeMap<String, Sample>;

/// The relative deviations from the target that cause no scaling.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tolerances {
    pub(super) down: f64,
    pub(super) up: f64,
}

impl Tolerances {
    pub(super) fn allow(self, ratio: f64) -> bool {
        (1.0 - self.down) <= ratio && ratio <= (1.0 + self.up)
    }
}

/// The target value of a per-Pod metric.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    /// A percentage of the Pods' requests.
    Utilization(i32),
    /// An average value, in milli-units.
    Average(i64),
}

/// The resource and container that a metric refers to.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResourceRef<'a> {
    /// A resource, or empty when it is some other metric.
    pub(super) resource: &'a str,
    /// A container name, or empty for all containers.
    pub(super) container: &'a str,
}

/// The recommended replica count and the metric's current value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Recommendation {
    pub(super) replicas: i32,
    /// A percentage of the requests. Set only for a utilization target.
    pub(super) utilization: Option<i32>,
    pub(super) average: i64,
}

/// Calculates the replica count. Error messages match upstream.
pub(super) fn calculate_replicas(
    target: Target,
    resource_ref: ResourceRef<'_>,
    current_replicas: i32,
    pods: &[Arc<Pod>],
    samples: &Samples,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Recommendation, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let PodGroups { mut values, unready, missing } = group_pods(pods, samples, resource_ref.resource, now);
    if values.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let ready_count = values.len();
    let requests = match target {
        Target::Utilization(_) => requests_by_pod(pods, resource_ref)?,
        Target::Average(_) => BTreeMap::new(),
    };
    let (ratio, utilization, average) = usage_ratio(target, &values, &requests)?;
    let recommend = |replicas: i32| Recommendation { replicas, utilization, average };
    let scale_up_with_unready = !unready.is_empty() && ratio > 1.0;
    if !scale_up_with_unready && missing.is_empty() {
        return Ok(recommend(if tolerances.allow(ratio) { current_replicas } else { scale_count(ratio, ready_count) }));
    }
    // Fill in missing samples conservatively, so that they dampen the change.
    for pod in missing {
        let assumed = match target {
            _ if ratio > 1.0 => 0,
            // Usage is exactly on target, so there is no change to dampen.
            _ if ratio >= 1.0 => continue,
            Target::Utilization(target) => {
                let request = requests.get(pod).copied().unwrap_or(0);
                request.saturating_mul(i64::from(target.max(100))) / 100
            }
            Target::Average(target) => target,
        };
        values.insert(pod, assumed);
    }
    if scale_up_with_unready {
        values.extend(unready.into_iter().map(|pod| (pod, 0)));
    }
    let (adjusted_ratio, _, _) = usage_ratio(target, &values, &requests)?;
    let replicas = scale_count(adjusted_ratio, values.len());
    let direction_flipped = (ratio < 1.0 && adjusted_ratio > 1.0) || (ratio > 1.0 && adjusted_ratio < 1.0);
    let contradicts_ratio =
        (adjusted_ratio < 1.0 && replicas > current_replicas) || (adjusted_ratio > 1.0 && replicas < current_replicas);
    Ok(recommend(if tolerances.allow(adjusted_ratio) || direction_flipped || contradicts_ratio {
        current_replicas
    } else {
        replicas
    }))
}

/// Multiplies `count` by `ratio` and rounds up.
#[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "casts of floats saturate")]
pub(super) fn scale_count(ratio: f64, count: usize) -> i32 {
    (ratio * count as f64).ceil() as i32
}

/// Counts the Pods that are running and ready.
pub(super) fn count_ready(pods: &[Arc<Pod>]) -> usize {
    pods.iter().filter(|pod| phase(pod) == "Running" && is_ready(pod)).count()
}

/// Pods grouped by the state of their sample. Terminating and failed Pods are omitted.
#[derive(Debug, Default)]
struct PodGroups<'a> {
    /// The usable samples.
    values: BTreeMap<&'a str, i64>,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

fn group_pods<'a>(pods: &'a [Arc<Pod>], samples: &Samples, resource: &str, now: Timestamp) -> PodGroups<'a> {
    let mut groups = PodGroups::default();
    for pod in pods {
        let pod_name = name(&pod.metadata);
        if pod.metadata.deletion_timestamp.is_some() || phase(pod) == "Failed" {
            continue;
        }
        match samples.get(pod_name) {
            _ if phase(pod) == "Pending" => groups.unready.push(pod_name),
            None => groups.missing.push(pod_name),
            Some(sample) if resource == "cpu" && !is_cpu_sample_usable(pod, sample, now) => {
                groups.unready.push(pod_name)
            }
            Some(sample) => {
                groups.values.insert(pod_name, sample.value);
            }
        }
    }
    groups
}

/// Whether a CPU sample is representative, which it is not during startup.
fn is_cpu_sample_usable(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let Some(status) = &pod.status else { return false };
    let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
    let (Some(ready), Some(start)) = (ready, &status.start_time) else { return false };
    let transition_time = ready.last_transition_time.as_ref().map_or(Timestamp::MIN, |time| time.0);
    if now.duration_since(start.0) < CPU_INITIALIZATION_PERIOD {
        return ready.status != "False" && sample.at.duration_since(transition_time) >= sample.window;
    }
    ready.status != "False" || transition_time.duration_since(start.0) >= INITIAL_READINESS_DELAY
}

/// Each Pod's request for a resource, in milli-units.
fn requests_by_pod<'a>(pods: &'a [Arc<Pod>], resource_ref: ResourceRef<'_>) -> Result<BTreeMap<&'a str, i64>, String> {
    pods.iter().map(|pod| Ok((name(&pod.metadata), pod_request(pod, resource_ref)?))).collect()
}

fn pod_request(pod: &Pod, ResourceRef { resource, container }: ResourceRef<'_>) -> Result<i64, String> {
    let pod_name = name(&pod.metadata);
    let Some(spec) = &pod.spec else { return Ok(0) };
    let requested = |resources: Option<&ResourceRequirements>| {
        let amount = resources?.requests.as_ref()?.get(resource)?;
        Quantity::parse(&amount.0).ok().map(Quantity::milli_value)
    };
    let pod_level =
        spec.resources.as_ref().filter(|value| value.requests.as_ref().is_some_and(|value| !value.is_empty()));
    if container.is_empty() && pod_level.is_some() {
        return requested(pod_level)
            .ok_or_else(|| format!("missing pod-level request for {resource} in Pod {pod_name}"));
    }
    let is_sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten().filter(is_sidecar));
    let mut matching = containers.filter(|entry| container.is_empty() || entry.name == container).peekable();
    if !container.is_empty() && matching.peek().is_none() {
        return Err(format!("container {container} not found in Pod {pod_name}"));
    }
    matching.try_fold(0_i64, |sum, entry| {
        let requested = requested(entry.resources.as_ref());
        let missing = || format!("missing request for {resource} in container {} of Pod {pod_name}", entry.name);
        Ok(sum.saturating_add(requested.ok_or_else(missing)?))
    })
}

/// Returns the ratio of the current value to the target, the utilization (for a utilization target), and the average.
#[allow(clippy::cast_precision_loss, reason = "the ratio is approximate")]
fn usage_ratio(
    target: Target,
    values: &BTreeMap<&str, i64>,
    requests: &BTreeMap<&str, i64>,
) -> Result<(f64, Option<i32>, i64), String> {
    let total_usage = values.values().fold(0_i64, |sum, value| sum.saturating_add(*value));
    let count = i64::try_from(values.len()).unwrap_or(i64::MAX).max(1);
    match target {
        Target::Average(target) => {
            let average = total_usage / count;
            Ok((average as f64 / target.max(1) as f64, None, average))
        }
        Target::Utilization(target) => {
            let requested = values.keys().filter_map(|pod| requests.get(pod));
            let requested = requested.fold(0_i64, |sum, request| sum.saturating_add(*request));
            if requested == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let utilization = i128::from(total_usage) * 100 / i128::from(requested);
            let utilization = i32::try_from(utilization).unwrap_or(i32::MAX);
            Ok((f64::from(utilization) / f64::from(target.max(1)), Some(utilization), total_usage / count))
        }
    }
}
