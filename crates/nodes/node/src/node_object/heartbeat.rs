//! Renews the Lease, and shares the server's replies with the tasks that would otherwise need requests of their own.

use controller_runtime::{ApiKind, Client, ClientError, Patch};
use k8s_openapi::api::coordination::v1::Lease;
use node_api::heartbeat::{REPLY_HEADER, Reply, Schedule};
use serde_json::json;
use std::sync::LazyLock;
use std::time::{Duration, Instant};
use tokio::sync::watch;

const NAMESPACE: &str = "kube-node-lease";

static SCHEDULE: LazyLock<watch::Sender<Schedule>> = LazyLock::new(watch::Sender::default);

pub(super) fn schedule() -> Schedule {
    *SCHEDULE.borrow()
}

/// Sends a heartbeat, and records its result.
pub(super) async fn send(client: &Client, node_name: &str, node_uid: &str) -> Result<(), ClientError> {
    let sent_at = Instant::now();
    let result = renew_lease(client, node_name, node_uid, schedule().lease_duration()).await;
    SCHEDULE.send_modify(|schedule| match &result {
        Ok(reply) => schedule.record_renewal(sent_at, *reply),
        Err(_) => schedule.record_failure(),
    });
    result.map(drop)
}

/// Renews the Lease, creating it if necessary.
async fn renew_lease(
    client: &Client,
    node_name: &str,
    node_uid: &str,
    duration: Duration,
) -> Result<Option<Reply>, ClientError> {
    let leases = client.dynamic(ApiKind::of::<Lease>());
    let renew_time = format!("{:.6}", jiff::Timestamp::now());
    let spec =
        json!({"holderIdentity": node_name, "leaseDurationSeconds": duration.as_secs(), "renewTime": renew_time});
    let patch = Patch::Merge(json!({"spec": spec}));
    match leases.patch_for_headers(NAMESPACE, node_name, &patch).await {
        Ok(headers) => return Ok(headers.get(REPLY_HEADER).and_then(|value| Reply::parse(value.as_bytes()))),
        Err(error) if error.is_not_found() => {}
        Err(error) => return Err(error),
    }
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": node_name, "namespace": NAMESPACE,
            "ownerReferences": [{"apiVersion": "v1", "kind": "Node", "name": node_name, "uid": node_uid}],
        },
        "spec": spec,
    });
    leases.create(NAMESPACE, &lease).await?;
    Ok(None)
}

/// See [`Schedule::request_renewal`].
pub(crate) fn request_renewal() {
    SCHEDULE.send_modify(|schedule| schedule.request_renewal(Instant::now()));
}

/// Waits for as long as the heartbeats confirm that the server still uses this node.
pub(crate) async fn until_unconfirmed() {
    wait_for(|schedule| !schedule.is_confirmed()).await;
}

/// Completes when a reply shows that the server lacks the tunnel that was opened at `opened_at`.
pub(crate) async fn tunnel_lost(opened_at: Instant) {
    wait_for(move |schedule| schedule.has_lost_tunnel(opened_at)).await;
}

/// Returns a receiver that changes with each heartbeat.
pub(crate) fn subscribe() -> watch::Receiver<Schedule> {
    SCHEDULE.subscribe()
}

/// The sender is static, so the channel never closes.
async fn wait_for(condition: impl FnMut(&Schedule) -> bool) {
    let _ = SCHEDULE.subscribe().wait_for(condition).await;
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::FakeApi;
    use std::sync::Arc;

    #[tokio::test]
    async fn the_lease_is_created_and_renewed_with_a_server_that_sends_no_reply() {
        let client = Client::new(Arc::new(FakeApi::default()), "c");
        for seconds in [40, 120] {
            assert_eq!(renew_lease(&client, "n", "uid", Duration::from_secs(seconds)).await.unwrap(), None);
            let lease = client.dynamic(ApiKind::of::<Lease>()).get(NAMESPACE, "n").await.unwrap().unwrap();
            assert_eq!(lease["spec"]["leaseDurationSeconds"], seconds);
            assert_eq!(lease["metadata"]["ownerReferences"][0]["uid"], "uid");
        }
    }
}
