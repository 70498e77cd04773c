//! The Pods of a simulated node. Each starts with only the requests that the agent makes for a plain Pod.

use super::node::{SimulatedNode, now, retry, watch};
use super::workload::{APP_LABEL, NAMESPACE};
use anyhow::{Context, Result};
use controller_runtime::{ApiKind, DeleteOptions, Patch};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashSet;
use std::convert::Infallible;
use std::time::Instant;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// The addresses of a node's Pods have the numbers from this one to 254.
const FIRST_POD_ADDRESS: u8 = 2;
/// Without a limit, 250 nodes overflow kube-apiserver's queues, and their retries take its CPU time.
const MAX_CONCURRENT_PODS: usize = 10;

/// A Pod that a node has started.
pub(super) struct PodStart {
    /// The name of its Deployment.
    pub(super) app: String,
    /// When the node's watch delivered it.
    pub(super) received_at: Instant,
    /// When the write of its status Running was acknowledged.
    pub(super) running_at: Instant,
}

#[derive(Deserialize)]
struct WatchEvent {
    #[serde(rename = "type")]
    type_: String,
    object: PartialPod,
}

#[derive(Deserialize)]
struct PartialPod {
    #[serde(default)]
    metadata: ObjectMeta,
}

/// Starts and stops the Pods that are bound to the node. It returns only on failure.
pub(super) async fn run(node: &SimulatedNode) -> Result<Infallible> {
    // The node's Pods bound the queue, because each is sent at most twice.
    let (sender, mut changes) = mpsc::unbounded_channel();
    let (mut buffer, mut seen) = (Vec::new(), HashSet::new());
    let on_data = move |data: &[u8]| {
        if data.is_empty() {
            buffer.clear();
        }
        buffer.extend_from_slice(data);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let event: WatchEvent = serde_json::from_slice(&buffer[..end])?;
            buffer.drain(..=end);
            let metadata = event.object.metadata;
            let is_present = matches!(event.type_.as_str(), "ADDED" | "MODIFIED");
            if is_present && seen.insert((metadata.uid.clone(), metadata.deletion_timestamp.is_some())) {
                sender.send((metadata, Instant::now()))?;
            }
        }
        anyhow::Ok(())
    };
    let handle_changes = async {
        let (mut workers, mut addresses) = (JoinSet::new(), (FIRST_POD_ADDRESS..u8::MAX).cycle());
        loop {
            tokio::select! {
                Some((metadata, received_at)) = changes.recv(), if workers.len() < MAX_CONCURRENT_PODS => {
                    let ip = node.address(addresses.next().unwrap_or(FIRST_POD_ADDRESS));
                    workers.spawn(handle(node.clone(), metadata, ip, received_at));
                }
                Some(ended) = workers.join_next() => ended??,
            }
        }
    };
    let query = format!("&fieldSelector=spec.nodeName%3D{}", node.name);
    tokio::select! {
        result = watch(&node.client, "/api/v1/pods", &query, on_data) => result,
        result = handle_changes => result,
    }
}

async fn handle(node: SimulatedNode, pod: ObjectMeta, ip: String, received_at: Instant) -> Result<()> {
    let (name, uid) = (pod.name.unwrap_or_default(), pod.uid.unwrap_or_default());
    if pod.deletion_timestamp.is_some() {
        return delete(&node, &name, &uid).await.with_context(|| format!("cannot delete the Pod {name}"));
    }
    let running_at = start(&node, &name, &uid, &ip).await.with_context(|| format!("cannot start the Pod {name}"))?;
    let app = pod.labels.and_then(|mut labels| labels.remove(APP_LABEL)).unwrap_or_default();
    // The receiver is gone when the measurement has ended.
    let _ = node.reporter.send(PodStart { app, received_at, running_at });
    Ok(())
}

/// Reads the Pod's ServiceAccount volume, records an Event and writes the status. Returns the time afterwards.
async fn start(node: &SimulatedNode, name: &str, uid: &str, ip: &str) -> Result<Instant> {
    let (client, namespace) = (&node.client, format!("/api/v1/namespaces/{NAMESPACE}"));
    let reference = json!({"apiVersion": "v1", "kind": "Pod", "name": name, "uid": uid});
    let token_path = format!("{namespace}/serviceaccounts/default/token");
    let token_request = json!({"spec": {"expirationSeconds": 3607, "boundObjectRef": reference}});
    retry(|| client.post_json::<Value>(&token_path, &token_request)).await?;
    let ca_path = format!("{namespace}/configmaps/kube-root-ca.crt");
    retry(|| client.get_text(&ca_path)).await?;

    let now = now();
    let mut event = json!({
        "metadata": {"generateName": format!("{name}-")}, "involvedObject": reference,
        "type": "Normal", "reason": "Started", "message": "Started container main",
        "source": {"component": "kubelet", "host": node.name}, "firstTimestamp": now, "lastTimestamp": now, "count": 1,
    });
    event["involvedObject"]["namespace"] = json!(NAMESPACE);
    let events_path = format!("{namespace}/events");
    retry(|| client.post_json::<Value>(&events_path, &event)).await?;

    let conditions = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"]
        .map(|type_| json!({"type": type_, "status": "True", "lastTransitionTime": now}));
    let container = json!({
        "name": "main", "image": "registry.test/app:1", "imageID": "registry.test/app:1",
        "containerID": format!("simulated://{uid}"), "ready": true, "started": true, "restartCount": 0,
        "state": {"running": {"startedAt": now}},
    });
    let status = json!({
        "phase": "Running", "startTime": now, "hostIP": node.address(1), "podIP": ip, "podIPs": [{"ip": ip}],
        "conditions": conditions, "containerStatuses": [container],
    });
    let patch = Patch::Strategic(json!({"metadata": {"uid": uid}, "status": status}));
    let pods = client.dynamic(ApiKind::of::<Pod>());
    retry(|| pods.patch_subresource(NAMESPACE, name, "status", &patch)).await?;
    Ok(Instant::now())
}

async fn delete(node: &SimulatedNode, name: &str, uid: &str) -> Result<()> {
    let options = &DeleteOptions::of_uid(uid).with_grace_period(0);
    let delete_once = || async move {
        match node.client.delete::<Pod>(NAMESPACE, name, options).await {
            // A node is not authorized for a Pod that is gone.
            Err(error) if error.is_not_found() || error.is_forbidden() => Ok(()),
            result => result,
        }
    };
    Ok(retry(delete_once).await?)
}
