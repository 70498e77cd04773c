//! Builds request paths and interprets responses for custom and external metrics.
//!
//! Source: `k8s.io/metrics`, the types of `custom.metrics.k8s.io` and `external.metrics.k8s.io`.

use super::super::usage::{Sample, Samples};
use super::response::Metric;
use super::{DEFAULT_WINDOW, fetch_error};
use apimachinery::selector::LabelSelector;
use controller_runtime::encode;
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::MetricIdentifier;

/// The API group of custom metrics.
pub(super) const CUSTOM_GROUP: &str = "custom.metrics.k8s.io";
/// The supported versions. They agree on the fields that are decoded.
pub(super) const VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The API group of external metrics.
pub(super) const EXTERNAL_GROUP: &str = "external.metrics.k8s.io";
const EXTERNAL_VERSION: &str = "v1beta1";

/// The subject of a custom metric.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'a> {
    /// Each Pod that a selector selects.
    Pods(&'a str),
    /// One object, given by its qualified resource (such as `ingresses.networking.k8s.io`) and its name.
    Object(&'a str, &'a str),
    /// The namespace itself.
    Namespace,
}

/// The path of a metric in a version of the custom metrics API.
pub(super) fn path(
    version: &str,
    namespace: &str,
    subject: Subject<'_>,
    metric: &MetricIdentifier,
) -> Result<String, String> {
    let (subject_path, pod_selector) = match subject {
        Subject::Pods(selector) => ("pods/*".to_owned(), selector),
        Subject::Object(resource, name) => (format!("{resource}/{}", encode(name)), ""),
        Subject::Namespace => ("metrics".to_owned(), ""),
    };
    let path = format!("/apis/{CUSTOM_GROUP}/{version}/namespaces/{namespace}/{subject_path}/{}", encode(&metric.name));
    Ok(path + &query([("labelSelector", pod_selector), ("metricLabelSelector", &metric_selector(metric)?)]))
}

/// The path of an external metric.
pub(super) fn external_path(namespace: &str, metric: &MetricIdentifier) -> Result<String, String> {
    let path = format!("/apis/{EXTERNAL_GROUP}/{EXTERNAL_VERSION}/namespaces/{namespace}/{}", encode(&metric.name));
    Ok(path + &query([("labelSelector", &metric_selector(metric)?)]))
}

fn metric_selector(metric: &MetricIdentifier) -> Result<String, String> {
    let Some(selector) = &metric.selector else { return Ok(String::new()) };
    let selector = serde_json::to_value(selector).map_err(|error| error.to_string())?;
    LabelSelector::from_object(&selector).map(|selector| selector.to_string()).map_err(|error| error.message)
}

/// Builds a query string, omitting empty parameters.
pub(super) fn query<const N: usize>(parameters: [(&str, &str); N]) -> String {
    let pairs = parameters.iter().filter(|(_, value)| !value.is_empty());
    let pairs: Vec<String> = pairs.map(|(name, value)| format!("{name}={}", encode(value))).collect();
    if pairs.is_empty() { String::new() } else { format!("?{}", pairs.join("&")) }
}

/// Converts a response into one sample per Pod.
pub(super) fn pod_samples(items: Vec<Metric>) -> Result<Samples, String> {
    if items.is_empty() {
        return Err("no metrics returned from custom metrics API".to_owned());
    }
    let sample = |item: Metric| {
        let window = item.window_seconds.map_or(DEFAULT_WINDOW, SignedDuration::from_secs);
        Some((item.described_object?.name, Sample { value: item.value.0, at: item.timestamp?, window }))
    };
    Ok(items.into_iter().filter_map(sample).collect())
}

/// Extracts the single value of an object metric.
pub(super) fn object_value(items: &[Metric]) -> Result<i64, String> {
    let [item] = items else {
        let count = items.len();
        let cause = format!("the custom metrics API server returned {count} results when we asked for exactly one");
        return Err(fetch_error("custom", cause));
    };
    Ok(item.value.0)
}

/// Sums the series of an external metric.
pub(super) fn sum_values(items: &[Metric]) -> Result<i64, String> {
    if items.is_empty() {
        return Err("no metrics returned from external metrics API".to_owned());
    }
    Ok(items.iter().fold(0, |sum, item| sum.saturating_add(item.value.0)))
}
