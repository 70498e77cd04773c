//! Starts the proxy for Ingresses and LoadBalancer Services, and connects it to the nodes and the sleep controller.
//!
//! The proxy reaches Pods through the *tunnel* that each node keeps open to the API server.

use crate::arguments::ServeOptions;
use crate::paths::write_private;
use anyhow::{Context, Result, ensure};
use api::Cluster;
use apiserver::streams::TunnelHub;
use applications::{ComponentHandle, Link, names};
use async_trait::async_trait;
use clusters::Traffic;
use controller_runtime::{Client, Informers};
use runtime::{BoxError, TaskSet};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

/// The file in the state directory that remembers the port that was chosen for port 0.
const PORT_FILE: &str = "ingress-port";

/// Starts the proxy if it has a Component. Returns the default options of the cluster controllers, with the fields for
/// ingress and sleep filled in.
pub(super) async fn start(
    component: Option<ComponentHandle>,
    serve_options: &ServeOptions,
    state_dir: &Path,
    tunnels: Arc<TunnelHub>,
    client: &Client,
    informers: &Informers,
    tasks: &mut TaskSet,
) -> Result<clusters::Options> {
    let flags = &serve_options.ingress;
    let wake_timeout = Duration::from_secs(flags.wake_timeout.into());
    let mut cluster_options = clusters::Options { wake_timeout, ..clusters::Options::default() };
    let traffic = cluster_options.traffic.clone();
    tunnels.observe_streams(move |cluster| Box::new(traffic.begin(cluster)));
    let Some(component) = component else { return Ok(cluster_options) };
    let exposures = component.listeners();
    let (_, first_address) = exposures.first().context("the ingress Component has no Exposure")?;

    let options =
        ingress::Options { load_balancer_address: first_address.ip(), wake_timeout, ..proxy_options(serve_options)? };
    let (mut listeners, mut ports) = (Vec::new(), Vec::new());
    for (exposure, address) in &exposures {
        let listener = bind(*address, &state_dir.join(PORT_FILE))?;
        component.report_address(exposure, listener.local_addr()?);
        ports.push(listener.local_addr()?.port());
        listeners.push(listener);
    }
    let url = url_pattern(&options, &ports);
    tracing::info!(url, "serving Ingresses");
    cluster_options.ingress_url = Some(url);
    let link = component.link_to(names::NODES);
    let clusters = Arc::new(HostedClusters { link, tunnels, traffic: cluster_options.traffic.clone() });
    ingress::start(listeners, clusters, client, informers, options, tasks);
    Ok(cluster_options)
}

fn proxy_options(serve_options: &ServeOptions) -> Result<ingress::Options> {
    let (flags, defaults) = (&serve_options.ingress, ingress::Options::default());
    ensure!(
        flags.ingress_domain.is_some() || flags.ingress_listen.iter().all(|address| address.ip().is_loopback()),
        "--ingress-listen on a public address needs --ingress-domain, a domain whose subdomains resolve to this host"
    );
    let certificate_files = flags.ingress_tls_cert.clone().zip(flags.ingress_tls_key.clone());
    let default_certificate = certificate_files.map(|(chain, key)| ingress::DefaultCertificate::load(chain, key));
    // Browsers send cookies to every port of a host, so no cluster may serve the web console's host.
    let console_host = serve_options.gateway.public_url.as_ref().and_then(|url| url.host_str());
    let open_files = super::file_limit::soft_limit();
    Ok(ingress::Options {
        domain: flags.ingress_domain.clone().unwrap_or(defaults.domain),
        reserved_hosts: console_host.map(str::to_owned).into_iter().collect(),
        default_certificate: default_certificate.transpose().context("cannot use --ingress-tls-cert")?,
        trusted_proxies: flags.ingress_trusted_proxy.clone(),
        load_balancer_ports: flags.load_balancer_ports.clone(),
        max_ports_per_tenant: flags.account_max_ports.into(),
        max_connections_per_tenant: flags.account_max_connections.into(),
        max_connections: defaults.max_connections.min(open_files / 8),
        max_unassigned_connections: defaults.max_unassigned_connections.min(open_files / 32),
        ..defaults
    })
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
