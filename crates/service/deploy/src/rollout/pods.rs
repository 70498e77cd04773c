//! Lists the Pods of an app, and reads their state and their logs.

use crate::objects::{
    self, CONTAINER, NAME_LABEL, PORT_NAME, deployed_at, find_container, is_observed, template_deployed_at,
};
use crate::releases::HASH_LABEL;
use crate::{NAMESPACE, elements, text};
use controller_runtime::{ApiKind, Client, ClientError, ListOptions, encode};
use k8s_openapi::api::core::v1::Pod;
use node_api::apps::{START_AFTER_ANNOTATION, names};
use serde_json::Value;

const LOG_LINES: usize = 20;
const MAX_LOG_BYTES: usize = 16 << 10;

/// Right after a fork or a restore, the status of a Deployment still counts Pods that the cluster does not have.
pub(super) fn limit_ready_replicas(deployment: &mut Value, pods: &[Value]) {
    let ready_count = pods.iter().filter(|pod| is_active(pod) && is_ready(pod)).count() as u64;
    if deployment["status"]["readyReplicas"].as_u64() > Some(ready_count) {
        deployment["status"]["readyReplicas"] = ready_count.into();
    }
}

/// Lists the Pods of all releases of an app.
pub(crate) async fn list_pods(client: &Client, name: &str) -> Result<Vec<Value>, ClientError> {
    client.dynamic(ApiKind::of::<Pod>()).list(NAMESPACE, &ListOptions::labels(format!("{NAME_LABEL}={name}"))).await
}

/// Selects the Pods of the Deployment's template that are neither finished nor being deleted.
pub(crate) fn current_pods(deployment: &Value, replica_sets: &[Value], pods: &[Value]) -> Vec<Value> {
    // Until this is true, the newest ReplicaSet may be that of the previous revision.
    let has_new_pods = is_observed(deployment) && deployment["status"]["updatedReplicas"].as_u64() > Some(0);
    let Some(newest) = replica_sets.first() else { return Vec::new() };
    let is_current = |pod: &&Value| {
        has_new_pods
            && pod["metadata"]["labels"][HASH_LABEL] == newest["metadata"]["labels"][HASH_LABEL]
            && template_deployed_at(pod) == deployed_at(deployment)
            && is_active(pod)
    };
    pods.iter().filter(is_current).cloned().collect()
}

pub(crate) fn is_active(pod: &Value) -> bool {
    pod["metadata"]["deletionTimestamp"].is_null() && !matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed")
}

/// Returns a Pod's condition of this type, or null.
pub(crate) fn condition<'a>(pod: &'a Value, type_: &str) -> &'a Value {
    let mut conditions = elements(&pod["status"]["conditions"]).iter();
    conditions.find(|condition| condition["type"] == type_).unwrap_or(&Value::Null)
}

/// Whether a Pod gets traffic.
pub(crate) fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready")["status"] == "True"
}

/// Returns the end of the log of the current container, or else of the previous one.
pub(crate) async fn read_log(client: &Client, pod: &str) -> Option<String> {
    match read_container_log(client, pod, false).await {
        Some(log) => Some(log),
        None => read_container_log(client, pod, true).await,
    }
}

/// A container that has never started has no log.
pub(crate) async fn read_container_log(client: &Client, pod: &str, is_previous: bool) -> Option<String> {
    let path = format!("{}&tailLines={LOG_LINES}&limitBytes={MAX_LOG_BYTES}&previous={is_previous}", log_path(pod));
    client.get_text(&path).await.ok().filter(|log| !log.is_empty())
}

/// Asks the Pod's node whether it has restarted the app's container. Only then does it serve a previous log.
pub(crate) async fn has_previous_container(client: &Client, pod: &str) -> bool {
    let path = format!("{}&tailLines=1&limitBytes=1&previous=true", log_path(pod));
    client.get_text(&path).await.is_ok()
}

pub(crate) fn log_path(pod: &str) -> String {
    format!("/api/v1/namespaces/{NAMESPACE}/pods/{}/log?container={CONTAINER}", encode(pod))
}

/// Names the apps without which a Pod does not start, as the end of a sentence.
pub(crate) fn awaited_apps(pod: &Value) -> String {
    let apps: Vec<&str> = names(objects::annotation(pod, START_AFTER_ANNOTATION)).collect();
    if apps.is_empty() { String::new() } else { format!(", and for {:.512}", apps.join(", ")) }
}

/// Returns the path of the HTTP readiness probe of a Pod or a Pod template.
pub(crate) fn health_path(pod: &Value) -> Option<&str> {
    let probe = &find_container(&pod["spec"]["containers"])["readinessProbe"]["httpGet"];
    if probe["port"] == PORT_NAME { probe["path"].as_str() } else { None }
}
