//! Makes `serve` one of several *replicas* on an external store.
//!
//! Clusters are divided into *shards*. Each replica runs the controllers for its own shards, and forwards other
//! requests to their owners. The owner of the first shard, the *leader*, also runs the gateway.

mod identity;

use super::gateway::BoundGateway;
use super::wiring::{self, Components};
use crate::arguments::ServeOptions;
use crate::paths::{Paths, write_private};
use anyhow::{Context, Result, anyhow};
use api::NodeClaim;
use apiserver::routing::{Route, Router};
use async_trait::async_trait;
use compute_api::MachineId;
use controller_runtime::{Client, ListOptions};
use microvm::HostProvider;
use replicas::{Machines, Placement, Replica, Shard, Shards, Supervisor, Workload};
use runtime::{BackoffOptions, BoxError, TaskPolicy, TaskSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;

/// How often this replica checks for VMs that other replicas have released.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

const SHARED_VOLUMES: &str = "the replicas do not share their volumes. Mount one file system at `clusters` in every \
                              replica's state directory, or disable volumes on all of them with --max-cluster-storage 0";
const SAME_INGRESS: &str = "pass --ingress-listen to all replicas or to none";
const SAME_GATEWAY: &str = "pass --gateway-listen to all replicas or to none";
const RENTING_IS_EXCLUSIVE: &str = "a server that rents nodes (--market-relay, --market-bidder) supports only one \
                                    replica, because it serves their disks. Stop the other replica first";

/// This process's membership in the replicas. Clones share the same state.
#[derive(Clone)]
pub(super) struct Replication {
    pub(super) replica: Replica,
    paths: Paths,
    secret: Arc<str>,
}

impl Replication {
    /// Joins the replicas. Returns `None` with the embedded store, which only one process can open.
    pub(super) async fn join(
        paths: &Paths,
        store: &Arc<dyn Store>,
        vaults: &super::vaults::Vaults,
        address: SocketAddr,
        serve_options: &ServeOptions,
    ) -> Result<Option<Self>> {
        if serve_options.store.url.is_none() {
            // The file exists only if an earlier run used an external store.
            let _ = std::fs::remove_file(paths.replicas()?);
            return Ok(None);
        }
        let (state_dir, flags) = (paths.state()?, &serve_options.replicas);
        let address = flags.replica_address.clone().unwrap_or_else(|| identity::default_address(address));
        let mut options = replicas::Options::new(identity::name(&state_dir)?, address);
        options.lease_duration = Duration::from_secs(flags.replica_lease.into());
        if serve_options.max_cluster_storage > 0 {
            options.shared_settings.insert(SHARED_VOLUMES.to_owned(), identity::volume_directory_id(&state_dir)?);
        }
        if !serve_options.ingress.ingress_listen.is_empty() {
            // The ingress proxy routes from the controllers' caches, which must therefore hold all clusters.
            options.placement = Placement::Together;
            options.shared_settings.insert(SAME_INGRESS.to_owned(), String::new());
        }
        if serve_options.gateway.gateway_listen.is_some() {
            options.shared_settings.insert(SAME_GATEWAY.to_owned(), String::new());
        }
        options.exclusive = serve_options.renting.is_enabled().then(|| RENTING_IS_EXCLUSIVE.to_owned());

        let secret = identity::shared_secret(&*vaults.vault(store)).await?.into();
        let replica = Replica::join(store.clone(), options).await.context("cannot join the replicas")?;
        Ok(Some(Self { replica, paths: paths.clone(), secret }))
    }

    /// Wraps the VM provider so that it records this host's VMs, and destroys those that other replicas release.
    pub(super) async fn share_machines(
        &self,
        host: Arc<HostProvider>,
        client: &Client,
        tasks: &mut TaskSet,
    ) -> Result<Machines<HostProvider>> {
        let claims: Vec<NodeClaim> =
            client.list("", &ListOptions::default()).await.context("cannot list NodeClaims")?;
        let clusters = claims
            .into_iter()
            .filter_map(|claim| Some((MachineId(claim.metadata.uid?), claim.spec.logical_cluster)))
            .collect();
        let machines = Machines::open(host, self.replica.clone(), &clusters).await;
        let machines = machines.map_err(|error| anyhow!(error)).context("cannot record this host's VMs")?;
        let (task_machines, shutdown) = (machines.clone(), tasks.shutdown().clone());
        tasks.spawn("released VMs", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (release, shutdown) = (release_periodically(task_machines.clone()), shutdown.clone());
            async move { shutdown.unless_triggered(release).await.unwrap_or(Ok(())) }
        });
        Ok(machines)
    }

    /// Runs the controllers for whichever shards this replica owns.
    pub(super) async fn supervise(
        &self,
        components: Components,
        gateway: Option<BoundGateway>,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        // Only the leader keeps the gateway's port open, which is how a load balancer finds it.
        drop(gateway);
        let workload = Box::new(Controllers { components, paths: self.paths.clone() });
        let supervisor = Supervisor::start(self.replica.clone(), workload, tasks.shutdown().clone()).await;
        let mut supervisor = Some(supervisor.map_err(|error| anyhow!(error))?);
        tasks.spawn("controllers", TaskPolicy::Fail, move || {
            let supervisor = supervisor.take();
            async move { supervisor.ok_or("the supervisor has already run")?.run().await }
        });
        let (replica, file, shutdown) = (self.replica.clone(), self.paths.replicas()?, tasks.shutdown().clone());
        tasks.spawn("replica status", TaskPolicy::Restart(BackoffOptions::default()), move || {
            let (write, shutdown) = (write_status(replica.clone(), file.clone()), shutdown.clone());
            async move { shutdown.unless_triggered(write).await.unwrap_or(Ok(())) }
        });
        Ok(())
    }
}

impl Router for Replication {
    fn route(&self, cluster: &str) -> Option<Route> {
        self.replica.route(cluster).map(|route| Route { id: route.id, remote: route.remote, ended: route.ended })
    }

    fn secret(&self) -> &str {
        &self.secret
    }
}

struct Controllers {
    components: Components,
    paths: Paths,
}

#[async_trait]
impl Workload for Controllers {
    async fn start(&mut self, shards: Shards, tasks: &mut TaskSet) -> Result<(), BoxError> {
        let Self { components, paths } = &*self;
        let gateway = if shards.contains(Shard::ROOT) {
            let api_address = wiring::advertised_address(components.address, &components.options);
            BoundGateway::bind(paths, &components.options, api_address).await?
        } else {
            None
        };
        Ok(wiring::start_controllers(components, shards, gateway, tasks).await?)
    }
}

async fn release_periodically(machines: Machines<HostProvider>) -> Result<(), BoxError> {
    loop {
        machines.release_requested().await?;
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
}

/// Keeps the file that the `status` command reads up to date.
async fn write_status(replica: Replica, file: PathBuf) -> Result<(), BoxError> {
    loop {
        let (table, file) = (replica.table(), file.clone());
        let json = serde_json::to_string(&crate::commands::status::replicas_in(&table, &replica.options().name))?;
        runtime::spawn_blocking(move || write_private(&file, &json)).await??;
        replica.table_changed(&table).await?;
    }
}
