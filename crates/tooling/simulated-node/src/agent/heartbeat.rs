//! Registers the Node, renews its Lease, and restores its status after an outage.

use super::{Node, now};
use crate::machine::Guest;
use controller_runtime::{ApiKind, ClientError, Patch};
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node as NodeObject;
use node_api::Architecture;
use node_api::heartbeat::{MIN_INTERVAL, REPLY_HEADER, Reply, Schedule};
use runtime::{BoxError, error_chain};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::{Duration, Instant};

const LEASE_NAMESPACE: &str = "kube-node-lease";
/// How long the agent retries its registration, and how long if admission control rejects the Node.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(120);
const REJECTED_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of status writes after missed heartbeats. The control plane may mark the node as unreachable even
/// shortly after it has returned.
const RECOVERY_WRITES: u32 = 3;

/// Creates the Node, and returns its UID.
pub(super) async fn register(node: &Node) -> Result<String, BoxError> {
    let name = &node.options.name;
    let pod_cidr = &node.options.pod_cidr;
    let mut labels = node_api::node_labels(name, Architecture::NATIVE);
    labels.extend(node.options.labels.clone());
    let object = json!({
        "metadata": {"name": name, "labels": labels, "annotations": {node_api::outbound::SUPPORT_ANNOTATION: "true"}},
        "spec": {"podCIDR": pod_cidr, "podCIDRs": [pod_cidr]},
        "status": status(node),
    });
    let nodes = node.client.dynamic(ApiKind::of::<NodeObject>());
    let attempt = || async {
        match nodes.create("", &object).await {
            // The response to an earlier attempt was lost.
            Err(error) if error.is_already_exists() => nodes.get("", name).await?.ok_or(error),
            result => result,
        }
    };
    let stored = runtime::retry(super::backoff(), attempt, |error, attempts| {
        let is_webhook_error = error.api().is_some_and(|status| status.message.contains("webhook"));
        let is_rejected = error.is_forbidden() || error.is_invalid() || is_webhook_error;
        attempts.elapsed < if is_rejected { REJECTED_TIMEOUT } else { REGISTER_TIMEOUT }
    });
    let stored = stored.await.map_err(|error| format!("cannot register the node: {}", error_chain(&error)))?;
    Ok(stored["metadata"]["uid"].as_str().unwrap_or_default().to_owned())
}

pub(super) async fn run(node: &Node, uid: &str) -> Infallible {
    let mut has_lease = false;
    let mut renewed_at = Instant::now();
    let mut pending_writes = 0;
    loop {
        let schedule = *node.guest.heartbeats.borrow();
        let sent_at = Instant::now();
        if schedule.is_due(sent_at) {
            match renew_lease(node, uid, has_lease, schedule.lease_duration()).await {
                Ok(reply) => {
                    node.guest.heartbeats.send_modify(|schedule| schedule.record_renewal(sent_at, reply));
                    if renewed_at.elapsed() >= schedule.max_gap() {
                        pending_writes = RECOVERY_WRITES;
                    }
                    has_lease = true;
                    renewed_at = Instant::now();
                }
                Err(error) => {
                    node.guest.heartbeats.send_modify(Schedule::record_failure);
                    tracing::debug!(error = error_chain(&error), "cannot renew a simulated node's Lease");
                }
            }
        }
        if pending_writes > 0 && write_status(node).await.is_ok() {
            pending_writes -= 1;
        }
        tokio::time::sleep(MIN_INTERVAL).await;
    }
}

/// See [`Schedule::request_renewal`].
pub(super) fn request_renewal(guest: &Guest) {
    guest.heartbeats.send_modify(|schedule| schedule.request_renewal(Instant::now()));
}

/// Waits until the record of the heartbeats meets a condition. `guest` holds the sender, so the channel stays open.
pub(super) async fn wait_for(guest: &Guest, condition: impl FnMut(&Schedule) -> bool) {
    let _ = guest.heartbeats.subscribe().wait_for(condition).await;
}

async fn renew_lease(
    node: &Node,
    uid: &str,
    has_lease: bool,
    duration: Duration,
) -> Result<Option<Reply>, ClientError> {
    let name = &node.options.name;
    let leases = node.client.dynamic(ApiKind::of::<Lease>());
    let renew_time = format!("{:.6}", jiff::Timestamp::now());
    let spec = json!({"holderIdentity": name, "leaseDurationSeconds": duration.as_secs(), "renewTime": renew_time});
    let patch = Patch::Merge(json!({"spec": spec}));
    if has_lease {
        match leases.patch_for_headers(LEASE_NAMESPACE, name, &patch).await {
            Err(error) if error.is_not_found() => {}
            result => return result.map(reply_in),
        }
    }
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": name, "uid": uid});
    let lease = json!({"metadata": {"name": name, "ownerReferences": [owner]}, "spec": spec});
    match leases.create(LEASE_NAMESPACE, &lease).await {
        Err(error) if error.is_already_exists() => {
            leases.patch_for_headers(LEASE_NAMESPACE, name, &patch).await.map(reply_in)
        }
        result => result.map(|_| None),
    }
}

fn reply_in(headers: http::HeaderMap) -> Option<Reply> {
    Reply::parse(headers.get(REPLY_HEADER)?.as_bytes())
}

async fn write_status(node: &Node) -> Result<(), ClientError> {
    let nodes = node.client.dynamic(ApiKind::of::<NodeObject>());
    let stored = nodes.get("", &node.options.name).await?.unwrap_or_default();
    let mut status = status(node);
    crate::pod::keep_transition_times(&mut status, &stored["status"]);
    let patch = Patch::Strategic(json!({"status": status}));
    nodes.patch_subresource("", &node.options.name, "status", &patch).await.map(drop)
}

fn status(node: &Node) -> Value {
    let now = now();
    let mut conditions =
        vec![("MemoryPressure", "False"), ("DiskPressure", "False"), ("PIDPressure", "False"), ("Ready", "True")];
    if node.guest.lacks_erofs {
        conditions.push((node_api::kernel::LACKS_EROFS, "True"));
    }
    let conditions = conditions.into_iter().map(|(type_, status)| {
        json!({
            "type": type_, "status": status, "reason": "Simulated", "message": "the node is simulated",
            "lastHeartbeatTime": now, "lastTransitionTime": now,
        })
    });
    let conditions: Vec<Value> = conditions.collect();
    let resources = node.options.size.allocatable();
    json!({
        "capacity": resources, "allocatable": resources, "conditions": conditions,
        "addresses": [{"type": "InternalIP", "address": node.ip()}],
    })
}
