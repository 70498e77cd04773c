//! The configuration of the SSH gateway.

use applications::SshSessions;
use std::net::SocketAddr;

/// The configuration of the SSH gateway.
#[derive(Clone)]
pub struct SshConfig {
    /// The address to listen on. Port 0 is the port of the last run, or else a free one.
    pub listen: SocketAddr,
    /// The host that the console shows. The default is that of the gateway.
    pub public_host: Option<String>,
    /// The port that the console shows. The default is that of `listen`.
    pub public_port: Option<u16>,
    /// The size and lifetime of the VMs of sessions.
    pub sessions: SshSessions,
}
