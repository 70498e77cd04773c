//! Delays the containers of a Pod until the Services of its [`START_AFTER_ANNOTATION`] are ready.

use super::state::PodState;
use super::{items, text};
use crate::agent::{Node, backoff, watch};
use node_api::apps::{START_AFTER_ANNOTATION, names};
use runtime::{Backoff, BoxError, error_chain};
use serde_json::Value;
use std::time::Duration;

/// Only the EndpointSlices are watched, so this is the delay after the deletion of a Service that has none.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn wait(node: &Node, pod: &PodState) {
    let object = pod.object();
    let services: Vec<_> = names(text(&object["metadata"]["annotations"][START_AFTER_ANNOTATION])).collect();
    for service in services {
        let mut backoff = Backoff::new(backoff());
        let mut is_reported = false;
        while let Err(error) = wait_for_service(node, pod, service, &mut is_reported).await {
            tracing::debug!(service, error = error_chain(&*error), "a simulated node cannot check a Service");
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
}

async fn wait_for_service(node: &Node, pod: &PodState, name: &str, is_reported: &mut bool) -> Result<(), BoxError> {
    let namespace = &pod.namespace;
    let name: String = url::form_urlencoded::byte_serialize(name.as_bytes()).collect();
    let service_path = format!("/api/v1/namespaces/{namespace}/services/{name}");
    let selector = format!("labelSelector=kubernetes.io/service-name%3D{name}");
    let slices_path = format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?{selector}");
    loop {
        let service: Value = match node.client.get_json(&service_path).await {
            Err(error) if error.is_not_found() => return Ok(()),
            result => result?,
        };
        let slices: Value = node.client.get_json(&slices_path).await?;
        if service["spec"]["type"] == "ExternalName" || has_ready_endpoint(node, &slices).await? {
            return Ok(());
        }
        if !*is_reported {
            *is_reported = true;
            // The first status returns the Pod's permit, which the Pod of the Service may need.
            pod.update_container(text(&pod.object()["spec"]["containers"][0]["name"]), |_| {});
            let message = format!("Waiting for a ready endpoint of the Service {name}");
            pod.record_event("Normal", "WaitingForService", message);
        }
        let change = watch::next_change(node, &slices_path, text(&slices["metadata"]["resourceVersion"]));
        if let Ok(result) = tokio::time::timeout(RECHECK_INTERVAL, change).await {
            result?;
        }
    }
}

/// As in the agent, an endpoint on a node that does not exist is stale.
async fn has_ready_endpoint(node: &Node, slices: &Value) -> Result<bool, BoxError> {
    for slice in items(&slices["items"]) {
        for endpoint in items(&slice["endpoints"]) {
            if endpoint["conditions"]["ready"] == false {
                continue;
            }
            let Some(name) = endpoint["nodeName"].as_str() else { return Ok(true) };
            let path = format!("/api/v1/nodes?fieldSelector=metadata.name%3D{name}");
            let nodes: Value = node.client.get_json(&path).await?;
            if !items(&nodes["items"]).is_empty() {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
