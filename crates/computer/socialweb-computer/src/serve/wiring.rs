//! Creates the components of the control plane and connects them.

use super::accounts::UsageReader;
use super::cluster_files::WithFiles;
use super::credential::{Admin, Kubeconfig};
use super::gateway::BoundGateway;
use super::node_services::{Router, Services};
use super::retained_logs::ArchiveReader;
use super::volume_flush::TunnelFlusher;
use crate::arguments::{AuditOptions, ServeOptions};
use anyhow::{Context, Result};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::base::{self, BaseParams};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apiserver::streams::{self, StreamOptions, TunnelHub};
use apiserver::{ServerBuilder, audit};
use clusters::{Clusters, LogArchive, MachineIndex};
use compute_api::NodeProvider;
use controller_runtime::{Client, InformerOptions, Informers, LogicalClusters};
use microvm::{HostOptions, HostProvider};
use runtime::{BackoffOptions, Shutdown, TaskPolicy, TaskSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::net::TcpListener;

/// The host's address on QEMU's user network.
const HOST_FROM_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
/// Watches and tunnels never end by themselves, so waiting longer for them gains nothing.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// How often free heap pages are returned to the kernel. With few free pages, this takes less than a millisecond.
const HEAP_TRIM_INTERVAL: Duration = Duration::from_secs(5);
const KUBERNETES_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const DNS_SERVICE: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

/// A control plane that has been started.
pub(super) struct ControlPlane {
    pub(super) tasks: TaskSet,
    pub(super) admin: Admin,
}

/// Starts the API server, the controllers, the VM provider and the gateway.
pub(super) async fn start(
    store: Arc<dyn Store>,
    listener: TcpListener,
    gateway: Option<BoundGateway>,
    mut machines: HostOptions,
    options: &ServeOptions,
    shutdown: Shutdown,
) -> Result<ControlPlane> {
    let state = machines.state_dir.clone();
    let images = super::images::prepare(&state, options).await?;
    let address = listener.local_addr()?;
    let (url, node_url) = urls(address);
    let router = Arc::new(Router::default());
    let logs = LogArchive::new(&machines.state_dir);
    let hub = TunnelHub::new(StreamOptions::default());
    let server =
        build_server(store.clone(), &state, address, options, router.clone(), logs.clone(), hub.clone()).await?;
    let mut storage = volumes::Options::new(state.clone());
    storage.max_cluster_bytes = u64::from(options.max_cluster_storage) << 20;
    storage.account_limits = options.account_limits.limits();
    let logical_clusters: Arc<dyn LogicalClusters> =
        Arc::new(WithFiles { inner: Arc::new(server.administration()), state_dir: state.clone() });

    let mut tasks = TaskSet::new(shutdown.clone());
    let (serving, stop) = (server.clone(), shutdown.clone());
    let mut listener = Some(listener);
    tasks.spawn("api server", TaskPolicy::Fail, move || {
        let (serving, stop, listener) = (serving.clone(), stop.clone(), listener.take());
        async move {
            if let Some(listener) = listener {
                serving.serve(listener, stop).await?;
            }
            Ok(())
        }
    });

    let (expiring, stop) = (server.clone(), shutdown.clone());
    tasks.spawn("event expiry", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let (expiring, stop) = (expiring.clone(), stop.clone());
        async move {
            expiring.expire_events(&stop).await;
            Ok(())
        }
    });

    tasks.spawn("memory", TaskPolicy::Restart(BackoffOptions::default()), {
        let stop = shutdown.clone();
        move || trim_heap_periodically(stop.clone())
    });

    machines.egress = options.machines.egress.options();
    machines.insecure_registries.clone_from(&options.insecure_registries);
    let provider = Arc::new(HostProvider::open(machines).await.context("cannot start the VM provider")?);
    if !options.no_prepare {
        let (prepare, stop) = (provider.clone(), shutdown.clone());
        tasks.spawn("guest image", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (prepare, stop) = (prepare.clone(), stop.clone());
            async move {
                // Only a warning: a cluster gets the same error when it requests a node.
                if let Some(Err(error)) = stop.unless_triggered(prepare.prepare(super::default_node_size())).await {
                    tracing::warn!(error = runtime::error_chain(&error), "nodes cannot start on this host yet");
                }
                Ok(())
            }
        });
    }

    let client = Client::every(Arc::new(server.local(controller_user())));
    let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
    let controllers = controllers::Options::new(definitions(), logical_clusters.certificate_authority());
    controllers::run(&client, &informers, controllers, &mut tasks);
    let mut services = Services::new();
    services
        .insert(node_api::volume::SERVICE, volumes::start(&client, &informers, provider.clone(), storage, &mut tasks));
    services.insert(oci::protocol::SERVICE, super::images::service(images, &state, provider.clone(), options));
    router.set(MachineIndex::new(&informers.of()), services);
    let defaults = clusters::Options::default();
    Clusters {
        client,
        informers: informers.clone(),
        logical_clusters: logical_clusters.clone(),
        provider: provider as Arc<dyn NodeProvider>,
        options: clusters::Options {
            scale: clusters::scale::Options { hold: i64::from(options.hold), ..defaults.scale.clone() },
            url: url.clone(),
            node_url,
            logs: Some(logs),
            volume_flusher: Some(Arc::new(TunnelFlusher(hub))),
            max_node_cpus: options.node_limits.max_node_cpus,
            max_node_memory_mib: options.node_limits.max_node_memory,
            max_node_disk_mib: options.node_limits.max_node_disk,
            insecure_registries: options.insecure_registries.clone(),
            registry_mirrors: super::images::node_endpoints(&options.image_flags, HOST_FROM_GUEST),
            account_limits: options.account_limits.limits(),
            ..defaults
        },
    }
    .spawn(&mut tasks);
    informers.start(&mut tasks);
    if let Some(gateway) = gateway {
        gateway.start(&server, store, &mut tasks).await?;
    }
    Ok(ControlPlane { tasks, admin: Admin { logical_clusters, url } })
}

/// Periodically returns free heap pages, such as those of deleted clusters, to the kernel.
async fn trim_heap_periodically(stop: Shutdown) -> Result<(), runtime::BoxError> {
    while stop.unless_triggered(tokio::time::sleep(HEAP_TRIM_INTERVAL)).await.is_some() {
        runtime::spawn_blocking(os_linux::memory::trim).await?;
    }
    Ok(())
}

async fn build_server(
    store: Arc<dyn Store>,
    state: &Path,
    address: SocketAddr,
    options: &ServeOptions,
    router: Arc<Router>,
    logs: LogArchive,
    hub: Arc<TunnelHub>,
) -> Result<apiserver::Server> {
    let mut server_options = apiserver::Options {
        shutdown_grace: SHUTDOWN_GRACE,
        event_lifetime: Duration::from_secs(options.event_ttl.into()),
        authentication_config: options.authentication_config.clone(),
        audit: audit(&options.audit),
        ..super::file_limit::server_defaults()
    };
    server_options.serving_addresses.push(HOST_FROM_GUEST.into());
    server_options.serving_addresses.push(KUBERNETES_SERVICE.into());
    if !address.ip().is_unspecified() {
        server_options.serving_addresses.push(address.ip());
    }
    for name in &options.names {
        match name.parse::<IpAddr>() {
            Ok(address) => server_options.serving_addresses.push(address),
            Err(_) => server_options.serving_names.push(name.clone()),
        }
    }
    let clusters = GroupResource { group: api::GROUP.to_owned(), resource: "clusters".to_owned() };
    let registry_options = apiserver::registry::Options {
        hosts: Some(clusters.clone()),
        nodes: Some(hub.clone()),
        webhook_networks: options.webhook_networks.clone(),
        account_limits: options.account_limits.limits(),
        ..apiserver::registry::Options::default()
    };
    let service_network = registry_options.service_network;
    let base = |ca_pem: &str| {
        base::objects(&BaseParams {
            root_ca_pem: ca_pem.to_owned(),
            kubernetes_ip: KUBERNETES_SERVICE,
            dns_ip: DNS_SERVICE,
            api_server: from_guest(address),
            service_network,
        })
    };
    let builder = ServerBuilder::open(store, definitions(), base, server_options, registry_options)
        .await
        .context("cannot open the API server")?;
    let administration = Arc::new(builder.administration());
    let pods = || GroupResource { group: String::new(), resource: "pods".to_owned() };
    let workspaces = GroupResource { group: api::TENANCY_GROUP.to_owned(), resource: "workspaces".to_owned() };
    let usage = UsageReader { registry: builder.registry(), state_dir: state.to_owned() };
    Ok(builder
        .connect(workspaces, api::USAGE, Arc::new(usage))
        .connect(
            clusters,
            api::KUBECONFIG,
            Arc::new(Kubeconfig { logical_clusters: administration, url: urls(address).0 }),
        )
        .connect(pods(), "log", streams::log_with_retained(&hub, Arc::new(ArchiveReader(logs))))
        .connect(pods(), "exec", streams::exec(&hub))
        .connect(pods(), "attach", streams::attach(&hub))
        .connect(pods(), "portforward", streams::port_forward(&hub))
        .node_tunnel(Arc::new(hub))
        .node_requests(router)
        .build())
}

fn audit(options: &AuditOptions) -> Option<audit::Options> {
    let (policy, log) = (options.audit_policy_file.clone()?, options.audit_log_path.clone()?);
    Some(audit::Options {
        max_bytes: u64::from(options.audit_log_maxsize) << 20,
        max_backups: options.audit_log_maxbackup.into(),
        ..audit::Options::new(policy, log)
    })
}

/// Every kind that is served.
fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = apimachinery::builtin::definitions();
    definitions.extend(api::definitions());
    definitions
}

/// The identity of the in-process controllers.
fn controller_user() -> UserInfo {
    UserInfo {
        name: "system:socialweb:controller".to_owned(),
        groups: vec![GROUP_MASTERS.to_owned(), apiserver::GROUP_CONTROLLERS.to_owned()],
        ..UserInfo::default()
    }
}

/// Returns the server's URLs for local clients and for guests.
pub(super) fn urls(address: SocketAddr) -> (String, String) {
    let ip = address.ip();
    let host = if ip.is_unspecified() { IpAddr::from(Ipv4Addr::LOCALHOST) } else { ip };
    (format!("https://{}", SocketAddr::new(host, address.port())), format!("https://{}", from_guest(address)))
}

/// Translates a listen address to the address that nodes and Pods connect to.
fn from_guest(address: SocketAddr) -> SocketAddr {
    let ip = address.ip();
    let guest = if ip.is_unspecified() || ip.is_loopback() { IpAddr::from(HOST_FROM_GUEST) } else { ip };
    SocketAddr::new(guest, address.port())
}
