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
use replicas::Shard;
use server_base::ownership::Ownership;
use std::sync::Arc;
use tokio::sync::watch;

/// The services that nodes call.
pub(crate) struct NodeServices {
    pub(crate) volumes: Arc<dyn NodeService>,
    pub(crate) images: Arc<dyn NodeService>,
    pub(crate) mesh: Arc<dyn NodeService>,
    pub(crate) outbound: Arc<dyn NodeService>,
    pub(crate) machine_index: MachineIndex,
    pub(crate) ownership: Ownership,
}

/// Returns the handler for the API server, and the handle through which the controllers give it their services. The
/// services are clients of that server, so they start after it, and are replaced whenever the controllers restart.
pub(crate) fn channel() -> (NodeServicePublisher, NodeServiceRouter) {
    let (sender, receiver) = watch::channel(None);
    (NodeServicePublisher(sender), NodeServiceRouter(receiver))
}

#[derive(Clone)]
pub(crate) struct NodeServicePublisher(watch::Sender<Option<Arc<NodeServices>>>);

impl NodeServicePublisher {
    pub(crate) fn publish(&self, services: NodeServices) {
        self.0.send_replace(Some(Arc::new(services)));
    }

    /// Fails the nodes' requests until the next [`Self::publish`].
    pub(crate) fn withdraw(&self) {
        self.0.send_replace(None);
    }
}

/// Finds the calling node's VM and passes the request to a service.
pub(crate) struct NodeServiceRouter(watch::Receiver<Option<Arc<NodeServices>>>);

#[async_trait]
impl NodeRequestHandler for NodeServiceRouter {
    async fn handle(&self, cluster: &str, node: &str, service: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let services = self.0.borrow().clone().ok_or_else(|| ApiError::unavailable("the server is starting"))?;
        // Until its shard is loaded, the volumes of a cluster's rented nodes are unlocked, and its caches are incomplete.
        if !services.ownership.owns(Shard::of(cluster)) {
            return Err(ApiError::unavailable("the server is loading the cluster; retry"));
        }
        let service = match service {
            node_api::volume::SERVICE => &services.volumes,
            oci::protocol::SERVICE => &services.images,
            node_api::mesh::SERVICE => &services.mesh,
            node_api::outbound::SERVICE => &services.outbound,
            _ => return Err(ApiError::no_such_path()),
        };
        let machine = services.machine_index.get(cluster, node);
        let machine = machine.ok_or_else(|| ApiError::unavailable(format!("node {node} has no NodeClaim")))?;
        let node = CallingNode { cluster: cluster.to_owned(), name: node.to_owned(), machine };
        let service = service.clone();
        controller_runtime::run_isolated(cluster, Box::pin(async move { service.call(&node, body).await })).await
    }
}
