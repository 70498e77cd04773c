//! `serve --domain`: derives the flags that the operator has left out.

use crate::arguments::ServeOptions;
use anyhow::{Context, Result, ensure};
use atproto::Url;
use rustix::net::{AddressFamily, SocketType};
use server::config::{Domain, RelayConfig};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

const HTTPS_PORT: u16 = 443;
const HTTP_PORT: u16 = 80;

/// Returns the address that stands for all addresses of this host.
pub(super) fn all_addresses() -> IpAddr {
    let socket = rustix::net::socket(AddressFamily::INET6, SocketType::STREAM, None);
    let is_dual_stack = socket.and_then(rustix::net::sockopt::ipv6_v6only) == Ok(false);
    if is_dual_stack { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// Sets the missing flags that follow from `domain`, and returns the relays that the server has to run itself.
pub(super) fn derive(flags: &mut ServeOptions, domain: &Domain, all_addresses: IpAddr) -> Result<RelayConfig> {
    let https = *flags.gateway.gateway_listen.get_or_insert(SocketAddr::new(all_addresses, HTTPS_PORT));
    let api = *flags.listen.get_or_insert(https);
    ensure!(
        https.port() != 0 && api.port() != 0,
        "with --domain, --gateway-listen and --listen need a port other than 0, because the URLs contain it"
    );
    let ingress = &mut flags.ingress.ingress_listen;
    if ingress.is_empty() {
        ingress.push(SocketAddr::new(https.ip(), HTTP_PORT));
    }
    ingress.retain(|address| *address != https);
    ingress.insert(0, https);
    flags.ingress.ingress_domain.get_or_insert_with(|| domain.pages().to_owned());

    // A router may forward the port of an explicit URL to another one.
    let public_url = flags.gateway.public_url.get_or_insert(url(&domain.name, https.port())?);
    let public_port = public_url.port_or_known_default().unwrap_or(HTTPS_PORT);
    if flags.domain.atproto_relay && !flags.renting.market_relays.contains(public_url) {
        flags.renting.market_relays.push(public_url.clone());
    }
    // Without a URL, the gateway rejects an API that users cannot reach.
    if !api.ip().is_loopback() || https.ip().is_loopback() {
        let api_port = if api == https { public_port } else { api.port() };
        flags.gateway.public_api_url.get_or_insert(url(&domain.api(), api_port)?);
    }

    let link_relay = links::RelayUrl::from(url(&domain.link_relay(), public_port)?);
    if flags.link.link_relay.is_empty() {
        flags.link.link_relay.push(link_relay.clone());
    }
    let ingress_relay: ingress_relay::RelayUrl = url(&domain.ingress_relay(), public_port)?.as_str().parse()?;
    let uses_own_ingress_relay = *flags.renting.ingress_relay.get_or_insert(ingress_relay.clone()) == ingress_relay;
    Ok(RelayConfig {
        link: flags.link.link_relay.contains(&link_relay).then_some(link_relay),
        ingress: uses_own_ingress_relay.then_some(ingress_relay),
    })
}

fn url(host: &str, port: u16) -> Result<Url> {
    format!("https://{host}:{port}").parse().with_context(|| format!("{host} is not a valid host name"))
}
