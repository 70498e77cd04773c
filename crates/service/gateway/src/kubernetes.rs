//! Reads raw responses and watches of the Kubernetes API.

use crate::{Error, ErrorKind, Result};
use bytes::{Bytes, BytesMut};
use controller_runtime::{ApiKind, ApiResource, Body, Client};
use http::{Method, Response};
use http_body_util::BodyExt;
use serde::Deserialize;
use serde_json::Value;
use std::time::Duration;

const REWATCH_DELAY: Duration = Duration::from_millis(200);

/// Converts a response with a failure status to an error.
pub(crate) async fn check_status(client: &Client, response: Response<Body>) -> Result<Response<Body>> {
    let status = response.status();
    if status.is_success() {
        return Ok(response);
    }
    let body = read_json(client, response).await?;
    Err(Error::from_status(status.as_u16(), body["message"].as_str().unwrap_or(status.as_str())))
}

/// Reads the response to a write, or an error, within the client's size and time limits, and charges it.
#[expect(clippy::disallowed_methods, reason = "`read_response` has charged the JSON")]
pub(crate) async fn read_json(client: &Client, response: Response<Body>) -> Result<Value> {
    let status = response.status();
    let bytes = client.read_response(&Method::POST, "", response.into_body()).await.ok();
    bytes
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .ok_or_else(|| ErrorKind::ClusterUnavailable.with(format!("the cluster's response ({status}) is unreadable")))
}

/// The reason that an object is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Listed,
    Updated,
    Deleted,
}

#[derive(Deserialize)]
struct WatchEvent {
    r#type: String,
    object: Value,
}

/// Calls `on_change` for each change after `version`, until an error occurs. Resumes when the server ends the watch.
#[expect(clippy::disallowed_methods, reason = "an account's subscriptions are limited, and each decodes one event")]
pub(crate) async fn watch<K: ApiResource>(
    client: &Client,
    mut version: String,
    on_change: impl Fn(&K, Change) -> Result<()>,
) -> Result<std::convert::Infallible> {
    let collection = ApiKind::of::<K>().path("");
    loop {
        let path = format!("{collection}?watch=true&allowWatchBookmarks=true&resourceVersion={version}");
        let response = client.raw(Method::GET, &path, "application/json", Bytes::new()).await?;
        let (mut body, mut buffer) = (check_status(client, response).await?.into_body(), BytesMut::new());
        while let Some(Ok(frame)) = body.frame().await {
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let event: WatchEvent = serde_json::from_slice(&buffer.split_to(end + 1)).map_err(Error::internal)?;
                version = event.object["metadata"]["resourceVersion"].as_str().unwrap_or_default().to_owned();
                let change = match event.r#type.as_str() {
                    "BOOKMARK" => continue,
                    "ADDED" | "MODIFIED" => Change::Updated,
                    "DELETED" => Change::Deleted,
                    _ => return Err(ErrorKind::ClusterUnavailable.with("the watch was interrupted; connect again")),
                };
                on_change(&serde_json::from_value(event.object).map_err(Error::internal)?, change)?;
            }
        }
        tokio::time::sleep(REWATCH_DELAY).await;
    }
}
