//! Starts the components of the control plane, in two phases.
//!
//! [`Core::start`] runs once per process, and starts the API server and the components that own this host's files and
//! VMs. [`Core::start_controllers`] starts the components that are clients of the API server. With an external store,
//! several *replicas* divide the clusters into *shards*, and the second phase runs again whenever the replica's shards
//! change.
//!
//! A component receives the results of earlier components as arguments, so the compiler checks the order.

use crate::addresses::{address_from_guest, local_url};
use crate::api_server::{self, Api, Listener};
use crate::application::SuspendableNodes;
use crate::certificates::AutomaticCertificates;
use crate::doctor::Checks;
use crate::gateway::BoundGateway;
use crate::ingress::Ingress;
use crate::listen::SharedPorts;
use crate::machines::{self, LocalHost};
use crate::node_services::NodeServices;
use crate::node_suspension::{LocalSuspender, TrafficWaker};
use crate::renting::{self, Market, RentedDisks};
use crate::replication::Replication;
use crate::stores::Storage;
use crate::transfers::{self, NodeDisks, Transfers};
use crate::volume_flush::TunnelFlusher;
use crate::{Config, link, monitoring};
use anyhow::{Context, Result};
use api::account::ROOT;
use applications::{Runtime, names};
use clusters::{Clusters, MachineIndex};
use compute_api::{DiskAttacher, NodeProvider};
use controller_runtime::{InformerOptions, Informers};
use microvm::HostProvider;
use remote_disks::RemoteDisks;
use replicas::{Machines, Shard, Shards};
use requester::ProviderRouter;
use runtime::TaskSet;
use std::path::PathBuf;
use std::sync::Arc;
use transport::certificates::CertificateSource;

/// The components of the first phase, which outlast a restart of the controllers.
#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) config: Arc<Config>,
    pub(crate) application: Runtime,
    pub(crate) storage: Storage,
    pub(crate) ports: SharedPorts,
    pub(crate) api: Api,
    pub(crate) nodes: NodeResources,
    pub(crate) transfers: Transfers,
    pub(crate) checks: Checks,
    /// The source of automatic certificates, if they are enabled.
    pub(crate) certificates: Option<Arc<dyn CertificateSource>>,
    acme: AutomaticCertificates,
}

/// The VMs and files that this host provides to nodes.
#[derive(Clone)]
pub(crate) struct NodeResources {
    host: Arc<HostProvider>,
    machines: Machines<HostProvider>,
    images: images::Store,
    pub(crate) rented_disks: RemoteDisks,
    /// The path of the node agent.
    pub(crate) agent: PathBuf,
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
        let rented_disks = RemoteDisks::open_with(&config.state_dir, config.machines.egress.bandwidth)
            .await
            .context("cannot open the disks of rented nodes")?;
        let images = crate::images::prepare_store(&config).await?;
        let checks = Checks::default();
        let api = Api::start(&config, &storage, listener, replication, tasks).await?;
        crate::tasks::spawn_heap_trimming(tasks);
        let LocalHost { provider, agent } = machines::start(&config, tasks).await?;
        let node_disks = NodeDisks {
            registry: api.server.registry(),
            local: provider.clone(),
            rented: rented_disks.clone(),
            tunnels: api.tunnels.clone(),
        };
        let backups = crate::backups::open(&config, &*storage.store, tasks.shutdown().clone()).await?;
        let transfers = transfers::start(&config, &storage, &api, node_disks, backups, tasks.shutdown().clone()).await;
        transfers.backups.iter().for_each(|backups| backups.register_check(&checks));
        let machines = match replication {
            Some(replication) => replication.share_machines(provider.clone(), &api.client, tasks).await?,
            None => Machines::unshared(provider.clone()),
        };
        let nodes = NodeResources { host: provider, machines, images, rented_disks, agent };
        let acme = AutomaticCertificates::new(&config, storage.vault.clone(), &api.server.metrics(), &checks)?;
        Ok(Self {
            config: Arc::new(config),
            application,
            storage,
            ports,
            api,
            nodes,
            transfers,
            checks,
            certificates: acme.source(),
            acme,
        })
    }

    /// The second phase, for the clusters in `shards`.
    pub(crate) async fn start_controllers(
        &self,
        shards: Shards,
        gateway: Option<BoundGateway>,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        let endpoint = if shards.contains(Shard::ROOT) { self.start_leader_tasks(tasks).await? } else { None };
        let informers = self.informers(shards);
        let market = match (&gateway, &endpoint) {
            (Some(gateway), Some(endpoint)) => {
                renting::start(self, &informers, gateway.options(), endpoint, tasks).await?
            }
            _ => None,
        };
        let provider = self.node_provider(market.as_ref()).await;
        monitoring::observe_clusters(&informers, &self.api.server.metrics());
        self.start_kubernetes_controllers(&informers, tasks);
        let registry_hosts = crate::registries::hosts(&self.config, gateway.as_ref());
        self.start_node_services(&informers, provider.clone(), registry_hosts, tasks);
        let ingress = crate::ingress::start(self, &informers, tasks)?;
        self.start_cluster_controllers(&informers, provider, ingress, tasks);
        informers.start(tasks);
        if shards.contains(Shard::ROOT) {
            self.acme.start_orders(tasks);
        }
        if let Some(gateway) = gateway {
            crate::relays::start(self, endpoint.as_ref(), market.as_ref().map(|market| market.rentals.clone()), tasks)?;
            gateway.start(self, market, endpoint, tasks).await?;
        }
        self.application.finish_startup();
        Ok(())
    }

    /// Starts the tasks that run once per store. Returns the link endpoint, if there is one.
    async fn start_leader_tasks(&self, tasks: &mut TaskSet) -> Result<Option<links::Endpoint>> {
        let Self { application, storage, api, .. } = self;
        api.server.spawn_event_expiry(tasks);
        application.attach(api.client.cluster(ROOT), tasks).await;
        application.report_address(names::API, api.address);
        storage.vaults.report_health(application, tasks);
        storage.vaults.spawn_controller(&api.client, "gateway", tasks);
        self.transfers.backups.iter().for_each(|backups| backups.start_schedule(tasks));
        link::start(self, tasks).await
    }

    fn informers(&self, shards: Shards) -> Arc<Informers> {
        let mut informers = Informers::new(&self.api.client, InformerOptions::default())
            .with_hibernation(self.api.server.hibernation_store());
        if shards != Shards::ALL {
            informers =
                informers.with_filter(move |cluster, object| shards.contains(Shard::of_object(cluster, object)));
        }
        Arc::new(informers)
    }

    /// Returns the provider that runs each node on this host or rents it.
    async fn node_provider(&self, market: Option<&Market>) -> Arc<ProviderRouter<Machines<HostProvider>>> {
        let provider = Arc::new(ProviderRouter {
            client: self.api.client.clone(),
            local: Arc::new(self.nodes.machines.clone()),
            market: market.map(|market| market.requester.clone()),
            remote_disks: Arc::new(RentedDisks(self.nodes.rented_disks.clone())),
            default_source: self.config.renting.default_node_source,
        });
        if let Err(error) = provider.release_unclaimed().await {
            tracing::warn!(error = runtime::error_chain(&*error), "cannot release unused rented VMs");
        }
        provider
    }

    /// Starts the standard controllers, the scheduler, and the controllers of ExternalSecrets.
    fn start_kubernetes_controllers(&self, informers: &Arc<Informers>, tasks: &mut TaskSet) {
        let Self { config, api, .. } = self;
        let definitions =
            [api_server::definitions(), external_secrets::definitions(), volumes::snapshots::definitions()].concat();
        let mut options = controllers::Options::new(definitions, api.logical_clusters.certificate_authority());
        options.root_ca_updates = Some(api.server.key_updates().ca_bundle());
        controllers::run(&api.client, informers, options, tasks);
        let vaults = api.secrets.vaults.clone();
        external_secrets::start(&api.client, informers, vaults, config.external_secrets.clone(), tasks);
    }

    /// Starts the services that attach volumes and images to nodes.
    fn start_node_services(
        &self,
        informers: &Informers,
        attacher: Arc<dyn DiskAttacher>,
        registry_hosts: Vec<String>,
        tasks: &mut TaskSet,
    ) {
        let Self { config, api, nodes, .. } = self;
        let (copier, options) = (self.transfers.volume_copier(), config.volumes.clone());
        api.node_services.publish(NodeServices {
            volumes: volumes::start_with_copier(&api.client, informers, attacher.clone(), copier, options, tasks),
            images: crate::images::create_service(config, nodes.images.clone(), attacher, &api.client, registry_hosts),
            machine_index: MachineIndex::new(&informers.of()),
        });
    }

    /// Starts the controllers of Workspaces, Clusters and NodeClaims, and the scaler.
    fn start_cluster_controllers(
        &self,
        informers: &Arc<Informers>,
        provider: Arc<dyn NodeProvider>,
        ingress: Ingress,
        tasks: &mut TaskSet,
    ) {
        let Self { config, api, .. } = self;
        let waker = TrafficWaker { traffic: ingress.traffic.clone(), timeout: config.clusters.wake_timeout };
        api.tunnels.set_suspended_clusters(Arc::new(waker));
        let suspender = LocalSuspender {
            host: self.nodes.host.clone(),
            tunnels: api.tunnels.clone(),
            registry: api.server.registry(),
            state_dir: config.state_dir.clone(),
        };
        let options = clusters::Options {
            url: local_url(api.advertised),
            node_url: format!("https://{}", address_from_guest(api.advertised)),
            ingress_url: ingress.url,
            traffic: ingress.traffic,
            join_token_lifetime: config.renting.join_token_lifetime().unwrap_or(config.clusters.join_token_lifetime),
            logs: Some(api.logs.clone()),
            volume_flusher: Some(Arc::new(TunnelFlusher::new(api.tunnels.clone()))),
            insecure_registries: config.images.options.registries.insecure_registries.clone(),
            registry_mirrors: config.images.node_endpoints(),
            ..config.clusters.clone()
        };
        Clusters {
            client: api.client.clone(),
            informers: informers.clone(),
            logical_clusters: api.logical_clusters.clone(),
            provider: Arc::new(SuspendableNodes { inner: provider, root: api.client.cluster(ROOT) }),
            options,
        }
        .spawn_with_suspender(Arc::new(suspender), tasks);
    }
}
