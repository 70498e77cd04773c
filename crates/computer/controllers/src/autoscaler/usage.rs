//! How many Pods a metric of each Pod asks for. Without I/O.
//!
//! Source: the Kubernetes documentation of horizontal Pod autoscaling, "Algorithm details".

use crate::meta::name;
use crate::pods::{is_ready, phase};
use apimachinery::quantity::Quantity;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use std::collections::BTreeMap;
use std::sync::Arc;

/// For so long after its start a Pod's CPU says little: it counts only when it was taken while ready.
const CPU_INITIALIZATION: SignedDuration = SignedDuration::from_secs(300);
/// A Pod that was last unready so soon after its start has never been ready.
const FIRST_READINESS: SignedDuration = SignedDuration::from_secs(30);

/// What was measured of one Pod, in thousandths.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Sample {
    pub(super) value: i64,
    pub(super) at: Timestamp,
    /// Over how long.
    pub(super) window: SignedDuration,
}

/// What was measured, by Pod.
pub(super) type Samples = BTreeMap<String, Sample>;

/// How far a metric may be off before anything is scaled, as parts of one.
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

/// What a metric of each Pod should be.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Target {
    /// Percent of what the Pods request.
    Utilization(i32),
    /// On average, in thousandths.
    Average(i64),
}

/// What is measured.
#[derive(Clone, Copy, Debug)]
pub(super) struct Measured<'a> {
    /// A resource, or empty when it is some other metric.
    pub(super) resource: &'a str,
    /// One container of every Pod; empty is all.
    pub(super) container: &'a str,
}

/// How many Pods there should be, and what the metric is.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Answer {
    pub(super) replicas: i32,
    /// Percent of what is requested, when that is the target.
    pub(super) utilization: Option<i32>,
    pub(super) average: i64,
}

/// How many Pods a metric asks for, in upstream's words where it cannot be said.
pub(super) fn answer(
    target: Target,
    of: Measured<'_>,
    current: i32,
    pods: &[Arc<Pod>],
    samples: &Samples,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Answer, String> {
    if pods.is_empty() {
        return Err("no pods returned by selector while calculating replica count".to_owned());
    }
    let Groups { mut values, unready, missing } = group(pods, samples, of.resource, now);
    if values.is_empty() {
        return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
    }
    let ready = values.len();
    let requests = match target {
        Target::Utilization(_) => requests(pods, of)?,
        Target::Average(_) => BTreeMap::new(),
    };
    let (ratio, utilization, average) = compare(target, &values, &requests)?;
    let answer = |replicas: i32| Answer { replicas, utilization, average };
    let grows_unready = !unready.is_empty() && ratio > 1.0;
    if !grows_unready && missing.is_empty() {
        return Ok(answer(if tolerances.allow(ratio) { current } else { times(ratio, ready) }));
    }
    // What is not known is taken to speak against the change.
    for pod in missing {
        let presumed = match target {
            _ if ratio > 1.0 => 0,
            _ if ratio >= 1.0 => continue,
            Target::Utilization(target) => {
                let request = requests.get(pod).copied().unwrap_or(0);
                request.saturating_mul(i64::from(target.max(100))) / 100
            }
            Target::Average(target) => target,
        };
        values.insert(pod, presumed);
    }
    if grows_unready {
        values.extend(unready.into_iter().map(|pod| (pod, 0)));
    }
    let (again, _, _) = compare(target, &values, &requests)?;
    let replicas = times(again, values.len());
    let turned = (ratio < 1.0 && again > 1.0) || (ratio > 1.0 && again < 1.0);
    let against = (again < 1.0 && replicas > current) || (again > 1.0 && replicas < current);
    Ok(answer(if tolerances.allow(again) || turned || against { current } else { replicas }))
}

/// So many times as many, rounded up.
#[allow(clippy::cast_possible_truncation, clippy::cast_precision_loss, reason = "casts of floats saturate")]
pub(super) fn times(ratio: f64, count: usize) -> i32 {
    (ratio * count as f64).ceil() as i32
}

/// How many Pods run and are ready.
pub(super) fn ready(pods: &[Arc<Pod>]) -> usize {
    pods.iter().filter(|pod| phase(pod) == "Running" && is_ready(pod)).count()
}

/// The Pods by what can be said of them. Those that are going are in none.
#[derive(Debug, Default)]
struct Groups<'a> {
    /// What was measured of those that count.
    values: BTreeMap<&'a str, i64>,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

fn group<'a>(pods: &'a [Arc<Pod>], samples: &Samples, resource: &str, now: Timestamp) -> Groups<'a> {
    let mut groups = Groups::default();
    for pod in pods {
        let of = name(&pod.metadata);
        if pod.metadata.deletion_timestamp.is_some() || phase(pod) == "Failed" {
            continue;
        }
        match samples.get(of) {
            _ if phase(pod) == "Pending" => groups.unready.push(of),
            None => groups.missing.push(of),
            Some(sample) if resource == "cpu" && !says_something(pod, sample, now) => groups.unready.push(of),
            Some(sample) => {
                groups.values.insert(of, sample.value);
            }
        }
    }
    groups
}

/// Whether the CPU that a Pod used is what it will go on using: not while it starts.
fn says_something(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let Some(status) = &pod.status else { return false };
    let ready = status.conditions.iter().flatten().find(|condition| condition.type_ == "Ready");
    let (Some(ready), Some(start)) = (ready, &status.start_time) else { return false };
    let since = ready.last_transition_time.as_ref().map_or(Timestamp::MIN, |time| time.0);
    if now.duration_since(start.0) < CPU_INITIALIZATION {
        return ready.status != "False" && sample.at.duration_since(since) >= sample.window;
    }
    ready.status != "False" || since.duration_since(start.0) >= FIRST_READINESS
}

/// What every Pod requests of a resource, in thousandths.
fn requests<'a>(pods: &'a [Arc<Pod>], of: Measured<'_>) -> Result<BTreeMap<&'a str, i64>, String> {
    pods.iter().map(|pod| Ok((name(&pod.metadata), request(pod, of)?))).collect()
}

fn request(pod: &Pod, Measured { resource, container }: Measured<'_>) -> Result<i64, String> {
    let of_pod = name(&pod.metadata);
    let Some(spec) = &pod.spec else { return Ok(0) };
    let asked = |resources: Option<&ResourceRequirements>| {
        let amount = resources?.requests.as_ref()?.get(resource)?;
        Quantity::parse(&amount.0).ok().map(Quantity::milli_value)
    };
    let whole = spec.resources.as_ref().filter(|own| own.requests.as_ref().is_some_and(|own| !own.is_empty()));
    if container.is_empty() && whole.is_some() {
        return asked(whole).ok_or_else(|| format!("missing pod-level request for {resource} in Pod {of_pod}"));
    }
    let sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let all = spec.containers.iter().chain(spec.init_containers.iter().flatten().filter(sidecar));
    let mut wanted = all.filter(|known| container.is_empty() || known.name == container).peekable();
    if !container.is_empty() && wanted.peek().is_none() {
        return Err(format!("container {container} not found in Pod {of_pod}"));
    }
    wanted.try_fold(0_i64, |sum, known| {
        let asked = asked(known.resources.as_ref());
        let missing = || format!("missing request for {resource} in container {} of Pod {of_pod}", known.name);
        Ok(sum.saturating_add(asked.ok_or_else(missing)?))
    })
}

/// How what is compares with what should be, the utilization if that is the target, and the average.
#[allow(clippy::cast_precision_loss, reason = "a ratio needs no more")]
fn compare(
    target: Target,
    values: &BTreeMap<&str, i64>,
    requests: &BTreeMap<&str, i64>,
) -> Result<(f64, Option<i32>, i64), String> {
    let total = values.values().fold(0_i64, |sum, value| sum.saturating_add(*value));
    let count = i64::try_from(values.len()).unwrap_or(i64::MAX).max(1);
    match target {
        Target::Average(target) => {
            let average = total / count;
            Ok((average as f64 / target.max(1) as f64, None, average))
        }
        Target::Utilization(target) => {
            let requested = values.keys().filter_map(|pod| requests.get(pod));
            let requested = requested.fold(0_i64, |sum, request| sum.saturating_add(*request));
            if requested == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let utilization = i128::from(total) * 100 / i128::from(requested);
            let utilization = i32::try_from(utilization).unwrap_or(i32::MAX);
            Ok((f64::from(utilization) / f64::from(target.max(1)), Some(utilization), total / count))
        }
    }
}
