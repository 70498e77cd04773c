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

/// Binds to `listen`, or else to the previous run's address, or else to a free loopback port.
pub(super) async fn bind(address_file: &Path, listen: Option<SocketAddr>) -> Result<TcpListener> {
    let last = std::fs::read_to_string(address_file).ok().and_then(|text| parse(&text));
    let address = listen.or(last).unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    if let Some(last) = last.filter(|last| *last != address) {
        tracing::warn!(%last, "the address has changed; running nodes that cannot reach it are killed and replaced");
    }
    let started = Instant::now();
    loop {
        match TcpListener::bind(address).await {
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

fn parse(text: &str) -> Option<SocketAddr> {
    text.trim().strip_prefix("https://")?.parse().ok()
}

#[cfg(test)]
mod tests;
