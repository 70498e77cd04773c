//! Runs the controllers for the shards that a replica owns.
//!
//! The controllers follow the replica's shards, and outlast a [pause](crate::pause). If the replica gives up its shards
//! instead, they start again with empty caches. As after a restart of the process, they adopt what is running.

use crate::{Phase, Replica, Shards};
use async_trait::async_trait;
use runtime::{BoxError, Shutdown, TaskError, TaskSet, error_chain};
use std::time::Duration;

/// After this many consecutive failures to start, the supervisor fails, so that other replicas get the shards.
const MAX_START_ATTEMPTS: u32 = 10;
const START_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The orphaned shards that load in one step. Each step lists all objects, so smaller steps would cost more in total.
pub(crate) const ORPHANS_PER_STEP: usize = 8;
/// How long an overloaded process waits between two such steps.
const OVERLOAD_STEP_DELAY: Duration = Duration::from_secs(2);

/// The tasks that only the owner of a shard may run.
#[async_trait]
pub trait Workload: Send + 'static {
    /// Starts the tasks for `shards`, which may be empty. Those of the previous call have stopped.
    ///
    /// # Errors
    /// The supervisor stops the tasks that were spawned, and retries.
    async fn start(&mut self, shards: Shards, tasks: &mut TaskSet) -> Result<(), BoxError>;

    /// Stops all work outside of `shards`, a subset of the current ones. The other shards are handed over when it
    /// returns.
    ///
    /// # Errors
    /// The supervisor restarts the workload.
    async fn shrink(&mut self, shards: Shards) -> Result<(), BoxError>;

    /// Extends the work to `shards`, a superset of the current ones. The future is dropped if the replica loses them.
    ///
    /// # Errors
    /// The supervisor restarts the workload.
    async fn grow(&mut self, shards: Shards) -> Result<(), BoxError>;

    /// Frees the resources of all shards. The supervisor calls it after the tasks have stopped, even if
    /// [`start`](Self::start) has not finished.
    async fn stop(&mut self);
}

/// Starts and stops a [`Workload`].
pub struct Supervisor {
    replica: Replica,
    workload: Box<dyn Workload>,
    shutdown: Shutdown,
    /// The tasks of the running workload.
    tasks: TaskSet,
    /// Triggered when the replica gives up the lease under which the workload has started. `None` if it has not started.
    lease_ended: Option<Shutdown>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("replica", &self.replica).finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Announces that the replica is ready for shards, and starts the workload for those that it gets immediately.
    pub async fn start(replica: Replica, workload: Box<dyn Workload>, shutdown: Shutdown) -> Result<Self, BoxError> {
        replica.set_phase(Phase::Ready);
        let options = replica.options();
        let is_ready = |table: &crate::Table| table.members.get(&options.name).is_some_and(|m| m.phase == Phase::Ready);
        let ready = replica.wait_until(|state| is_ready(&state.table));
        tokio::time::timeout(options.join_timeout, ready).await.map_err(|_| crate::Error::Timeout)??;
        let mut supervisor =
            Self { replica, workload, tasks: TaskSet::new(shutdown.child()), shutdown, lease_ended: None };
        supervisor.start_workload().await?;
        Ok(supervisor)
    }

    /// Keeps the workload in line with the replica's lease and shards, until shutdown.
    ///
    /// # Errors
    /// If the replica fails, a task fails, or the workload repeatedly fails to start.
    pub async fn run(mut self) -> Result<(), BoxError> {
        let mut failures = 0;
        loop {
            self.run_until_restart().await?;
            if self.shutdown.is_triggered() {
                return Ok(());
            }
            let Err(error) = self.start_workload().await else {
                failures = 0;
                continue;
            };
            failures += 1;
            if failures == MAX_START_ATTEMPTS {
                return Err(error);
            }
            tracing::warn!(error = error_chain(&*error), "cannot start the controllers; retrying");
            self.tasks.shutdown().trigger();
            self.shutdown.unless_triggered(tokio::time::sleep(START_RETRY_DELAY)).await;
        }
    }

    async fn start_workload(&mut self) -> Result<(), BoxError> {
        let (mut shards, mut lease_ended) = (Shards::NONE, None);
        self.replica.state().send_modify(|state| {
            lease_ended = state.lease_ended();
            if lease_ended.is_some() {
                shards = state.assigned;
            }
            state.running = shards;
        });
        log_shards(&self.replica, shards);
        let Some(lease_ended) = lease_ended else { return Ok(()) };
        self.lease_ended = Some(lease_ended.clone());
        // The start may be blocked on a store that this replica can no longer reach.
        let pause_count = self.replica.state().borrow().pause_count;
        let result = lease_ended.unless_triggered(self.workload.start(shards, &mut self.tasks)).await.unwrap_or(Ok(()));
        let has_paused = self.replica.state().borrow().pause_count != pause_count;
        if has_paused && let Err(error) = &result {
            tracing::warn!(error = error_chain(&**error), "cannot start the controllers without a lease; retrying");
            self.tasks.shutdown().trigger();
            return Ok(());
        }
        result
    }

    /// Returns after the workload has stopped.
    async fn run_until_restart(&mut self) -> Result<(), BoxError> {
        let tasks = std::mem::replace(&mut self.tasks, TaskSet::new(self.shutdown.child()));
        let (stop, replica, workload) = (tasks.shutdown().clone(), &self.replica, &mut *self.workload);
        let lease_ended = self.lease_ended.take();
        let follow = async {
            let result = stop.unless_triggered(follow(replica, workload, lease_ended)).await;
            stop.trigger();
            result.unwrap_or(Ok(()))
        };
        let (followed, stopped) = tokio::join!(follow, tasks.join(replica.options().stop_timeout));
        self.workload.stop().await;
        self.replica.state().send_modify(|state| state.running = Shards::NONE);
        match stopped {
            Ok(()) | Err(TaskError::Stuck(..)) => Ok(followed?),
            // The cause is probably the store, and the workload starts again with the next lease.
            Err(_) if !self.replica.has_lease() => Ok(followed?),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns when the workload must be started or restarted.
async fn follow(
    replica: &Replica,
    workload: &mut dyn Workload,
    lease_ended: Option<Shutdown>,
) -> Result<(), crate::Error> {
    let Some(lease_ended) = lease_ended else {
        return replica.wait_until(|state| state.lease_ended().is_some()).await;
    };
    let follow_shards = async {
        loop {
            replica.wait_until(|state| state.has_lease() && state.assigned != state.running).await?;
            if let Err(error) = move_shards(replica, workload).await {
                tracing::warn!(error = error_chain(&*error), "cannot move shards; restarting the controllers");
                return Ok(());
            }
        }
    };
    tokio::select! {
        biased;
        // A failure of the replica also ends its lease.
        () = lease_ended.triggered() => replica.state().borrow().failure.clone().map_or(Ok(()), Err),
        result = follow_shards => result,
    }
}

/// Takes one step toward the assigned shards. Departing shards come first, because their new owner is waiting.
async fn move_shards(replica: &Replica, workload: &mut dyn Workload) -> Result<(), BoxError> {
    let (mut before, mut assigned, mut grown) = (Shards::NONE, Shards::NONE, Shards::NONE);
    replica.state().send_modify(|state| {
        (before, assigned) = (state.running, state.assigned);
        if before.is_subset(assigned) {
            let orphans = (state.orphaned & assigned) - before;
            // Ascending order loads the leader's shard first.
            let deferred: Shards = orphans.iter().skip(ORPHANS_PER_STEP).collect();
            grown = assigned - deferred;
            state.running = grown;
        }
    });
    if before.is_subset(assigned) {
        workload.grow(grown).await?;
        log_shards(replica, grown);
        if grown != assigned && runtime::load::current().is_overloaded() {
            tokio::time::sleep(OVERLOAD_STEP_DELAY).await;
        }
    } else {
        let kept = before & assigned;
        workload.shrink(kept).await?;
        replica.state().send_modify(|state| state.running = kept);
        log_shards(replica, kept);
    }
    Ok(())
}

fn log_shards(replica: &Replica, shards: Shards) {
    tracing::info!(replica = replica.options().name, shards = shards.len(), "this replica's shards");
}
