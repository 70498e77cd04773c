//! The configuration of a replica.

use std::net::SocketAddr;
use std::time::Duration;

/// The configuration of one replica.
pub struct ReplicaConfig {
    /// The host and port at which other replicas reach this one. The default is the listen address.
    pub address: Option<String>,
    /// How long a replica keeps its clusters after its last heartbeat.
    pub lease_duration: Duration,
    /// The address of a TCP load balancer in front of all replicas.
    pub control_plane_endpoint: Option<SocketAddr>,
}

/// A check at the start of a replica that the operator can skip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaCheck {
    /// The replica has the same flags as the running ones. Skipping it also admits later replicas with other flags.
    Flags,
    /// The replica and a running one reach each other.
    Address,
    /// After a migration of the store, the server of the migrated state directory has started.
    Migration,
}
