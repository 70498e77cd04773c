//! Calls the services that the control plane offers to nodes outside the Kubernetes API.

use controller_runtime::{Client, ClientError};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
