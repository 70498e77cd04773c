//! Calls the services that the control plane offers to nodes outside the Kubernetes API.

use controller_runtime::{Client, ClientError};
use runtime::BackoffOptions;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

const MAX_RETRIES: u32 = 4;
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Repeats an idempotent request whose connection has failed.
pub(crate) async fn retry_lost_requests<T, F: Future<Output = Result<T, ClientError>>>(
    request: impl FnMut() -> F,
) -> Result<T, ClientError> {
    let backoff = BackoffOptions { initial: FIRST_RETRY_DELAY, ..BackoffOptions::default() };
    runtime::retry(backoff, request, |error, attempts| {
        matches!(error, ClientError::Transport { .. }) && attempts.failures <= MAX_RETRIES
    })
    .await
}

/// A client for `POST /clusters/<cluster>/nodes/<node>/<service>`.
#[derive(Clone)]
pub(crate) struct ControlPlane {
    client: Client,
    node_name: String,
}

impl ControlPlane {
    pub(crate) fn new(client: Client, node_name: &str) -> Self {
        Self { client, node_name: node_name.to_owned() }
    }

    /// Sends one request. The error is "not found" if the control plane does not have the service.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        service: &str,
        request: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        self.client.post_json(&format!("/nodes/{}/{service}", self.node_name), request).await
    }
}
