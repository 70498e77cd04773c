//! Waits for the volumes of a deployment before its Pods change. A release with a volume stops the old Pods first, so a
//! claim that is never bound would take the site down.

use crate::objects::{Kind, is_terminating};
use crate::{Error, NAMESPACE, elements, text};
use controller_runtime::{Client, ClientError, DeleteOptions, encode};
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// A claim that is neither bound nor refused after this time may be waiting for its first Pod.
const PROVISIONING_TIMEOUT: Duration = Duration::from_secs(10);
/// A claim outlasts its deletion until its last Pod has ended. This is shorter than a client's timeout.
pub(crate) const DELETION_TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Creates the claims one by one, and waits until each is bound. A refused claim is deleted again.
pub(crate) async fn create(client: &Client, claims: &[&Value]) -> Result<(), Error> {
    let api = client.dynamic(Kind::PersistentVolumeClaim.api_kind());
    let deadline = Instant::now() + PROVISIONING_TIMEOUT;
    for claim in claims {
        let claim = api.create(NAMESPACE, claim).await?;
        if let Some(cause) = wait_for_outcome(client, &claim, deadline).await? {
            api.delete(NAMESPACE, name_of(&claim), &DeleteOptions::default()).await?;
            return Err(Error::VolumeRefused { claim: name_of(&claim).to_owned(), cause });
        }
    }
    Ok(())
}

/// Creates a claim unless it exists. It first waits for the end of one that is being deleted, which no Pod could mount.
pub(crate) async fn ensure(client: &Client, claim: &Value) -> Result<(), Error> {
    let api = client.dynamic(Kind::PersistentVolumeClaim.api_kind());
    let deadline = Instant::now() + DELETION_TIMEOUT;
    while let Some(existing) = api.get(NAMESPACE, name_of(claim)).await? {
        if !is_terminating(&existing) {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let name = name_of(claim);
            return Err(Error::Conflict(format!("the claim {name} is being deleted; deploy again when it is gone")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    create(client, &[claim]).await
}

/// Returns the cause if the claim is refused.
async fn wait_for_outcome(client: &Client, claim: &Value, deadline: Instant) -> Result<Option<String>, ClientError> {
    let api = client.dynamic(Kind::PersistentVolumeClaim.api_kind());
    let selector = format!("involvedObject.uid={},reason=ProvisioningFailed", text(&claim["metadata"]["uid"]));
    let events_path = format!("/api/v1/namespaces/{NAMESPACE}/events?limit=1&fieldSelector={}", encode(&selector));
    while Instant::now() < deadline {
        let current = api.get(NAMESPACE, name_of(claim)).await?;
        if current.is_none_or(|current| current["status"]["phase"] == "Bound") {
            break;
        }
        let events: Value = client.get_json(&events_path).await?;
        if let Some(event) = elements(&events["items"]).first() {
            return Ok(Some(text(&event["message"]).to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

fn name_of(claim: &Value) -> &str {
    text(&claim["metadata"]["name"])
}
