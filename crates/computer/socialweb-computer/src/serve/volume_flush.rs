//! Asks a node to write its volumes' cached data to disk. The request uses the node's tunnel to the API server.

use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use runtime::BoxError;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct TunnelFlusher(pub Arc<TunnelHub>);

#[async_trait]
impl clusters::VolumeFlusher for TunnelFlusher {
    async fn flush(&self, cluster: &str, node: &str) -> Result<(), BoxError> {
        Ok(self.0.flush_volumes(cluster, node).await?)
    }
}
