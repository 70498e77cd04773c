//! Starts the components of the control plane, in three phases.
//!
//! 1. [`Core::start`] runs once per process, and starts the API server and the components that own this host's files
//!    and VMs.
//! 2. [`Core::start_controllers`] starts the components that are clients of the API server. With an external store,
//!    several *replicas* divide the clusters into *shards*. These components follow the replica's shards, and start
//!    again only after it has given up its lease.
//! 3. [`Core::start_leader_tasks`] starts the tasks that run once per store. A replica runs them while it is the leader.
//!
//! A component receives the results of earlier components as arguments, so the compiler checks the order.

mod workload;

pub(crate) use self::workload::ShardWorkload;

use crate::api_server::{Api, Listener};
use crate::application::SuspendableNodes;
use crate::atproto_relay::AtprotoRelay;
use crate::certificates::AutomaticCertificates;
use crate::cloud_nodes::{self, CloudRouter};
use crate::components::{Core, NodeResources};
use crate::gateway::{BoundGateway, GatewayServices};
use crate::ingress::Ingress;
use crate::link_endpoint::LinkHandover;
use crate::listen::SharedPorts;
use crate::local_host::{self, LocalHost};
use crate::node_hosts::NodeHosts;
use crate::node_services::NodeServices;
use crate::node_suspension::{LocalSuspender, RecordedWork, TrafficWaker};
use crate::renting::agent_download::Downloads;
use crate::renting::disks::{self, RentedDisks};
use crate::renting::{self, Market};
use crate::replication::Replication;
use crate::volume_flush::TunnelFlusher;
use crate::{Config, link, monitoring};
use anyhow::{Context, Result};
use api::NodeClaim;
use api::account::ROOT;
use applications::{Runtime, names};
use cloud::CloudNodes;
use clusters::{Clusters, MachineIndex, PodSizeCheck};
use compute_api::image_keeper::ImageKeeper;
use compute_api::{DiskAttacher, NodeProvider};
use controller_runtime::{InformerOptions, Informers};
use doctor::phases::{Phase, Phases};
use remote_disks::RemoteDisks;
use replicas::{Machines, Shards};
use requester::ProviderRouter;
use runtime::TaskSet;
use server_base::addresses::{address_from_guest, local_url};
use server_base::findings::Checks;
use server_base::kinds;
use server_base::ownership::{self, Ownership};
use server_base::peers::Peers;
use server_base::providers::NodeHost;
use server_base::stores::Storage;
use std::sync::Arc;
use transfers::NodeDisks;

/// The components of the second phase that the third one needs, or that hold the state of shards.
pub(crate) struct Controllers {
    pub(crate) informers: Arc<Informers>,
    link: Option<link::Link>,
    market: Option<Market>,
    cloud: Option<Arc<CloudNodes>>,
    provider: Arc<ProviderRouter<Machines<dyn NodeHost>>>,
}

impl Controllers {
    /// Returns the routes that remote VMs call over links, if the server has such VMs.
    fn guest_routes(&self) -> Option<axum::Router> {
        let market_routes = self.market.as_ref().map(Market::link_routes);
        match &self.cloud {
            Some(cloud) => Some(cloud_nodes::link_routes(cloud, market_routes.unwrap_or_default())),
            None => market_routes,
        }
    }

    /// Stops the contracts outside of `shards`. When it returns, no write of one is in progress or can begin.
    pub(crate) async fn shrink_contracts(&self, shards: Shards) {
        if let Some(market) = &self.market {
            market.shrink(shards).await;
        }
    }

    /// Releases the rented VMs whose NodeClaims no longer exist.
    pub(crate) async fn release_unclaimed(&self) {
        release_unclaimed(&self.provider).await;
    }

    /// Does the same in the background, once the NodeClaims are cached. Before that, it would cost a request per node.
    fn spawn_release_of_unclaimed(&self, tasks: &TaskSet) {
        let claims = self.informers.of::<NodeClaim>();
        let provider = self.provider.clone();
        let shutdown = tasks.shutdown().clone();
        runtime::spawn(async move {
            let release = async {
                claims.synced().await;
                release_unclaimed(&provider).await;
            };
            shutdown.unless_triggered(release).await;
        });
    }
}

async fn release_unclaimed(provider: &ProviderRouter<Machines<dyn NodeHost>>) {
    if let Err(error) = provider.release_unclaimed().await {
        tracing::warn!(error = runtime::error_chain(&*error), "cannot release unused rented VMs");
    }
}

impl Core {
    /// The first phase.
    pub(crate) async fn start(
        config: Config,
        application: Runtime,
        storage: Storage,
        ports: SharedPorts,
        listener: Listener,
        replication: Option<&Replication>,
        tasks: &mut TaskSet,
    ) -> Result<Self> {
        // This locks the files that rented nodes have attached, so it must precede the cleanup of the image store.
        let rented_disks = RemoteDisks::open(&config.state_dir, config.machines.egress.bandwidth)
            .await
            .context("cannot open the disks of rented nodes")?;
        let images = crate::images::prepare_store(&config).await?;
        let checks = Checks::default();
        let api = Api::start(&config, &application, &storage, listener, replication, tasks).await?;
        if config.link.is_some() {
            // Requests arrive before the link is open. The period begins again once remote nodes can connect.
            api.tunnels.expect_reconnects(link::RECONNECT_PERIOD);
        }
        let ownership =
            Ownership::new(replication.map(|replication| replication.replica.clone()), api.server.accounts());
        let services = replication.map(|replication| replication.services.clone()).unwrap_or_default();
        let peers = Peers { server: api.server.clone(), ownership: ownership.clone(), services };
        crate::settings::replicas::serve(&application, &peers, tasks);
        disks::share(&rented_disks, &config.state_dir, &storage, &api.client, &peers, tasks).await?;
        let LocalHost { provider, agent } = local_host::start(&config, tasks).await?;
        let node_disks = NodeDisks {
            registry: api.server.registry(),
            local: provider.clone(),
            rented: rented_disks.clone(),
            tunnels: api.tunnels.clone(),
        };
        let sources = transfers::Sources {
            storage: &storage,
            vaults: api.secrets.vaults.clone(),
            node_disks,
            peers: &peers,
            inventory: api.inventory.clone(),
            checks: &checks,
        };
        let transfers = transfers::start(&transfer_settings(&config), sources, tasks).await?;
        let machines = match replication {
            Some(replication) => replication.share_machines(provider.clone(), &api.client, tasks).await?,
            None => Machines::unshared(provider.clone()),
        };
        let has_volumes = config.volumes.max_cluster_bytes > 0;
        let cloud =
            crate::cloud_account::open(config.cloud.as_ref(), has_volumes, &storage, &api.server, &checks).await?;
        let nodes = NodeResources { host: provider, machines, images, rented_disks, agent };
        let acme = AutomaticCertificates::new(&config, storage.vault.clone(), &api.server, &checks)?;
        api.server.registry().set_monthly_limits(config.usage.limits);
        let state_dir = config.state_dir.clone();
        api.server.registry().set_disk_check(move || server_base::stores::is_disk_nearly_full(&state_dir));
        let config = Arc::new(config);
        Ok(Self {
            link_handover: LinkHandover::new(config.clone()),
            atproto_relay: AtprotoRelay::new(&config, &checks),
            config,
            application,
            storage,
            ports,
            api,
            ownership,
            peers,
            nodes,
            cloud,
            transfers,
            checks,
            phases: Phases::default(),
            certificates: acme.source(),
            acme,
        })
    }

    /// The second phase, which begins with the clusters in `shards`.
    pub(crate) async fn start_controllers(
        &self,
        shards: Shards,
        mut gateway: BoundGateway,
        tasks: &mut TaskSet,
    ) -> Result<Controllers> {
        self.application.begin_startup();
        crate::gateway::check_stored_tokens(self).await?;
        crate::ended_access::pending::apply_all(&*self.storage.store, &self.api.client).await?;
        let is_drill = transfers::backups::is_drill(&*self.storage.store).await?;
        if is_drill {
            crate::drill::block_clusters(&self.api.client, shards).await?;
        }
        let link = link::open(self, tasks).await?;
        let informers = self.informers(shards);
        let mut market = None;
        let mut cloud = None;
        let has_remote_nodes = self.config.renting.is_enabled() || self.cloud.is_some();
        if has_remote_nodes && let Some(link) = &link {
            let downloads = Downloads::open(self, gateway.options()).await?;
            market = renting::start(self, &informers, gateway.options(), &downloads, link, tasks).await?;
            cloud = cloud_nodes::start(self, &informers, &downloads, link, tasks).await?;
            if let (Some(account), Some(nodes)) = (&self.cloud, &cloud) {
                gateway.enable_cloud(&account.config, downloads.router().merge(nodes.failure_route()));
            }
        }
        let others = self.node_provider(market.as_ref());
        let remote_disks = self.nodes.rented_disks.clone();
        let store = self.storage.store.clone();
        let provider = Arc::new(CloudRouter { cloud: cloud.clone(), others: others.clone(), remote_disks, store });
        let controllers = Controllers { informers, link, market, cloud, provider: others };
        let Controllers { informers, link, market, .. } = &controllers;
        self.load_rentals(&controllers, shards).await?;
        controllers.spawn_release_of_unclaimed(tasks);
        monitoring::observe_clusters(informers, &self.api.server.metrics());
        self.start_kubernetes_controllers(informers, tasks);
        let registry_hosts = gateway.registry_hosts();
        self.transfers.set_registry_hosts(registry_hosts.clone());
        let image_keeper = self.start_node_services(informers, provider.clone(), registry_hosts, tasks);
        let ingress = crate::ingress::start(self, informers, tasks)?;
        gateway.set_ingress(&ingress);
        let traffic = ingress.traffic.clone();
        let visitors = ingress.visitors.clone();
        let pod_sizes = self.start_cluster_controllers(informers, provider, image_keeper, ingress, tasks);
        crate::releases::start(self, informers, &traffic, tasks);
        let renting = market.as_ref().map(|market| market.gateway_service.clone());
        let webhooks = self.start_owner_webhooks(informers, renting, is_drill, tasks);
        crate::usage::start(self, informers, webhooks.clone(), tasks);
        informers.start(tasks);
        self.ownership.set_loaded(shards);
        if let Some(link) = link {
            let network = market.as_ref().map(|market| market.rentals.contracts().network());
            link::expected_nodes::follow(link, &self.api.client, informers, network, controllers.cloud.clone(), tasks);
            link::serve_replica(self, link, controllers.guest_routes(), tasks);
        }
        self.acme.start_delegation(&self.peers, tasks);
        crate::relays::start_forwarding(self, market.as_ref().map(|market| market.rentals.clone()), tasks);
        let endpoint = link.as_ref().map(|link| link.endpoint.clone());
        let services = GatewayServices { market: market.clone(), endpoint, webhooks, pod_sizes };
        visitors.connect(gateway.start(self, informers, services, tasks).await?);
        self.application.finish_startup();
        self.phases.set_started(Phase::Controllers, &self.checks, tasks);
        Ok(controllers)
    }

    fn start_owner_webhooks(
        &self,
        informers: &Informers,
        renting: Option<Arc<dyn ::gateway::Renting>>,
        is_drill: bool,
        tasks: &mut TaskSet,
    ) -> Arc<owner_webhooks::OwnerWebhooks> {
        let config = &self.config.gateway;
        let component = self.application.component(names::GATEWAY).expect("a Gateway has this Component");
        let dependencies = owner_webhooks::Dependencies {
            server: &self.api.server,
            vault: component.vault(self.storage.vault.clone()),
            ownership: self.ownership.clone(),
            renting,
            http: config.http.clone(),
            sweep_interval: config.sweep_interval,
            is_drill,
        };
        let webhooks = owner_webhooks::start(dependencies, informers, tasks);
        let weak_webhooks = Arc::downgrade(&webhooks);
        self.transfers.on_early_purge(move |account, purge| {
            if let Some(webhooks) = weak_webhooks.upgrade() {
                webhooks.notify(account, owner_webhooks::Notification::early_purge(&purge.name, purge.deleted_at));
            }
        });
        webhooks
    }

    /// Loads the disks and the contracts of the shards that `shards` adds. It must precede their reconciles, which would
    /// take a rented node without a contract for a lost one.
    pub(crate) async fn load_rentals(&self, controllers: &Controllers, shards: Shards) -> Result<()> {
        // The disks come first, because a node's request to detach one is accepted as soon as it has a contract.
        let disks = self.nodes.rented_disks.grow(disks::clusters_in(shards)).await;
        disks.context("cannot load the disks of rented nodes")?;
        if let Some(cloud) = &controllers.cloud {
            cloud.reload().await?;
        }
        match &controllers.market {
            Some(market) => market.grow(shards).await,
            None => Ok(()),
        }
    }

    /// Unlocks the disks of the rented nodes outside of `shards`.
    pub(crate) async fn shrink_disks(&self, shards: Shards) -> Result<()> {
        let disks = self.nodes.rented_disks.shrink(disks::clusters_in(shards)).await;
        disks.context("cannot close the disks of rented nodes")
    }

    /// The third phase: starts the tasks that run once per store.
    pub(crate) async fn start_leader_tasks(&self, controllers: &Controllers, tasks: &mut TaskSet) -> Result<()> {
        let Self { application, storage, api, .. } = self;
        let Controllers { link, market, .. } = controllers;
        link::serve(self, link.as_ref(), controllers.guest_routes(), tasks).await?;
        crate::relays::start(self, link.as_ref(), market.as_ref().map(|market| market.rentals.clone()), tasks)?;
        api.server.spawn_event_expiry(tasks);
        api.request_logs.spawn_sweep(tasks);
        crate::settings::replicas::await_confirmations(application, &self.peers, tasks);
        application.attach(api.client.cluster(ROOT), tasks).await;
        application.report_address(names::API, api.address);
        storage.vaults.report_health(application, tasks);
        storage.vaults.spawn_controller(&api.client, "gateway", tasks);
        self.transfers.start_backup_schedule(tasks);
        self.transfers.start_cleanup(&self.peers, tasks);
        self.transfers.start_sweep_of_deleted(tasks);
        self.transfers.start_image_cleanup(tasks);
        self.acme.start_orders(&self.peers, tasks);
        application.finish_startup();
        self.phases.set_started(Phase::Leader, &self.checks, tasks);
        Ok(())
    }

    fn informers(&self, shards: Shards) -> Arc<Informers> {
        let mut informers = Informers::new(&self.api.client, InformerOptions::default())
            .with_hibernation(self.api.server.hibernation_store());
        if self.ownership.replica().is_some() {
            informers = informers.with_partition(ownership::partition(shards));
        }
        Arc::new(informers)
    }

    /// Returns the provider that runs each node on this host or rents it.
    fn node_provider(&self, market: Option<&Market>) -> Arc<ProviderRouter<Machines<dyn NodeHost>>> {
        Arc::new(ProviderRouter {
            client: self.api.client.clone(),
            local: Arc::new(self.nodes.machines.clone()),
            market: market.map(|market| market.requester.clone()),
            remote_disks: Arc::new(RentedDisks(self.nodes.rented_disks.clone())),
            default_source: self.config.renting.default_node_source,
        })
    }

    /// Starts the standard controllers, the scheduler, and the controllers of ExternalSecrets.
    fn start_kubernetes_controllers(&self, informers: &Arc<Informers>, tasks: &mut TaskSet) {
        let Self { config, api, .. } = self;
        let definitions =
            [kinds::definitions(), external_secrets::definitions(), volumes::snapshots::definitions()].concat();
        let mut options = controllers::Options::new(definitions, api.logical_clusters.certificate_authority());
        options.root_ca_updates = Some(api.server.key_updates().ca_bundle());
        options.readiness_gate = Some(controllers::ReadinessGate::new(deploy::controller::readiness_gate(informers)));
        options.wake_timeout = Some(config.clusters.wake_timeout);
        controllers::run(&api.client, informers, options, tasks);
        api.server.observe_controllers(informers, tasks);
        let vaults = api.secrets.vaults.clone();
        let outbound = Arc::new(crate::outbound::StoredSetting(api.server.registry()));
        external_secrets::start(&api.client, informers, vaults, outbound, config.external_secrets.clone(), tasks);
    }

    fn node_hosts(&self) -> NodeHosts {
        NodeHosts {
            machines: self.nodes.machines.clone(),
            peers: self.peers.clone(),
            state_dir: self.config.state_dir.clone(),
        }
    }

    /// Starts the services that attach volumes and images to nodes.
    fn start_node_services(
        &self,
        informers: &Informers,
        attacher: Arc<dyn DiskAttacher>,
        registry_hosts: Vec<String>,
        tasks: &mut TaskSet,
    ) -> Arc<dyn ImageKeeper> {
        let Self { config, api, nodes, .. } = self;
        crate::volume_sizes::start(informers, api.tunnels.clone(), tasks);
        doctor::full_volumes::register(&self.checks, informers);
        let copier = self.transfers.volume_copier();
        let options = volumes::Options { records: api.inventory.clone(), ..config.volumes.clone() };
        let hosts = self.node_hosts();
        let volume_attacher = hosts.route_disks(attacher.clone(), tasks);
        let overflow = crate::images::start_overflow(config, api.server.registry(), tasks);
        let images = crate::images::create_service(
            config,
            nodes.images.clone(),
            overflow,
            attacher,
            &api.client,
            registry_hosts,
        );
        let machine_index = MachineIndex::new(&informers.of());
        let images = Arc::new(images.with_other_hosts(hosts.image_hosts(machine_index.clone())));
        api.node_services.publish(NodeServices {
            volumes: volumes::start(
                &api.client,
                informers,
                volume_attacher,
                copier,
                options,
                api.settings.account_limits(),
                tasks,
            ),
            images: hosts.route_images(images.clone(), tasks),
            mesh: hosts.mesh_service(config.link.clone()),
            outbound: Arc::new(clusters::OutboundService::start(&api.client, informers, tasks)),
            machine_index,
            ownership: self.ownership.clone(),
        });
        images
    }

    /// Starts the controllers of Workspaces, Clusters and NodeClaims, and the scaler.
    fn start_cluster_controllers(
        &self,
        informers: &Arc<Informers>,
        provider: Arc<dyn NodeProvider>,
        image_keeper: Arc<dyn ImageKeeper>,
        ingress: Ingress,
        tasks: &mut TaskSet,
    ) -> PodSizeCheck {
        let Self { config, api, .. } = self;
        let waker = TrafficWaker { traffic: ingress.traffic.clone(), timeout: config.clusters.wake_timeout };
        api.tunnels.set_suspended_clusters(Arc::new(waker));
        doctor::suspended_nodes::register(&self.checks, informers, self.nodes.host.clone());
        let suspender = LocalSuspender {
            host: self.nodes.host.clone(),
            hosts: self.node_hosts(),
            tunnels: api.tunnels.clone(),
            registry: api.server.registry(),
            state_dir: config.state_dir.clone(),
        };
        let mut join_token_lifetime =
            config.renting.join_token_lifetime().unwrap_or(config.clusters.join_token_lifetime);
        if let Some(account) = &self.cloud {
            join_token_lifetime = join_token_lifetime.max(account.config.nodes.join_timeout * 2);
        }
        let options = clusters::Options {
            url: local_url(api.advertised),
            node_url: format!("https://{}", address_from_guest(api.advertised)),
            ingress_url: Some(ingress.url),
            traffic: ingress.traffic,
            join_token_lifetime,
            logs: Some(api.logs.clone()),
            volume_flusher: Some(Arc::new(TunnelFlusher::new(api.tunnels.clone()))),
            insecure_registries: config.images.options.registries.insecure_registries.clone(),
            registry_mirrors: config.images.node_endpoints(),
            ..config.clusters.clone()
        };
        let value_keeper =
            crate::kept_values::KeptValues { tunnels: api.tunnels.clone(), registry: api.server.registry() };
        let component = self.application.component(names::NODES).expect("a Gateway has this Component");
        Clusters {
            client: api.client.clone(),
            informers: informers.clone(),
            logical_clusters: api.logical_clusters.clone(),
            provider: Arc::new(SuspendableNodes { inner: provider, component }),
            suspender: Arc::new(suspender),
            work_log: Arc::new(RecordedWork(api.server.registry())),
            saver: self.transfers.cluster_saver(),
            deleted_keeper: Some(Arc::new(self.transfers.clone())),
            keepers: clusters::Keepers { images: Some(image_keeper), values: Some(Arc::new(value_keeper)) },
            defaults: api.settings.cluster_defaults(),
            options,
        }
        .spawn(tasks)
    }
}

fn transfer_settings(config: &Config) -> transfers::Settings<'_> {
    transfers::Settings {
        state_dir: &config.state_dir,
        key_file: config.storage.key_file.as_deref(),
        volumes: &config.volumes,
        backups: config.backups.as_ref(),
    }
}
