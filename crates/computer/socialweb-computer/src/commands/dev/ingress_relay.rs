//! The ingress relay of the development environment, which gives URLs to the ports of rented VMs.
//!
//! It listens on loopback. Its URLs are subdomains of `localhost`, which browsers and curl resolve without DNS.

use anyhow::{Context, Result};
use atproto::{HandleResolution, HttpClient, HttpOptions, Resolver, ResolverOptions, Url};
use ingress_relay::{RelayUrl, Server, ServerOptions};
use std::net::Ipv4Addr;

/// Starts the relay on the port of `url` if possible, or else on a free port, and updates `url`.
pub(super) async fn start(url: &mut Option<RelayUrl>, plc_url: Url) -> Result<Server> {
    let resolver_options = ResolverOptions::new(plc_url, HandleResolution::DnsAndHttps);
    let resolver = Resolver::new(HttpClient::new(HttpOptions::loopback()), resolver_options);
    let start = |port: u16| {
        let mut options = ServerOptions::new((Ipv4Addr::LOCALHOST, port).into());
        options.resolver = Some(resolver.clone());
        Server::start(options)
    };
    let relay = match start(url.as_ref().map_or(0, RelayUrl::port)).await {
        Ok(relay) => relay,
        Err(_) => start(0).await.context("cannot start the ingress relay")?,
    };
    *url = Some(relay.url().clone());
    Ok(relay)
}
