//! The background tasks of hibernation. Their number does not depend on the number of clusters.
//!
//! One task follows the *markers*, the records in the store that a logical cluster is hibernated. Workers evict and
//! load clusters accordingly. Another task deletes the markers whose wake time has come.

use super::state::Phase;
use super::{Hibernation, Shared};
use crate::{BoxError, Outcome};
use futures_util::future::{BoxFuture, join_all, try_join_all};
use futures_util::{FutureExt as _, TryStreamExt as _};
use jiff::Timestamp;
use runtime::{BackoffOptions, TaskPolicy, TaskSet, error_chain};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of clusters that are evicted or loaded concurrently.
const TRANSITION_WORKERS: usize = 4;
/// Maximum number of markers that the timer task deletes concurrently.
const MAX_CONCURRENT_WAKES: usize = 32;
/// The timer task reads the wall clock at least this often, because that clock can jump.
const MAX_TIMER_SLEEP: Duration = Duration::from_secs(10);

type Task = fn(Arc<Shared>) -> BoxFuture<'static, Result<(), BoxError>>;

impl Hibernation {
    /// Starts the tasks. Call this once, after the reflectors have been added.
    pub(crate) fn start(&self, backoff: BackoffOptions, tasks: &mut TaskSet) {
        let Some(shared) = &self.0 else { return };
        let mut spawn = |name: &str, task: Task| {
            let (shared, shutdown) = (shared.clone(), tasks.shutdown().clone());
            tasks.spawn(name, TaskPolicy::Restart(backoff), move || {
                let (task, shutdown) = (task(shared.clone()), shutdown.clone());
                async move { shutdown.unless_triggered(task).await.unwrap_or(Ok(())) }
            });
        };
        spawn("hibernation markers", |shared| shared.follow_markers().boxed());
        spawn("hibernation timers", |shared| shared.fire_timers().boxed());
        for _ in 0..TRANSITION_WORKERS {
            spawn("hibernation worker", |shared| shared.run_transitions().boxed());
        }
    }
}

impl Shared {
    /// Lists and watches the markers. After an error, the supervisor restarts the task.
    async fn follow_markers(self: Arc<Self>) -> Result<(), BoxError> {
        let mut list_requests = self.requested_lists.subscribe();
        loop {
            let request = *list_requests.borrow_and_update();
            let revision = self.list_markers().await?;
            self.finished_lists.send_replace(request);
            tokio::select! {
                result = self.watch_markers(revision) => return result,
                _ = list_requests.changed() => {}
            }
        }
    }

    /// Applies the markers of the partition, and returns their revision.
    async fn list_markers(&self) -> Result<u64, BoxError> {
        let snapshot = self.store.snapshot().await?;
        let revision = snapshot.revision;
        let markers: Vec<_> =
            snapshot.markers.iter().filter(|(cluster, _)| self.gate.may_cache(cluster)).cloned().collect();
        let changed = self.state().apply_all(&markers);
        if *self.initialized.borrow() {
            for cluster in changed {
                // The informers have yet to list a cluster that is joining the partition, so it needs no eviction.
                let phase = self.state().phase(&cluster);
                if phase == Phase::Loading || self.gate.is_settled(&cluster) {
                    self.transitions.add(cluster);
                }
            }
        } else {
            // The informers have not listed yet, so there is nothing to evict.
            *self.initial_snapshot.lock() = Some(Arc::new(snapshot));
            self.initialized.send_replace(true);
        }
        self.timers_changed.notify_one();
        Ok(revision)
    }

    async fn watch_markers(&self, after: u64) -> Result<(), BoxError> {
        let mut changes = self.store.watch(after).await?;
        while let Some((cluster, marker)) = changes.try_next().await? {
            if !self.gate.may_cache(&cluster) {
                continue;
            }
            let needs_transition = self.state().apply(&cluster, marker);
            if needs_transition {
                self.transitions.add(cluster);
                self.timers_changed.notify_one();
            }
        }
        Err("the watch on hibernated clusters ended".into())
    }

    /// Wakes each cluster at its wake time. Several processes may do so, because deleting a marker is idempotent.
    async fn fire_timers(self: Arc<Self>) -> Result<(), BoxError> {
        for reflector in self.reflectors() {
            reflector.wait_for_sync().await;
        }
        *self.initial_snapshot.lock() = None;
        loop {
            let now = Timestamp::now();
            let due = self.state().due_timers(now, MAX_CONCURRENT_WAKES);
            if due.is_empty() {
                let next_timer = self.state().next_timer();
                let delay = next_timer.map_or(MAX_TIMER_SLEEP, |time| time.duration_since(now).unsigned_abs());
                let _ = tokio::time::timeout(delay.min(MAX_TIMER_SLEEP), self.timers_changed.notified()).await;
                continue;
            }
            let results = join_all(due.iter().map(|(_, cluster)| self.store.wake(cluster))).await;
            for (timer, result) in due.iter().zip(results) {
                result?;
                self.state().remove_timer(timer);
            }
        }
    }

    async fn run_transitions(self: Arc<Self>) -> Result<(), BoxError> {
        while let Some(cluster) = self.transitions.next().await {
            let outcome = match self.transition(&cluster).await {
                Ok(()) => Outcome::Done,
                Err(error) => {
                    tracing::warn!(%cluster, error = error_chain(&*error), "cannot load a waking cluster; retrying");
                    Outcome::Failed
                }
            };
            self.transitions.done(cluster, outcome);
            // Reads from an embedded store may complete without yielding.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Makes the informers match the cluster's phase.
    async fn transition(&self, cluster: &Arc<str>) -> Result<(), BoxError> {
        let phase = self.state().phase(cluster);
        if phase == Phase::Active {
            return Ok(());
        }
        let reflectors = self.reflectors();
        // Evict before a load too, so that the load reports every object to the controllers.
        for reflector in &reflectors {
            reflector.evict_cluster(cluster).await;
        }
        if phase == Phase::Loading {
            try_join_all(reflectors.iter().map(|reflector| reflector.load_cluster(cluster))).await?;
            self.state().finish_loading(cluster, Instant::now());
            self.controllers().iter().for_each(|controller| controller.unpark(cluster));
            self.loaded.notify_waiters();
            tracing::debug!(%cluster, "left hibernation");
        } else {
            tracing::debug!(%cluster, "hibernated");
        }
        self.subscribers.lock().iter().for_each(|subscriber| subscriber(cluster));
        Ok(())
    }
}
