//! The `NodeService` trait: requests that node agents send to the control plane outside the Kubernetes API.
//!
//! The image and volume services implement it. One control plane serves the clusters of many tenants, so it
//! authenticates the node and tells the service which cluster and machine the request came from.

use crate::MachineId;
use api_values::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;

/// The authenticated sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallingNode {
    /// The internal ID of the node's cluster.
    pub cluster: String,
    /// The name of its Node object.
    pub name: String,
    /// The machine that runs it.
    pub machine: MachineId,
}

/// Serves `POST /clusters/<cluster>/nodes/<node>/<service>`.
///
/// The body is untrusted, because the tenant is root on its nodes. The future is dropped if the node disconnects.
#[async_trait]
pub trait NodeService: Send + Sync + 'static {
    /// Handles one request and returns the JSON response.
    async fn call(&self, node: &CallingNode, body: Bytes) -> Result<Bytes, ApiError>;
}
