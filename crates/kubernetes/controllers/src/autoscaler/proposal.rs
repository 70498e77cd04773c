//! Computes the replica count that one metric proposes.

use super::usage::{
    Recommendation, ResourceRef, Samples, Target, Tolerances, calculate_replicas, count_ready, scale_count,
};
use apimachinery::quantity::{Format, Quantity};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricStatus, MetricIdentifier, MetricSpec, MetricStatus, MetricTarget,
    MetricValueStatus, ObjectMetricStatus, PodsMetricStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use std::sync::Arc;

/// The fetched value of a metric, or the error message.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reading {
    /// One sample per Pod.
    Pods(Result<Samples, String>),
    /// An object or external metric, in milli-units. Multiple series are summed.
    Value(Result<i64, String>),
}

/// The scale target and its Pods.
#[derive(Clone, Copy, Debug)]
pub(super) struct Workload<'a> {
    pub(super) namespace: &'a str,
    pub(super) pods: &'a [Arc<Pod>],
    /// `spec.replicas`.
    pub(super) desired: i32,
    /// `status.replicas`.
    pub(super) actual: i32,
}

/// The replica count that a metric proposes.
#[derive(Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// The metric's description in conditions and events.
    pub(super) metric: String,
    pub(super) status: MetricStatus,
}

/// The error of a metric that could not be evaluated.
#[derive(Debug, PartialEq)]
pub(super) struct Failure {
    /// The reason of the `ScalingActive` condition.
    pub(super) reason: &'static str,
    pub(super) cause: String,
    /// The prefix of the error in the `FailedComputeMetricsReplicas` event.
    pub(super) context: String,
}

/// Evaluates one metric.
pub(super) fn propose(
    metric: &MetricSpec,
    reading: &Reading,
    workload: Workload<'_>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Proposal, Failure> {
    let type_ = metric.type_.clone();
    let status = MetricStatus { type_, ..MetricStatus::default() };
    if let Some(source) = &metric.resource {
        let resource_ref = ResourceRef { resource: &source.name, container: "" };
        let wrap_error = |cause| Failure {
            reason: "FailedGetResourceMetric",
            context: format!("failed to get {} resource metric value", source.name),
            cause,
        };
        let (replicas, current, suffix) =
            evaluate_resource(resource_ref, &source.target, reading, workload, tolerances, now).map_err(wrap_error)?;
        let resource_status = ResourceMetricStatus { current, name: source.name.clone() };
        let status = MetricStatus { resource: Some(resource_status), ..status };
        return Ok(Proposal { replicas, metric: format!("{} resource{suffix}", source.name), status });
    }
    if let Some(source) = &metric.container_resource {
        let resource_ref = ResourceRef { resource: &source.name, container: &source.container };
        let wrap_error = |cause| Failure {
            reason: "FailedGetContainerResourceMetric",
            context: format!("failed to get {} container metric value", source.container),
            cause,
        };
        let (replicas, current, suffix) =
            evaluate_resource(resource_ref, &source.target, reading, workload, tolerances, now).map_err(wrap_error)?;
        let (name, container) = (source.name.clone(), source.container.clone());
        let container_status = ContainerResourceMetricStatus { container, current, name };
        let status = MetricStatus { container_resource: Some(container_status), ..status };
        let scope = if suffix.is_empty() { "" } else { " container" };
        return Ok(Proposal { replicas, metric: format!("{}{scope} resource{suffix}", source.name), status });
    }
    if let Some(source) = &metric.pods {
        let name = &source.metric.name;
        let wrap_error = |cause| Failure {
            reason: "FailedGetPodsMetric",
            context: "failed to get pods metric value".to_owned(),
            cause,
        };
        let samples =
            pod_samples(reading).map_err(|cause| wrap_error(format!("unable to get metric {name}: {cause}")))?;
        let target = Target::Average(parse_milli_units(source.target.average_value.as_ref()).unwrap_or(1));
        let resource_ref = ResourceRef { resource: "", container: "" };
        let Recommendation { replicas, average, .. } =
            calculate_replicas(target, resource_ref, workload.desired, workload.pods, samples, tolerances, now)
                .map_err(wrap_error)?;
        let pods_status = PodsMetricStatus {
            current: average_value_status(average, Format::DecimalSi),
            metric: source.metric.clone(),
        };
        let status = MetricStatus { pods: Some(pods_status), ..status };
        return Ok(Proposal { replicas, metric: format!("pods metric {name}"), status });
    }
    if let Some(source) = &metric.object {
        let (name, object) = (&source.metric.name, &source.described_object);
        let wrap_error = |cause| Failure {
            reason: "FailedGetObjectMetric",
            context: "failed to get object metric value".to_owned(),
            cause,
        };
        let value = single_value(reading).map_err(|cause| {
            let subject = format!("{} {}/{}", object.kind, workload.namespace, object.name);
            let cause = format!("unable to get metric {name}: {cause} on {subject}");
            wrap_error(if is_average_value_target(&source.target) {
                format!("failed to get {name} object metric: {cause}")
            } else {
                cause
            })
        })?;
        let (replicas, current) = evaluate_value(value, &source.target, workload, tolerances).map_err(wrap_error)?;
        let metric = match is_average_value_target(&source.target) {
            true => describe_external_metric(&source.metric),
            false => format!("{} metric {name}", object.kind),
        };
        let object_status =
            ObjectMetricStatus { current, described_object: object.clone(), metric: source.metric.clone() };
        return Ok(Proposal { replicas, metric, status: MetricStatus { object: Some(object_status), ..status } });
    }
    if let Some(source) = &metric.external {
        let name = &source.metric.name;
        let wrap_error = |cause| Failure {
            reason: "FailedGetExternalMetric",
            context: format!("failed to get {name} external metric value"),
            cause,
        };
        let value = single_value(reading).map_err(|cause| {
            let selector = selector_text(source.metric.selector.as_ref());
            let cause = format!("unable to get external metric {}/{name}/{selector}: {cause}", workload.namespace);
            wrap_error(match is_average_value_target(&source.target) {
                true => format!("failed to get {name} external metric: {cause}"),
                false => format!("failed to get external metric {name}: {cause}"),
            })
        })?;
        let (replicas, current) = evaluate_value(value, &source.target, workload, tolerances).map_err(wrap_error)?;
        let external_status = ExternalMetricStatus { current, metric: source.metric.clone() };
        let status = MetricStatus { external: Some(external_status), ..status };
        return Ok(Proposal { replicas, metric: describe_external_metric(&source.metric), status });
    }
    let cause = format!("unknown metric source type {:?}", metric.type_);
    Err(Failure { reason: "InvalidMetricSourceType", context: String::new(), cause })
}

fn pod_samples(reading: &Reading) -> Result<&Samples, String> {
    match reading {
        Reading::Pods(samples) => samples.as_ref().map_err(Clone::clone),
        Reading::Value(_) => Err("no metrics of Pods were read".to_owned()),
    }
}

fn single_value(reading: &Reading) -> Result<i64, String> {
    match reading {
        Reading::Value(value) => value.clone(),
        Reading::Pods(_) => Err("no value was read".to_owned()),
    }
}

/// Evaluates a resource metric. Returns the replicas, the current value and a suffix for the metric's description.
fn evaluate_resource(
    resource_ref: ResourceRef<'_>,
    target: &MetricTarget,
    reading: &Reading,
    workload: Workload<'_>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<(i32, MetricValueStatus, &'static str), String> {
    const UTILIZATION_SUFFIX: &str = " utilization (percentage of request)";
    let name = resource_ref.resource;
    let (target, context) = match (parse_milli_units(target.average_value.as_ref()), target.average_utilization) {
        (Some(average), _) => (Target::Average(average), "usage"),
        (None, Some(utilization)) => (Target::Utilization(utilization), "utilization"),
        (None, None) => {
            let cause = "invalid resource metric source: neither an average utilization target nor an average value \
                       (usage) target was set";
            return Err(cause.to_owned());
        }
    };
    let wrap_error = |cause: String| format!("failed to get {name} {context}: {cause}");
    let samples = pod_samples(reading)
        .map_err(|cause| wrap_error(format!("unable to get metrics for resource {name}: {cause}")))?;
    let recommendation =
        calculate_replicas(target, resource_ref, workload.desired, workload.pods, samples, tolerances, now)
            .map_err(wrap_error)?;
    let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let status = MetricValueStatus {
        average_utilization: recommendation.utilization,
        ..average_value_status(recommendation.average, format)
    };
    Ok((recommendation.replicas, status, if recommendation.utilization.is_some() { UTILIZATION_SUFFIX } else { "" }))
}

/// Evaluates an object or external metric. Returns the replicas and the current value.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "the ratio is approximate")]
fn evaluate_value(
    value: i64,
    target: &MetricTarget,
    workload: Workload<'_>,
    tolerances: Tolerances,
) -> Result<(i32, MetricValueStatus), String> {
    if let Some(average) = parse_milli_units(target.average_value.as_ref()).filter(|_| is_average_value_target(target))
    {
        let desired = value as f64 / average.max(1) as f64;
        let is_within_tolerance = tolerances.allow(desired / f64::from(workload.actual));
        let replicas = if is_within_tolerance { workload.actual } else { desired.ceil() as i32 };
        let per_pod = (value as f64 / f64::from(workload.actual.max(1))).ceil() as i64;
        return Ok((replicas, average_value_status(per_pod, Format::DecimalSi)));
    }
    let Some(target) = parse_milli_units(target.value.as_ref()) else {
        let cause = "invalid metric source: neither a value target nor an average value target was set";
        return Err(cause.to_owned());
    };
    let ratio = value as f64 / target.max(1) as f64;
    let replicas = match workload.pods.len() {
        _ if tolerances.allow(ratio) => workload.desired,
        0 => return Err("no pods returned by selector while calculating replica count".to_owned()),
        _ => scale_count(ratio, count_ready(workload.pods)),
    };
    let value = Some(to_quantity(value, Format::DecimalSi));
    Ok((replicas, MetricValueStatus { value, ..MetricValueStatus::default() }))
}

fn is_average_value_target(target: &MetricTarget) -> bool {
    target.average_value.is_some() && (target.type_ == "AverageValue" || target.value.is_none())
}

fn parse_milli_units(amount: Option<&resource::Quantity>) -> Option<i64> {
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).map(Quantity::milli_value)
}

fn to_quantity(milli_units: i64, format: Format) -> resource::Quantity {
    resource::Quantity(Quantity::from_milli(milli_units, format).to_string())
}

fn average_value_status(milli_units: i64, format: Format) -> MetricValueStatus {
    MetricValueStatus { average_value: Some(to_quantity(milli_units, format)), ..MetricValueStatus::default() }
}

fn describe_external_metric(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, selector_text(metric.selector.as_ref()))
}

/// Formats a selector like Go's `String()`, to match upstream's messages.
fn selector_text(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels: String =
        selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions: String = selector
        .match_expressions
        .iter()
        .flatten()
        .map(|expr| {
            let values = expr.values.as_deref().unwrap_or_default().join(" ");
            format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", expr.key, expr.operator)
        })
        .collect();
    let expressions = format!("[]LabelSelectorRequirement{{{expressions}}}");
    format!("&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:{expressions},}}")
}
