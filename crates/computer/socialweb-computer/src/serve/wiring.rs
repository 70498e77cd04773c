//! Creates the components of the control plane and connects them.
//!
//! All clusters share one API server and one set of controllers. Each has an isolated partition of that server, called
//! a *logical cluster*.
//!
//! Nodes are QEMU VMs on this host, or rented from other hosts. Each node keeps a *tunnel* open to the API server for
//! logs, exec and port forwarding. The optional *gateway* is the public API and web console for users.
//!
//! With an external store, several *replicas* divide the clusters into *shards*. [`start`] runs once per process, and
//! [`start_controllers`] runs again whenever the replica's shards change.

use super::accounts::UsageReader;
use super::application::{self, SuspendableNodes};
use super::cluster_files::ClusterFileCleanup;
use super::cluster_secrets::{AccountQuota, Announcements, ClusterSecrets};
use super::credential::{AdminKubeconfigIssuer, KubeconfigHandler};
use super::gateway::BoundGateway;
use super::node_services::{NodeServiceRouter, NodeServices};
use super::renting::{self, RentedDisks};
use super::replication::Replication;
use super::retained_logs::ArchiveReader;
use super::transfers::Transfers;
use super::vaults::Vaults;
use super::volume_flush::TunnelFlusher;
use crate::arguments::ServeOptions;
use anyhow::{Context, Result};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::base::{self, BaseParams};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apiserver::ServerBuilder;
use apiserver::streams::{self, StreamOptions, TunnelHub};
use applications::{Runtime, names};
use clusters::{Clusters, LogArchive, MachineIndex};
use compute_api::NodeProvider;
use controller_runtime::{Client, InformerOptions, Informers, LogicalClusters};
use microvm::{HostOptions, HostProvider};
use remote_disks::RemoteDisks;
use replicas::{Machines, Shard, Shards};
use requester::ProviderRouter;
use runtime::{BackoffOptions, Shutdown, TaskPolicy, TaskSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use tokio::net::TcpListener;
use vault::clusters::ClusterVaults;

/// The host's address on QEMU's user network.
const HOST_IP_FROM_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
/// How long open requests may take to finish at shutdown. It is short, because watches and tunnels never finish.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// How often free heap pages are returned to the kernel. With few free pages, this takes less than a millisecond.
const HEAP_TRIM_INTERVAL: Duration = Duration::from_secs(5);
const KUBERNETES_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 1);
const DNS_SERVICE_IP: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 10);

/// A control plane that has been started.
pub(super) struct ControlPlane {
    pub(super) tasks: TaskSet,
    pub(super) admin_issuer: AdminKubeconfigIssuer,
}

/// The parts of the control plane that outlast a restart of the controllers.
#[derive(Clone)]
pub(super) struct Components {
    pub(super) options: Arc<ServeOptions>,
    /// The address that the API server listens on.
    pub(super) address: SocketAddr,
    state_dir: PathBuf,
    store: Arc<dyn Store>,
    vaults: Vaults,
    application: Runtime,
    server: apiserver::Server,
    client: Client,
    logical_clusters: Arc<dyn LogicalClusters>,
    router: Arc<NodeServiceRouter>,
    tunnel_hub: Arc<TunnelHub>,
    logs: LogArchive,
    image_store: images::Store,
    disks: RemoteDisks,
    machines: Machines<HostProvider>,
    agent: PathBuf,
    transfers: Transfers,
    secrets: ClusterSecrets,
}

/// Starts the API server, the controllers, the VM provider and the gateway.
pub(super) async fn start(
    (store, vaults, application): (Arc<dyn Store>, Vaults, Runtime),
    replication: Option<&Replication>,
    listener: TcpListener,
    gateway: Option<BoundGateway>,
    mut vm_options: HostOptions,
    options: &ServeOptions,
    shutdown: Shutdown,
) -> Result<ControlPlane> {
    let store = replication.map_or(store, |replication| replication.replica.store());
    let state_dir = vm_options.state_dir.clone();
    // This locks the files that rented nodes have attached, so it must precede the cleanup of the image store.
    let disks = RemoteDisks::open(&state_dir).await.context("cannot open the disks of rented nodes")?;
    let image_store = super::images::prepare_store(&state_dir, options).await?;
    let address = listener.local_addr()?;
    let router = Arc::new(NodeServiceRouter::default());
    let logs = LogArchive::new(&vm_options.state_dir);
    let tunnel_hub = TunnelHub::new(StreamOptions::default());
    let storage = (store.clone(), &vaults);
    let builder =
        build_server(storage, &state_dir, address, options, router.clone(), logs.clone(), tunnel_hub.clone()).await?;
    let mut tasks = TaskSet::new(shutdown.clone());
    let cluster_vaults = ClusterVaults::with_quota(vaults.vault(&store), Arc::new(AccountQuota(builder.registry())));
    let announcements = replication.map(|_| Announcements::start(store.clone(), cluster_vaults.clone(), &mut tasks));
    let secrets = ClusterSecrets { vaults: cluster_vaults.clone(), registry: builder.registry(), announcements };
    let clusters = GroupResource { group: api::GROUP.to_owned(), resource: "clusters".to_owned() };
    let server = builder
        .connect(clusters, api::VAULT, Arc::new(secrets.clone()))
        .router(replication.map(|replication| Arc::new(replication.clone()) as _))
        .build();
    let logical_clusters: Arc<dyn LogicalClusters> = Arc::new(ClusterFileCleanup {
        inner: Arc::new(server.administration()),
        state_dir: state_dir.clone(),
        vaults: cluster_vaults.clone(),
    });

    let (task_server, task_shutdown) = (server.clone(), shutdown.clone());
    let mut listener = Some(listener);
    tasks.spawn("api server", TaskPolicy::Fail, move || {
        let (task_server, task_shutdown, listener) = (task_server.clone(), task_shutdown.clone(), listener.take());
        async move {
            if let Some(listener) = listener {
                task_server.serve(listener, task_shutdown).await?;
            }
            Ok(())
        }
    });

    tasks.spawn("memory", TaskPolicy::Restart(BackoffOptions::default()), {
        let task_shutdown = shutdown.clone();
        move || trim_heap_periodically(task_shutdown.clone())
    });

    vm_options.egress = options.machines.egress.options();
    vm_options.egress.relays = options.link.relay_urls();
    vm_options.insecure_registries.clone_from(&options.insecure_registries);
    vm_options.max_machines = options.renting.max_local_nodes;
    let agent = vm_options.agent_binary.clone();
    let host = HostProvider::open_with(vm_options, options.machines.cpu.features()).await;
    let host = Arc::new(host.context("cannot start the VM provider")?);
    if !options.no_prepare && options.renting.max_local_nodes > 0 {
        let (task_provider, task_shutdown) = (host.clone(), shutdown.clone());
        tasks.spawn("guest image", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (task_provider, task_shutdown) = (task_provider.clone(), task_shutdown.clone());
            async move {
                // This is only a warning, because a cluster gets the same error when it requests a node.
                if let Some(Err(error)) =
                    task_shutdown.unless_triggered(task_provider.prepare(super::default_node_size())).await
                {
                    tracing::warn!(error = runtime::error_chain(&error), "nodes cannot start on this host yet");
                }
                Ok(())
            }
        });
    }

    // This client spans all logical clusters.
    let client = Client::wildcard(Arc::new(server.local(controller_user())));
    let node_disks = super::transfers::NodeDisks {
        registry: server.registry(),
        local: host.clone(),
        rented: disks.clone(),
        tunnels: tunnel_hub.clone(),
    };
    let transfers = super::transfers::start(
        &server,
        cluster_vaults,
        node_disks,
        volume_options(&state_dir, options),
        options,
        vaults.for_backup(),
        shutdown.clone(),
    )
    .await;
    let machines = match replication {
        Some(replication) => replication.share_machines(host, &client, &mut tasks).await?,
        None => Machines::unshared(host),
    };
    let admin_issuer = AdminKubeconfigIssuer {
        logical_clusters: logical_clusters.clone(),
        url: local_url(address),
        keys: Some(server.key_updates()),
    };
    let components = Components {
        options: Arc::new(options.clone()),
        address,
        state_dir,
        store,
        vaults,
        application,
        server,
        client,
        logical_clusters,
        router,
        tunnel_hub,
        logs,
        image_store,
        disks,
        machines,
        agent,
        transfers,
        secrets,
    };
    match replication {
        Some(replication) => replication.supervise(components, gateway, &mut tasks).await?,
        None => start_controllers(&components, Shards::ALL, gateway, &mut tasks).await?,
    }
    Ok(ControlPlane { tasks, admin_issuer })
}

/// Starts the controllers for the clusters in `shards`. If these include the shard of `root`, it also starts the tasks
/// that run once per store.
pub(super) async fn start_controllers(
    components: &Components,
    shards: Shards,
    mut gateway: Option<BoundGateway>,
    tasks: &mut TaskSet,
) -> Result<()> {
    let Components {
        options: _,
        address,
        state_dir,
        store,
        vaults,
        application,
        server,
        client,
        logical_clusters,
        router,
        tunnel_hub,
        logs,
        image_store,
        disks,
        machines,
        agent,
        transfers,
        secrets,
    } = components.clone();
    let options = &*components.options;
    let vault = vaults.vault(&store);
    let advertised = advertised_address(address, options);
    let (url, node_url) = (local_url(advertised), format!("https://{}", address_from_guest(advertised)));
    let mut endpoint = None;
    if shards.contains(Shard::ROOT) {
        let (task_server, task_shutdown) = (server.clone(), tasks.shutdown().clone());
        tasks.spawn("event expiry", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (task_server, task_shutdown) = (task_server.clone(), task_shutdown.clone());
            async move {
                task_server.expire_events(&task_shutdown).await;
                Ok(())
            }
        });
        application.attach(client.cluster(api::account::ROOT), tasks).await;
        application.report_address(names::API, address);
        vaults.report_health(&application, tasks);
        vaults.spawn_controller(&client, host::Role::Gateway, tasks);
        endpoint = super::link::start(options, &*vault, address, &client, tasks).await?;
        if let Some(endpoint) = &endpoint {
            application.report_address(names::API_LINK, endpoint.ticket());
        }
    }
    let mut informers =
        Informers::new(&client, InformerOptions::default()).with_hibernation(server.hibernation_store());
    if shards != Shards::ALL {
        informers = informers.with_filter(move |cluster, object| shards.contains(Shard::of_object(cluster, object)));
    }
    let informers = Arc::new(informers);
    let mut market = None;
    let gateway_component = application.component(names::GATEWAY);
    if let (Some(component), Some(endpoint), Some(gateway), Some(gateway_component)) =
        (application.component(names::REQUESTER), &endpoint, &mut gateway, &gateway_component)
    {
        let dependencies = renting::Dependencies {
            session_vault: gateway_component.vault(vault.clone()),
            component,
            client: &client,
            informers: &informers,
            vault: vault.clone(),
            endpoint,
            disks: &disks,
            agent,
            metrics: server.metrics(),
            accounts: server.accounts(),
        };
        market = Some(renting::start(dependencies, &options.renting, &mut gateway.options, tasks).await?);
    }
    if let Some(gateway) = &mut gateway {
        gateway.options.transfers = Some(Arc::new(transfers));
        gateway.options.secrets = Some(Arc::new(secrets.clone()));
    }
    let provider = Arc::new(ProviderRouter {
        client: client.clone(),
        local: Arc::new(machines),
        market,
        remote_disks: Arc::new(RentedDisks(disks)),
        default_source: options.renting.default_node_provider,
    });
    if let Err(error) = provider.release_unclaimed().await {
        tracing::warn!(error = runtime::error_chain(&*error), "cannot release unused rented VMs");
    }
    let all_definitions = [definitions(), external_secrets::definitions()].concat();
    let mut controller_options = controllers::Options::new(all_definitions, logical_clusters.certificate_authority());
    controller_options.root_ca_updates = Some(server.key_updates().ca_bundle());
    super::monitoring::observe_clusters(&informers, &server.metrics());
    controllers::run(&client, &informers, controller_options, tasks);
    let mut external_secrets_options = external_secrets::Options::default();
    external_secrets_options.allowed_networks.clone_from(&options.secret_store_networks);
    external_secrets::start(&client, &informers, secrets.vaults.clone(), external_secrets_options, tasks);
    let mut services = NodeServices::new();
    services.insert(
        node_api::volume::SERVICE,
        volumes::start(&client, &informers, provider.clone(), volume_options(&state_dir, options), tasks),
    );
    services.insert(
        oci::protocol::SERVICE,
        super::images::create_service(image_store, &state_dir, provider.clone(), &client, options),
    );
    router.set(MachineIndex::new(&informers.of()), services);
    let proxy = application.component(names::INGRESS);
    let defaults =
        super::ingress::start(proxy, options, &state_dir, tunnel_hub.clone(), &client, &informers, tasks).await?;
    let provider = Arc::new(SuspendableNodes { inner: provider, root: client.cluster(api::account::ROOT) });
    Clusters {
        client,
        informers: informers.clone(),
        logical_clusters: logical_clusters.clone(),
        provider: provider as Arc<dyn NodeProvider>,
        options: clusters::Options {
            scale: clusters::scale::Options { hold: i64::from(options.hold), ..defaults.scale.clone() },
            url: url.clone(),
            node_url,
            join_token_lifetime: renting::join_token_lifetime(&options.renting).unwrap_or(defaults.join_token_lifetime),
            hibernate_after: (options.hibernate_after > 0).then(|| Duration::from_secs(options.hibernate_after.into())),
            logs: Some(logs),
            volume_flusher: Some(Arc::new(TunnelFlusher::new(tunnel_hub))),
            max_node_cpus: options.node_limits.max_node_cpus,
            max_node_memory_mib: options.node_limits.max_node_memory,
            max_node_disk_mib: options.node_limits.max_node_disk,
            insecure_registries: options.insecure_registries.clone(),
            registry_mirrors: super::images::node_endpoints(&options.image_flags, HOST_IP_FROM_GUEST),
            account_limits: options.account_limits.limits(),
            ..defaults
        },
    }
    .spawn(tasks);
    informers.start(tasks);
    if let Some((gateway, component)) = gateway.zip(gateway_component) {
        component.report_address(names::GATEWAY, gateway.local_addr()?);
        gateway.start(&server, component.vault(vault), endpoint, tasks).await?;
    }
    application.finish_startup();
    Ok(())
}

fn volume_options(state_dir: &Path, options: &ServeOptions) -> volumes::Options {
    let mut volume_options = volumes::Options::new(state_dir.to_owned());
    volume_options.max_cluster_bytes = u64::from(options.max_cluster_storage) << 20;
    volume_options.account_limits = options.account_limits.limits();
    volume_options
}

/// Periodically returns free heap pages, such as those of deleted clusters, to the kernel.
pub(super) async fn trim_heap_periodically(shutdown: Shutdown) -> Result<(), runtime::BoxError> {
    while shutdown.unless_triggered(tokio::time::sleep(HEAP_TRIM_INTERVAL)).await.is_some() {
        runtime::spawn_blocking(os_linux::memory::trim).await?;
    }
    Ok(())
}

async fn build_server(
    (store, vaults): (Arc<dyn Store>, &Vaults),
    state_dir: &Path,
    address: SocketAddr,
    options: &ServeOptions,
    router: Arc<NodeServiceRouter>,
    logs: LogArchive,
    tunnel_hub: Arc<TunnelHub>,
) -> Result<ServerBuilder> {
    let mut server_options = apiserver::Options {
        shutdown_grace: SHUTDOWN_GRACE,
        event_lifetime: Duration::from_secs(options.event_ttl.into()),
        authentication_config: options.authentication_config.clone(),
        audit: super::audit::policy_options(&options.audit),
        ..super::file_limit::server_defaults()
    };
    server_options.serving_addresses.push(HOST_IP_FROM_GUEST.into());
    server_options.serving_addresses.push(KUBERNETES_SERVICE_IP.into());
    if !address.ip().is_unspecified() {
        server_options.serving_addresses.push(address.ip());
    }
    let advertised = advertised_address(address, options);
    if advertised != address {
        server_options.serving_addresses.push(advertised.ip());
    }
    for name in &options.names {
        match name.parse::<IpAddr>() {
            Ok(address) => server_options.serving_addresses.push(address),
            Err(_) => server_options.serving_names.push(name.clone()),
        }
    }
    let clusters = GroupResource { group: api::GROUP.to_owned(), resource: "clusters".to_owned() };
    let registry_options = apiserver::registry::Options {
        // Give each Cluster object its own partition of the API server.
        hosts: Some(clusters.clone()),
        nodes: Some(tunnel_hub.clone()),
        resource_metrics: true,
        webhook_networks: options.webhook_networks.clone(),
        account_limits: options.account_limits.limits(),
        strategies: vec![Arc::new(application::OperatorRules), Arc::new(super::infra::InfraRules::new(options))],
        ..apiserver::registry::Options::default()
    };
    let service_network = registry_options.service_network;
    // The objects that every cluster starts with, such as the `kubernetes` Service.
    let base_objects = |ca_pem: &str| {
        let mut objects = base::objects(&BaseParams {
            root_ca_pem: ca_pem.to_owned(),
            kubernetes_ip: KUBERNETES_SERVICE_IP,
            dns_ip: DNS_SERVICE_IP,
            api_server: address_from_guest(advertised),
            service_network,
        });
        objects.extend((!options.ingress.ingress_listen.is_empty()).then(ingress::default_class));
        external_secrets::add_roles(&mut objects);
        objects
    };
    let served = definitions().into_iter().chain(vaults.definition()).collect();
    let builder = ServerBuilder::open(store, served, base_objects, server_options, registry_options)
        .await
        .context("cannot open the API server")?;
    let mut builder = builder.default_crds(external_secrets::crds()).await?;
    if let Some(log) = super::audit::open_default(state_dir, options)? {
        builder = builder.write_log(log);
    }
    builder.registry().set_account_memory_limit(options.account_limits.memory_bytes());
    let administration = Arc::new(builder.administration());
    let pods = || GroupResource { group: String::new(), resource: "pods".to_owned() };
    let workspaces = GroupResource { group: api::TENANCY_GROUP.to_owned(), resource: "workspaces".to_owned() };
    let usage = UsageReader { registry: builder.registry(), state_dir: state_dir.to_owned() };
    let kubeconfigs = Arc::new(KubeconfigHandler { logical_clusters: administration, url: local_url(advertised) });
    Ok(builder
        .url(&local_url(advertised))
        .connect(workspaces.clone(), api::USAGE, Arc::new(usage))
        .connect(workspaces, api::KUBECONFIG, kubeconfigs.clone())
        .connect(clusters, api::KUBECONFIG, kubeconfigs)
        .connect(pods(), "log", streams::log_with_retained(&tunnel_hub, Arc::new(ArchiveReader(logs))))
        .connect(pods(), "exec", streams::exec(&tunnel_hub))
        .connect(pods(), "attach", streams::attach(&tunnel_hub))
        .connect(pods(), "portforward", streams::port_forward(&tunnel_hub))
        .require_node_claims()
        .node_tunnel(Arc::new(tunnel_hub))
        .node_requests(router))
}

/// Returns the definitions of all resources that the server serves.
pub(super) fn definitions() -> Vec<ResourceDefinition> {
    let mut definitions = apimachinery::builtin::definitions();
    definitions.extend(api::definitions());
    definitions.extend(api::kcp::apis::definitions());
    definitions.extend(market::definitions());
    definitions.extend(applications::definitions());
    definitions.extend(infra::definitions());
    definitions.push(host::mirror::definition());
    definitions
}

/// The identity of the in-process controllers.
pub(super) fn controller_user() -> UserInfo {
    UserInfo {
        name: "system:socialweb:controller".to_owned(),
        groups: vec![GROUP_MASTERS.to_owned(), apiserver::GROUP_CONTROLLERS.to_owned()],
        ..UserInfo::default()
    }
}

/// The address for nodes, Pods and kubeconfigs: that of the load balancer, if there is one.
pub(super) fn advertised_address(listen_address: SocketAddr, options: &ServeOptions) -> SocketAddr {
    options.replicas.control_plane_endpoint.unwrap_or(listen_address)
}

/// Returns the server's URL for clients on this host.
pub(super) fn local_url(address: SocketAddr) -> String {
    let ip = address.ip();
    let host = if ip.is_unspecified() { IpAddr::from(Ipv4Addr::LOCALHOST) } else { ip };
    format!("https://{}", SocketAddr::new(host, address.port()))
}

/// Translates a listen address to the address that nodes and Pods connect to.
pub(super) fn address_from_guest(address: SocketAddr) -> SocketAddr {
    let ip = address.ip();
    let guest_ip = if ip.is_unspecified() || ip.is_loopback() { IpAddr::from(HOST_IP_FROM_GUEST) } else { ip };
    SocketAddr::new(guest_ip, address.port())
}
