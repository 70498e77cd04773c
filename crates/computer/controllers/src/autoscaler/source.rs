//! Where an autoscaler's metrics come from: the metrics APIs of the cluster, as far as it has them.

mod answer;
mod custom;

use super::proposal::Reading;
use super::target::Targets;
use super::usage::{Sample, Samples};
use answer::Metric;
pub(super) use answer::{List, PodUsage};
use controller_runtime::{Client, ClientError, Store};
use custom::{CUSTOM, EXTERNAL, Of, query};
use futures_util::{StreamExt as _, stream};
use jiff::SignedDuration;
use k8s_openapi::api::autoscaling::v2::{MetricIdentifier, MetricSpec, ObjectMetricSource};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;
use serde::de::DeserializeOwned;
use std::fmt::Display;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Over how long a metric is taken to be measured that does not say.
const WINDOW: SignedDuration = SignedDuration::from_secs(60);
/// How long all metrics of one autoscaler may take together.
const PATIENCE: Duration = Duration::from_secs(10);
/// Metrics of one autoscaler that are asked for at once.
const AT_ONCE: usize = 4;
/// The API of what Pods use.
const USAGE: &str = "metrics.k8s.io";

/// What was read, and whether there is anybody to ask again.
#[derive(Debug, Default)]
pub(super) struct Readings {
    pub(super) each: Vec<Reading>,
    pub(super) served: bool,
}

/// Whether an APIService brings metrics.
pub(super) fn brings_metrics(service: &APIService) -> bool {
    let group = service.spec.as_ref().and_then(|spec| spec.group.as_deref());
    group.is_some_and(|group| [USAGE, CUSTOM, EXTERNAL].contains(&group))
}

/// Whose metrics are read, and from where.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub(super) client: &'a Client,
    pub(super) services: &'a Store<APIService>,
    pub(super) targets: &'a Targets,
    pub(super) namespace: &'a str,
    /// Selects the Pods that are scaled.
    pub(super) selector: &'a str,
}

impl Source<'_> {
    /// Reads the metrics of an autoscaler.
    pub(super) async fn read(&self, metrics: &[MetricSpec]) -> Readings {
        let end = Instant::now() + PATIENCE;
        let asked: Vec<_> = metrics.iter().map(|metric| self.other(metric, end)).collect();
        // Together, so that one that does not answer leaves time for the others.
        let others = stream::iter(asked).buffered(AT_ONCE).collect::<Vec<_>>();
        let ((usage, used), others) = tokio::join!(self.usage(metrics, end), others);
        let of_usage = |resource: &str, container: &str| {
            Reading::Pods(usage.as_ref().map_err(Clone::clone).and_then(|pods| samples(pods, resource, container)))
        };
        let each = metrics.iter().zip(others).map(|(metric, other)| {
            if let Some(source) = &metric.resource {
                of_usage(&source.name, "")
            } else if let Some(source) = &metric.container_resource {
                of_usage(&source.name, &source.container)
            } else {
                other
            }
        });
        let has = |group: &str| !self.versions(group).is_empty();
        let custom = metrics.iter().any(|metric| metric.pods.is_some() || metric.object.is_some()) && has(CUSTOM);
        let external = metrics.iter().any(|metric| metric.external.is_some()) && has(EXTERNAL);
        Readings { each: each.collect(), served: used || custom || external }
    }

    /// What the Pods use, if a metric is of that, and whether there is who says it.
    async fn usage(&self, metrics: &[MetricSpec], end: Instant) -> (Result<Vec<PodUsage>, String>, bool) {
        if metrics.iter().all(|metric| metric.resource.is_none() && metric.container_resource.is_none()) {
            return (Ok(Vec::new()), false);
        }
        let mut served = true;
        let path = format!("/apis/{USAGE}/v1beta1/namespaces/{}/pods", self.namespace);
        let path = path + &query([("labelSelector", self.selector)]);
        let answer = async {
            self.list(&path).await.map_err(|error| {
                served = !error.is_not_found();
                let why = runtime::error_chain(&error).to_string();
                unread("resource", if served { why } else { missing(&format!("pods.{USAGE}")) })
            })
        };
        (in_time(end, "resource", answer).await, served)
    }

    /// A metric of anything but what the Pods use.
    async fn other(&self, metric: &MetricSpec, end: Instant) -> Reading {
        if let Some(source) = &metric.pods {
            Reading::Pods(in_time(end, "custom", self.of_pods(&source.metric)).await)
        } else if let Some(source) = &metric.object {
            Reading::Value(in_time(end, "custom", self.of_object(source)).await)
        } else if let Some(source) = &metric.external {
            Reading::Value(in_time(end, "external", self.external(&source.metric)).await)
        } else {
            Reading::Value(Err("no such source of metrics".to_owned()))
        }
    }

    /// The items of a list that a metrics API answers with.
    async fn list<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, ClientError> {
        let answer: List<T> = self.client.get_json(path).await?;
        Ok(answer.items.unwrap_or_default())
    }

    /// The versions of a group that the cluster has, the most important first.
    fn versions(&self, group: &str) -> Vec<String> {
        let services = self.services.in_cluster(self.client.cluster_name());
        let specs = services.iter().filter_map(|service| service.spec.as_ref());
        let of_group = specs.filter(|spec| spec.group.as_deref() == Some(group));
        let mut versions: Vec<(i32, String)> =
            of_group.filter_map(|spec| Some((spec.version_priority, spec.version.clone()?))).collect();
        versions.sort();
        versions.into_iter().rev().map(|(_, version)| version).collect()
    }

    async fn custom(&self, of: Of<'_>, metric: &MetricIdentifier) -> Result<Vec<Metric>, String> {
        let versions = self.versions(CUSTOM);
        let known = versions.iter().find(|version| custom::VERSIONS.contains(&version.as_str()));
        let version = known.ok_or_else(|| match versions.is_empty() {
            true => unread("custom", format!("no custom metrics API ({CUSTOM}) registered")),
            false => unread("custom", "no known available metric versions found"),
        })?;
        let path = custom::path(version, self.namespace, of, metric)?;
        self.list(&path).await.map_err(|error| unread("custom", runtime::error_chain(&error)))
    }

    async fn of_pods(&self, metric: &MetricIdentifier) -> Result<Samples, String> {
        custom::of_pods(self.custom(Of::Pods(self.selector), metric).await?)
    }

    async fn of_object(&self, source: &ObjectMetricSource) -> Result<i64, String> {
        let object = &source.described_object;
        let items = if object.kind == "Namespace" && object.api_version.as_deref().is_none_or(|of| of == "v1") {
            self.custom(Of::Namespace, &source.metric).await?
        } else {
            let kind = self.targets.kind(self.client, object).await.map_err(|error| {
                unread("custom", format!("unable to map kind {} to resource: {error}", object.kind))
            })?;
            self.custom(Of::Object(&kind.qualified(), &object.name), &source.metric).await?
        };
        custom::of_object(&items)
    }

    async fn external(&self, metric: &MetricIdentifier) -> Result<i64, String> {
        if self.versions(EXTERNAL).is_empty() {
            return Err(unread("external", missing(&format!("{}.{EXTERNAL}", metric.name))));
        }
        let path = custom::external_path(self.namespace, metric)?;
        let items = self.list(&path).await.map_err(|error| unread("external", runtime::error_chain(&error)))?;
        custom::of_all(&items)
    }
}

/// Why nothing was read, in upstream's words.
fn unread(api: &str, why: impl Display) -> String {
    format!("unable to fetch metrics from {api} metrics API: {why}")
}

fn missing(resource: &str) -> String {
    format!("the server could not find the requested resource (get {resource})")
}

/// Waits for an answer no longer than that.
async fn in_time<T>(end: Instant, api: &str, answer: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout_at(end, answer).await.unwrap_or_else(|_| Err(unread(api, "context deadline exceeded")))
}

/// What the Pods use of a resource, all their containers together or one. A Pod that does not say it of
/// every such container, or has none, is left out.
pub(super) fn samples(pods: &[PodUsage], resource: &str, container: &str) -> Result<Samples, String> {
    if pods.is_empty() {
        return Err("no metrics returned from resource metrics API".to_owned());
    }
    let mut samples = Samples::new();
    for pod in pods {
        let all = pod.containers.iter().flatten();
        let mut wanted = all.filter(|known| container.is_empty() || known.name == container).peekable();
        if wanted.peek().is_none() {
            continue;
        }
        let used =
            wanted.try_fold(0_i64, |sum, known| Some(sum.saturating_add(known.usage.as_ref()?.get(resource)?.0)));
        if let (Some(value), Some(at)) = (used, pod.timestamp) {
            samples.insert(pod.metadata.name.clone(), Sample { value, at, window: pod.window.unwrap_or(WINDOW) });
        }
    }
    Ok(samples)
}
