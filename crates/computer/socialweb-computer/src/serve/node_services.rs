//! Routes the requests of node agents to the [`NodeService`] that the path names.
//!
//! The agent in each node's VM calls the API server when it needs the host to attach a volume or an image. The services
//! need to know which VM is calling. `MachineIndex` finds it from the node's NodeClaim, the object that requested the
//! VM.

use apimachinery::status::ApiError;
use apiserver::connect::NodeRequestHandler;
use async_trait::async_trait;
use bytes::Bytes;
use clusters::MachineIndex;
use compute_api::{CallingNode, NodeService};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maps the last segment of a request path to the service that handles it.
pub(super) type NodeServices = BTreeMap<&'static str, Arc<dyn NodeService>>;

/// Finds the calling node's VM and passes the request to a service. The services are clients of the API server, so they
/// are set after the server is built, and again whenever the controllers restart.
#[derive(Default)]
pub(super) struct NodeServiceRouter(RwLock<Option<Arc<(MachineIndex, NodeServices)>>>);

impl NodeServiceRouter {
    pub(super) fn set(&self, machine_index: MachineIndex, services: NodeServices) {
        *self.0.write() = Some(Arc::new((machine_index, services)));
    }
}

#[async_trait]
impl NodeRequestHandler for NodeServiceRouter {
    async fn handle(&self, cluster: &str, node: &str, service: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let current = self.0.read().clone();
        let (machine_index, services) =
            current.as_deref().ok_or_else(|| ApiError::unavailable("the server is starting"))?;
        let service = services.get(service).ok_or_else(ApiError::no_such_path)?;
        let machine = machine_index
            .get(cluster, node)
            .ok_or_else(|| ApiError::unavailable(format!("node {node} has no NodeClaim")))?;
        service.call(&CallingNode { cluster: cluster.to_owned(), name: node.to_owned(), machine }, body).await
    }
}
