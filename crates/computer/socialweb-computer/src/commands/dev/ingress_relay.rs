//! The ingress relay of the development environment, which gives URLs to the ports of rented VMs.
//!
//! It listens on loopback. Its URLs are subdomains of `localhost`, which browsers and curl resolve without DNS.

use anyhow::{Context, Result};
use ingress_relay::{RelayUrl, Server, ServerOptions};
use std::net::Ipv4Addr;

/// Starts the relay on the port of `url` if possible, or else on a free port, and updates `url`.
pub(super) async fn start(url: &mut Option<RelayUrl>) -> Result<Server> {
    let start = |port: u16| Server::start(ServerOptions::new((Ipv4Addr::LOCALHOST, port).into()));
    let relay = match start(url.as_ref().map_or(0, RelayUrl::port)).await {
        Ok(relay) => relay,
        Err(_) => start(0).await.context("cannot start the ingress relay")?,
    };
    *url = Some(relay.url().clone());
    Ok(relay)
}
