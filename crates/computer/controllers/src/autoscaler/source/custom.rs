//! Custom and external metrics: where they are, and what is said of them. Without I/O.
//!
//! Source: `k8s.io/metrics`, the types of `custom.metrics.k8s.io` and `external.metrics.k8s.io`.

use super::super::usage::{Sample, Samples};
use super::answer::Metric;
use super::{WINDOW, unread};
use apimachinery::selector::LabelSelector;
use controller_runtime::encode;
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::MetricIdentifier;

/// The API of metrics of objects.
pub(super) const CUSTOM: &str = "custom.metrics.k8s.io";
/// Its versions, which tell what is read here in the same way.
pub(super) const VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The API of metrics of anything else.
pub(super) const EXTERNAL: &str = "external.metrics.k8s.io";
/// Its only version.
const EXTERNAL_VERSION: &str = "v1beta1";

/// Of what a metric is.
#[derive(Clone, Copy, Debug)]
pub(super) enum Of<'a> {
    /// Each Pod that a selector selects.
    Pods(&'a str),
    /// One object of a resource, such as `ingresses.networking.k8s.io`.
    Object(&'a str, &'a str),
    /// The namespace itself.
    Namespace,
}

/// The path of a metric in a version of the custom metrics API.
pub(super) fn path(version: &str, namespace: &str, of: Of<'_>, metric: &MetricIdentifier) -> Result<String, String> {
    let (object, pods) = match of {
        Of::Pods(selector) => ("pods/*".to_owned(), selector),
        Of::Object(resource, name) => (format!("{resource}/{}", encode(name)), ""),
        Of::Namespace => ("metrics".to_owned(), ""),
    };
    let path = format!("/apis/{CUSTOM}/{version}/namespaces/{namespace}/{object}/{}", encode(&metric.name));
    Ok(path + &query([("labelSelector", pods), ("metricLabelSelector", &selector(metric)?)]))
}

/// The path of an external metric.
pub(super) fn external_path(namespace: &str, metric: &MetricIdentifier) -> Result<String, String> {
    let path = format!("/apis/{EXTERNAL}/{EXTERNAL_VERSION}/namespaces/{namespace}/{}", encode(&metric.name));
    Ok(path + &query([("labelSelector", &selector(metric)?)]))
}

fn selector(metric: &MetricIdentifier) -> Result<String, String> {
    let Some(selector) = &metric.selector else { return Ok(String::new()) };
    let selector = serde_json::to_value(selector).map_err(|error| error.to_string())?;
    LabelSelector::from_object(&selector).map(|selector| selector.to_string()).map_err(|error| error.message)
}

/// The parameters that say something, as a query.
pub(super) fn query<const N: usize>(parameters: [(&str, &str); N]) -> String {
    let said = parameters.iter().filter(|(_, value)| !value.is_empty());
    let said: Vec<String> = said.map(|(name, value)| format!("{name}={}", encode(value))).collect();
    if said.is_empty() { String::new() } else { format!("?{}", said.join("&")) }
}

/// What was measured of each Pod.
pub(super) fn of_pods(items: Vec<Metric>) -> Result<Samples, String> {
    if items.is_empty() {
        return Err("no metrics returned from custom metrics API".to_owned());
    }
    let sample = |item: Metric| {
        let window = item.window_seconds.map_or(WINDOW, SignedDuration::from_secs);
        Some((item.described_object?.name, Sample { value: item.value.0, at: item.timestamp?, window }))
    };
    Ok(items.into_iter().filter_map(sample).collect())
}

/// What was measured of one object.
pub(super) fn of_object(items: &[Metric]) -> Result<i64, String> {
    let [item] = items else {
        let many = items.len();
        let why = format!("the custom metrics API server returned {many} results when we asked for exactly one");
        return Err(unread("custom", why));
    };
    Ok(item.value.0)
}

/// All that was measured together.
pub(super) fn of_all(items: &[Metric]) -> Result<i64, String> {
    if items.is_empty() {
        return Err("no metrics returned from external metrics API".to_owned());
    }
    Ok(items.iter().fold(0, |sum, item| sum.saturating_add(item.value.0)))
}
