//! Serves `metrics.k8s.io`, the API behind `kubectl top` and autoscaling on CPU and memory.
//!
//! Each request fetches the current usage from the nodes, over the connections (tunnels) that they keep open to this
//! server. Nothing is scraped in the background. A cluster can replace this API by registering an APIService for it.

mod ceiling;

use self::ceiling::Ceiling;
use crate::backends::resolve;
use crate::backends::tunnel::{TunnelHub, empty};
use crate::concurrency::limiter::release_seat_during;
use crate::http_util::respond;
use crate::registry::Registry;
use crate::request::{GROUP_CONTROLLERS, RequestContext, RequestInfo, ResourceRequest};
use crate::storage::LogicalClusterRecord;
use crate::storage::tenancy::{ASLEEP_MESSAGE, Sleep};
use apimachinery::selector::{FieldSelector, LabelSelector};
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError, ClientError};
use futures_util::{StreamExt as _, stream};
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::BodyExt as _;
use node_api::stats::{self, Summary, Usage};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub(super) const GROUP: &str = "metrics.k8s.io";
pub(super) const VERSION: &str = "v1beta1";
const API_VERSION: &str = "metrics.k8s.io/v1beta1";

/// A node that takes longer is omitted from the response.
const FETCH_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_CONCURRENT_FETCHES: usize = 32;
const MAX_SUMMARY_BYTES: usize = 256 << 10;

/// The discovery document of the API.
pub(super) fn resource_list() -> Value {
    let resource = |name: &str, kind: &str, namespaced: bool| json!({"name": name, "singularName": "", "kind": kind, "namespaced": namespaced, "verbs": ["get", "list"]});
    let resources = [resource("nodes", "NodeMetrics", false), resource("pods", "PodMetrics", true)];
    json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": API_VERSION, "resources": resources})
}

/// Serves an authorized request.
pub(super) async fn serve(
    registry: &Registry,
    cluster: &LogicalClusterRecord,
    context: &RequestContext,
    headers: &HeaderMap,
) -> Result<Response<Body>, ApiError> {
    let info = &context.info;
    // An autoscaler keeps its scale if it gets no metrics.
    if info.resource.is_some() && !context.user.in_group(GROUP_CONTROLLERS) {
        refuse_if_asleep(registry, &cluster.name).await?;
    }
    let document = match &info.resource {
        Some(request) => get_or_list(registry, cluster, info, request).await?,
        None if info.verb == "get" && info.path.starts_with("/apis/") => resource_list(),
        None => return Err(ApiError::no_such_path()),
    };
    Ok(respond::object(StatusCode::OK, respond::accepted_encoding(headers), &document))
}

/// An empty list would make `kubectl top` say that the metrics are not available yet.
async fn refuse_if_asleep(registry: &Registry, cluster: &str) -> Result<(), ApiError> {
    if registry.reader().sleep(cluster).await? == Some(Sleep::Asleep) {
        return Err(ApiError::new(503, ClientError::CLUSTER_ASLEEP, ASLEEP_MESSAGE));
    }
    registry.options().nodes.as_ref().map_or(Ok(()), |tunnels| tunnels.refuse_if_suspended(cluster))
}

async fn get_or_list(
    registry: &Registry,
    cluster: &LogicalClusterRecord,
    info: &RequestInfo,
    request: &ResourceRequest,
) -> Result<Value, ApiError> {
    let kind = match (request.resource.as_str(), &request.namespace, &request.subresource) {
        ("nodes", None, None) => "NodeMetrics",
        ("pods", namespace, None) if namespace.is_some() || request.name.is_none() => "PodMetrics",
        _ => return Err(ApiError::no_such_path()),
    };
    if !matches!(info.verb.as_str(), "get" | "list") {
        return Err(ApiError::method_not_supported(GROUP, &request.resource, &info.verb));
    }
    let objects = select_objects(registry, cluster, info, request).await?;
    let tunnels = registry.options().nodes.as_ref().ok_or_else(ApiError::no_such_path)?;
    let summaries = fetch_summaries(tunnels, &cluster.name, objects.iter().filter_map(node_name).collect()).await;
    let node_runs = registry.storage().joined_nodes(&cluster.name).await?.runs;
    let mut items = objects.iter().filter_map(|object| {
        let node = node_name(object)?;
        let ceiling = Ceiling::of_node(node_runs.get(node).map(|run| &run.group));
        to_metrics(kind, object, summaries.get(node)?, ceiling)
    });
    match &request.name {
        Some(name) if info.verb == "get" => {
            items.next().ok_or_else(|| ApiError::not_found(GROUP, &request.resource, name))
        }
        _ => Ok(
            json!({"kind": format!("{kind}List"), "apiVersion": API_VERSION, "metadata": {}, "items": items.collect::<Value>()}),
        ),
    }
}

/// Returns the Pods or Nodes that match the request's name and selectors.
async fn select_objects(
    registry: &Registry,
    cluster: &LogicalClusterRecord,
    info: &RequestInfo,
    request: &ResourceRequest,
) -> Result<Vec<Value>, ApiError> {
    let labels = LabelSelector::parse(info.query("labelSelector").unwrap_or_default())?;
    let fields = FieldSelector::parse(info.query("fieldSelector").unwrap_or_default())?;
    fields.check(&[])?;
    let reader = registry.reader();
    let kind = reader.kind(cluster, "", "v1", &request.resource).await?.ok_or_else(ApiError::no_such_path)?;
    let mut objects = reader.list_by_labels(cluster, &kind, request.namespace.as_deref(), &labels).await?;
    objects.retain(|object| {
        let metadata = &object["metadata"];
        request.name.as_deref().is_none_or(|name| metadata["name"] == name)
            && fields.matches(|path| Some(metadata[path.strip_prefix("metadata.")?].as_str()?.to_owned()))
    });
    Ok(objects)
}

/// The name of a Node, or of the node that runs a Pod.
fn node_name(object: &Value) -> Option<&str> {
    let is_pod = object["metadata"]["namespace"].is_string();
    if is_pod { resolve::node(object) } else { object["metadata"]["name"].as_str() }
}

/// Returns the usage reports of the nodes that respond.
async fn fetch_summaries(tunnels: &TunnelHub, cluster: &str, nodes: BTreeSet<&str>) -> BTreeMap<String, Summary> {
    let connected = nodes.into_iter().filter(|node| tunnels.is_connected(cluster, node));
    let fetches: Vec<_> = connected.map(|node| fetch_summary(tunnels, cluster, node)).collect();
    let results = stream::iter(fetches).buffer_unordered(MAX_CONCURRENT_FETCHES).collect::<Vec<_>>();
    // Give up the request's concurrency slot (seat) while waiting, so that slow nodes cannot block other clusters.
    release_seat_during(results).await.into_iter().flatten().collect()
}

async fn fetch_summary(tunnels: &TunnelHub, cluster: &str, node: &str) -> Option<(String, Summary)> {
    let fetch = async {
        let request = Request::get(format!("http://node{}", stats::PATH)).body(empty())?;
        let response = tunnels.send(cluster, node, request).await?;
        let body = respond::limit_body(response.into_body(), MAX_SUMMARY_BYTES).collect().await?.to_bytes();
        Ok::<Summary, BoxError>(serde_json::from_slice(&body)?)
    };
    let summary = tokio::time::timeout(FETCH_TIMEOUT, fetch).await.map_err(BoxError::from).flatten();
    let summary = summary.inspect_err(|error| tracing::debug!(cluster, node, %error, "cannot fetch a node's usage"));
    Some((node.to_owned(), summary.ok()?))
}

/// Builds the metrics of a Node or Pod. Returns `None` for a Pod without running containers.
fn to_metrics(kind: &str, object: &Value, summary: &Summary, ceiling: Ceiling) -> Option<Value> {
    // The node is untrusted, and an invalid time would make clients reject the whole list.
    let timestamp: jiff::Timestamp = summary.timestamp.parse().ok()?;
    let timestamp = timestamp.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    let window = format!("{}s", Duration::from_millis(summary.window_milliseconds).as_secs_f64());
    let mut metadata = object["metadata"].as_object()?.clone();
    metadata.retain(|field, _| matches!(field.as_str(), "name" | "namespace" | "labels" | "creationTimestamp"));
    let mut metrics = json!({"kind": kind, "apiVersion": API_VERSION, "metadata": metadata, "timestamp": timestamp, "window": window});
    if kind == "NodeMetrics" {
        metrics["usage"] = quantities(ceiling.clamp(summary.node));
    } else {
        let containers = &summary.pods.iter().find(|pod| object["metadata"]["uid"] == *pod.uid)?.containers;
        let usages = ceiling.clamp_containers(object, containers).into_iter();
        metrics["containers"] = usages.map(|(name, usage)| json!({"name": name, "usage": quantities(usage)})).collect();
    }
    Some(metrics)
}

fn quantities(usage: Usage) -> Value {
    json!({"cpu": format!("{}n", usage.cpu_nanocores), "memory": format!("{}Ki", usage.memory_working_set_bytes / 1024)})
}
