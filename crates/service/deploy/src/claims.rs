//! Waits for the volumes of a deployment before its Pods change. A release with a volume stops the old Pods first, so a
//! claim that is never bound would take the site down.

use crate::objects::{Kind, OUTGROWN_ANNOTATION, is_terminating};
use crate::{Error, NAMESPACE, elements, text};
use api::volumes::GROW_ANNOTATION;
use apimachinery::quantity::Quantity;
use controller_runtime::{Client, ClientError, DeleteOptions, Patch, encode};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// A claim that is neither bound nor refused after this time may be waiting for its first Pod.
const PROVISIONING_TIMEOUT: Duration = Duration::from_secs(10);
/// A claim outlasts its deletion until its last Pod has ended. This is shorter than a client's timeout.
pub(crate) const DELETION_TIMEOUT: Duration = Duration::from_secs(8);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_EVENTS: usize = 32;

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
    while Instant::now() < deadline {
        let current = api.get(NAMESPACE, name_of(claim)).await?;
        if current.is_none_or(|current| current["status"]["phase"] == "Bound") {
            break;
        }
        if let Some(event) = list_events(client, claim, "ProvisioningFailed").await?.first() {
            return Ok(Some(text(&event["message"]).to_owned()));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(None)
}

/// Whether `desired` asks for more than the bound claim `current` has.
pub(crate) fn is_expansion(current: &Value, desired: &Value) -> bool {
    let capacity = capacity_bytes(current);
    capacity > 0 && requested_bytes(desired) > capacity && requested_bytes(desired) != requested_bytes(current)
}

/// Requests the size of `desired`, and waits for the provisioner's decision. A refused request is withdrawn, because it
/// would end the volume's growth, and take any space that the account frees later.
pub(crate) async fn expand(client: &Client, current: &Value, desired: &Value) -> Result<(), Error> {
    const REFUSED: &str = "VolumeResizeFailed";
    let api = client.dynamic(Kind::PersistentVolumeClaim.api_kind());
    let name = name_of(current);
    let earlier_events = list_events(client, current, REFUSED).await?;
    let request = &desired["spec"]["resources"]["requests"]["storage"];
    api.patch(NAMESPACE, name, &request_patch(desired, request, &Value::Null)).await?;
    let deadline = Instant::now() + PROVISIONING_TIMEOUT;
    while Instant::now() < deadline {
        let Some(claim) = api.get(NAMESPACE, name).await? else { break };
        if capacity_bytes(&claim) >= requested_bytes(desired) || (awaits_node(&claim) && !awaits_node(current)) {
            break;
        }
        let events = list_events(client, current, REFUSED).await?;
        if let Some(event) = events.iter().find(|event| !earlier_events.contains(event)) {
            // The API accepts a lower request only above the capacity.
            let mib = (requested_bytes(current) >> 20).min(requested_bytes(desired) >> 20);
            let smallest = json!(format!("{}Mi", mib.max((capacity_bytes(&claim) >> 20) + 1)));
            api.patch(NAMESPACE, name, &request_patch(current, &smallest, &json!("true"))).await?;
            return Err(Error::Invalid(format!(
                "cannot expand the volume {name} to {}: {}. The Deployment is unchanged",
                describe_request(desired),
                text(&event["message"])
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Returns the patch that sets a request, with the labels and the growth of `claim`.
fn request_patch(claim: &Value, request: &Value, is_outgrown: &Value) -> Patch {
    let metadata = &claim["metadata"];
    let annotations =
        json!({GROW_ANNOTATION: metadata["annotations"][GROW_ANNOTATION], OUTGROWN_ANNOTATION: is_outgrown});
    Patch::Merge(json!({
        "metadata": {"labels": metadata["labels"], "annotations": annotations},
        "spec": {"resources": {"requests": {"storage": request}}},
    }))
}

/// Whether the volume has grown, and a node has yet to grow its file system.
fn awaits_node(claim: &Value) -> bool {
    elements(&claim["status"]["conditions"]).iter().any(|condition| condition["type"] == "FileSystemResizePending")
}

pub(crate) fn capacity_bytes(claim: &Value) -> i64 {
    Quantity::from_value(&claim["status"]["capacity"]["storage"]).map_or(0, |capacity| capacity.value())
}

/// Writes the requested size as a user would.
pub(crate) fn describe_request(claim: &Value) -> String {
    let mib = requested_bytes(claim) >> 20;
    if mib % 1024 == 0 { format!("{}Gi", mib / 1024) } else { format!("{mib}Mi") }
}

fn requested_bytes(claim: &Value) -> i64 {
    Quantity::from_value(&claim["spec"]["resources"]["requests"]["storage"]).map_or(0, |request| request.value())
}

async fn list_events(client: &Client, claim: &Value, reason: &str) -> Result<Vec<Value>, ClientError> {
    let selector = format!("involvedObject.uid={},reason={reason}", text(&claim["metadata"]["uid"]));
    let path = format!("/api/v1/namespaces/{NAMESPACE}/events?limit={MAX_EVENTS}&fieldSelector={}", encode(&selector));
    let events: Value = client.get_json(&path).await?;
    Ok(elements(&events["items"]).to_vec())
}

fn name_of(claim: &Value) -> &str {
    text(&claim["metadata"]["name"])
}
