//! The configuration of the SSH gateway.

use std::net::SocketAddr;
use std::time::Duration;

/// The configuration of the SSH gateway.
#[derive(Clone)]
pub struct SshConfig {
    /// The address to listen on. Port 0 is the port of the last run, or else a free one.
    pub listen: SocketAddr,
    /// The host that the console shows. The default is that of the gateway.
    pub public_host: Option<String>,
    /// The port that the console shows. The default is that of `listen`.
    pub public_port: Option<u16>,
    /// The number of CPUs of each VM.
    pub vm_cpus: Option<u32>,
    /// The memory of each VM.
    pub vm_memory_mib: Option<u32>,
    /// The maximum duration of a session.
    pub session_lifetime: Duration,
    /// How long a named VM is kept without a session.
    pub idle_timeout: Duration,
    /// How long a VM is kept after a session that sets `LC_KEEP_VM`.
    pub keep_duration: Duration,
}
