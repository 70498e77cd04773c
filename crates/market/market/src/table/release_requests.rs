//! Lets an operator end a contract with kubectl, by deleting its object or setting `spec.release`.
//!
//! A finalizer keeps a deleted object until its contract has ended, so that a restart cannot lose the VM.

use super::{NO_NAMESPACE, Table};
use crate::Result;
use axum::body::{Body, Bytes};
use axum::http::Method;
use controller_runtime::{ClientError, Patch};
use futures_util::StreamExt;
use runtime::{Backoff, BackoffOptions, BoxError, error_chain};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

pub(super) const FINALIZER: &str = "market.socialweb.computer/release";
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Each watch begins with a list of all objects, which an overloaded process may not finish.
const WATCH_BACKOFF: BackoffOptions =
    BackoffOptions { initial: RETRY_DELAY, max: Duration::from_secs(60), factor: 2.0, jitter: 0.2 };

/// The way in which the operator has asked to end a contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReleaseRequest {
    /// `spec.release` is true.
    Release,
    /// The object is being deleted.
    Delete,
}

#[derive(Deserialize)]
struct WatchEvent {
    #[serde(rename = "type")]
    kind: String,
    object: Summary,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    metadata: Metadata,
    spec: Spec,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Metadata {
    name: String,
    resource_version: String,
    finalizers: Vec<String>,
    deletion_timestamp: Option<IgnoredAny>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    release: bool,
}

impl<T> Table<T> {
    /// Calls `release` with the name of each object that the operator has asked to end, and again after a failure or a
    /// change of the object. It never returns.
    pub async fn follow_release_requests<F>(&self, release: impl Fn(String, ReleaseRequest) -> F)
    where
        F: Future<Output = Result<()>>,
    {
        let mut backoff = Backoff::new(WATCH_BACKOFF);
        loop {
            if let Err(error) = self.watch_once(&release).await {
                tracing::debug!(kind = ?self.kind, error = error_chain(&*error), "a watch failed");
            }
            if !runtime::load::current().is_overloaded() {
                backoff.reset();
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// A watch begins with all existing objects, so it is ended soon after a failure in order to retry.
    async fn watch_once<F>(&self, release: &impl Fn(String, ReleaseRequest) -> F) -> Result<(), BoxError>
    where
        F: Future<Output = Result<()>>,
    {
        let path = format!("{}?watch=true", self.kind.api_kind().path(NO_NAMESPACE));
        let response = self.client.raw(Method::GET, &path, "application/json", Bytes::new()).await?;
        if !response.status().is_success() {
            return Err(format!("the server responded with {}", response.status()).into());
        }
        let mut chunks = Body::new(response.into_body()).into_data_stream();
        let (mut buffer, mut restart_at) = (Vec::new(), None);
        loop {
            let chunk = match restart_at {
                Some(time) => timeout_at(time, chunks.next()).await.ok().flatten(),
                None => chunks.next().await,
            };
            let Some(chunk) = chunk else { return Ok(()) };
            buffer.extend_from_slice(&chunk?);
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let line: Vec<u8> = buffer.drain(..=end).collect();
                let WatchEvent { kind, object } = serde_json::from_slice(&line)?;
                if matches!(kind.as_str(), "ADDED" | "MODIFIED")
                    && let Err(error) = self.handle(&object, release).await
                {
                    let (name, error) = (&object.metadata.name, error_chain(&*error));
                    tracing::warn!(name, error, "cannot handle a change of a market object; retrying");
                    restart_at.get_or_insert(Instant::now() + RETRY_DELAY);
                }
            }
        }
    }

    async fn handle<F>(&self, object: &Summary, release: &impl Fn(String, ReleaseRequest) -> F) -> Result<(), BoxError>
    where
        F: Future<Output = Result<()>>,
    {
        let Summary { metadata, spec } = object;
        if metadata.deletion_timestamp.is_some() {
            return Ok(release(metadata.name.clone(), ReleaseRequest::Delete).await?);
        }
        // An earlier release stored its objects without the finalizer.
        if !metadata.finalizers.iter().any(|finalizer| finalizer == FINALIZER) {
            let finalizers = metadata.finalizers.iter().map(String::as_str).chain([FINALIZER]).collect();
            match self.set_finalizers(metadata, finalizers).await {
                // The change that caused the conflict has its own event.
                Err(error) if !error.is_conflict() && !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        if spec.release {
            release(metadata.name.clone(), ReleaseRequest::Release).await?;
        }
        Ok(())
    }

    pub(super) async fn remove_finalizer(&self, name: &str) -> Result<(), ClientError> {
        let Some(object) = self.api().get(NO_NAMESPACE, name).await? else { return Ok(()) };
        let metadata = Metadata::deserialize(&object["metadata"]).unwrap_or_default();
        let others = metadata.finalizers.iter().map(String::as_str).filter(|finalizer| *finalizer != FINALIZER);
        self.set_finalizers(&metadata, others.collect()).await
    }

    async fn set_finalizers(&self, metadata: &Metadata, finalizers: Vec<&str>) -> Result<(), ClientError> {
        let patch = json!({"metadata": {"resourceVersion": metadata.resource_version, "finalizers": finalizers}});
        self.api().patch(NO_NAMESPACE, &metadata.name, &Patch::Merge(patch)).await.map(drop)
    }
}
