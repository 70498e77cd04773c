//! Routes the requests of node agents to the [`NodeService`] that the path names.

use apimachinery::status::ApiError;
use apiserver::connect::NodeRequestHandler;
use async_trait::async_trait;
use bytes::Bytes;
use clusters::MachineIndex;
use compute_api::{CallingNode, NodeService};
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

/// Services by the last segment of their path.
pub(super) type Services = BTreeMap<&'static str, Arc<dyn NodeService>>;

/// The services are clients of the API server, so they are set after the server is built.
#[derive(Default)]
pub(super) struct Router(OnceLock<(MachineIndex, Services)>);

impl Router {
    pub(super) fn set(&self, machines: MachineIndex, services: Services) {
        self.0.get_or_init(|| (machines, services));
    }
}

#[async_trait]
impl NodeRequestHandler for Router {
    async fn handle(&self, cluster: &str, node: &str, service: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let (machines, services) = self.0.get().ok_or_else(|| ApiError::unavailable("the server is starting"))?;
        let service = services.get(service).ok_or_else(ApiError::no_such_path)?;
        let machine = machines
            .get(cluster, node)
            .ok_or_else(|| ApiError::unavailable(format!("node {node} has no NodeClaim")))?;
        service.call(&CallingNode { cluster: cluster.to_owned(), name: node.to_owned(), machine }, body).await
    }
}
