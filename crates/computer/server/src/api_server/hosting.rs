//! The API server of the control plane. Each cluster has an isolated partition of it, called a *logical cluster*.
//!
//! Each node keeps a *tunnel* open to this server, for logs, exec and port forwarding.

use crate::accounts::UsageReader;
use crate::admitted_bidders;
use crate::audit;
use crate::claim_warnings::ClaimWarnings;
use crate::cloud_warnings::CloudWarnings;
use crate::cluster_files::ClusterFileCleanup;
use crate::cluster_secrets::{AccountQuota, Announcements, ClusterSecrets};
use crate::config::Config;
use crate::config::api::ApiConfig;
use crate::ingress_warnings::{GatewayWarnings, IngressWarnings};
use crate::node_services::{self, NodeServicePublisher};
use crate::replication::{PrivateClusterGuard, Replication};
use crate::retained_logs::ArchiveReader;
use crate::settings::LiveSettings;
use crate::sleep_warnings::SleepWarnings;
use anyhow::Result;
use apimachinery::builtin::base;
use apimachinery::definition::GroupResource;
use apiserver::streams::{self, StreamOptions, TunnelHub};
use apiserver::{Server, registry};
use clusters::LogArchive;
use controller_runtime::{Client, LogicalClusters};
use request_log::RequestLogs;
use runtime::TaskSet;
use server_base::addresses::{HOST_IP_FROM_GUEST, local_url};
use server_base::api_profile::{BaseObjects, OperatorRules, Profile, controller_user};
use server_base::credential::KubeconfigHandler;
use server_base::infra::InfraRules;
use server_base::kinds::{self, KUBERNETES_SERVICE_IP, base_params, cluster_objects, definitions, workspaces};
use server_base::record_rules::RecordRules;
use server_base::stores::Storage;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use stored_files::Inventory;
use vault::clusters::ClusterVaults;

/// The bound socket of the API server.
pub(crate) struct Listener {
    pub(crate) socket: transport::tcp::Listener,
    /// The host in the kubeconfigs that the gateway issues. The serving certificate must include it.
    pub(crate) public_host: String,
}

/// The running API server, and the handles through which the other components extend it.
#[derive(Clone)]
pub(crate) struct Api {
    pub(crate) server: Server,
    /// The address that the server listens on.
    pub(crate) address: SocketAddr,
    /// The address for nodes, Pods and kubeconfigs: that of the load balancer, if there is one.
    pub(crate) advertised: SocketAddr,
    /// The controllers' client, which spans all logical clusters.
    pub(crate) client: Client,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
    pub(crate) tunnels: Arc<TunnelHub>,
    /// The records of the files that must exist.
    pub(crate) inventory: Inventory,
    /// The logs of finished Pods.
    pub(crate) logs: LogArchive,
    pub(crate) request_logs: Arc<RequestLogs>,
    pub(crate) secrets: ClusterSecrets,
    pub(crate) node_services: NodeServicePublisher,
    pub(crate) settings: LiveSettings,
}

impl Api {
    /// Opens the server, and accepts connections until `tasks` shuts down.
    pub(crate) async fn start(
        config: &Config,
        application: &applications::Runtime,
        storage: &Storage,
        listener: Listener,
        replication: Option<&Replication>,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        let state_dir = &config.state_dir;
        let address = listener.socket.local_addr()?;
        let advertised = config.replicas.control_plane_endpoint.unwrap_or(address);
        let tunnels = TunnelHub::new(StreamOptions::default());
        let mut profile = Profile::new(definitions().into_iter().chain(storage.vaults.definition()).collect());
        profile.base_objects = base_objects(advertised);
        profile.options = server_options(&config.api, address, advertised, listener.public_host);
        profile.registry = registry_options(config, tunnels.clone());
        if config.cloud.is_none() {
            profile.registry.strategies.push(Arc::new(CloudWarnings));
        }
        if let Some(replication) = replication {
            profile.registry.strategies.push(Arc::new(PrivateClusterGuard(replication.replica.clone())));
        }
        let default_crds = [external_secrets::crds(), volumes::snapshots::crds()].concat();
        let mut builder = profile.open(storage.store.clone()).await?.default_crds(default_crds).await?;
        builder = builder.default_objects(vec![volumes::snapshots::default_class()])?;
        builder = builder.watched_crds(ingress::watched_crds()).await?;
        let audit_log = audit::default_log(config)?;
        if let Some(log) = audit_log.clone() {
            builder = builder.write_log(log);
        }
        let registry = builder.registry();

        let url = local_url(advertised);
        let logs = LogArchive::new(state_dir);
        let request_logs = RequestLogs::start(state_dir, registry.clone(), config.no_access_log, tasks);
        let usage = Arc::new(UsageReader { registry: registry.clone(), state_dir: state_dir.clone() });
        let kubeconfigs =
            Arc::new(KubeconfigHandler { logical_clusters: Arc::new(builder.administration()), url: url.clone() });
        let vaults = ClusterVaults::with_quota(storage.vault.clone(), Arc::new(AccountQuota(registry.clone())));
        let announcements = replication.map(|_| Announcements::start(storage.store.clone(), vaults.clone(), tasks));
        let secrets = ClusterSecrets { vaults: vaults.clone(), registry, announcements };
        let (node_services, node_requests) = node_services::channel();
        let bidders = admitted_bidders::Handler::new(config, storage.store.clone());
        let server = builder
            .url(&url)
            .connect(workspaces(), api::USAGE, usage)
            .connect(workspaces(), api::KUBECONFIG, kubeconfigs.clone())
            .connect(cluster_objects(), api::KUBECONFIG, kubeconfigs)
            .connect(cluster_objects(), api::VAULT, Arc::new(secrets.clone()))
            .connect(cluster_objects(), api::requests::SUBRESOURCE, request_logs.clone())
            .connect(kinds::gateways(), kinds::BIDDERS_SUBRESOURCE, bidders)
            .connect(pods(), "log", streams::log(&tunnels, Arc::new(ArchiveReader(logs.clone()))))
            .connect(pods(), "exec", streams::exec(&tunnels))
            .connect(pods(), "attach", streams::attach(&tunnels))
            .connect(pods(), "portforward", streams::port_forward(&tunnels))
            .require_node_claims()
            .drain(listener.socket.drain().clone())
            .node_tunnel(Arc::new(tunnels.clone()))
            .node_requests(Arc::new(node_requests))
            .router(replication.map(|replication| Arc::new(replication.clone()) as _))
            .build();
        // The stored limits must apply to the first request.
        let settings = LiveSettings::start(config, application, &server, audit_log, tasks).await?;
        server.spawn(listener.socket, tasks);

        let client = Client::wildcard(Arc::new(server.local(controller_user())));
        let inventory = crate::inventory::open(config, &storage.store).await;
        let logical_clusters = Arc::new(ClusterFileCleanup {
            inner: Arc::new(server.administration()),
            state_dir: state_dir.clone(),
            inventory: inventory.clone(),
            vaults,
            kept: transfers::KeptClusters::new(state_dir, storage.vault.clone()),
        });
        Ok(Self {
            server,
            address,
            advertised,
            client,
            logical_clusters,
            tunnels,
            inventory,
            logs,
            request_logs,
            secrets,
            node_services,
            settings,
        })
    }
}

fn server_options(
    config: &ApiConfig,
    address: SocketAddr,
    advertised: SocketAddr,
    public_host: String,
) -> apiserver::Options {
    let mut options = server_base::file_limit::restrict(config.server_options());
    options.serving_addresses.push(HOST_IP_FROM_GUEST.into());
    options.serving_addresses.push(KUBERNETES_SERVICE_IP.into());
    if !address.ip().is_unspecified() {
        options.serving_addresses.push(address.ip());
    }
    if advertised != address {
        options.serving_addresses.push(advertised.ip());
    }
    for name in config.names.iter().cloned().chain([public_host]) {
        match name.parse::<IpAddr>() {
            Ok(address) => options.serving_addresses.push(address),
            Err(_) => options.serving_names.push(name),
        }
    }
    options
}

fn registry_options(config: &Config, tunnels: Arc<TunnelHub>) -> registry::Options {
    let infra_rules = InfraRules { is_renting_enabled: config.renting.is_enabled() };
    let strategies: Vec<Arc<dyn registry::Strategy>> = vec![
        Arc::new(OperatorRules),
        Arc::new(infra_rules),
        Arc::new(ClaimWarnings),
        Arc::new(SleepWarnings),
        Arc::new(RecordRules::default()),
        Arc::new(IngressWarnings),
        Arc::new(GatewayWarnings),
    ];
    registry::Options {
        // Give each Cluster object its own partition of the API server.
        hosts: Some(cluster_objects()),
        nodes: Some(tunnels),
        resource_metrics: true,
        webhook_networks: config.api.webhook_networks.clone(),
        account_limits: config.api.account_limits.resources(),
        strategies,
        ..registry::Options::default()
    }
}

/// The objects that every cluster starts with, such as the `kubernetes` Service.
fn base_objects(advertised: SocketAddr) -> BaseObjects {
    Box::new(move |ca_pem| {
        let mut objects = base::objects(&base_params(ca_pem, advertised));
        objects.push(ingress::default_class());
        external_secrets::add_roles(&mut objects);
        objects
    })
}

fn pods() -> GroupResource {
    GroupResource { group: String::new(), resource: "pods".to_owned() }
}
