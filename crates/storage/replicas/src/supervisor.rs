//! Runs the controllers for the shards that a replica owns.
//!
//! When the shards change, all controllers stop and start again with empty caches. As after a restart of the process,
//! they adopt what is running.

use crate::{Phase, Replica, Shards};
use async_trait::async_trait;
use runtime::{BoxError, Shutdown, TaskError, TaskSet, error_chain};
use std::time::Duration;

/// After this many consecutive failures to start, the supervisor fails, so that other replicas get the shards.
const MAX_START_ATTEMPTS: u32 = 10;
const START_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The tasks that only the owner of a shard may run.
#[async_trait]
pub trait Workload: Send + 'static {
    /// Starts the tasks for `shards`, which is not empty. Those of the previous call have stopped.
    ///
    /// # Errors
    /// The supervisor stops the tasks that were spawned, and retries.
    async fn start(&mut self, shards: Shards, tasks: &mut TaskSet) -> Result<(), BoxError>;
}

/// Starts and stops a [`Workload`].
pub struct Supervisor {
    replica: Replica,
    workload: Box<dyn Workload>,
    shutdown: Shutdown,
    /// The tasks of the current shards.
    tasks: TaskSet,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("replica", &self.replica).finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Announces that the replica is ready for shards, and starts the workload for those that it gets immediately.
    ///
    /// # Errors
    /// If the replica or the workload fails.
    pub async fn start(replica: Replica, workload: Box<dyn Workload>, shutdown: Shutdown) -> Result<Self, BoxError> {
        replica.set_phase(Phase::Ready);
        let options = replica.options();
        let is_ready = |table: &crate::Table| table.members.get(&options.name).is_some_and(|m| m.phase == Phase::Ready);
        let ready = replica.wait_until(|state| is_ready(&state.table));
        tokio::time::timeout(options.join_timeout, ready).await.map_err(|_| crate::Error::Timeout)??;
        let mut supervisor = Self { replica, workload, tasks: TaskSet::new(shutdown.child()), shutdown };
        supervisor.start_workload().await?;
        Ok(supervisor)
    }

    /// Restarts the workload whenever the shards change, until shutdown.
    ///
    /// # Errors
    /// If the replica fails, a task fails, or the workload repeatedly fails to start.
    pub async fn run(mut self) -> Result<(), BoxError> {
        let mut failures = 0;
        loop {
            self.run_until_shards_change().await?;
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
        let mut shards = Shards::NONE;
        self.replica.state().send_modify(|state| {
            shards = state.assigned;
            state.running = shards;
        });
        tracing::info!(replica = self.replica.options().name, shards = shards.len(), "this replica's shards");
        if shards.is_empty() {
            return Ok(());
        }
        tokio::select! {
            result = self.workload.start(shards, &mut self.tasks) => result,
            // The start may be blocked on a store that this replica can no longer reach.
            result = self.replica.wait_until(|state| !shards.is_subset(state.assigned)) => {
                self.tasks.shutdown().trigger();
                Ok(result?)
            }
        }
    }

    /// Returns after the tasks have stopped.
    async fn run_until_shards_change(&mut self) -> Result<(), BoxError> {
        let tasks = std::mem::replace(&mut self.tasks, TaskSet::new(self.shutdown.child()));
        let (stop, replica) = (tasks.shutdown().clone(), &self.replica);
        let changed = async {
            let result = stop.unless_triggered(replica.wait_until(|state| state.assigned != state.running)).await;
            stop.trigger();
            result.unwrap_or(Ok(()))
        };
        let (changed, stopped) = tokio::join!(changed, tasks.join(replica.options().stop_timeout));
        replica.state().send_modify(|state| state.running = Shards::NONE);
        match stopped {
            Ok(()) | Err(TaskError::Stuck(..)) => Ok(changed?),
            Err(error) => Err(error.into()),
        }
    }
}
