//! The configuration for renting nodes.

use compute_api::Architecture;
use std::time::Duration;

/// The configuration of a [`Requester`](crate::Requester).
#[derive(Clone, Debug)]
pub struct Options {
    /// The ticket at which rented VMs connect to this server.
    pub ticket: String,
    /// The CA certificates of the link relays that `ticket` names, if they are not publicly trusted.
    pub relay_ca_pem: Option<String>,
    /// The URL from which a VM with an ordinary cloud image downloads the node agent for amd64.
    pub agent_url: String,
    /// The SHA-256 digest of the agent, in lower-case hexadecimal.
    pub agent_sha256: String,
    /// The timeouts.
    pub timeouts: Timeouts,
}

/// A node agent that VMs with an ordinary cloud image download.
#[derive(Clone, Debug)]
pub struct Agent {
    /// The architecture of the executable.
    pub architecture: Architecture,
    /// The URL of the executable.
    pub url: String,
    /// Its SHA-256 digest, in lower-case hexadecimal.
    pub sha256: String,
}

impl Agent {
    /// Describes an agent.
    pub fn new(architecture: Architecture, url: String, sha256: String) -> Self {
        Self { architecture, url, sha256 }
    }
}

/// The timeouts for rented nodes.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// How long a VM may take to join its cluster after the bidder has issued its receipt.
    pub join: Duration,
    /// How long a node may be unreachable without being replaced.
    pub grace_period: Duration,
    /// How long a cluster prefers other bidders after either of these timeouts.
    pub bidder_cooldown: Duration,
}
