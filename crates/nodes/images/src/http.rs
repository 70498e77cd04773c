//! The HTTP transport with which the control plane pulls images for tenants.
//!
//! Tenants choose the registry, so the transport guards against server-side request forgery. It resolves the host of
//! every request, rejects private and local addresses unless the operator has configured that host, and connects to the
//! addresses that it checked. A proxy gets a name that this host cannot check only in a pull from a trusted registry.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::OnceLock;

use async_trait::async_trait;
use base64::Engine;
use futures_util::{StreamExt, TryStreamExt};
use http::{HeaderMap, Method};
use oci::registry::{
    Proxy, Response, Transport, Url, api_host, canonical_host, common_authorities, mirror_host, tls_config,
};
use oci::{DEFAULT_REGISTRY, Error};
use runtime::BoxError;
use rustls::RootCertStore;
use transport::http_client;

use crate::Options;

/// The transport of one pull.
pub(crate) struct GuardedHttp<'a> {
    options: &'a Options,
    registry: &'a str,
    /// Whether no tenant can choose the token services and the redirects of the registry.
    is_trusted: bool,
    /// Hosts that may have a private address.
    exempt_hosts: Vec<&'a str>,
}

impl<'a> GuardedHttp<'a> {
    /// Creates the transport for a pull from `registry`. Hosts that the operator has configured may have private
    /// addresses, but only if `registry` is configured too. Otherwise any registry could redirect requests to them.
    pub(crate) fn new(options: &'a Options, registry: &'a str) -> Self {
        let registries = &options.registries;
        let configured_hosts = options.allowed_hosts.iter().chain(&registries.insecure_registries);
        let configured_hosts =
            configured_hosts.chain(registries.registry_authorities.keys()).chain(registries.mirrors.values().flatten());
        let mut exempt_hosts: Vec<_> = configured_hosts.map(|host| api_host(mirror_host(host))).collect();
        let origin = Url::parse(&format!("https://{}", api_host(registry)));
        let is_configured = origin.is_ok_and(|origin| exempt_hosts.iter().any(|host| origin.is_on(host)));
        if !is_configured && registries.mirrors_of(registry).is_empty() {
            exempt_hosts.clear();
        }
        let is_trusted = !exempt_hosts.is_empty() || canonical_host(registry) == DEFAULT_REGISTRY;
        Self { options, registry, is_trusted, exempt_hosts }
    }

    /// Resolves the host of a URL to the addresses that the request may use.
    async fn resolve_allowed(
        &self,
        url: &Url,
        target: &reqwest::Url,
        proxy: Option<&Proxy>,
    ) -> Result<Vec<SocketAddr>, Error> {
        // reqwest's parser decides what it connects to, and it reads names such as `0x7f.1` as addresses.
        let host = target.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let addresses: Vec<_> = match tokio::net::lookup_host((host, url.port())).await {
            Ok(addresses) => addresses.collect(),
            Err(error) if proxy.is_none() => return Err(url.connection_error(error)),
            Err(_) => Vec::new(),
        };
        self.check(url, target, &addresses, proxy.is_some())?;
        Ok(addresses)
    }

    /// Decides whether a request may be sent. `addresses` is empty if the lookup has failed.
    fn check(&self, url: &Url, target: &reqwest::Url, addresses: &[SocketAddr], has_proxy: bool) -> Result<(), Error> {
        let only_proxy_resolves = has_proxy && target.domain().is_some() && addresses.iter().all(is_placeholder);
        if only_proxy_resolves {
            let unresolved = Error::Unresolved { host: url.host().to_owned(), registry: self.registry.to_owned() };
            return if self.is_trusted { Ok(()) } else { Err(unresolved) };
        }
        let is_public = |address: &SocketAddr| address_guard::is_allowed(address.ip(), &[]);
        let is_allowed = self.exempt_hosts.iter().any(|host| url.is_on(host))
            || (!addresses.is_empty() && addresses.iter().all(is_public));
        if is_allowed { Ok(()) } else { Err(Error::Forbidden { host: url.host().to_owned() }) }
    }

    fn client_builder(&self, url: &Url, proxy: Option<&Proxy>) -> Result<reqwest::ClientBuilder, BoxError> {
        let registries = &self.options.registries;
        let mut roots = common_authorities(registries)?;
        roots.extend(system_root_certificates().roots.iter().cloned());
        let builder = http_client::builder(tls_config(roots, registries, url)?)
            .user_agent(http_client::USER_AGENT)
            .connect_timeout(registries.connect_timeout);
        let Some(proxy) = proxy else { return Ok(builder) };
        let mut tunnel = reqwest::Proxy::all(format!("http://{}", proxy.address))?;
        if let Some(authorization) = &proxy.authorization {
            tunnel = tunnel.custom_http_auth(authorization.parse()?);
        }
        Ok(builder.proxy(tunnel))
    }
}

#[async_trait]
impl Transport for GuardedHttp<'_> {
    async fn send(&self, method: Method, url: &Url, headers: HeaderMap) -> Result<Response, Error> {
        let target = reqwest::Url::parse(&url.uri().to_string()).map_err(|error| url.connection_error(error))?;
        let proxy = self.options.registries.proxy.as_ref().filter(|proxy| proxy.applies_to(url));
        let addresses = self.resolve_allowed(url, &target, proxy).await?;
        let mut builder = self.client_builder(url, proxy).map_err(|error| url.connection_error(error))?;
        if let (Some(domain), None) = (target.domain(), proxy) {
            builder = builder.resolve_to_addrs(domain, &addresses);
        }
        // The URL of a blob store contains a signature, which must not appear in Events.
        let connection_error = |error: reqwest::Error| url.connection_error(error.without_url());
        let received = builder
            .build()
            .map_err(connection_error)?
            .request(method, target)
            .headers(headers)
            .send()
            .await
            .map_err(connection_error)?;
        let mut response = http::Response::new(());
        (*response.status_mut(), *response.headers_mut()) = (received.status(), received.headers().clone());
        Ok(response.map(|()| received.bytes_stream().map_err(|error| io::Error::other(error.without_url())).boxed()))
    }
}

/// Whether an address is in 198.18.0.0/15, with which some VPN clients and proxies respond to every DNS query.
fn is_placeholder(address: &SocketAddr) -> bool {
    matches!(address.ip(), IpAddr::V4(ip) if matches!(ip.octets(), [198, 18 | 19, ..]))
}

fn system_root_certificates() -> &'static RootCertStore {
    static ROOTS: OnceLock<RootCertStore> = OnceLock::new();
    ROOTS.get_or_init(transport::roots::host)
}

/// The text is not the URL of an HTTP proxy.
#[derive(Debug, thiserror::Error)]
#[error("expected a proxy URL of the form http://[USER:PASSWORD@]HOST[:PORT]")]
pub struct InvalidProxy;

/// Parses the URL of an HTTP proxy. The scheme is optional.
pub fn parse_proxy(text: &str) -> Result<Proxy, InvalidProxy> {
    let scheme = if text.contains("://") { "" } else { "http://" };
    let url = reqwest::Url::parse(&format!("{scheme}{text}")).map_err(|_| InvalidProxy)?;
    let host = url.host_str().filter(|_| url.scheme() == "http").ok_or(InvalidProxy)?;
    let authorization = (!url.username().is_empty()).then(|| {
        let user_and_password = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let user_and_password: Vec<u8> = percent_encoding::percent_decode_str(&user_and_password).collect();
        format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(user_and_password))
    });
    Ok(Proxy { address: format!("{host}:{}", url.port().unwrap_or(80)), authorization, bypass: Vec::new() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn configured_private_hosts_are_allowed_only_in_pulls_from_configured_registries() {
        let options =
            Options { allowed_hosts: vec!["named.test".into(), "127.0.0.1:5000".into()], ..Options::default() };
        for (registry, url, allowed) in [
            ("named.test", "https://127.0.0.1:5000/", true),
            ("named.test", "https://127.0.0.1:5001/", false),
            ("named.test:8443", "https://127.0.0.1:5000/", false),
            ("tenant.test", "https://127.0.0.1:5000/", false),
        ] {
            let transport = GuardedHttp::new(&options, registry);
            let addresses = transport.resolve_allowed(&Url::parse(url).unwrap(), &url.parse().unwrap(), None).await;
            assert_eq!(addresses.is_ok(), allowed, "{registry} to {url}");
        }
    }

    #[test]
    fn only_a_trusted_registry_leaves_names_to_the_proxy() {
        let options = Options { allowed_hosts: vec!["named.test".into(), "inner.test".into()], ..Options::default() };
        for (registry, host, addresses, has_proxy, expected) in [
            ("docker.io", "blobs.test", "", true, "allowed"),
            ("docker.io", "blobs.test", "198.18.0.7", true, "allowed"),
            ("registry-1.docker.io", "blobs.test", "", true, "allowed"),
            ("named.test", "blobs.test", "198.19.0.7", true, "allowed"),
            ("docker.io", "blobs.test", "198.18.0.7", false, "not a public address"),
            ("docker.io", "blobs.test", "198.18.0.7 10.0.0.1", true, "not a public address"),
            ("docker.io", "198.18.0.7", "198.18.0.7", true, "not a public address"),
            ("docker.io", "inner.test", "10.0.0.1", true, "not a public address"),
            ("tenant.test", "blobs.test", "", true, "--allow-registry tenant.test"),
            ("tenant.test", "blobs.test", "198.18.0.7", true, "--allow-registry tenant.test"),
            ("docker.io:8443", "blobs.test", "", true, "cannot resolve blobs.test"),
        ] {
            let url = format!("https://{host}/");
            let addresses: Vec<_> =
                addresses.split_whitespace().map(|ip| format!("{ip}:443").parse().unwrap()).collect();
            let transport = GuardedHttp::new(&options, registry);
            let result = transport.check(&Url::parse(&url).unwrap(), &url.parse().unwrap(), &addresses, has_proxy);
            let outcome = result.map_or_else(|error| error.to_string(), |()| "allowed".to_owned());
            assert!(outcome.contains(expected), "{registry} to {host} at {addresses:?}: {outcome}");
        }
    }

    #[test]
    fn proxy_urls_are_parsed() {
        let proxy = parse_proxy("u:p%40@proxy.test:3128").unwrap();
        assert_eq!(
            (proxy.address.as_str(), proxy.authorization.as_deref()),
            ("proxy.test:3128", Some("Basic dTpwQA=="))
        );
        assert!(matches!(["socks5://proxy.test", ""].map(parse_proxy), [Err(InvalidProxy), Err(InvalidProxy)]));
    }
}
