//! Watches collections, and reconnects without a limit.

use super::Node;
use bytes::Bytes;
use controller_runtime::Body;
use http_body_util::BodyExt;
use runtime::{Backoff, BoxError, error_chain};
use serde_json::Value;
use std::convert::Infallible;
use std::time::Instant;

/// A change to the Pods of a node.
pub(crate) enum Change {
    /// A complete list, which replaces all earlier state.
    Listed(Vec<Value>),
    Applied(Value),
    Deleted(Value),
}

/// Watches a collection only for the load that this causes.
pub(super) async fn discard(node: &Node, collection: &str) -> Infallible {
    // Version 0 lets kube-apiserver serve the initial objects from its cache.
    let path = format!("{collection}?watch=true&resourceVersion=0");
    let mut backoff = Backoff::new(super::backoff());
    loop {
        let started_at = Instant::now();
        if let Err(error) = stream(node, &path, &mut |_| Ok(())).await {
            tracing::debug!(collection, error = error_chain(&*error), "a simulated node cannot watch");
        }
        tokio::time::sleep(backoff.next_delay_after(started_at.elapsed())).await;
    }
}

/// Reports the changes to the Pods that are bound to the node.
pub(crate) async fn pods(node: &Node, on_change: &mut (dyn FnMut(Change) + Send)) -> Infallible {
    let collection = format!("/api/v1/pods?fieldSelector=spec.nodeName%3D{}", node.options.name);
    let mut backoff = Backoff::new(super::backoff());
    let mut needs_list = false;
    loop {
        let started_at = Instant::now();
        if let Err(error) = watch_pods(node, &collection, needs_list, on_change).await {
            tracing::debug!(error = error_chain(&*error), "a simulated node cannot watch its Pods");
        }
        // Only a list shows which Pods were deleted between two watches.
        needs_list = true;
        tokio::time::sleep(backoff.next_delay_after(started_at.elapsed())).await;
    }
}

async fn watch_pods(
    node: &Node,
    collection: &str,
    needs_list: bool,
    on_change: &mut (dyn FnMut(Change) + Send),
) -> Result<(), BoxError> {
    let mut version = "0".to_owned();
    if needs_list {
        let list: Value = node.client.get_json(collection).await?;
        version = list["metadata"]["resourceVersion"].as_str().ok_or("the list has no version")?.to_owned();
        on_change(Change::Listed(list["items"].as_array().cloned().unwrap_or_default()));
    }
    let mut buffer = Vec::new();
    let mut on_data = |data: &[u8]| {
        buffer.extend_from_slice(data);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let mut event: Value = serde_json::from_slice(&buffer[..end])?;
            buffer.drain(..=end);
            let object = event["object"].take();
            match event["type"].as_str() {
                Some("ADDED" | "MODIFIED") => on_change(Change::Applied(object)),
                Some("DELETED") => on_change(Change::Deleted(object)),
                Some("BOOKMARK") => {}
                _ => return Err(format!("the watch has failed: {object}").into()),
            }
        }
        Ok(())
    };
    stream(node, &format!("{collection}&watch=true&resourceVersion={version}"), &mut on_data).await
}

/// Waits for the first event after `version`. The path of `collection` has a query.
pub(crate) async fn next_change(node: &Node, collection: &str, version: &str) -> Result<(), BoxError> {
    let mut body = open(node, &format!("{collection}&watch=true&resourceVersion={version}")).await?;
    let frame = node.guest.power.unless_suspended(body.frame()).await.flatten();
    frame.ok_or("the watch has ended")??;
    Ok(())
}

async fn open(node: &Node, path: &str) -> Result<Body, BoxError> {
    let response = node.client.raw(http::Method::GET, path, "application/json", Bytes::new()).await?;
    if !response.status().is_success() {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    Ok(response.into_body())
}

type DataHandler<'a> = dyn FnMut(&[u8]) -> Result<(), BoxError> + Send + 'a;

/// Passes each chunk of a response to `on_data`, until the response ends or the machine is suspended.
async fn stream(node: &Node, path: &str, on_data: &mut DataHandler<'_>) -> Result<(), BoxError> {
    let mut body = open(node, path).await?;
    while let Some(Some(frame)) = node.guest.power.unless_suspended(body.frame()).await {
        if let Some(data) = frame?.data_ref() {
            on_data(data)?;
        }
    }
    Ok(())
}
