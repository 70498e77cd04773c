//! The addresses and labels of a cluster's Pods, against which nodes evaluate the selectors of NetworkPolicies.
//!
//! A node may not read the Pods of other nodes, because their specs can contain credentials. It watches this reduced
//! view instead: `GET /clusters/<cluster>/nodes/<node>/pod-peers` streams one [`PeerEvent`] per line, in JSON.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The last segment of the stream's path.
pub const ENDPOINT: &str = "pod-peers";

/// The server ends a stream after this time, so that the node must authenticate again.
pub const STREAM_LIFETIME: Duration = Duration::from_secs(300);

/// A change to the set of Pods that have an address of their own. Pods are identified by UID.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PeerEvent {
    /// The Pod was added or changed.
    Set(String, PodPeer),
    /// The Pod was deleted, has finished, or has no address.
    Removed(String),
    /// All Pods that existed at the start of the stream have been sent.
    Synced,
}

/// The properties of a Pod that a NetworkPolicy can select.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodPeer {
    /// The Pod's namespace.
    pub namespace: String,
    /// The Pod's labels.
    pub labels: BTreeMap<String, String>,
    /// The Pod's IP address.
    pub address: Ipv4Addr,
    /// The container ports that have a name.
    pub ports: Vec<PeerPort>,
}

/// A named container port, with the field names of `ContainerPort`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PeerPort {
    /// The port's name.
    pub name: String,
    /// `TCP`, `UDP` or `SCTP`. The default is TCP.
    pub protocol: Option<String>,
    /// The port number.
    pub container_port: u16,
}
