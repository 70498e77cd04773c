//! Binds the link endpoints of this process, and hands them over to the next one.

mod handover;

pub(crate) use self::handover::LinkHandover;

use crate::config::Config;
use anyhow::{Context, Result};
use links::{Endpoint, SecretKey, Udp};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// Binds an endpoint that reaches the server's own relay without the public address.
pub(crate) async fn bind(config: &Config, key: SecretKey, options: links::Options) -> Result<Endpoint> {
    let context = match options.udp {
        Udp::Bind(address) => format!("cannot start the link endpoint on --link-udp {address}"),
        Udp::Auto | Udp::Off => "cannot start the link endpoint".to_owned(),
    };
    Endpoint::bind_server(key, options, own_relay(config)).await.context(context)
}

/// Returns the host name and the local address of the link relay on the gateway's port.
fn own_relay(config: &Config) -> Option<(&str, IpAddr)> {
    let gateway = &config.gateway;
    let relay = config.relays.link.as_ref()?;
    // The URL has another port if a router forwards that one to the gateway.
    let has_gateway_port = relay.port_or_known_default() == Some(gateway.listen.port());
    if !has_gateway_port {
        return None;
    }
    let host = relay.host_str()?;
    Some((host, local_address(gateway.listen).ip()))
}

/// Returns the address at which this host reaches a listener.
pub(crate) fn local_address(listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listen.port()).into() } else { listen }
}
