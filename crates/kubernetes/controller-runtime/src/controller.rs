//! `Controller`: workers that reconcile keys, fed by informers.
//!
//! One controller serves the clusters of all tenants, so each key names its cluster. A slow reconcile is detached
//! (moved to its own task) to free the worker for other tenants. The work queue is bounded. After it has dropped keys,
//! the controller resyncs: it walks the informers' caches and enqueues the affected account's keys again.

mod parking;
mod recheck;
mod resync;

use crate::informer::{InformerStatus, Object, Objects};
use crate::partition::{Admission, Gate};
use crate::stats::Recorder;
use crate::{
    ApiResource, BoxError, Change, ClientError, Informer, Key, ObjectKey, Outcome, Queue, QueueOptions, Store,
    isolation,
};
use async_trait::async_trait;
use futures_util::FutureExt;
use parking::Parking;
use parking_lot::Mutex;
use recheck::Rechecking;
use resync::Resyncs;
use runtime::{BackoffOptions, Shutdown, TaskPolicy, TaskSet, error_chain};
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

/// A reconcile that runs longer than this is probably blocked, for example on a tenant's webhook. It continues in a
/// task of its own, and its worker takes the next key.
const DETACH_AFTER: Duration = Duration::from_millis(100);
/// Limit on detached reconciles, as a multiple of [`ControllerOptions::workers`].
const MAX_DETACHED_PER_WORKER: usize = 128;
/// A worker lets other tasks run at least this often between two reconciles.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);
/// The delay of a key whose reconcile needs a Pod that a waking cluster is still starting.
const WAKE_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay of a key whose cluster is joining the partition.
const PARTITION_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Whether to requeue a key after a successful reconcile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Wait for the next change.
    Done,
    /// Requeue after this delay, or earlier if something changes.
    After(Duration),
}

/// Moves the actual state toward the desired state, one key at a time. A reconciler is level-triggered: it receives
/// only the key and must not depend on which events occurred.
#[async_trait]
pub trait Reconciler<K = ObjectKey>: Send + Sync + 'static {
    /// Reconciles one key. Calls for the same key never overlap, and errors are retried with backoff. The future is
    /// dropped after [`ControllerOptions::timeout`], or after [`ControllerOptions::grace`] during shutdown.
    async fn reconcile(&self, key: &K) -> Result<Action, BoxError>;

    /// Is called instead of [`reconcile`](Self::reconcile) for a key outside of the informers'
    /// [`Partition`](crate::Partition). It frees what this process holds for the key, and must not change the cluster.
    fn forget(&self, _key: &K) {}
}

/// Limits of a controller.
#[derive(Clone, Copy, Debug)]
pub struct ControllerOptions {
    /// Maximum concurrent reconciles across all clusters. See also [`QueueOptions::per_cluster`].
    ///
    /// A reconcile stops counting after 100 ms, so that blocked clusters do not delay the others. Up to 128 such
    /// reconciles per worker continue in the background. They still count toward the limits of their cluster and
    /// their account.
    pub workers: usize,
    /// Timeout of one reconcile.
    pub timeout: Duration,
    /// How long a reconcile may continue after the shutdown signal, so that a blocked tenant cannot delay shutdown.
    pub grace: Duration,
    /// Limits of its queue.
    pub queue: QueueOptions,
}

impl Default for ControllerOptions {
    fn default() -> Self {
        Self {
            workers: 16,
            timeout: Duration::from_secs(120),
            grace: Duration::from_secs(5),
            queue: QueueOptions::default(),
        }
    }
}

/// Returns the keys that a wildcard key stands for, or `None` for another key.
type Expand<K> = Box<dyn Fn(&K) -> Option<Vec<K>> + Send + Sync>;
/// Returns the keys for a change, given the object's key, its old state and its new state.
type KeyMapper<K> = Arc<dyn Fn(&ObjectKey, Option<&Object>, Option<&Object>) -> Vec<K> + Send + Sync>;

/// A builder for a controller.
pub struct Controller<K = ObjectKey> {
    name: &'static str,
    options: ControllerOptions,
    queue: Queue<K>,
    resync_sources: Vec<resync::Source<K>>,
    expand: Option<Expand<K>>,
    required: Vec<InformerStatus>,
    parking: Parking<K>,
    gate: Gate,
    handles_divided_clusters: bool,
    ignores_own_writes: bool,
}

impl<K> fmt::Debug for Controller<K> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Controller").field("name", &self.name).finish_non_exhaustive()
    }
}

impl<K: Key + fmt::Debug + Send + Sync + 'static> Controller<K> {
    /// Creates a controller that watches nothing yet.
    pub fn new(name: &'static str, options: ControllerOptions) -> Self {
        Self {
            name,
            options,
            queue: Queue::new(options.queue),
            resync_sources: Vec::new(),
            expand: None,
            required: Vec::new(),
            parking: Parking::default(),
            gate: Gate::default(),
            handles_divided_clusters: false,
            ignores_own_writes: false,
        }
    }

    /// The work queue, for adding keys that do not come from an informer.
    pub fn queue(&self) -> &Queue<K> {
        &self.queue
    }

    /// Enqueues the keys that `map` returns for each change. Workers wait until the informer has synced.
    ///
    /// `map` delays the changes of all clusters, so it must be fast. To search a cache, use [`Store::select_keys`].
    pub fn watch<O: ApiResource>(
        self,
        informer: &Informer<O>,
        map: impl Fn(&Change<O>) -> Vec<K> + Send + Sync + 'static,
    ) -> Self {
        let map: KeyMapper<K> = Arc::new(move |key, before, after| map(&Change::from_objects(key, before, after)));
        self.watch_objects(informer.store().objects(), map).require(informer)
    }

    /// The part of [`watch`](Self::watch) that is compiled once for all kinds and callers.
    fn watch_objects(mut self, objects: &Arc<Objects>, map: KeyMapper<K>) -> Self {
        self.resync_sources.push(resync::source(objects.clone(), map.clone()));
        let queue = self.queue.clone();
        objects.on_change(Box::new(move |key, before, after| {
            for key in map(key, before, after) {
                queue.add(key);
            }
        }));
        self
    }

    /// Like [`watch`](Self::watch), but enqueues the key of the changed object itself.
    pub fn primary<O: ApiResource>(self, informer: &Informer<O>) -> Self
    where
        K: From<ObjectKey>,
    {
        self.watch(informer, |change| vec![change.key.clone().into()])
    }

    /// Makes the workers wait until the informer has synced.
    pub fn require<O: ApiResource>(self, informer: &Informer<O>) -> Self {
        self.require_status(&informer.status)
    }

    fn require_status(mut self, status: &InformerStatus) -> Self {
        self.parking.hibernation = status.hibernation.clone();
        self.gate = status.gate.clone();
        self.required.push(status.clone());
        self
    }

    /// Reconciles the keys of [divided](crate::Partition::is_divided) clusters in every process. The reconciler must do
    /// nothing for an object that is not cached.
    pub fn in_divided_clusters(mut self) -> Self {
        self.handles_divided_clusters = true;
        self
    }

    /// Declares that the watches ignore some of the reconciler's own writes, such as those of a status. A write without a
    /// response may then be applied unnoticed, so a key is reconciled once more, a minute after its successful retry.
    pub fn ignoring_own_writes(mut self) -> Self {
        self.ignores_own_writes = true;
        self
    }

    /// Starts the workers.
    pub fn spawn(self, tasks: &mut TaskSet, mut reconciler: Arc<dyn Reconciler<K>>) {
        if self.ignores_own_writes {
            reconciler = Arc::new(Rechecking::new(reconciler));
        }
        let workers = self.options.workers.max(1);
        let queue = self.queue.clone();
        let runner = Arc::new(Runner {
            stats: Recorder::register(self.name, Box::new(move || queue.lengths())),
            name: self.name,
            timeout: self.options.timeout,
            queue: self.queue,
            resync_sources: self.resync_sources,
            expand: self.expand,
            required: self.required,
            parking: self.parking,
            gate: self.gate,
            handles_divided_clusters: self.handles_divided_clusters,
            resync: Mutex::new(Resyncs::new()),
            reconciler,
            grace: self.options.grace,
            shutdown: tasks.shutdown().clone(),
            detach_permits: Arc::new(Semaphore::new(workers * MAX_DETACHED_PER_WORKER)),
        });
        runner.parking.hibernation.add_controller(Arc::<Runner<K>>::downgrade(&runner));
        for worker in 0..workers {
            let runner = runner.clone();
            let policy = TaskPolicy::Restart(BackoffOptions::default());
            tasks.spawn(format!("controller {} {worker}", self.name), policy, move || {
                runner.clone().run_worker().map(Ok)
            });
        }
    }
}

impl Controller<ObjectKey> {
    /// Handles the wildcard keys that [`Store::select_keys`] returns for `store`. A worker replaces such a key with the
    /// keys of all objects in its namespace or cluster. The reconciler never receives it.
    pub fn expand_wildcards<O: ApiResource>(mut self, store: &Store<O>) -> Self {
        let store = store.clone();
        self.expand = Some(Box::new(move |key| store.expand_wildcard(key)));
        self
    }
}

struct Runner<K> {
    stats: Arc<Recorder>,
    name: &'static str,
    timeout: Duration,
    queue: Queue<K>,
    resync_sources: Vec<resync::Source<K>>,
    expand: Option<Expand<K>>,
    required: Vec<InformerStatus>,
    parking: Parking<K>,
    gate: Gate,
    handles_divided_clusters: bool,
    resync: Mutex<Resyncs<K>>,
    reconciler: Arc<dyn Reconciler<K>>,
    grace: Duration,
    shutdown: Shutdown,
    detach_permits: Arc<Semaphore>,
}

impl<K: Key + fmt::Debug + Send + Sync + 'static> Runner<K> {
    async fn wait_for_caches(&self) {
        for informer in &self.required {
            informer.synced().await;
        }
    }

    /// Reconciles keys until shutdown.
    async fn run_worker(self: Arc<Self>) {
        if self.shutdown.unless_triggered(self.wait_for_caches()).await.is_none() {
            return;
        }
        let (mut detached, mut last_yield) = (JoinSet::new(), std::time::Instant::now());
        while let Some(Some(key)) = self.shutdown.unless_triggered(self.queue.next()).await {
            let mut reconcile = self.clone().process_until_shutdown(key).boxed();
            let detach = async {
                tokio::time::sleep(DETACH_AFTER).await;
                self.detach_permits.clone().acquire_owned().await
            };
            tokio::select! {
                biased;
                () = &mut reconcile => {}
                permit = detach => {
                    detached.spawn(reconcile.map(|()| drop(permit)).boxed());
                }
            }
            while detached.try_join_next().is_some() {}
            // Reconciles that only read the caches never wait, so a long series of them would keep the thread.
            if last_yield.elapsed() > YIELD_INTERVAL {
                tokio::task::yield_now().await;
                last_yield = std::time::Instant::now();
            }
        }
        while detached.join_next().await.is_some() {}
    }

    async fn process_until_shutdown(self: Arc<Self>, key: K) {
        let permit = match self.gate.admit(key.cluster(), self.handles_divided_clusters) {
            Admission::Run(permit) => permit,
            Admission::Wait => return self.queue.done(key, Outcome::After(PARTITION_RETRY_DELAY)),
            Admission::Drop => {
                self.reconciler.forget(&key);
                self.queue.done(key, Outcome::Done);
                return self.resync_after_overflow();
            }
        };
        tokio::select! {
            biased;
            () = self.process(key.clone()) => {}
            () = permit.revoked() => {
                self.stats.reconcile_finished(Duration::ZERO, false);
                self.queue.done(key, Outcome::After(Duration::ZERO));
            }
            () = async { self.shutdown.triggered().await; tokio::time::sleep(self.grace).await } => {}
        }
    }

    async fn process(&self, key: K) {
        if self.parking.try_park(&key) {
            self.queue.done(key, Outcome::Done);
            return self.resync_after_overflow();
        }
        if let Some(keys) = self.expand.as_ref().and_then(|expand| expand(&key)) {
            keys.into_iter().for_each(|key| _ = self.queue.add(key));
            self.queue.done(key, Outcome::Done);
            return self.resync_after_overflow();
        }
        let started = std::time::Instant::now();
        self.stats.reconcile_started();
        let (reconciler, owned_key) = (self.reconciler.clone(), key.clone());
        let reconcile = AssertUnwindSafe(async move { reconciler.reconcile(&owned_key).await }).catch_unwind();
        let reconcile = isolation::run(key.cluster(), reconcile.boxed());
        let has_reason = |error: &BoxError, reason: &str| {
            error.downcast_ref::<ClientError>().is_some_and(|error| error.has_reason(reason))
        };
        let outcome = match tokio::time::timeout(self.timeout, reconcile).await {
            Ok(Ok(Err(error))) if has_reason(&error, ClientError::CLUSTER_ASLEEP) => {
                self.stats.reconcile_finished(started.elapsed(), false);
                self.queue.suspend(key);
                return self.resync_after_overflow();
            }
            Ok(Ok(Err(error))) if has_reason(&error, ClientError::CLUSTER_WAKING) => Outcome::After(WAKE_RETRY_DELAY),
            Ok(Ok(Ok(Action::Done))) => Outcome::Done,
            Ok(Ok(Ok(Action::After(delay)))) => Outcome::After(delay),
            Ok(Ok(Err(error))) => {
                let is_conflict = error.downcast_ref::<ClientError>().is_some_and(ClientError::is_conflict);
                if is_conflict {
                    tracing::debug!(
                        controller = self.name,
                        ?key,
                        error = error_chain(&*error),
                        "reconcile failed; retrying"
                    );
                } else {
                    tracing::warn!(
                        controller = self.name,
                        ?key,
                        error = error_chain(&*error),
                        "reconcile failed; retrying"
                    );
                }
                Outcome::Failed
            }
            Ok(Err(_)) => {
                tracing::error!(controller = self.name, ?key, "the reconciler panicked");
                Outcome::Failed
            }
            Err(_) => {
                tracing::warn!(controller = self.name, ?key, timeout = ?self.timeout, "reconcile timed out; retrying");
                Outcome::Failed
            }
        };
        self.stats.reconcile_finished(started.elapsed(), outcome == Outcome::Failed);
        self.queue.done(key, outcome);
        self.resync_after_overflow();
    }

    /// Re-enqueues cached objects after a queue overflow, as far as capacity allows.
    fn resync_after_overflow(&self) {
        let Some(mut resync) = self.resync.try_lock() else {
            return;
        };
        resync.advance(&self.queue, &self.resync_sources);
    }
}

#[cfg(test)]
mod tests;
