//! Derives from the configuration the host names, ports and certificate files that the checks examine.

use crate::config::Config;
use atproto::Url;
use doctor::certificate_files::File;
use doctor::dns::{Name, wildcard_sample};
use doctor::ports::Target;
use server_base::findings::probe;

pub(super) fn dns_names(config: &Config) -> Vec<Name> {
    public_names(config).into_iter().map(|name| Name { record: record_for(config, &name), name }).collect()
}

/// Returns the names that users need. `*.` marks a wildcard.
fn public_names(config: &Config) -> Vec<String> {
    let gateway_urls = config.gateway.public_url.iter().chain(&config.gateway.public_api_url);
    let own_link_relay = config.relays.link.as_deref();
    let mut names: Vec<String> =
        gateway_urls.chain(own_link_relay).filter_map(Url::domain).map(str::to_owned).collect();
    names.extend(config.ingress.domain.iter().map(|domain| format!("*.{domain}")));
    names.extend(config.relays.ingress.iter().flat_map(|url| [url.domain().to_owned(), format!("*.{}", url.domain())]));
    names.retain(|name| !probe::is_localhost(name));
    names.dedup();
    names
}

/// Returns the name of the record that should cover `name`.
fn record_for(config: &Config, name: &str) -> String {
    let mut parents = config.domain.iter().flat_map(|domain| [domain.pages(), domain.name.as_str()]);
    let parent = parents.find(|parent| name.ends_with(&format!(".{parent}")));
    parent.map_or_else(|| name.to_owned(), |parent| format!("*.{parent}"))
}

/// The API server listens on `api_port`.
pub(super) fn ports(config: &Config, api_port: u16) -> Vec<Target> {
    let target = |service, host: &str, port| Target { service, host: host.to_owned(), port, is_api: false };
    let of_url = |service, url: &Url| target(service, probe::host_of(url), url.port_or_known_default().unwrap_or(0));
    let mut targets = Vec::new();
    let Config { gateway, ingress, .. } = config;
    if let Some(url) = gateway.public_url.as_ref().filter(|url| url.scheme() == "https") {
        let api = match &gateway.public_api_url {
            Some(api_url) => of_url("the Kubernetes API", api_url),
            None => target("the Kubernetes API", probe::host_of(url), api_port),
        };
        targets.extend([of_url("the console", url), Target { is_api: true, ..api }]);
    }
    // The public ports of a reverse proxy are unknown.
    if ingress.options.trusted_proxies.is_empty()
        && let Some(domain) = &ingress.domain
    {
        let is_reachable = |address: &std::net::SocketAddr| !address.ip().is_loopback() || probe::is_localhost(domain);
        for address in ingress.listen.iter().filter(|address| address.port() != 0 && is_reachable(address)) {
            let shares_console_port = gateway.listen == *address;
            let port = match targets.first() {
                Some(console) if shares_console_port => console.port,
                _ => address.port(),
            };
            targets.push(target("Ingresses", &wildcard_sample(domain), port));
        }
    }
    targets
}

pub(super) fn certificate_files(config: &Config) -> Vec<File<'_>> {
    let gateway = config.gateway.tls.as_ref().map(|files| {
        let name = config.gateway.public_url.as_ref().and_then(|url| url.domain()).map(str::to_owned);
        File { flag: "--gateway-tls-cert", files, name }
    });
    let ingress = config.ingress.default_certificate.as_ref().map(|files| {
        let name = config.ingress.domain.as_ref().map(|domain| format!("*.{domain}"));
        File { flag: "--ingress-tls-cert", files, name }
    });
    gateway.into_iter().chain(ingress).collect()
}
