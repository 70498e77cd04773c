//! Validates the gateway's flags, binds its socket and starts it.
//!
//! The gateway is the public API and web console through which users manage their clusters. It has its own port,
//! separate from the Kubernetes API.
//!
//! Startup has two steps. `bind` runs before the API server starts, because that server's certificate needs the public
//! host name. `start` runs once the API server is up.

mod control_plane;

use super::accounts::UsageReader;
use super::ssh_gateway::BoundSshGateway;
use crate::arguments::ServeOptions;
use crate::arguments::gateway::GatewayFlags;
use crate::paths::{Paths, is_disk_full, write_private};
use anyhow::{Context, Result, ensure};
use atproto::http::origin;
use atproto::{HandleResolution, ResolverOptions, Url};
use control_plane::LocalControlPlane;
use gateway::{SignInPolicy, TlsFiles};
use runtime::TaskSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// A gateway whose socket is bound.
pub(super) struct BoundGateway {
    listener: TcpListener,
    ssh: Option<BoundSshGateway>,
    pub(super) options: gateway::Options,
    /// The origin of the Kubernetes API in kubeconfigs.
    api_url: Url,
    url_file: PathBuf,
    state_dir: PathBuf,
}

impl BoundGateway {
    /// Validates the flags and binds the socket. Returns `None` if the gateway is disabled.
    pub(super) async fn bind(
        paths: &Paths,
        serve_options: &ServeOptions,
        api_address: SocketAddr,
    ) -> Result<Option<Self>> {
        let (flags, url_file) = (&serve_options.gateway, paths.gateway_url()?);
        let Some(address) = flags.gateway_listen else { return Ok(None) };
        // Reject an insecure configuration before opening the port.
        resolve_public_url(flags, address)?;
        let last_port = std::fs::read_to_string(&url_file).ok().and_then(|url| Url::parse(url.trim()).ok()?.port());
        let listener = bind_listener(address, last_port.filter(|_| flags.public_url.is_none()))?;
        let options = gateway_options(serve_options, resolve_public_url(flags, listener.local_addr()?)?);
        let api_url = resolve_api_url(flags, api_address)?;
        let ssh = BoundSshGateway::bind(paths, &serve_options.ssh)?;
        Ok(Some(Self { listener, ssh, options, api_url, url_file, state_dir: paths.state()? }))
    }

    pub(super) fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.listener.local_addr()
    }

    /// The name or IP address that the API server's certificate must include.
    pub(super) fn api_host(&self) -> String {
        self.api_url.host_str().unwrap_or_default().trim_matches(['[', ']']).to_owned()
    }

    /// Starts the gateway, and the SSH gateway if it is enabled. That one reaches its VMs through `endpoint`.
    pub(super) async fn start(
        mut self,
        server: &apiserver::Server,
        vault: Arc<dyn vault::Vault>,
        endpoint: Option<links::Endpoint>,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        let control_plane = Arc::new(LocalControlPlane {
            server: server.clone(),
            accounts: server.accounts(),
            usage: UsageReader { registry: server.registry(), state_dir: self.state_dir },
            api_origin: origin(&self.api_url),
            ca_pem: server.key_updates().ca_bundle(),
        });
        let url = origin(&self.options.public_url);
        let ssh = match self.ssh {
            Some(ssh) => Some(ssh.prepare(endpoint, &*vault, &mut self.options).await?),
            None => None,
        };
        let admission = gateway::start_with_admission(self.listener, control_plane, vault, self.options, tasks)
            .await
            .context("cannot start the gateway")?;
        if let Some(ssh) = ssh {
            ssh.start(admission, tasks);
        }
        match write_private(&self.url_file, &format!("{url}\n")) {
            // Keep serving, because the operator may need the API to free space.
            Err(error) if is_disk_full(&error) => tracing::error!(error = format!("{error:#}"), "the disk is full"),
            result => result?,
        }
        Ok(())
    }
}

/// Binds to `address`. For port 0, tries `last_port` first, because cookies and saved logins are tied to the URL.
fn bind_listener(address: SocketAddr, last_port: Option<u16>) -> Result<TcpListener> {
    if let Some(port) = last_port.filter(|_| address.port() == 0)
        && let Ok(listener) = socket_handover::bind((address.ip(), port).into())
    {
        return Ok(listener);
    }
    socket_handover::bind(address)
        .with_context(|| format!("cannot listen on {address}; free the port, or change --gateway-listen"))
}

/// Returns `--public-url`, or the URL of `address`. Plain HTTP is allowed only on loopback.
fn resolve_public_url(flags: &GatewayFlags, address: SocketAddr) -> Result<Url> {
    let url = flags.public_url.clone().map_or_else(|| format!("http://{address}").parse(), Ok)?;
    if url.scheme() == "https" {
        ensure!(url.domain().is_some(), "--public-url needs a host name, because OAuth does not accept an IP address");
        return Ok(url);
    }
    ensure!(flags.gateway_tls_cert.is_none(), "--gateway-tls-cert needs a --public-url that uses https");
    ensure!(
        address.ip().is_loopback() && matches!(url.host_str(), Some("127.0.0.1" | "[::1]")),
        "the gateway serves plain HTTP only on 127.0.0.1 and [::1]. Pass --public-url https://HOST, and either \
         --gateway-tls-cert and --gateway-tls-key or run a TLS proxy in front of it"
    );
    Ok(url)
}

/// Returns the URL at which the gateway's users reach the Kubernetes API.
fn resolve_api_url(flags: &GatewayFlags, address: SocketAddr) -> Result<Url> {
    if let Some(url) = &flags.public_api_url {
        return Ok(url.clone());
    }
    let Some(host) = flags.public_url.as_ref().and_then(Url::domain) else {
        return Ok(super::wiring::local_url(address).parse()?);
    };
    ensure!(
        !address.ip().is_loopback(),
        "the gateway is public, but the Kubernetes API listens only on loopback, so kubeconfigs would not work. \
         Pass --listen 0.0.0.0:6443, or the address of a TCP proxy as --public-api-url"
    );
    Ok(format!("https://{host}:{}", address.port()).parse()?)
}

fn gateway_options(serve_options: &ServeOptions, public_url: Url) -> gateway::Options {
    let flags = serve_options.gateway.clone();
    if !flags.allow_anyone && flags.allowed_accounts.is_empty() && flags.vouchers.is_empty() {
        tracing::warn!("no account can sign in; pass --allow-account, --allow-vouched-by or --allow-anyone");
    }
    if public_url.scheme() == "https" && flags.gateway_tls_cert.is_none() && flags.trusted_proxies.is_empty() {
        tracing::warn!("all clients share the proxy's rate limit; pass its address as --gateway-trusted-proxy");
    }
    let handle_resolution = flags.handle_resolver.map_or(HandleResolution::DnsAndHttps, HandleResolution::Service);
    let mut options = gateway::Options::new(public_url, ResolverOptions::new(flags.plc_url, handle_resolution));
    options.tls =
        flags.gateway_tls_cert.zip(flags.gateway_tls_key).map(|(certificate, key)| TlsFiles { certificate, key });
    options.trusted_proxies = flags.trusted_proxies;
    options.audiences = flags.audiences;
    options.policy =
        SignInPolicy { anyone: flags.allow_anyone, accounts: flags.allowed_accounts, vouchers: flags.vouchers };
    options.http.allowed_networks = flags.atproto_networks;
    options.sweep_interval = Duration::from_secs(flags.tombstone_sweep_interval.into());
    options.limits.accounts = flags.max_accounts;
    options.limits.connections = options.limits.connections.min(super::file_limit::soft_limit() / 8);
    options.limits.requests_per_second = flags.gateway_rate_limit;
    options.limits.node_cpus = serve_options.node_limits.max_node_cpus;
    options.limits.node_memory_mib = serve_options.node_limits.max_node_memory;
    options
}
