//! Binds the server's socket. The port is reused across restarts, so that running nodes can reconnect.

use anyhow::{Context, Result};
use std::io::ErrorKind;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

/// How long to retry a port that is in use. The previous server may still be exiting.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Binds to `requested_address`, or else to the previous run's address, or else to a free loopback port.
pub(super) async fn bind(address_file: &Path, requested_address: Option<SocketAddr>) -> Result<TcpListener> {
    let previous_address = std::fs::read_to_string(address_file).ok().and_then(|text| parse_address_file(&text));
    let address = requested_address.or(previous_address).unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    if let Some(previous_address) = previous_address.filter(|previous_address| *previous_address != address) {
        tracing::warn!(last = %previous_address, "the address has changed; running nodes that cannot reach it are killed and replaced");
    }
    let started = Instant::now();
    loop {
        match socket_handover::bind(address) {
            Ok(listener) => return Ok(listener),
            Err(error) if error.kind() == ErrorKind::AddrInUse && started.elapsed() < BIND_TIMEOUT => {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => {
                return Err(error).with_context(|| {
                    format!(
                        "cannot listen on {address}; running nodes connect to this address. \
                         Free the port, or choose another with --listen (running nodes are then lost)"
                    )
                });
            }
        }
    }
}

fn parse_address_file(text: &str) -> Option<SocketAddr> {
    text.trim().strip_prefix("https://")?.parse().ok()
}

#[cfg(test)]
mod tests;
