//! Serves a cluster's [outbound setting](node_api::outbound) to its nodes, and names the connections that they block in
//! the Cluster's status and in Events.

use crate::cluster_index::ClusterIndex;
use crate::update::update_object;
use api::Cluster;
use api::outbound::{BLOCKED_REASON, blocked_message};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use compute_api::{CallingNode, NodeService};
use controller_runtime::{BoxError, Client, EventOptions, EventRecorder, Informers};
use k8s_openapi::api::core::v1::{Node, Pod};
use node_api::outbound::{BlockedConnection, MAX_REPORTED_CONNECTIONS, Request, Response, SUPPORT_ANNOTATION};
use runtime::{Rate, RateLimiter, TaskSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The server records this many reports of a cluster at once, and then one per interval.
const REPORT_BURST: u32 = 20;
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// A DNS name, a colon and a port.
const MAX_DESTINATION_BYTES: usize = 259;
const MAX_REQUEST_BYTES: usize = 16 << 10;

/// The [`NodeService`] of [`node_api::outbound::SERVICE`].
pub struct OutboundService {
    client: Client,
    clusters: ClusterIndex,
    events: EventRecorder,
    /// By logical cluster.
    reports: RateLimiter<String>,
}

impl std::fmt::Debug for OutboundService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OutboundService").finish_non_exhaustive()
    }
}

impl OutboundService {
    /// `client` must have access to all clusters. The caller starts `informers` afterwards.
    pub fn start(client: &Client, informers: &Informers, tasks: &mut TaskSet) -> Self {
        Self {
            client: client.clone(),
            clusters: ClusterIndex::new(&informers.of()),
            events: EventRecorder::start(client, "outbound", EventOptions::default(), tasks),
            reports: RateLimiter::new(Rate::new(REPORT_INTERVAL, REPORT_BURST), usize::MAX),
        }
    }

    async fn record(
        &self,
        workspace: &Client,
        cluster: &Cluster,
        node: &CallingNode,
        blocked: &[BlockedConnection],
    ) -> Result<(), BoxError> {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        update_object(workspace, name, cluster.metadata.uid.as_deref(), |cluster: &mut Cluster| {
            for connection in blocked {
                cluster.record_blocked_destination(&connection.destination);
            }
        })
        .await?;
        let logical_cluster: Arc<str> = node.cluster.as_str().into();
        for BlockedConnection { destination, pod } in blocked {
            let message = blocked_message(name, destination);
            if let Some(reference) = pod.clone() {
                let mut pod = Pod::default();
                pod.metadata.namespace = Some(reference.namespace);
                pod.metadata.name = Some(reference.name);
                pod.metadata.uid = Some(reference.uid);
                self.events.warning(&logical_cluster, &pod, BLOCKED_REASON, message);
            } else {
                let mut object = Node::default();
                object.metadata.name = Some(node.name.clone());
                self.events.warning(&logical_cluster, &object, BLOCKED_REASON, message);
            }
        }
        Ok(())
    }
}

#[async_trait]
impl NodeService for OutboundService {
    async fn call(&self, node: &CallingNode, body: Bytes) -> Result<Bytes, ApiError> {
        if body.len() > MAX_REQUEST_BYTES {
            return Err(ApiError::bad_request(format!("the request exceeds {MAX_REQUEST_BYTES} bytes")));
        }
        let Request { mut blocked } =
            serde_json::from_slice(&body).map_err(|error| ApiError::bad_request(error.to_string()))?;
        let not_loaded = || ApiError::unavailable("the server is loading the cluster; retry");
        let key = self.clusters.get(&node.cluster).ok_or_else(not_loaded)?;
        let workspace = self.client.cluster(key.cluster.clone());
        // The cache may not have the owner's last change yet.
        let cluster: Option<Cluster> = workspace.get("", &key.name).await.map_err(ApiError::internal)?;
        let cluster = cluster.filter(|cluster| cluster.status.logical_cluster.as_ref() == Some(&node.cluster));
        let cluster = cluster.ok_or_else(not_loaded)?;

        let blocks_outbound = cluster.blocks_outbound();
        blocked.retain(|connection| is_destination(&connection.destination));
        blocked.truncate(MAX_REPORTED_CONNECTIONS);
        if blocks_outbound && !blocked.is_empty() && self.reports.try_take(node.cluster.clone(), 1, Instant::now()) {
            let recorded = self.record(&workspace, &cluster, node, &blocked).await;
            recorded.map_err(|error| ApiError::unavailable(format!("cannot record the connections: {error}")))?;
        }
        serde_json::to_vec(&Response { blocks_outbound }).map(Bytes::from).map_err(ApiError::internal)
    }
}

/// A node's report is shown to the user beside a command, so it must not contain other text.
fn is_destination(text: &str) -> bool {
    let Some((host, port)) = text.split_once(':') else { return false };
    let is_host = !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte));
    is_host && port.parse::<u16>().is_ok() && text.len() <= MAX_DESTINATION_BYTES
}

/// Whether a node has the agent of a release that would let the cluster's Pods connect although it blocks that.
pub(crate) fn is_unenforced(cluster: &Cluster, node: &Node) -> bool {
    let is_supported = node.metadata.annotations.iter().any(|annotations| annotations.contains_key(SUPPORT_ANNOTATION));
    cluster.blocks_outbound() && !is_supported
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_names_only_a_host_and_a_port() {
        let long = format!("{}:80", "a".repeat(MAX_DESTINATION_BYTES));
        for (text, expected) in [
            ("db.example.test:5432", true),
            ("192.0.2.1:25", true),
            ("db", false),
            (":80", false),
            ("db:99999", false),
            ("run this:80", false),
            (long.as_str(), false),
        ] {
            assert_eq!(is_destination(text), expected, "{text}");
        }
    }

    #[test]
    fn only_a_cluster_that_blocks_needs_an_agent_that_can() {
        let mut blocking = Cluster::default();
        blocking.metadata.annotations = Some([(api::outbound::ANNOTATION.to_owned(), "block".to_owned())].into());
        let mut current = Node::default();
        current.metadata.annotations = Some([(SUPPORT_ANNOTATION.to_owned(), "true".to_owned())].into());
        assert!(is_unenforced(&blocking, &Node::default()));
        assert!(!is_unenforced(&blocking, &current) && !is_unenforced(&Cluster::default(), &Node::default()));
    }
}
