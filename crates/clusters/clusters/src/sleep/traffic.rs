//! Records the open requests and streams of each cluster, for the sleep controller, which stops the Pods of clusters
//! without traffic.
//!
//! Clusters are identified by `status.logicalCluster`, their unique name on the server. A cluster has an entry only
//! while it has open traffic or its idle timer runs.

use super::readers::Readers;
use crate::cluster_index::ClusterIndex;
use api::Cluster;
use api::sleep::SleepPhase;
use async_trait::async_trait;
use controller_runtime::{Hibernation, ObjectKey, Queue, Store};
use parking_lot::{Mutex, MutexGuard};
use runtime::Shrink;
use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(20);
const HOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Receives reports of the traffic that keeps clusters awake. Clones share their state.
#[derive(Clone, Default)]
pub struct Traffic(Arc<Shared>);

#[derive(Default)]
struct Shared {
    usage: Mutex<HashMap<Box<str>, Usage>>,
    readers: Readers,
    controller: OnceLock<ControllerHandle>,
    hook: OnceLock<Box<dyn SleepHook>>,
}

/// Reads from the Pods of a cluster while they still run.
#[async_trait]
pub trait SleepHook: Send + Sync + 'static {
    /// Runs before the status of `cluster` says that it is asleep. It is cancelled after a few seconds.
    async fn before_sleep(&self, cluster: &Cluster);
}

/// The parts of the sleep controller that find and enqueue a `Cluster`.
pub(super) struct ControllerHandle {
    pub(super) index: ClusterIndex,
    pub(super) clusters: Store<Cluster>,
    pub(super) queue: Queue<ObjectKey>,
    pub(super) hibernation: Hibernation,
}

struct Usage {
    open_count: usize,
    last_closed_at: Instant,
}

/// Keeps a cluster awake until it is dropped.
#[derive(Debug)]
pub struct TrafficGuard {
    traffic: Traffic,
    logical_cluster: Box<str>,
}

impl std::fmt::Debug for Traffic {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Traffic").finish_non_exhaustive()
    }
}

impl Traffic {
    /// Records the start of a request or stream, and wakes the cluster if it is asleep.
    ///
    /// Call this before reading the cluster's sleep phase. If the cluster is awake then, its Pods keep running.
    pub fn begin(&self, logical_cluster: &str) -> TrafficGuard {
        let mut is_first = false;
        let new_usage = || {
            is_first = true;
            Usage { open_count: 0, last_closed_at: Instant::now() }
        };
        self.usage().entry(logical_cluster.into()).or_insert_with(new_usage).open_count += 1;
        if is_first
            && self.may_sleep(logical_cluster)
            && let Some(controller) = self.0.controller.get()
            && let Some(key) = controller.index.get(logical_cluster)
        {
            controller.queue.add(key);
        }
        TrafficGuard { traffic: self.clone(), logical_cluster: logical_cluster.into() }
    }

    /// Records that a client reads the output of a Pod from `node`, until the result is dropped. This postpones the
    /// node's release and an idle cluster's sleep, but wakes no cluster.
    pub fn begin_read(&self, logical_cluster: &str, node: &str) -> Box<dyn Send + Sync> {
        Box::new(self.0.readers.begin(logical_cluster, node))
    }

    pub(crate) fn nodes_with_readers(&self, logical_cluster: &str) -> BTreeSet<String> {
        self.0.readers.nodes(logical_cluster)
    }

    /// Like [`Self::begin`], and waits up to `timeout` while the cluster's Pods are frozen and its wake has not failed.
    pub async fn resume(&self, logical_cluster: &str, timeout: Duration) -> TrafficGuard {
        self.wait_for_wake(logical_cluster, timeout, Cluster::has_frozen_pods).await
    }

    /// Like [`Self::resume`], for a write that needs Pods which the sleep has stopped. Returns `None` at once if there are
    /// no such Pods, or if `spec.sleep.wakeOnWrites` is false.
    pub async fn wake_for_write(&self, logical_cluster: &str, timeout: Duration) -> Option<TrafficGuard> {
        let cluster = self.cluster(logical_cluster)?;
        let has_stopped_pods = is_wake_pending(&cluster) && cluster.suspension_step().is_none();
        if !has_stopped_pods || cluster.spec.sleep.wake_on_writes == Some(false) {
            return None;
        }
        Some(self.wait_for_wake(logical_cluster, timeout, |_| true).await)
    }

    /// Begins traffic, and waits up to `timeout` while the wake is pending and `must_wait` holds.
    async fn wait_for_wake(
        &self,
        logical_cluster: &str,
        timeout: Duration,
        must_wait: fn(&Cluster) -> bool,
    ) -> TrafficGuard {
        let guard = self.begin(logical_cluster);
        let started_at = Instant::now();
        // The sleep controller does not see a hibernated cluster.
        if let Some(controller) = self.0.controller.get()
            && let Err(error) = controller.hibernation.wake(logical_cluster).await
        {
            tracing::warn!(cluster = logical_cluster, %error, "cannot load a sleeping cluster");
        }
        while self.cluster(logical_cluster).is_some_and(|cluster| is_wake_pending(&cluster) && must_wait(&cluster))
            && started_at.elapsed() < timeout
        {
            tokio::time::sleep(RESUME_POLL_INTERVAL).await;
        }
        guard
    }

    /// Returns the cached `Cluster` object, or `None` if it does not exist or the controllers have not started.
    pub fn cluster(&self, logical_cluster: &str) -> Option<Arc<Cluster>> {
        let controller = self.0.controller.get()?;
        let cluster = controller.clusters.get(&controller.index.get(logical_cluster)?)?;
        (cluster.status.logical_cluster.as_deref() == Some(logical_cluster)).then_some(cluster)
    }

    /// Sets the hook. Only the first call has an effect.
    pub fn set_sleep_hook(&self, hook: Box<dyn SleepHook>) {
        self.0.hook.get_or_init(|| hook);
    }

    pub(super) async fn run_sleep_hook(&self, cluster: &Cluster) {
        if let Some(hook) = self.0.hook.get() {
            let _ = tokio::time::timeout(HOOK_TIMEOUT, hook.before_sleep(cluster)).await;
        }
    }

    pub(super) fn attach(&self, controller: ControllerHandle) {
        self.0.controller.get_or_init(|| controller);
    }

    /// Returns the time since the last traffic, which is zero while any is open. If that time has reached `max_age`,
    /// removes the entry and returns `None`, so that the next traffic enqueues the cluster again.
    pub(super) fn idle_time(&self, logical_cluster: &str, max_age: Duration) -> Option<Duration> {
        let mut all_usage = self.usage();
        let usage = all_usage.get(logical_cluster)?;
        if usage.open_count > 0 {
            return Some(Duration::ZERO);
        }
        let idle_time = Some(usage.last_closed_at.elapsed()).filter(|idle_time| *idle_time < max_age);
        if idle_time.is_none() {
            all_usage.remove(logical_cluster);
            all_usage.shrink_if_sparse();
        }
        idle_time
    }

    pub(super) fn is_open(&self, logical_cluster: &str) -> bool {
        self.usage().get(logical_cluster).is_some_and(|usage| usage.open_count > 0)
    }

    /// Removes the cluster's entry, unless it has open traffic.
    pub(super) fn forget(&self, logical_cluster: &str) {
        self.idle_time(logical_cluster, Duration::ZERO);
    }

    fn may_sleep(&self, logical_cluster: &str) -> bool {
        self.cluster(logical_cluster).is_some_and(|cluster| super::uses_sleep(&cluster))
    }

    fn usage(&self) -> MutexGuard<'_, HashMap<Box<str>, Usage>> {
        self.0.usage.lock()
    }
}

impl Drop for TrafficGuard {
    fn drop(&mut self) {
        if let Some(usage) = self.traffic.usage().get_mut(&self.logical_cluster) {
            usage.open_count -= 1;
            usage.last_closed_at = Instant::now();
        }
        if !self.traffic.may_sleep(&self.logical_cluster) {
            self.traffic.forget(&self.logical_cluster);
        }
    }
}

/// Whether the cluster is asleep or waking, and traffic can end that.
fn is_wake_pending(cluster: &Cluster) -> bool {
    let can_wake = cluster.metadata.deletion_timestamp.is_none() && !super::is_stopped(cluster);
    can_wake && matches!(cluster.sleep_phase(), Some(SleepPhase::Asleep | SleepPhase::Waking))
}
