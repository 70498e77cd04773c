//! The protocol with which a node in the operator's cloud account authenticates to the server.
//!
//! No bidder vouches for such a VM, so its user data has a secret. The agent exchanges it over a link for its
//! [`BootConfig`](crate::BootConfig) and join secret. The server then accepts it from no other link key.

use serde::{Deserialize, Serialize};

/// The file from which the agent reads its [`Enrolment`]. Only a cloud node has it.
pub const FILE_PATH: &str = "/etc/socialweb/node/enrolment.json";
/// The request header with the time that an earlier request to the server took, in microseconds.
pub const ROUND_TRIP_HEADER: &str = "x-round-trip-micros";
/// The start of the machine's ID in [`LinkBoot::contract`](crate::LinkBoot::contract).
pub const CONTRACT_PREFIX: &str = "cloud-";

/// The part of a cloud node's user data that a rented node lacks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Enrolment {
    /// The bearer token for [`LinkBoot::secrets_path`](crate::LinkBoot::secrets_path).
    pub secret: String,
    /// The IPv4 ranges, in CIDR notation, that Pods must not reach outside their cluster.
    pub blocked_ranges: Vec<String>,
}

impl Enrolment {
    /// Describes an enrolment.
    pub fn new(secret: String, blocked_ranges: Vec<String>) -> Self {
        Self { secret, blocked_ranges }
    }
}

impl std::fmt::Debug for Enrolment {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Enrolment").field("blocked_ranges", &self.blocked_ranges).finish_non_exhaustive()
    }
}
