//! Starts the proxy for Ingresses and LoadBalancer Services, and connects it to the nodes and the sleep controller.
//!
//! The proxy reaches Pods through the *tunnel* that each node keeps open to the API server.

mod name_reservations;
mod port_reservations;
mod visitors;

pub(crate) use self::visitors::visitor_key;

use self::name_reservations::StoredNames;
use self::port_reservations::StoredReservations;
use self::visitors::Visitors;
use crate::components::Core;
use crate::config::Config;
use crate::exhausted_accounts::ExhaustedAccounts;
use crate::listen::Service;
use crate::listen::stable_port::PortRequest;
use anyhow::{Context, Result};
use api::Cluster;
use apiserver::streams::TunnelHub;
use applications::{Link, names};
use async_trait::async_trait;
use clusters::Traffic;
use controller_runtime::Informers;
use gateway::IngressListener;
use ingress::TenantDomains;
use runtime::{BoxError, TaskSet};
use server_base::findings::Finding;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::Arc;

/// The file in the state directory that remembers the port that was chosen for port 0.
const PORT_FILE: &str = "ingress-port";
const HTTPS_PORT: u16 = 443;
const DOMAINS_CHECK: &str = "tenant-domains";

/// The results that the cluster controllers need.
pub(super) struct Ingress {
    /// The URL template for Ingresses.
    pub(super) url: String,
    /// The listener through which the gateway can request those URLs.
    pub(super) listener: Option<IngressListener>,
    /// The connections that keep clusters awake.
    pub(super) traffic: Traffic,
    /// Needs the gateway, to admit the members of private clusters.
    pub(super) visitors: Arc<Visitors>,
}

/// Records the traffic of the nodes' tunnels, and starts the proxy.
pub(super) fn start(core: &Core, informers: &Informers, tasks: &mut TaskSet) -> Result<Ingress> {
    let (tunnels, traffic) = (core.api.tunnels.clone(), Traffic::default());
    let tunnel_traffic = traffic.clone();
    tunnels.observe_streams(move |cluster| Box::new(tunnel_traffic.begin(cluster)));
    let read_traffic = traffic.clone();
    tunnels.observe_reads(move |cluster, node| read_traffic.begin_read(cluster, node));
    let takedowns = crate::takedowns::start(core, informers, tasks);
    let visitors = Visitors::new(core.storage.vault.clone());
    let config = &core.config.ingress;
    let component = core.application.component(names::INGRESS).expect("a Gateway has this Component");
    let exposures = component.listeners();
    let (_, first_address) = exposures.first().context("the ingress Component has no Exposure")?;

    // Browsers send cookies to every port of a host, so no cluster may serve the web console's host.
    let console_host = core.config.gateway.public_url.as_ref().and_then(|url| url.host_str());
    let configured = config.options.clone();
    let open_files = server_base::file_limit::soft_limit();
    let options = ingress::Options {
        domain: config.domain.clone().unwrap_or(configured.domain),
        reserved_hosts: console_host.map(str::to_owned).into_iter().collect(),
        default_certificate: config.load_certificate()?.map(Arc::new),
        load_balancer_address: first_address.ip(),
        max_connections: configured.max_connections.min(open_files / 8),
        max_unassigned_connections: configured.max_unassigned_connections.min(open_files / 32),
        wake_timeout: core.config.clusters.wake_timeout,
        ..configured
    };
    let (mut listeners, mut ports) = (Vec::new(), Vec::new());
    let has_ipv6_listener = exposures.iter().any(|(_, address)| address.is_ipv6());
    let serves_localhost_names = options.domain.rsplit('.').next() == Some("localhost");
    for (exposure, address) in &exposures {
        let reserves_ipv6 = serves_localhost_names && !has_ipv6_listener && address.ip() == Ipv4Addr::LOCALHOST;
        let listener = match core.ports.open(Service::Ingress, *address) {
            Some(shared) => shared,
            None => {
                let (listener, reservation) = core.ports.stable.bind(&PortRequest {
                    flag: "--ingress-listen",
                    address: *address,
                    file: core.config.state_dir.join(PORT_FILE),
                    second_choice: None,
                    reserves_ipv6,
                })?;
                reservation.keep_until(tasks.shutdown().clone());
                listener.into()
            }
        };
        component.report_address(exposure, listener.local_addr()?);
        ports.push(listener.local_addr()?.port());
        listeners.push(listener);
    }
    let mut first_listener = IngressListener::new(SocketAddr::new(first_address.ip(), ports[0]));
    first_listener.is_behind_proxy = config.public_port.is_some();
    // Behind a reverse proxy, a client that is not trusted gets a redirect instead of the app's response.
    let reaches_apps =
        !first_listener.is_behind_proxy || options.trusted_proxies.contains(&first_listener.address.ip());
    let listener = reaches_apps.then_some(first_listener);
    let url = match config.public_port {
        Some(port) => url_pattern(&options.domain, "https", &[port]),
        None if options.default_certificate.is_some() || core.certificates.is_some() => {
            url_pattern(&options.domain, "https", &ports)
        }
        None => url_pattern(&options.domain, "http", &ports),
    };
    tracing::info!(url, "serving Ingresses");
    let clusters = Arc::new(HostedClusters {
        link: component.link_to(names::NODES),
        tunnels,
        traffic: traffic.clone(),
        exhausted: ExhaustedAccounts::new(informers),
    });
    if let Some(tenant_domains) = config.tenant_domains.clone() {
        let domain = options.domain.clone();
        core.checks.register(DOMAINS_CHECK, move || check_resolver(tenant_domains.clone(), domain.clone()));
    }
    let mut short_names = ingress::ShortNames::new(Arc::new(StoredNames(core.storage.store.clone())));
    short_names.allows_new = !core.config.no_short_names;
    let mut builder = ingress::Builder::new(options)
        .short_names(short_names)
        .gateway_api()
        .takedowns(takedowns, crate::takedowns::offline_page(&core.config.operator_info))
        .private_sites(ingress::PrivateSites::new(visitors.clone(), &url))
        .request_log(core.api.request_logs.clone())
        .drain(core.ports.drain.clone())
        .certificates(core.certificates.clone())
        .tenant_domains(config.tenant_domains.clone())
        .public_port(config.public_port);
    if let Some(owners) = core.peers.owners() {
        builder = builder.replicas(owners, Arc::new(StoredReservations(core.storage.store.clone())));
    }
    reserve_server_names(builder, &core.config).start(listeners, clusters, &core.api.client, informers, tasks);
    Ok(Ingress { url, listener, traffic, visitors })
}

/// Checks that the server can look up the TXT records of tenants' domains.
async fn check_resolver(tenant_domains: TenantDomains, ingress_domain: String) -> Vec<Finding> {
    vec![match tenant_domains.check_resolver(&ingress_domain).await {
        Ok(()) => Finding::ok(DOMAINS_CHECK, "the DNS resolver for tenants' domains responds"),
        Err(error) => Finding::error(
            DOMAINS_CHECK,
            format!("new domains of tenants cannot be verified, because a DNS lookup failed: {error}"),
            "repair the resolver in /etc/resolv.conf, or name a recursive one with --tenant-domain-dns-server",
        ),
    }]
}

/// Reserves the names that the server itself serves over HTTPS, to which the proxy then redirects plain HTTP.
fn reserve_server_names(mut builder: ingress::Builder, config: &Config) -> ingress::Builder {
    let console = config.gateway.public_url.as_ref();
    let api = if config.domain.is_some() { config.gateway.public_api_url.as_ref() } else { None };
    for url in [console, api, config.relays.link.as_deref()].into_iter().flatten() {
        if let ("https", Some(host)) = (url.scheme(), url.host_str()) {
            builder = builder.server_host(host, url.port().unwrap_or(HTTPS_PORT));
        }
    }
    if let Some(relay) = &config.relays.ingress {
        builder = builder.server_host(relay.domain(), relay.port());
        builder = builder.server_host(format!("*.{}", relay.domain()), relay.port());
    }
    match &config.domain {
        Some(domain) => builder.server_domain(&domain.name).server_domain(domain.pages()),
        None => builder,
    }
}

/// Returns the endpoints on this host at which Pods may reach the Ingresses. The unspecified address stands for all of
/// the host's addresses.
pub(crate) fn public_endpoints(config: &Config) -> Vec<SocketAddrV4> {
    let ingress = &config.ingress;
    // A Pod's connection comes from an address of this host. If that is trusted, the Pod could forge its headers.
    let mut proxies = ingress.options.trusted_proxies.iter().chain(&config.gateway.trusted_proxies);
    let trusts_host = proxies.any(|proxy| !proxy.is_loopback() && address_guard::is_local((*proxy, HTTPS_PORT).into()));
    let direct = ingress.listen.iter().filter(|_| !trusts_host).filter_map(|address| {
        let ip = match address.ip().to_canonical() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(ip) => ip.is_unspecified().then_some(Ipv4Addr::UNSPECIFIED)?,
        };
        (!ip.is_loopback() && address.port() != 0).then(|| SocketAddrV4::new(ip, address.port()))
    });
    direct.chain(ingress.public_port.map(|port| SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, port))).collect()
}

/// Returns the URL template for Ingresses. `*` stands for a cluster's subdomain.
fn url_pattern(domain: &str, scheme: &str, ports: &[u16]) -> String {
    let default_port = if scheme == "https" { HTTPS_PORT } else { 80 };
    match ports.first().filter(|_| !ports.contains(&default_port)) {
        Some(port) => format!("{scheme}://*.{domain}:{port}"),
        None => format!("{scheme}://*.{domain}"),
    }
}

struct HostedClusters {
    link: Link,
    tunnels: Arc<TunnelHub>,
    traffic: Traffic,
    exhausted: ExhaustedAccounts,
}

#[async_trait]
impl ingress::Clusters for HostedClusters {
    fn get(&self, cluster: &str) -> Option<Arc<Cluster>> {
        self.traffic.cluster(cluster)
    }

    fn keep_awake(&self, cluster: &str) -> Box<dyn Send + Sync> {
        Box::new(self.traffic.begin(cluster))
    }

    fn limit_reached(&self, cluster: &str) -> Option<&'static str> {
        self.exhausted.refusal(cluster)
    }

    async fn connect(
        &self,
        cluster: &str,
        node: &str,
        address: SocketAddr,
    ) -> Result<Box<dyn ingress::Stream>, BoxError> {
        self.link.check()?;
        let stream = self.tunnels.connect_with_resets(cluster, node, address).await?;
        Ok(self.exhausted.end_at_limit(cluster, stream))
    }
}
