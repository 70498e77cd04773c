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
