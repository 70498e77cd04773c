//! Checks that the server's host names lead to its ports.

use super::dns::wildcard_sample;
use super::{Finding, probe};
use crate::config::Config;
use atproto::Url;
use futures_util::future::{join_all, try_join_all};
use std::sync::Arc;

const CHECK: &str = "ports";

struct Target {
    service: &'static str,
    host: String,
    port: u16,
    /// Whether this is the Kubernetes API, whose certificate proves that the connection reached this server.
    is_api: bool,
}

fn targets(config: &Config, api_port: u16) -> Vec<Target> {
    let target = |service, host: &str, port| Target { service, host: host.to_owned(), port, is_api: false };
    let of_url = |service, url: &Url| target(service, probe::host_of(url), url.port_or_known_default().unwrap_or(0));
    let mut targets = Vec::new();
    if let Some(gateway) = &config.gateway
        && let Some(url) = gateway.public_url.as_ref().filter(|url| url.scheme() == "https")
    {
        let api = match &gateway.public_api_url {
            Some(api_url) => of_url("the Kubernetes API", api_url),
            None => target("the Kubernetes API", probe::host_of(url), api_port),
        };
        targets.extend([of_url("the console", url), Target { is_api: true, ..api }]);
    }
    // The public ports of a reverse proxy are unknown.
    if let Some(ingress) = config.ingress.as_ref().filter(|ingress| ingress.trusted_proxies.is_empty())
        && let Some(domain) = &ingress.domain
    {
        let console = config.gateway.as_ref().map(|gateway| gateway.listen);
        let is_reachable = |address: &std::net::SocketAddr| !address.ip().is_loopback() || probe::is_localhost(domain);
        for address in ingress.listen.iter().filter(|address| address.port() != 0 && is_reachable(address)) {
            let shared_port = targets.first().filter(|_| console == Some(*address)).map(|console| console.port);
            targets.push(target("Ingresses", &wildcard_sample(domain), shared_port.unwrap_or(address.port())));
        }
    }
    targets
}

/// `api_ca_pem` holds the CA of the API server, which listens on `api_port`.
pub(super) async fn check(config: &Config, api_port: u16, api_ca_pem: &str) -> Vec<Finding> {
    let checks = targets(config, api_port).into_iter().map(|target| check_target(target, api_ca_pem));
    join_all(checks).await
}

async fn check_target(Target { service, host, port, is_api }: Target, api_ca_pem: &str) -> Finding {
    let Ok(addresses) = probe::resolve(&host).await else {
        let message = format!("{host}:{port} ({service}) is not checked, because the name does not resolve");
        return Finding::unknown(CHECK, message, "fix the findings about DNS");
    };
    let streams = match probe::connect_to_all(&addresses, port).await {
        Ok(streams) => streams,
        Err(error) => {
            let fix = format!(
                "allow TCP port {port} in the firewalls of this host and its provider, and remove any DNS record of \
                 {host} that leads elsewhere. Behind NAT, forward the port for connections from inside too"
            );
            return Finding::error(CHECK, format!("{host}:{port} ({service}): {error:#}"), fix);
        }
    };
    if is_api {
        let tls = Arc::new(transport::tls::client(transport::roots::from_pem_lossy(api_ca_pem.as_bytes())));
        if let Err(error) = try_join_all(streams.into_iter().map(|stream| probe::handshake(&tls, &host, stream))).await
        {
            let message = format!("{host}:{port} ({service}) does not present this server's certificate: {error:#}");
            let fix = "point the name at this server. A proxy or CDN in between must forward TCP, not terminate TLS";
            return Finding::error(CHECK, message, fix);
        }
    }
    Finding::ok(CHECK, format!("{host}:{port} ({service}) accepts connections from this host"))
}
