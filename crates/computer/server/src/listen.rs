//! Binds the API's socket, and the ports that several services share.
//!
//! The API's port is reused across restarts, so that running nodes can reconnect. Services whose flags name the same
//! address share one socket, on which the TLS server name selects the service.

mod hello;
mod plan;
mod router;
mod routes;
mod shared;
pub(crate) mod stable_port;

pub(crate) use self::routes::Service;
pub(crate) use self::shared::SharedPorts;

use crate::config::Config;
use anyhow::{Context, Result};
use runtime::{Attempts, BackoffOptions};
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;

/// How long to retry a port that is in use. The previous server may still be exiting.
const BIND_TIMEOUT: Duration = Duration::from_secs(5);
const BIND_BACKOFF: BackoffOptions = BackoffOptions::constant(Duration::from_millis(50));

/// Rejects the addresses and host names that collide.
pub(super) fn validate(config: &Config) -> Result<()> {
    plan::shared_ports(config).map(drop)
}

/// Returns `requested_address`, or else the previous run's address, or else loopback with port 0.
pub(super) fn choose_address(address_file: &Path, requested_address: Option<SocketAddr>) -> SocketAddr {
    requested_address.or_else(|| read_address(address_file)).unwrap_or(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
}

/// Binds to the result of [`choose_address`].
async fn bind(address_file: &Path, requested_address: Option<SocketAddr>) -> Result<TcpListener> {
    let address = choose_address(address_file, requested_address);
    if let Some(previous_address) = read_address(address_file).filter(|previous_address| *previous_address != address) {
        tracing::warn!(last = %previous_address, "the address has changed; running nodes that cannot reach it are killed and replaced");
    }
    let should_retry =
        |error: &io::Error, attempts: Attempts| error.kind() == ErrorKind::AddrInUse && attempts.elapsed < BIND_TIMEOUT;
    let bound = runtime::retry(BIND_BACKOFF, || std::future::ready(socket_handover::bind(address)), should_retry).await;
    bound.with_context(|| {
        format!(
            "cannot listen on {address}; running nodes connect to this address. \
             Free the port, or choose another with --listen (running nodes are then lost)"
        )
    })
}

fn read_address(address_file: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(address_file).ok()?.trim().strip_prefix("https://")?.parse().ok()
}

#[cfg(test)]
mod tests;
