//! The requests with which a simulated node gets an image from its server.

use controller_runtime::Client;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use oci::protocol::{Attached, KeptRequest, Pull, PullStatus, Request, SERVICE};
use runtime::BoxError;
use serde_json::Value;
use std::sync::Arc;

/// Marks the Pods of a Deployment whose image is in a registry. All other Pods start without an image.
pub const PULL_LABEL: &str = "pulls-image";

/// The [`simulated_node::ImageResolver`] of all machines.
pub fn resolve(
    client: Client,
    node_name: String,
    pod: Arc<Value>,
) -> BoxFuture<'static, Result<Option<String>, BoxError>> {
    async move {
        if pod["metadata"]["labels"][PULL_LABEL].is_null() {
            return Ok(None);
        }
        attach_image(&client, &node_name, &pod).await.map(Some)
    }
    .boxed()
}

/// Attaches the image that a sleep has kept, or else pulls it, as the agent does for the policy `Always`. Returns its ID.
async fn attach_image(client: &Client, node_name: &str, pod: &Value) -> Result<String, BoxError> {
    let path = format!("/nodes/{node_name}/{SERVICE}");
    let image = pod["spec"]["containers"][0]["image"].as_str().ok_or("the Pod has no image")?;
    let owner_uid = pod["metadata"]["ownerReferences"][0]["uid"].as_str().ok_or("the Pod has no owner")?;
    let revision = node_api::revision::key("ReplicaSet", owner_uid, "", None);
    let kept: Option<String> = client.post_json(&path, &KeptRequest { kept_image: image.to_owned(), revision }).await?;
    let id = match kept {
        Some(id) => id,
        None => {
            let pull = Pull { reference: image.to_owned(), credentials: Vec::new(), in_cluster: false };
            match client.post_json::<PullStatus>(&path, &Request::Pull(pull)).await? {
                PullStatus::Pulled(id) => id,
                status => return Err(format!("the pull of {image} is {status:?}").into()),
            }
        }
    };
    let attached: Option<Attached> = client.post_json(&path, &Request::Attach(id.clone())).await?;
    let attached = attached.ok_or_else(|| format!("the server lacks the image {id}"))?;
    Ok(attached.image.repo_digest.unwrap_or(id))
}
