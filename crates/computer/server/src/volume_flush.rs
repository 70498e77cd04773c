//! Asks a node to write its volumes' cached data to disk. The request uses the node's *tunnel*, the connection that it
//! keeps open to the API server.

use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use runtime::BoxError;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time that running nodes need to reconnect after the server starts. They back off for about ten seconds.
const RECONNECT_PERIOD: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct TunnelFlusher {
    tunnels: Arc<TunnelHub>,
    server_started: Instant,
}

impl TunnelFlusher {
    pub(super) fn new(tunnels: Arc<TunnelHub>) -> Self {
        Self { tunnels, server_started: Instant::now() }
    }
}

#[async_trait]
impl clusters::VolumeFlusher for TunnelFlusher {
    async fn flush(&self, cluster: &str, node: &str) -> Result<(), BoxError> {
        loop {
            match self.tunnels.flush_volumes(cluster, node).await {
                Err(error)
                    if error.code == http::StatusCode::SERVICE_UNAVAILABLE
                        && self.server_started.elapsed() < RECONNECT_PERIOD =>
                {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => return Ok(result?),
            }
        }
    }
}
