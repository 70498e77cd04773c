//! Starts the proxy for Ingresses and LoadBalancer Services, and connects it to the nodes and the sleep controller.
//!
//! The proxy reaches Pods through the *tunnel* that each node keeps open to the API server.

use crate::files::write_private;
use crate::wiring::Core;
use anyhow::{Context, Result, ensure};
use api::Cluster;
use apiserver::streams::TunnelHub;
use applications::{Link, names};
use async_trait::async_trait;
use clusters::Traffic;
use controller_runtime::Informers;
use gateway::TlsFiles;
use ingress::DefaultCertificate;
use runtime::{BoxError, TaskSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use tokio::net::TcpListener;

/// The file in the state directory that remembers the port that was chosen for port 0.
const PORT_FILE: &str = "ingress-port";

/// The configuration of the proxy.
pub struct IngressConfig {
    /// The addresses to listen on. LoadBalancer Services use the first.
    pub listen: Vec<SocketAddr>,
    /// The domain in which each cluster gets a subdomain. It is optional on loopback.
    pub domain: Option<String>,
    /// The certificate for hosts without a TLS Secret.
    pub default_certificate: Option<TlsFiles>,
    /// The reverse proxies whose `X-Forwarded` headers are passed on.
    pub trusted_proxies: Vec<IpAddr>,
    /// The TCP ports for LoadBalancer Services.
    pub load_balancer_ports: Option<RangeInclusive<u16>>,
    /// The maximum number of LoadBalancer ports of one tenant.
    pub max_ports_per_tenant: usize,
    /// The maximum number of connections of one tenant.
    pub max_connections_per_tenant: usize,
}

impl IngressConfig {
    pub(crate) fn validate(&self) -> Result<()> {
        ensure!(
            self.domain.is_some() || self.listen.iter().all(|address| address.ip().is_loopback()),
            "--ingress-listen on a public address needs --ingress-domain, a domain whose subdomains resolve to this host"
        );
        self.load_certificate().map(drop)
    }

    fn load_certificate(&self) -> Result<Option<DefaultCertificate>> {
        let load = |files: TlsFiles| DefaultCertificate::load(files.certificate, files.key);
        self.default_certificate.clone().map(load).transpose().context("cannot use --ingress-tls-cert")
    }
}

/// The results that the cluster controllers need.
pub(super) struct Ingress {
    /// The URL template for Ingresses, if the proxy runs.
    pub(super) url: Option<String>,
    /// The connections that keep clusters awake.
    pub(super) traffic: Traffic,
}

/// Records the traffic of the nodes' tunnels, and starts the proxy if it is enabled.
pub(super) fn start(core: &Core, informers: &Informers, tasks: &mut TaskSet) -> Result<Ingress> {
    let (tunnels, traffic) = (core.api.tunnels.clone(), Traffic::default());
    let tunnel_traffic = traffic.clone();
    tunnels.observe_streams(move |cluster| Box::new(tunnel_traffic.begin(cluster)));
    let (Some(config), Some(component)) = (&core.config.ingress, core.application.component(names::INGRESS)) else {
        return Ok(Ingress { url: None, traffic });
    };
    let exposures = component.listeners();
    let (_, first_address) = exposures.first().context("the ingress Component has no Exposure")?;

    // Browsers send cookies to every port of a host, so no cluster may serve the web console's host.
    let console_host = core.config.gateway.as_ref().and_then(|gateway| gateway.public_url.as_ref()?.host_str());
    let (defaults, open_files) = (ingress::Options::default(), crate::file_limit::soft_limit());
    let options = ingress::Options {
        domain: config.domain.clone().unwrap_or(defaults.domain),
        reserved_hosts: console_host.map(str::to_owned).into_iter().collect(),
        default_certificate: config.load_certificate()?,
        trusted_proxies: config.trusted_proxies.clone(),
        load_balancer_address: first_address.ip(),
        load_balancer_ports: config.load_balancer_ports.clone(),
        max_ports_per_tenant: config.max_ports_per_tenant,
        max_connections_per_tenant: config.max_connections_per_tenant,
        max_connections: defaults.max_connections.min(open_files / 8),
        max_unassigned_connections: defaults.max_unassigned_connections.min(open_files / 32),
        wake_timeout: core.config.clusters.wake_timeout,
        ..defaults
    };
    let (mut listeners, mut ports) = (Vec::new(), Vec::new());
    for (exposure, address) in &exposures {
        let listener = bind(*address, &core.config.state_dir.join(PORT_FILE))?;
        component.report_address(exposure, listener.local_addr()?);
        ports.push(listener.local_addr()?.port());
        listeners.push(listener);
    }
    let url = url_pattern(&options, &ports);
    tracing::info!(url, "serving Ingresses");
    let clusters =
        Arc::new(HostedClusters { link: component.link_to(names::NODES), tunnels, traffic: traffic.clone() });
    ingress::start(listeners, clusters, &core.api.client, informers, options, tasks);
    Ok(Ingress { url: Some(url), traffic })
}

/// Binds an address. For port 0, it prefers the port in `port_file`, so that URLs survive a restart.
fn bind(address: SocketAddr, port_file: &Path) -> Result<TcpListener> {
    if address.port() == 0
        && let Some(port) = std::fs::read_to_string(port_file).ok().and_then(|text| text.trim().parse::<u16>().ok())
        && let Ok(listener) = socket_handover::bind((address.ip(), port).into())
    {
        return Ok(listener);
    }
    let listener = socket_handover::bind(address)
        .with_context(|| format!("cannot listen on {address}; free the port, or change --ingress-listen"))?;
    if address.port() == 0
        && let Err(error) = write_private(port_file, &format!("{}\n", listener.local_addr()?.port()))
    {
        tracing::warn!(error = format!("{error:#}"), "the ingress port will change at the next start");
    }
    Ok(listener)
}

/// Returns the URL template for Ingresses. `*` stands for a cluster's subdomain.
fn url_pattern(options: &ingress::Options, ports: &[u16]) -> String {
    let (scheme, default_port) = if options.default_certificate.is_some() { ("https", 443) } else { ("http", 80) };
    match ports.first().filter(|_| !ports.contains(&default_port)) {
        Some(port) => format!("{scheme}://*.{}:{port}", options.domain),
        None => format!("{scheme}://*.{}", options.domain),
    }
}

struct HostedClusters {
    link: Link,
    tunnels: Arc<TunnelHub>,
    traffic: Traffic,
}

#[async_trait]
impl ingress::Clusters for HostedClusters {
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>> {
        self.traffic.cluster(cluster)
    }

    fn keep_awake(&self, cluster: &str) -> Box<dyn Send + Sync> {
        Box::new(self.traffic.begin(cluster))
    }

    async fn connect(
        &self,
        cluster: &str,
        node: &str,
        address: SocketAddr,
    ) -> Result<Box<dyn ingress::Stream>, BoxError> {
        self.link.check()?;
        Ok(Box::new(TunnelHub::connect(&self.tunnels, cluster, node, address).await?))
    }
}
