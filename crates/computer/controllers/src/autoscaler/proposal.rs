//! What one metric of an autoscaler asks for. Without I/O.

use super::usage::{Answer, Measured, Samples, Target, Tolerances, answer, ready, times};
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

/// What was read of a metric, or why nothing was.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Reading {
    /// Of each Pod.
    Pods(Result<Samples, String>),
    /// Of something else, in thousandths; several are added.
    Value(Result<i64, String>),
}

/// The Pods that are scaled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scaled<'a> {
    pub(super) namespace: &'a str,
    pub(super) pods: &'a [Arc<Pod>],
    /// How many are wanted now.
    pub(super) wanted: i32,
    /// How many there are.
    pub(super) present: i32,
}

/// What a metric asks for.
#[derive(Debug, PartialEq)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// How the metric is called where its influence is told.
    pub(super) metric: String,
    pub(super) status: MetricStatus,
}

/// Why a metric asks for nothing.
#[derive(Debug, PartialEq)]
pub(super) struct Failure {
    /// Of the condition.
    pub(super) reason: &'static str,
    pub(super) why: String,
    /// How the event about all metrics calls it.
    pub(super) what: String,
}

/// What a metric asks for, given what was read of it.
pub(super) fn propose(
    metric: &MetricSpec,
    reading: &Reading,
    scaled: Scaled<'_>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<Proposal, Failure> {
    let type_ = metric.type_.clone();
    let status = MetricStatus { type_, ..MetricStatus::default() };
    if let Some(source) = &metric.resource {
        let of = Measured { resource: &source.name, container: "" };
        let failed = |why| Failure {
            reason: "FailedGetResourceMetric",
            what: format!("failed to get {} resource metric value", source.name),
            why,
        };
        let (replicas, current, kind) =
            resource(of, &source.target, reading, scaled, tolerances, now).map_err(failed)?;
        let of_resource = ResourceMetricStatus { current, name: source.name.clone() };
        let status = MetricStatus { resource: Some(of_resource), ..status };
        return Ok(Proposal { replicas, metric: format!("{} resource{kind}", source.name), status });
    }
    if let Some(source) = &metric.container_resource {
        let of = Measured { resource: &source.name, container: &source.container };
        let failed = |why| Failure {
            reason: "FailedGetContainerResourceMetric",
            what: format!("failed to get {} container metric value", source.container),
            why,
        };
        let (replicas, current, kind) =
            resource(of, &source.target, reading, scaled, tolerances, now).map_err(failed)?;
        let (name, container) = (source.name.clone(), source.container.clone());
        let of_container = ContainerResourceMetricStatus { container, current, name };
        let status = MetricStatus { container_resource: Some(of_container), ..status };
        let within = if kind.is_empty() { "" } else { " container" };
        return Ok(Proposal { replicas, metric: format!("{}{within} resource{kind}", source.name), status });
    }
    if let Some(source) = &metric.pods {
        let name = &source.metric.name;
        let failed =
            |why| Failure { reason: "FailedGetPodsMetric", what: "failed to get pods metric value".to_owned(), why };
        let samples = of_pods(reading).map_err(|why| failed(format!("unable to get metric {name}: {why}")))?;
        let target = Target::Average(milli(source.target.average_value.as_ref()).unwrap_or(1));
        let of = Measured { resource: "", container: "" };
        let Answer { replicas, average, .. } =
            answer(target, of, scaled.wanted, scaled.pods, samples, tolerances, now).map_err(failed)?;
        let of_pods = PodsMetricStatus { current: averaged(average, Format::DecimalSi), metric: source.metric.clone() };
        let status = MetricStatus { pods: Some(of_pods), ..status };
        return Ok(Proposal { replicas, metric: format!("pods metric {name}"), status });
    }
    if let Some(source) = &metric.object {
        let (name, object) = (&source.metric.name, &source.described_object);
        let failed = |why| Failure {
            reason: "FailedGetObjectMetric",
            what: "failed to get object metric value".to_owned(),
            why,
        };
        let value = of_all(reading).map_err(|why| {
            let of = format!("{} {}/{}", object.kind, scaled.namespace, object.name);
            let why = format!("unable to get metric {name}: {why} on {of}");
            failed(if is_averaged(&source.target) { format!("failed to get {name} object metric: {why}") } else { why })
        })?;
        let (replicas, current) = whole(value, &source.target, scaled, tolerances).map_err(failed)?;
        let metric = match is_averaged(&source.target) {
            true => external(&source.metric),
            false => format!("{} metric {name}", object.kind),
        };
        let of_object = ObjectMetricStatus { current, described_object: object.clone(), metric: source.metric.clone() };
        return Ok(Proposal { replicas, metric, status: MetricStatus { object: Some(of_object), ..status } });
    }
    if let Some(source) = &metric.external {
        let name = &source.metric.name;
        let failed = |why| Failure {
            reason: "FailedGetExternalMetric",
            what: format!("failed to get {name} external metric value"),
            why,
        };
        let value = of_all(reading).map_err(|why| {
            let selector = selector_text(source.metric.selector.as_ref());
            let why = format!("unable to get external metric {}/{name}/{selector}: {why}", scaled.namespace);
            failed(match is_averaged(&source.target) {
                true => format!("failed to get {name} external metric: {why}"),
                false => format!("failed to get external metric {name}: {why}"),
            })
        })?;
        let (replicas, current) = whole(value, &source.target, scaled, tolerances).map_err(failed)?;
        let of_external = ExternalMetricStatus { current, metric: source.metric.clone() };
        let status = MetricStatus { external: Some(of_external), ..status };
        return Ok(Proposal { replicas, metric: external(&source.metric), status });
    }
    let why = format!("unknown metric source type {:?}", metric.type_);
    Err(Failure { reason: "InvalidMetricSourceType", what: String::new(), why })
}

fn of_pods(reading: &Reading) -> Result<&Samples, String> {
    match reading {
        Reading::Pods(samples) => samples.as_ref().map_err(Clone::clone),
        Reading::Value(_) => Err("no metrics of Pods were read".to_owned()),
    }
}

fn of_all(reading: &Reading) -> Result<i64, String> {
    match reading {
        Reading::Value(value) => value.clone(),
        Reading::Pods(_) => Err("no value was read".to_owned()),
    }
}

/// What a resource of the Pods asks for, how it is, and what its name is followed by.
fn resource(
    of: Measured<'_>,
    target: &MetricTarget,
    reading: &Reading,
    scaled: Scaled<'_>,
    tolerances: Tolerances,
    now: Timestamp,
) -> Result<(i32, MetricValueStatus, &'static str), String> {
    const OF_REQUEST: &str = " utilization (percentage of request)";
    let name = of.resource;
    let (target, what) = match (milli(target.average_value.as_ref()), target.average_utilization) {
        (Some(average), _) => (Target::Average(average), "usage"),
        (None, Some(utilization)) => (Target::Utilization(utilization), "utilization"),
        (None, None) => {
            let why = "invalid resource metric source: neither an average utilization target nor an average value \
                       (usage) target was set";
            return Err(why.to_owned());
        }
    };
    let failed = |why: String| format!("failed to get {name} {what}: {why}");
    let samples =
        of_pods(reading).map_err(|why| failed(format!("unable to get metrics for resource {name}: {why}")))?;
    let answer = answer(target, of, scaled.wanted, scaled.pods, samples, tolerances, now).map_err(failed)?;
    let format = if name == "memory" { Format::BinarySi } else { Format::DecimalSi };
    let status = MetricValueStatus { average_utilization: answer.utilization, ..averaged(answer.average, format) };
    Ok((answer.replicas, status, if answer.utilization.is_some() { OF_REQUEST } else { "" }))
}

/// What a metric that is not of the Pods asks for, and how it is.
#[allow(clippy::cast_precision_loss, clippy::cast_possible_truncation, reason = "a ratio needs no more")]
fn whole(
    value: i64,
    target: &MetricTarget,
    scaled: Scaled<'_>,
    tolerances: Tolerances,
) -> Result<(i32, MetricValueStatus), String> {
    if let Some(average) = milli(target.average_value.as_ref()).filter(|_| is_averaged(target)) {
        let wanted = value as f64 / average.max(1) as f64;
        let within = tolerances.allow(wanted / f64::from(scaled.present));
        let replicas = if within { scaled.present } else { wanted.ceil() as i32 };
        let each = (value as f64 / f64::from(scaled.present.max(1))).ceil() as i64;
        return Ok((replicas, averaged(each, Format::DecimalSi)));
    }
    let Some(target) = milli(target.value.as_ref()) else {
        let why = "invalid metric source: neither a value target nor an average value target was set";
        return Err(why.to_owned());
    };
    let ratio = value as f64 / target.max(1) as f64;
    let replicas = match scaled.pods.len() {
        _ if tolerances.allow(ratio) => scaled.wanted,
        0 => return Err("no pods returned by selector while calculating replica count".to_owned()),
        _ => times(ratio, ready(scaled.pods)),
    };
    let value = Some(quantity(value, Format::DecimalSi));
    Ok((replicas, MetricValueStatus { value, ..MetricValueStatus::default() }))
}

fn is_averaged(target: &MetricTarget) -> bool {
    target.average_value.is_some() && (target.type_ == "AverageValue" || target.value.is_none())
}

fn milli(amount: Option<&resource::Quantity>) -> Option<i64> {
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).map(Quantity::milli_value)
}

fn quantity(milli: i64, format: Format) -> resource::Quantity {
    resource::Quantity(Quantity::from_milli(milli, format).to_string())
}

fn averaged(milli: i64, format: Format) -> MetricValueStatus {
    MetricValueStatus { average_value: Some(quantity(milli, format)), ..MetricValueStatus::default() }
}

fn external(metric: &MetricIdentifier) -> String {
    format!("external metric {}({})", metric.name, selector_text(metric.selector.as_ref()))
}

/// A selector as upstream's messages have it.
fn selector_text(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else { return "nil".to_owned() };
    let labels: String =
        selector.match_labels.iter().flatten().map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions: String = selector
        .match_expressions
        .iter()
        .flatten()
        .map(|wanted| {
            let values = wanted.values.as_deref().unwrap_or_default().join(" ");
            format!("LabelSelectorRequirement{{Key:{},Operator:{},Values:[{values}],}},", wanted.key, wanted.operator)
        })
        .collect();
    let expressions = format!("[]LabelSelectorRequirement{{{expressions}}}");
    format!("&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:{expressions},}}")
}
