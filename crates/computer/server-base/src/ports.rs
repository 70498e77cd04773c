//! Keeps an automatically chosen port across restarts.

use anyhow::{Context, Result};
use std::io::ErrorKind;
use std::net::IpAddr;
use tokio::net::TcpListener;

/// Binds `port` if it is free and otherwise any port, and updates `port`.
pub fn bind_preferred(ip: IpAddr, port: &mut u16) -> Result<TcpListener> {
    let listener = match socket_handover::bind((ip, *port).into()) {
        Err(error) if error.kind() == ErrorKind::AddrInUse => socket_handover::bind((ip, 0).into()),
        listener => listener,
    };
    let listener = listener.with_context(|| format!("cannot listen on {ip}"))?;
    *port = listener.local_addr()?.port();
    Ok(listener)
}
