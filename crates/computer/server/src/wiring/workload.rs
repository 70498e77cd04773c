//! Moves the shards of a running replica: its controllers, its contracts, and the leader's tasks.

use super::Controllers;
use crate::components::Core;
use crate::gateway::{BoundGateway, OperatorSocket};
use api::NodeClaim;
use async_trait::async_trait;
use controller_runtime::Store;
use replicas::{Replica, Shard, Shards, Workload};
use runtime::{Attempts, BackoffOptions, BoxError, Shutdown, TaskError, TaskSet, error_chain};
use server_base::ownership::partition;
use server_base::tasks::spawn_until_shutdown;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How long the load of new shards is retried, before all controllers restart.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);
/// The same during an overload. A restart would close the links of all nodes, and then has more to load.
const OVERLOADED_LOAD_TIMEOUT: Duration = Duration::from_secs(600);
const LOAD_BACKOFF: BackoffOptions = BackoffOptions::constant(Duration::from_millis(500));
const NODE_COUNT_INTERVAL: Duration = Duration::from_secs(1);
const NOT_STARTED: &str = "the controllers have not started";

/// The part of the server that runs while the replica has a lease, or is paused.
pub(crate) struct ShardWorkload {
    core: Core,
    /// The sockets that the process has bound at startup, until the first start uses them.
    first_gateway: Option<BoundGateway>,
    /// It stays open without a lease, so that commands wait for the next start.
    socket: OperatorSocket,
    /// How long the work for a departing shard may take to stop before it is cancelled.
    stop_timeout: Duration,
    /// The controllers, and the signal that stops them.
    running: Option<(Controllers, Shutdown)>,
    /// Set while the replica owns [`Shard::ROOT`].
    leader: Option<LeaderTasks>,
    /// The leader's tasks while they start. If the start fails or is cancelled, [`Self::stop_leader`] waits for them, so
    /// that the next start finds their ports and keys free.
    starting_leader: Option<TaskSet>,
}

struct LeaderTasks {
    shutdown: Shutdown,
    stopped: JoinHandle<()>,
}

impl ShardWorkload {
    pub(crate) fn new(core: Core, gateway: BoundGateway, socket: OperatorSocket, stop_timeout: Duration) -> Self {
        Self {
            core,
            first_gateway: Some(gateway),
            socket,
            stop_timeout,
            running: None,
            leader: None,
            starting_leader: None,
        }
    }

    fn running(&self) -> Result<&(Controllers, Shutdown), BoxError> {
        self.running.as_ref().ok_or_else(|| NOT_STARTED.into())
    }

    /// Starts the leader's tasks, if `shards` calls for them and they do not run yet.
    async fn start_leader(&mut self, shards: Shards) -> Result<(), BoxError> {
        if self.leader.is_some() || !shards.contains(Shard::ROOT) {
            return Ok(());
        }
        let (controllers, stop_controllers) = self.running.as_ref().ok_or(NOT_STARTED)?;
        let stop_controllers = stop_controllers.clone();
        let tasks = self.starting_leader.insert(TaskSet::new(stop_controllers.child()));
        self.core.start_leader_tasks(controllers, tasks).await?;
        let tasks = self.starting_leader.take().expect("it was just inserted");
        let shutdown = tasks.shutdown().clone();
        let stop_timeout = self.stop_timeout;
        let stopped = runtime::spawn(async move {
            if let Err(error) = tasks.join(stop_timeout).await
                && !matches!(error, TaskError::Stuck(..))
            {
                tracing::error!(error = error_chain(&error), "a task of the leader failed; restarting the controllers");
                stop_controllers.trigger();
            }
        });
        self.leader = Some(LeaderTasks { shutdown, stopped });
        Ok(())
    }

    async fn stop_leader(&mut self) {
        if let Some(tasks) = self.starting_leader.take() {
            tasks.shutdown().trigger();
            // The set logs failures itself.
            let _ = tasks.join(self.stop_timeout).await;
        }
        if let Some(leader) = &mut self.leader {
            leader.shutdown.trigger();
            // The task reports failures itself. It stays in `self` in case this call is cancelled.
            let _ = (&mut leader.stopped).await;
        }
        self.leader = None;
    }
}

fn should_retry_load(elapsed: Duration, was_overloaded: bool) -> bool {
    elapsed < if was_overloaded { OVERLOADED_LOAD_TIMEOUT } else { LOAD_TIMEOUT }
}

async fn report_node_count(replica: Replica, claims: Store<NodeClaim>) -> Result<(), BoxError> {
    loop {
        replica.set_node_count(claims.len());
        tokio::time::sleep(NODE_COUNT_INTERVAL).await;
    }
}

#[async_trait]
impl Workload for ShardWorkload {
    async fn start(&mut self, shards: Shards, tasks: &mut TaskSet) -> Result<(), BoxError> {
        let core = &self.core;
        let gateway = match self.first_gateway.take() {
            Some(bound) => bound,
            None => BoundGateway::bind(&core.config, &core.ports, self.socket.clone(), core.api.advertised)?,
        };
        let controllers = core.start_controllers(shards, gateway, tasks).await?;
        if let Some(replica) = core.ownership.replica().cloned() {
            let claims = controllers.informers.of::<NodeClaim>().store().clone();
            spawn_until_shutdown(tasks, "node count", move || report_node_count(replica.clone(), claims.clone()));
        }
        self.running = Some((controllers, tasks.shutdown().clone()));
        self.start_leader(shards).await
    }

    async fn shrink(&mut self, shards: Shards) -> Result<(), BoxError> {
        self.core.ownership.set_loaded(shards);
        if !shards.contains(Shard::ROOT) {
            self.stop_leader().await;
        }
        let (controllers, _) = self.running()?;
        controllers.informers.shrink(partition(shards), self.stop_timeout).await;
        controllers.shrink_contracts(shards).await;
        self.core.nodes.rented_disks.finish_sharing().await?;
        Ok(self.core.shrink_disks(shards).await?)
    }

    async fn grow(&mut self, shards: Shards) -> Result<(), BoxError> {
        // The nodes of all replicas may need the leader's endpoint and relay, so its tasks come first.
        self.start_leader(shards).await?;
        let (controllers, _) = self.running()?;
        let should_retry = |error: &anyhow::Error, attempts: Attempts| {
            tracing::warn!("{error:#}");
            should_retry_load(attempts.elapsed, runtime::load::was_overloaded_within(LOAD_TIMEOUT))
        };
        let load = runtime::retry(LOAD_BACKOFF, || self.core.load_rentals(controllers, shards), should_retry);
        controllers.informers.grow(partition(shards), load).await?;
        self.core.ownership.set_loaded(shards);
        controllers.release_unclaimed().await;
        Ok(())
    }

    async fn stop(&mut self) {
        self.core.ownership.set_loaded(Shards::NONE);
        self.core.api.node_services.withdraw();
        self.stop_leader().await;
        // The ports stay open for the next process. Without a lease they close, so that a load balancer avoids them.
        if !self.core.ports.drain.is_closed() {
            socket_handover::release_tracked();
        }
        if let Err(error) = self.core.shrink_disks(Shards::NONE).await {
            tracing::warn!("{error:#}");
        }
        // Gateway calls and SSH sessions can outlast the tasks, and would write their stale contracts under the next
        // lease. This may wait for the store, so it comes after the disks are unlocked.
        if let Some((controllers, _)) = self.running.take() {
            controllers.shrink_contracts(Shards::NONE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overload_postpones_the_restart_after_a_failed_load() {
        assert!(should_retry_load(LOAD_TIMEOUT / 2, false));
        assert!(!should_retry_load(LOAD_TIMEOUT, false));
        assert!(should_retry_load(LOAD_TIMEOUT, true));
        assert!(!should_retry_load(OVERLOADED_LOAD_TIMEOUT, true));
    }
}
