//! The protocol between the control plane and a node agent: boot configuration, joining and the tunnel.
//!
//! The agent opens every connection. It boots with a [`BootConfig`] (not secret) and a
//! [`JoinSecret`] (one use), generates a key, and exchanges a certificate request for a client
//! certificate at [`join_path`]. With that certificate it uses the Kubernetes API as
//! `system:node:<name>` and keeps one [`tunnel_path`] connection open, over which the API server
//! speaks HTTP/2 *to the agent* ([`tunnel`]).

pub mod apps;
pub mod architecture;
pub mod capabilities;
pub mod cloud_check;
pub mod cloud_config;
pub mod disk;
pub mod enrolment;
pub mod exhaustion;
pub mod failure_report;
pub mod frame;
pub mod heartbeat;
pub mod image_volumes;
pub mod join_drive;
pub mod kernel;
pub mod mesh;
pub mod outbound;
pub mod peers;
pub mod rented;
pub mod revision;
pub mod size;
pub mod start_values;
pub mod stats;
pub mod suspension;
pub mod tunnel;
pub mod volume;
pub mod wire_messages;

pub use architecture::Architecture;
pub use rented::{GuestBoot, LinkBoot};

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The first line of the NoCloud seed's `user-data`, which identifies a boot configuration.
pub const USER_DATA_HEADER: &str = "#socialweb-node";

/// The settings with which a node finds its cluster. They are stored in the machine's user data and contain no secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct BootConfig {
    /// The API server as the node reaches it, `https://host:port`, without a path.
    pub server: String,
    /// The name of the cluster that the node joins. One API server hosts many clusters.
    pub cluster: String,
    /// Name of the Node object.
    pub node_name: String,
    /// The API server's CA certificate, in PEM format.
    pub certificate_authority: String,
    /// The CIDR range for this node's Pods.
    pub pod_cidr: String,
    /// The CIDR range for the Pods of all nodes.
    pub cluster_cidr: String,
    /// The CIDR range for Services.
    pub service_cidr: String,
    /// The Service address on which the node answers cluster DNS.
    pub cluster_dns: String,
    /// The cluster's DNS domain, usually `cluster.local`.
    pub cluster_domain: String,
    /// Labels of the Node object.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Plain-HTTP registries that images may be pulled from, `host:port`.
    #[serde(default)]
    pub insecure_registries: Vec<String>,
    /// Registry hosts that are reached under another name, such as `localhost:5000` at
    /// `10.0.2.2:5000`.
    #[serde(default)]
    pub registry_mirrors: BTreeMap<String, String>,
    /// Whether the node starts with [`outbound`] connections blocked. An agent that cannot block them rejects the field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub blocks_outbound: bool,
}

/// The labels that every node has when it joins, besides those of its [`BootConfig`].
pub fn node_labels(node_name: &str, architecture: Architecture) -> BTreeMap<String, String> {
    let labels = [
        ("beta.kubernetes.io/arch", architecture.as_str()),
        ("beta.kubernetes.io/os", "linux"),
        (architecture::ARCHITECTURE_LABEL, architecture.as_str()),
        ("kubernetes.io/hostname", node_name),
        ("kubernetes.io/os", "linux"),
    ];
    labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

/// The one-use credential with which a machine joins.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinSecret {
    /// Bearer token for [`join_path`].
    pub token: String,
}

impl std::fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("JoinSecret(..)")
    }
}

/// The body of a join request. The node authenticates with the join token, or with its current certificate when
/// renewing.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinRequest {
    /// PKCS #10 certificate request, PEM. Only its public key is used.
    pub certificate_request: String,
}

/// The response to a join request.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// Client certificate for `system:node:<name>`, group `system:nodes`, PEM.
    pub certificate: String,
}

/// The header of a join or health response that holds the server's time, in milliseconds since the Unix epoch.
pub const SERVER_TIME_HEADER: &str = "x-server-time";

/// Returns the URL path for joining and for certificate renewal.
pub fn join_path(cluster: &str, node: &str) -> String {
    format!("/clusters/{cluster}/nodes/{node}/join")
}

/// Returns the URL path of the tunnel, which is an HTTP/1.1 upgrade to [`tunnel::PROTOCOL`].
pub fn tunnel_path(cluster: &str, node: &str) -> String {
    format!("/clusters/{cluster}/nodes/{node}/tunnel")
}
