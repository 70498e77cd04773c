//! The configuration of the gateway, and the URLs that follow from it.

use super::{Config, DEFAULT_LISTEN};
use anyhow::{Context, Result, ensure};
use applications::SignIn;
use atproto::{HttpOptions, ResolverOptions, Url};
use gateway::{Limits, TlsFiles};
use server_base::addresses::local_url;
use server_base::machines::require_confinement;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The configuration of the gateway.
pub struct GatewayConfig {
    /// The address to listen on. Port 0 is the port of the last run, or else a free one.
    pub listen: SocketAddr,
    /// The URL at which users reach the gateway. The default is plain HTTP at `listen`.
    pub public_url: Option<Url>,
    /// The URL of the Kubernetes API in kubeconfigs. The default has the host of `public_url`.
    pub public_api_url: Option<Url>,
    /// The certificate, unless it is automatic or a proxy terminates TLS.
    pub tls: Option<TlsFiles>,
    /// The reverse proxies whose `X-Forwarded-For` header names the client.
    pub trusted_proxies: Vec<IpAddr>,
    /// The audiences of service tokens to accept besides the gateway's own DID.
    pub audiences: Vec<String>,
    /// The accounts that may sign in.
    pub sign_in: SignIn,
    /// The client for AT Protocol servers.
    pub http: HttpOptions,
    /// The resolution of handles and DIDs.
    pub resolver: ResolverOptions,
    /// The pause between checks of all accounts for deletions and bans.
    pub sweep_interval: Duration,
    /// The limits on clients.
    pub limits: Limits,
}

impl GatewayConfig {
    /// `api_address` is the address on which the Kubernetes API will listen.
    pub(crate) fn validate(&self, api_address: SocketAddr) -> Result<()> {
        resolve_public_url(self, self.listen)?;
        resolve_api_url(self, api_address)?;
        self.tls.as_ref().map_or(Ok(()), TlsFiles::check).context("cannot start the gateway")
    }

    /// Returns the name or IP address at which users reach the Kubernetes API.
    pub(crate) fn api_host(&self, api_address: SocketAddr) -> Result<String> {
        Ok(host_of(&resolve_api_url(self, api_address)?))
    }

    /// Whether the gateway has a certificate, or can obtain one.
    pub(crate) fn can_terminate_tls(&self, config: &Config) -> bool {
        let is_https = self.public_url.as_ref().is_some_and(|url| url.scheme() == "https");
        is_https && (self.tls.is_some() || config.certificates.is_some())
    }
}

impl Config {
    /// Whether the flags let anyone but the operator of this host sign in. An edit of `spec.signIn` can do so later.
    pub fn admits_accounts(&self) -> bool {
        self.gateway.sign_in.admits_accounts() || self.issuers.has_rules()
    }

    /// Whether the flags set the gateway up for other people: they admit accounts, or give it an address.
    pub(crate) fn is_shared(&self) -> bool {
        self.admits_accounts() || self.gateway.public_url.is_some() || self.gateway.listen != DEFAULT_LISTEN
    }

    /// Whether this host would run the VMs of admitted accounts, and must then confine them.
    pub(crate) fn confines_accounts(&self) -> bool {
        self.max_local_nodes > 0 && self.providers.nodes.is_none() && !self.machines.allow_unconfined
    }

    /// Returns why the operator account may have no token, if this host would run its workloads unconfined.
    pub(crate) fn reason_to_refuse_tokens(&self) -> Option<String> {
        if !self.confines_accounts() {
            return None;
        }
        check_confinement().err().map(|error| format!("{error:#}"))
    }
}

/// Fails if this host cannot confine the VMs of other people.
pub(crate) fn check_confinement() -> Result<()> {
    require_confinement("gateway", "\n  - pass --max-local-nodes 0, so that this host runs no VMs")
}

pub(crate) fn host_of(url: &Url) -> String {
    url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned()
}

/// Returns `--public-url`, or the URL of `address`. Plain HTTP is allowed only on loopback.
pub(crate) fn resolve_public_url(config: &GatewayConfig, address: SocketAddr) -> Result<Url> {
    let url = config.public_url.clone().map_or_else(|| format!("http://{address}").parse(), Ok)?;
    if url.scheme() == "https" {
        ensure!(url.domain().is_some(), "--public-url needs a host name, because OAuth does not accept an IP address");
        return Ok(url);
    }
    ensure!(config.tls.is_none(), "--gateway-tls-cert needs a --public-url that uses https");
    ensure!(
        address.ip().is_loopback() && matches!(url.host_str(), Some("127.0.0.1" | "[::1]")),
        "the gateway serves plain HTTP only on 127.0.0.1 and [::1]. Pass --public-url https://HOST, and either \
         --gateway-tls-cert and --gateway-tls-key or run a TLS proxy in front of it"
    );
    Ok(url)
}

/// Returns the URL at which the gateway's users reach the Kubernetes API.
pub(crate) fn resolve_api_url(config: &GatewayConfig, address: SocketAddr) -> Result<Url> {
    if let Some(url) = &config.public_api_url {
        return Ok(url.clone());
    }
    let Some(host) = config.public_url.as_ref().and_then(Url::domain) else {
        return Ok(local_url(address).parse()?);
    };
    ensure!(
        !address.ip().is_loopback(),
        "the gateway is public, but the Kubernetes API listens only on loopback, so kubeconfigs would not work. \
         Pass --listen 0.0.0.0:6443, or the address of a TCP proxy as --public-api-url"
    );
    Ok(format!("https://{host}:{}", address.port()).parse()?)
}
