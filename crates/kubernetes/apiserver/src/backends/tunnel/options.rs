//! Configuration of Pod streams (log, exec, attach, port-forward) and of the *tunnels* that carry them: the connections
//! that nodes keep open so that the server can reach them.

use std::time::Duration;

/// Limits of streams and of the tunnels that carry them.
#[derive(Clone, Copy, Debug)]
pub struct StreamOptions {
    /// Maximum number of connected nodes.
    pub max_tunnels: usize,
    /// The timeout for a node's response headers.
    pub answer_timeout: Duration,
    /// How long a request waits for a disconnected node to reconnect.
    pub tunnel_wait: Duration,
    /// The interval between pings on an idle tunnel.
    pub keep_alive_interval: Duration,
    /// A tunnel is closed if a ping is not acknowledged within this time.
    pub keep_alive_timeout: Duration,
    /// Maximum size of a WebSocket message.
    pub max_message_bytes: usize,
    /// The number of messages buffered per stream and direction.
    pub queue: usize,
    /// Maximum number of concurrent connections in one port-forward session.
    pub max_forwards: usize,
    /// A stream without traffic is closed after this long, as the kubelet does.
    pub idle_timeout: Duration,
}

impl Default for StreamOptions {
    fn default() -> Self {
        Self {
            max_tunnels: 10_000,
            answer_timeout: Duration::from_secs(30),
            tunnel_wait: Duration::from_secs(3),
            keep_alive_interval: Duration::from_secs(15),
            keep_alive_timeout: Duration::from_secs(15),
            max_message_bytes: 1 << 20,
            queue: 16,
            max_forwards: 256,
            idle_timeout: Duration::from_secs(4 * 3600),
        }
    }
}
