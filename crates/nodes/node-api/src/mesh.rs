//! The service that tells a local node how to reach the nodes on the hosts of other replicas.
//!
//! `POST /clusters/<cluster>/nodes/<node>/mesh` ignores its body. It responds with a [`MeshHost`], or with `null` if the
//! server has no replicas or no link relay.

use serde::{Deserialize, Serialize};

/// The last segment of the service's path.
pub const SERVICE: &str = "mesh";

/// The host of a local node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MeshHost {
    /// An opaque ID. Nodes with the same ID share a virtual Ethernet, and all others need the Pod mesh.
    pub id: String,
    /// The URLs of the link relays that the host lets its nodes reach.
    pub relays: Vec<String>,
    /// The CA certificates of these relays, if they are not publicly trusted.
    pub relay_ca_pem: Option<String>,
}
