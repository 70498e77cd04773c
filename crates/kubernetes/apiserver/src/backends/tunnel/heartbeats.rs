//! Sets the interval of the nodes' [heartbeats](node_api::heartbeat) by the number of tunnels.

use super::{NODE_USER_PREFIX, TunnelHub};
use crate::request::{RequestContext, ResourceRequest};
use crate::storage::LogicalClusterRecord;
use http::{HeaderMap, HeaderValue};
use node_api::heartbeat::{MIN_INTERVAL, RARE_PINGS_HEADER, REPLY_HEADER, Reply, interval_for};
use std::time::Duration;

/// Whether a request is the renewal of a Lease by its node.
pub(crate) fn is_heartbeat(context: &RequestContext, resource: &ResourceRequest) -> bool {
    let node = context.user.name.strip_prefix(NODE_USER_PREFIX);
    node.is_some()
        && resource.name.as_deref() == node
        && context.info.verb == "patch"
        && resource.resource == "leases"
        && resource.namespace.as_deref() == Some("kube-node-lease")
}

impl TunnelHub {
    fn heartbeat_interval(&self) -> Duration {
        interval_for(self.tunnels().len())
    }

    /// Adds the reply to the headers of the response to a heartbeat.
    pub(crate) fn reply_to_heartbeat(&self, cluster: &LogicalClusterRecord, node: &str, headers: &mut HeaderMap) {
        let interval_seconds = self.heartbeat_interval().as_secs();
        let has_tunnel = self.is_connected(&cluster.name, node);
        let reply = Reply { interval_seconds, has_tunnel, blocks_outbound: cluster.blocks_outbound };
        let json = serde_json::to_vec(&reply).expect("a number and booleans can be encoded");
        headers.insert(REPLY_HEADER, HeaderValue::from_bytes(&json).expect("the JSON is printable ASCII"));
    }

    /// Whether the heartbeats replace the pings of the tunnel that a request with these headers opens. With few nodes,
    /// the pings cost little, and detect a broken tunnel sooner.
    pub(super) fn accepts_rare_pings(&self, headers: &HeaderMap) -> bool {
        headers.contains_key(RARE_PINGS_HEADER) && self.heartbeat_interval() > MIN_INTERVAL
    }
}
