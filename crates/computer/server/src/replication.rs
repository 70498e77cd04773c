//! Makes `serve` one of several *replicas* on an external store.
//!
//! Clusters are divided into *shards*. Each replica runs the controllers for its own shards, and forwards other
//! requests to their owners. The owner of the first shard, the *leader*, also runs the tasks that exist once per store.

mod address;
mod drain;
mod flags;
mod identity;
mod locks;
mod membership;
mod migration;
mod pauses;
mod private_clusters;

pub(crate) use self::identity::shared_secret;
pub(crate) use self::membership::Membership;
pub use self::migration::reserve_first_start;
pub(crate) use self::private_clusters::PrivateClusterGuard;

use crate::config::Config;
use anyhow::{Context, Result, anyhow};
use api::NodeClaim;
use apiserver::routing::{Route, Router, StreamHandler};
use compute_api::MachineId;
use controller_runtime::{Client, ListOptions};
use durable_files::AtomicFile;
use replicas::{Machines, Phase, Replica, Shard, Shards, Supervisor, Table, Workload};
use runtime::{BoxError, TaskPolicy, TaskSet};
use serde::{Deserialize, Serialize};
use server_base::files;
use server_base::peers::Services;
use server_base::providers::NodeHost;
use server_base::tasks::spawn_until_shutdown;
use server_base::vaults::Vaults;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use transport::drain::Drain;

/// How often this replica checks for VMs that other replicas have released.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);

const SHARED_VOLUMES: &str = "the replicas do not share their volumes. Mount one file system at `clusters` in every \
                              replica's state directory, or disable volumes on all of them with --max-cluster-storage 0";
const SAME_RENTING: &str = "enable renting (--market-relay, --market-bidder) on all replicas or on none";
const SHARED_DISKS: &str = "replicas that rent nodes must share their disks. Mount one file system at `clusters` in \
                            every replica's state directory";

/// An entry of the file [`files::REPLICAS`].
#[derive(Serialize, Deserialize)]
pub struct ReplicaStatus {
    /// The replica's name.
    pub name: String,
    /// The address at which other replicas reach it.
    pub address: String,
    /// Its phase.
    pub phase: Phase,
    /// Whether it is the server of this state directory.
    pub local: bool,
    /// Whether it runs the tasks that exist once per store.
    pub leader: bool,
    /// The groups of clusters that it owns.
    pub shards: Shards,
    /// The number of clusters in those shards. The reader of the file computes it.
    pub clusters: usize,
}

/// This process's membership in the replicas. Clones share the same state.
#[derive(Clone)]
pub(super) struct Replication {
    pub(super) replica: Replica,
    pub(super) services: Services,
    secret: Arc<str>,
}

impl Replication {
    /// Joins the replicas. Returns `None` with the embedded store, which only one process can open.
    pub(super) async fn join(
        config: &Config,
        store: &Arc<dyn Store>,
        vaults: &Vaults,
        address: SocketAddr,
    ) -> Result<Option<(Self, Membership)>> {
        let state_dir = &config.state_dir;
        if config.storage.url.is_none() {
            // The file exists only if an earlier run used an external store.
            let _ = std::fs::remove_file(state_dir.join(files::REPLICAS));
            return Ok(None);
        }
        drain::discard_request(state_dir).context("cannot remove the drain request of an earlier run")?;
        let address = config.replicas.address.clone().unwrap_or_else(|| identity::default_address(address));
        let mut options = replicas::Options::new(identity::name(state_dir)?, address);
        options.lease_duration = config.replicas.lease_duration;
        options.shared_flags = flags::shared(config);
        if config.volumes.max_cluster_bytes > 0 {
            options.shared_settings.insert(SHARED_VOLUMES.to_owned(), identity::volume_directory_id(state_dir)?);
        }
        if config.renting.is_enabled() {
            options.shared_settings.insert(SAME_RENTING.to_owned(), String::new());
        }
        let has_remote_nodes = config.renting.is_enabled() || config.cloud.is_some();
        if has_remote_nodes && config.volumes.max_cluster_bytes == 0 {
            options.shared_settings.insert(SHARED_DISKS.to_owned(), identity::volume_directory_id(state_dir)?);
        }

        let secret = identity::shared_secret(&*vaults.vault(store)).await?.into();
        let membership = Membership::join(config, store, options).await?;
        Ok(Some((Self { replica: membership.replica.clone(), services: Services::default(), secret }, membership)))
    }

    /// Wraps the VM provider so that it records this host's VMs, and destroys those that other replicas release.
    pub(super) async fn share_machines(
        &self,
        host: Arc<dyn NodeHost>,
        client: &Client,
        tasks: &mut TaskSet,
    ) -> Result<Machines<dyn NodeHost>> {
        let clusters = clusters_of_machines(client).await?;
        let machines = Machines::open(host, self.replica.clone(), &clusters).await;
        let machines = machines.map_err(|error| anyhow!(error)).context("cannot record this host's VMs")?;
        let task_machines = machines.clone();
        spawn_until_shutdown(tasks, "released VMs", move || release_periodically(task_machines.clone()));
        Ok(machines)
    }

    /// Runs `workload` for whichever shards this replica owns.
    pub(super) async fn supervise(
        &self,
        workload: Box<dyn Workload>,
        state_dir: PathBuf,
        drain: Drain,
        tasks: &mut TaskSet,
    ) -> Result<()> {
        let replication = self.clone();
        let replica = self.replica.clone();
        let status_file = state_dir.join(files::REPLICAS);
        let supervisor = Supervisor::start(self.replica.clone(), workload, tasks.shutdown().clone()).await;
        let mut supervisor = Some(supervisor.map_err(|error| anyhow!(error))?);
        tasks.spawn("controllers", TaskPolicy::Fail, move || {
            let supervisor = supervisor.take();
            async move { supervisor.ok_or("the supervisor has already run")?.run().await }
        });
        spawn_until_shutdown(tasks, "replica status", move || write_status(replica.clone(), status_file.clone()));
        let serve_drain_requests = move || replication.clone().serve_drain_requests(state_dir.clone(), drain.clone());
        spawn_until_shutdown(tasks, "drain requests", serve_drain_requests);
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

    fn stream_handler(&self, service: &str) -> Option<StreamHandler> {
        self.services.handler(service)
    }
}

/// Returns the logical cluster of each machine that has a NodeClaim.
pub(crate) async fn clusters_of_machines(client: &Client) -> Result<BTreeMap<MachineId, String>> {
    let claims: Vec<NodeClaim> = client.list("", &ListOptions::default()).await.context("cannot list NodeClaims")?;
    Ok(claims
        .into_iter()
        .filter_map(|claim| Some((MachineId(claim.metadata.uid?), claim.spec.logical_cluster)))
        .collect())
}

async fn release_periodically(machines: Machines<dyn NodeHost>) -> Result<(), BoxError> {
    loop {
        machines.release_requested().await?;
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
}

fn replicas_in(table: &Table, local_name: &str) -> Vec<ReplicaStatus> {
    let describe = |(name, member): (&String, &replicas::Member)| ReplicaStatus {
        name: name.clone(),
        address: member.address.clone(),
        phase: member.phase,
        local: name == local_name,
        leader: member.shards.contains(Shard::ROOT),
        shards: member.shards,
        clusters: 0,
    };
    table.members.iter().map(describe).collect()
}

/// Keeps the file that `admin status` reads up to date.
async fn write_status(replica: Replica, file: PathBuf) -> Result<(), BoxError> {
    loop {
        let (table, file) = (replica.table(), file.clone());
        let json = serde_json::to_string(&replicas_in(&table, &replica.options().name))?;
        runtime::spawn_blocking(move || AtomicFile::new(&file).write_if_changed(&json)).await??;
        replica.table_changed(&table).await?;
    }
}
