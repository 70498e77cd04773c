//! Finds the addresses that several services share, and rejects the combinations that cannot work.

use super::routes::{Routes, Service, normalize};
use crate::config::Config;
use anyhow::{Result, bail, ensure};
use atproto::Url;
use server_base::files;
use std::net::{IpAddr, SocketAddr};

/// A service and the address that its flag names. The SSH gateway is `None`, because it shares no port.
pub(super) type Claim = (Option<Service>, SocketAddr);

/// Returns each address that serves more than one service, with its routes.
pub(super) fn shared_ports(config: &Config) -> Result<Vec<(SocketAddr, Routes)>> {
    let api_address = super::choose_address(&config.state_dir.join(files::ADDRESS), config.api.listen);
    let mut claims = vec![(Some(Service::Api), api_address), (Some(Service::Gateway), config.gateway.listen)];
    claims.extend(config.ingress.listen.iter().map(|address| (Some(Service::Ingress), *address)));
    claims.extend(config.ssh.iter().map(|ssh| (None, ssh.listen)));
    // Each service with port 0 gets a port of its own.
    claims.retain(|(_, address)| address.port() != 0);
    check_collisions(&claims, is_dual_stack())?;

    let api_host = config.gateway.api_host(api_address)?;
    let api_names: Vec<_> = config.api.names.iter().chain([&api_host]).map(|name| normalize(name)).collect();
    let mut ports: Vec<(SocketAddr, Routes)> = Vec::new();
    for &(_, address) in &claims {
        let routes = routes(config, &api_names, |service| claims.contains(&(Some(service), address)));
        if routes.service_count() > 1 && ports.iter().all(|(planned, _)| *planned != address) {
            check_routes(config, address, &routes, &api_names)?;
            check_trusted_proxies(config, address, &routes)?;
            ports.push((address, routes));
        }
    }
    Ok(ports)
}

fn routes(config: &Config, api_names: &[String], has: impl Fn(Service) -> bool) -> Routes {
    let mut routes = Routes { has_ingress: has(Service::Ingress), ..Routes::default() };
    if has(Service::Api) {
        routes.api = Some([api_names, &apiserver::pki::DEFAULT_SERVING_NAMES.map(str::to_owned)].concat());
    }
    if has(Service::Gateway) {
        routes.gateway =
            Some(normalize(config.gateway.public_url.as_ref().and_then(Url::host_str).unwrap_or_default()));
        routes.link_relay = config.relays.link_host().map(normalize);
        routes.ingress_relay = config.relays.ingress.as_ref().map(|url| normalize(url.domain()));
    }
    routes
}

fn check_routes(config: &Config, address: SocketAddr, routes: &Routes, api_names: &[String]) -> Result<()> {
    let Some(console_host) = &routes.gateway else { return Ok(()) };
    let has_certificate = config.gateway.can_terminate_tls(config);
    ensure!(
        has_certificate || config.domain.is_none() || config.certificates.is_some(),
        "--domain must serve HTTPS, but --no-acme leaves it without a certificate. Pass --gateway-tls-cert and \
         --gateway-tls-key, or leave out one of the two flags"
    );
    ensure!(
        has_certificate,
        "the gateway shares {address}, where the TLS server name selects the service, so it must serve HTTPS. Pass \
         --public-url https://HOST with --gateway-tls-cert and --gateway-tls-key, or give --gateway-listen another port"
    );
    let is_taken = |name: &&String| routes.api.is_some() && routes.owner(name) != Some(Service::Api);
    if let Some(name) = api_names.iter().find(is_taken) {
        let other = if name == console_host { "the web console" } else { "a relay" };
        bail!(
            "the Kubernetes API and {other} cannot both have the host name {name} on {address}. Give the API another \
             name with --public-api-url (such as https://api.{console_host}) and --name, or another port with --listen"
        );
    }
    Ok(())
}

/// Rejects a trusted proxy on this host if Pods can reach the port, because their connections come from this host too.
fn check_trusted_proxies(config: &Config, address: SocketAddr, routes: &Routes) -> Result<()> {
    // The egress filter of every node opens the ports of the API and the link relay.
    if routes.api.is_none() && routes.link_relay.is_none() {
        return Ok(());
    }
    for (flag, is_on_port, proxies) in [
        ("--gateway-trusted-proxy", routes.gateway.is_some(), &config.gateway.trusted_proxies),
        ("--ingress-trusted-proxy", routes.has_ingress, &config.ingress.options.trusted_proxies),
    ] {
        let is_this_host = |ip: &&IpAddr| ip.is_loopback() || address_guard::is_local((**ip, address.port()).into());
        if is_on_port && let Some(proxy) = proxies.iter().find(is_this_host) {
            bail!(
                "{flag} {proxy} is an address of this host, from which Pods also reach the shared port {address}, so \
                 they could forge X-Forwarded-For. Remove the flag, or give the services behind the proxy their own ports"
            );
        }
    }
    Ok(())
}

/// Rejects two addresses that the kernel cannot both bind, unless they are equal and their services can share them.
pub(super) fn check_collisions(claims: &[Claim], is_dual_stack: bool) -> Result<()> {
    let covers = |wildcard: IpAddr, other: IpAddr| {
        wildcard.is_unspecified() && (wildcard.is_ipv4() == other.is_ipv4() || wildcard.is_ipv6() && is_dual_stack)
    };
    for (index, &(service, address)) in claims.iter().enumerate() {
        for &(other_service, other) in claims[..index].iter().filter(|(_, other)| other.port() == address.port()) {
            let overlaps = address == other || covers(address.ip(), other.ip()) || covers(other.ip(), address.ip());
            let fix = match (service, other_service) {
                _ if !overlaps => continue,
                (None, _) | (_, None) => "SSH needs a port of its own",
                _ if service == other_service => "remove one of them",
                _ if address == other => continue,
                _ => "pass the same address to share the port, or change one of the ports",
            };
            bail!("{} {other} and {} {address} use the same port; {fix}", flag(other_service), flag(service));
        }
    }
    Ok(())
}

fn flag(service: Option<Service>) -> &'static str {
    match service {
        Some(Service::Api) => "--listen",
        Some(Service::Gateway | Service::LinkRelay | Service::IngressRelay) => "--gateway-listen",
        Some(Service::Ingress) => "--ingress-listen",
        None => "--ssh-listen",
    }
}

/// Whether a socket on `[::]` also gets the IPv4 connections.
fn is_dual_stack() -> bool {
    !std::fs::read_to_string("/proc/sys/net/ipv6/bindv6only").is_ok_and(|value| value.trim() == "1")
}
