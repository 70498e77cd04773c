//! Tells a node whether its Pods may connect to destinations outside their cluster, and reports those that it blocks.
//!
//! A node starts with the setting in its [`BootConfig`](crate::BootConfig). It calls [`SERVICE`] for the current one when
//! the [reply to a heartbeat](crate::heartbeat::Reply) differs, before it thaws, and before it starts a Pod that it would
//! block.

use serde::{Deserialize, Serialize};

/// The last segment of the service's path.
pub const SERVICE: &str = "outbound";
/// The Node annotation with which an agent states that it enforces the setting.
pub const SUPPORT_ANNOTATION: &str = "socialweb.computer/enforces-outbound";
/// The server ignores further connections of one request.
pub const MAX_REPORTED_CONNECTIONS: usize = 8;

/// A request for the setting.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Request {
    /// The connections that the node has blocked since its last request.
    pub blocked: Vec<BlockedConnection>,
}

/// A connection that a node has refused.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BlockedConnection {
    /// `host:port`. The host is the name that the cluster's DNS has resolved to the address, or else the address.
    pub destination: String,
    /// The client, unless it uses the node's network.
    pub pod: Option<PodReference>,
}

/// Identifies a Pod.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PodReference {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its UID.
    pub uid: String,
}

/// The current setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Response {
    /// Whether the node must block the connections.
    pub blocks_outbound: bool,
}
