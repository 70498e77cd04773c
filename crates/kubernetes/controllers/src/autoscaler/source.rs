//! Fetches an autoscaler's metrics from the cluster's metrics APIs.

mod custom;
mod response;

use super::proposal::Reading;
use super::target::ScaleClient;
use super::usage::{Sample, Samples};
use controller_runtime::{Client, ClientError, Store};
use custom::{CUSTOM_GROUP, EXTERNAL_GROUP, Subject, query};
use futures_util::{StreamExt as _, stream};
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, ObjectMetricSource};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use response::Metric;
pub(super) use response::{List, PodUsage};
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The window of a sample that does not specify one.
const DEFAULT_WINDOW: SignedDuration = SignedDuration::from_secs(60);
/// Timeout for fetching all metrics of one autoscaler.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_CONCURRENT_FETCHES: usize = 4;
/// The API group of resource metrics.
const RESOURCE_GROUP: &str = "metrics.k8s.io";

/// One reading per metric, and whether any of their APIs is served and therefore worth polling.
#[derive(Debug, Default)]
pub(super) struct Readings {
    pub(super) values: Vec<Reading>,
    pub(super) api_is_served: bool,
}

/// Whether an APIService registers a metrics API.
pub(super) fn serves_metrics(service: &APIService) -> bool {
    let group = service.spec.as_ref().and_then(|spec| spec.group.as_deref());
    group.is_some_and(|group| [RESOURCE_GROUP, CUSTOM_GROUP, EXTERNAL_GROUP].contains(&group))
}

/// A metrics client for one scale target.
#[derive(Clone, Copy)]
pub(super) struct MetricsClient<'a> {
    pub(super) client: &'a Client,
    pub(super) api_services: &'a Store<APIService>,
    pub(super) scale_client: &'a ScaleClient,
    pub(super) cluster_has_nodes: bool,
    pub(super) namespace: &'a str,
    /// Selects the Pods that are scaled.
    pub(super) selector: &'a str,
}

impl MetricsClient<'_> {
    /// Reads the metrics of an autoscaler.
    pub(super) async fn read(&self, metrics: &[MetricSpec]) -> Readings {
        let deadline = Instant::now() + FETCH_TIMEOUT;
        let fetches: Vec<_> = metrics.iter().map(|metric| self.fetch_custom_or_external(metric, deadline)).collect();
        // Fetch concurrently, so that one slow metric does not use up the timeout of the others.
        let other_readings = stream::iter(fetches).buffered(MAX_CONCURRENT_FETCHES).collect::<Vec<_>>();
        let ((usage, resource_api_served), other_readings) =
            tokio::join!(self.fetch_resource_usage(metrics, deadline), other_readings);
        let resource_reading = |resource: &str, container: &str| {
            Reading::Pods(usage.as_ref().map_err(Clone::clone).and_then(|pods| samples(pods, resource, container)))
        };
        let values = metrics.iter().zip(other_readings).map(|(metric, other_reading)| {
            if let Some(source) = &metric.resource {
                resource_reading(&source.name, "")
            } else if let Some(source) = &metric.container_resource {
                resource_reading(&source.name, &source.container)
            } else {
                other_reading
            }
        });
        let is_registered = |group: &str| !self.registered_versions(group).is_empty();
        let custom_api_served = metrics.iter().any(|metric| metric.pods.is_some() || metric.object.is_some())
            && is_registered(CUSTOM_GROUP);
        let external_api_served =
            metrics.iter().any(|metric| metric.external.is_some()) && is_registered(EXTERNAL_GROUP);
        Readings {
            values: values.collect(),
            api_is_served: resource_api_served || custom_api_served || external_api_served,
        }
    }

    /// Fetches resource usage if a metric needs it. Also returns whether the API is worth polling.
    async fn fetch_resource_usage(
        &self,
        metrics: &[MetricSpec],
        deadline: Instant,
    ) -> (Result<Vec<PodUsage>, String>, bool) {
        if metrics.iter().all(|metric| metric.resource.is_none() && metric.container_resource.is_none()) {
            return (Ok(Vec::new()), false);
        }
        let mut api_is_served = true;
        let path = format!("/apis/{RESOURCE_GROUP}/v1beta1/namespaces/{}/pods", self.namespace);
        let path = path + &query([("labelSelector", self.selector)]);
        let response = async {
            self.fetch_list(&path).await.map_err(|error| {
                api_is_served = !error.is_not_found();
                let cause = runtime::error_chain(&error).to_string();
                fetch_error(
                    "resource",
                    if api_is_served { cause } else { not_found_message(&format!("pods.{RESOURCE_GROUP}")) },
                )
            })
        };
        let usage = with_deadline(deadline, "resource", response).await;
        // Do not poll a cluster that has no nodes and no metrics, so that idle clusters use no CPU. Its first node
        // triggers a reconcile.
        let is_idle = !self.cluster_has_nodes && usage.as_ref().is_ok_and(Vec::is_empty);
        (usage, api_is_served && !is_idle)
    }

    /// Fetches a custom or external metric.
    async fn fetch_custom_or_external(&self, metric: &MetricSpec, deadline: Instant) -> Reading {
        if let Some(source) = &metric.pods {
            Reading::Pods(with_deadline(deadline, "custom", self.pod_samples(&source.metric)).await)
        } else if let Some(source) = &metric.object {
            Reading::Value(with_deadline(deadline, "custom", self.object_value(source)).await)
        } else if let Some(source) = &metric.external {
            Reading::Value(with_deadline(deadline, "external", self.fetch_external(&source.metric)).await)
        } else {
            Reading::Value(Err("unknown metric source".to_owned()))
        }
    }

    /// Fetches a list from a metrics API.
    async fn fetch_list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, ClientError> {
        let response: List<T> = self.client.get_json(path).await?;
        Ok(response.items.unwrap_or_default())
    }

    /// The registered versions of a group, highest priority first.
    fn registered_versions(&self, group: &str) -> Vec<String> {
        let api_services = self.api_services.in_cluster(self.client.cluster_name());
        let specs = api_services.iter().filter_map(|service| service.spec.as_ref());
        let in_group = specs.filter(|spec| spec.group.as_deref() == Some(group));
        let mut versions: Vec<(i32, String)> =
            in_group.filter_map(|spec| Some((spec.version_priority, spec.version.clone()?))).collect();
        versions.sort();
        versions.into_iter().rev().map(|(_, version)| version).collect()
    }

    async fn fetch_custom(&self, subject: Subject<'_>, metric: &MetricIdentifier) -> Result<Vec<Metric>, String> {
        let versions = self.registered_versions(CUSTOM_GROUP);
        let supported = versions.iter().find(|version| custom::VERSIONS.contains(&version.as_str()));
        let version = supported.ok_or_else(|| match versions.is_empty() {
            true => fetch_error("custom", format!("no custom metrics API ({CUSTOM_GROUP}) registered")),
            false => fetch_error("custom", "no known available metric versions found"),
        })?;
        let path = custom::path(version, self.namespace, subject, metric)?;
        self.fetch_list(&path).await.map_err(|error| fetch_error("custom", runtime::error_chain(&error)))
    }

    async fn pod_samples(&self, metric: &MetricIdentifier) -> Result<Samples, String> {
        custom::pod_samples(self.fetch_custom(Subject::Pods(self.selector), metric).await?)
    }

    async fn object_value(&self, source: &ObjectMetricSource) -> Result<i64, String> {
        let object = &source.described_object;
        let items = if object.kind == "Namespace" && object.api_version.as_deref().is_none_or(|version| version == "v1")
        {
            self.fetch_custom(Subject::Namespace, &source.metric).await?
        } else {
            let kind = self.scale_client.resolve_kind(self.client, object).await.map_err(|error| {
                fetch_error("custom", format!("unable to map kind {} to resource: {error}", object.kind))
            })?;
            self.fetch_custom(Subject::Object(&kind.qualified(), &object.name), &source.metric).await?
        };
        custom::object_value(&items)
    }

    async fn fetch_external(&self, metric: &MetricIdentifier) -> Result<i64, String> {
        if self.registered_versions(EXTERNAL_GROUP).is_empty() {
            return Err(fetch_error("external", not_found_message(&format!("{}.{EXTERNAL_GROUP}", metric.name))));
        }
        let path = custom::external_path(self.namespace, metric)?;
        let items =
            self.fetch_list(&path).await.map_err(|error| fetch_error("external", runtime::error_chain(&error)))?;
        custom::sum_values(&items)
    }
}

/// Formats upstream's message for a failed fetch.
fn fetch_error(api: &str, cause: impl Display) -> String {
    format!("unable to fetch metrics from {api} metrics API: {cause}")
}

fn not_found_message(resource: &str) -> String {
    format!("the server could not find the requested resource (get {resource})")
}

async fn with_deadline<T>(
    deadline: Instant,
    api: &str,
    response: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    timeout_at(deadline, response).await.unwrap_or_else(|_| Err(fetch_error(api, "context deadline exceeded")))
}

/// Extracts each Pod's usage of a resource, for one container or summed over all. Skips Pods that have no matching
/// container or lack a value for one.
pub(super) fn samples(pods: &[PodUsage], resource: &str, container: &str) -> Result<Samples, String> {
    if pods.is_empty() {
        return Err("no metrics returned from resource metrics API".to_owned());
    }
    let mut samples = Samples::new();
    for pod in pods {
        let containers = pod.containers.iter().flatten();
        let mut matching = containers.filter(|entry| container.is_empty() || entry.name == container).peekable();
        if matching.peek().is_none() {
            continue;
        }
        let total_usage =
            matching.try_fold(0_i64, |sum, entry| Some(sum.saturating_add(entry.usage.as_ref()?.get(resource)?.0)));
        if let (Some(value), Some(at)) = (total_usage, pod.timestamp) {
            samples
                .insert(pod.metadata.name.clone(), Sample { value, at, window: pod.window.unwrap_or(DEFAULT_WINDOW) });
        }
    }
    Ok(samples)
}
