//! Divides the logical clusters among several processes, and lets a process's share change while its controllers run.
//!
//! The informers cache only the objects of the process's [`Partition`]. Every reconcile passes the [`Gate`], so none
//! sees the caches while they hold only a part of its cluster.

#[cfg(test)]
mod tests;

use parking_lot::Mutex;
use runtime::Shutdown;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::Notify;

/// The logical clusters and objects that one process reconciles. The results of a value must never change.
pub trait Partition: Send + Sync + 'static {
    /// Whether this process reconciles the keys of a cluster.
    fn contains_cluster(&self, cluster: &str) -> bool;

    /// Whether this process caches an object. Unless its cluster is divided, this must equal
    /// [`contains_cluster`](Self::contains_cluster).
    fn contains_object(&self, cluster: &str, object: &dyn Any) -> bool;

    /// Whether different objects of a cluster can belong to different partitions. All partitions must agree on this.
    fn is_divided(&self, cluster: &str) -> bool;

    /// A bit mask of the store's shards that have the partition's clusters. The informers' watches then omit the other
    /// shards, but never `root`. With `None`, they receive all clusters.
    fn shard_mask(&self) -> Option<u64>;
}

/// Decides which keys may be reconciled. Clones share the state. It admits every key until it is enabled.
#[derive(Clone, Default)]
pub(crate) struct Gate(Arc<OnceLock<Shared>>);

struct Shared {
    state: Mutex<State>,
    reconcile_ended: Notify,
}

struct State {
    current: Arc<dyn Partition>,
    /// Set during a change.
    next: Option<Arc<dyn Partition>>,
    running: BTreeMap<u64, Running>,
    last_id: u64,
}

/// A reconcile that holds a [`Permit`].
struct Running {
    cluster: Arc<str>,
    handles_divided_clusters: bool,
    revoked: Shutdown,
}

/// The treatment of a key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission<P = ()> {
    Run(P),
    /// The caches of its cluster are changing.
    Wait,
    /// It belongs to another process.
    Drop,
}

/// Allows one reconcile, until it is dropped or revoked.
pub(crate) struct Permit<'a>(Option<(&'a Shared, u64, Shutdown)>);

impl Permit<'_> {
    pub(crate) async fn revoked(&self) {
        match &self.0 {
            Some((_, _, revoked)) => revoked.triggered().await,
            None => std::future::pending().await,
        }
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        if let Some((shared, id, _)) = &self.0 {
            shared.state.lock().running.remove(id);
            shared.reconcile_ended.notify_waiters();
        }
    }
}

impl State {
    fn decide(&self, cluster: &str, handles_divided_clusters: bool) -> Admission {
        if handles_divided_clusters && self.current.is_divided(cluster) {
            return if self.next.is_some() { Admission::Wait } else { Admission::Run(()) };
        }
        let is_contained = self.current.contains_cluster(cluster);
        let will_be_contained = self.next.as_ref().map_or(is_contained, |next| next.contains_cluster(cluster));
        match (is_contained, will_be_contained) {
            (true, true) => Admission::Run(()),
            (false, true) => Admission::Wait,
            (_, false) => Admission::Drop,
        }
    }

    /// The reconciles that could not begin now.
    fn excluded(&self) -> impl Iterator<Item = &Running> {
        let is_admitted =
            |running: &Running| self.decide(&running.cluster, running.handles_divided_clusters) == Admission::Run(());
        self.running.values().filter(move |running| !is_admitted(running))
    }
}

impl std::fmt::Debug for Gate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Gate").field("enabled", &self.0.get().is_some()).finish()
    }
}

impl Gate {
    pub(crate) fn enable(&self, current: Arc<dyn Partition>) {
        let state = State { current, next: None, running: BTreeMap::new(), last_id: 0 };
        self.0.get_or_init(|| Shared { state: Mutex::new(state), reconcile_ended: Notify::new() });
    }

    /// Whether the informers cache an object. During a change, the new partition decides.
    pub(crate) fn contains_object(&self, cluster: &str, object: &dyn Any) -> bool {
        let Some(shared) = self.0.get() else { return true };
        let state = shared.state.lock();
        state.next.as_ref().unwrap_or(&state.current).contains_object(cluster, object)
    }

    /// The shards that the informers watch. During a change, the new partition decides.
    pub(crate) fn shard_mask(&self) -> Option<u64> {
        let state = self.0.get()?.state.lock();
        state.next.as_ref().unwrap_or(&state.current).shard_mask()
    }

    /// Whether the cluster is in the partition, and is neither joining nor leaving it.
    pub(crate) fn is_settled(&self, cluster: &str) -> bool {
        self.0.get().is_none_or(|shared| shared.state.lock().decide(cluster, false) == Admission::Run(()))
    }

    /// Whether the informers may cache objects of a cluster. During a change, the new partition decides.
    pub(crate) fn may_cache(&self, cluster: &str) -> bool {
        let Some(shared) = self.0.get() else { return true };
        let state = shared.state.lock();
        let partition = state.next.as_ref().unwrap_or(&state.current);
        partition.contains_cluster(cluster) || partition.is_divided(cluster)
    }

    pub(crate) fn admit(&self, cluster: &Arc<str>, handles_divided_clusters: bool) -> Admission<Permit<'_>> {
        let Some(shared) = self.0.get() else { return Admission::Run(Permit(None)) };
        let mut state = shared.state.lock();
        match state.decide(cluster, handles_divided_clusters) {
            Admission::Run(()) => {
                state.last_id += 1;
                let (id, revoked) = (state.last_id, Shutdown::new());
                let running = Running { cluster: cluster.clone(), handles_divided_clusters, revoked: revoked.clone() };
                state.running.insert(id, running);
                Admission::Run(Permit(Some((shared, id, revoked))))
            }
            Admission::Wait => Admission::Wait,
            Admission::Drop => Admission::Drop,
        }
    }

    pub(crate) fn begin_change(&self, next: Arc<dyn Partition>) {
        if let Some(shared) = self.0.get() {
            shared.state.lock().next = Some(next);
        }
    }

    pub(crate) fn finish_change(&self) {
        let Some(shared) = self.0.get() else { return };
        let mut state = shared.state.lock();
        if let Some(next) = state.next.take() {
            state.current = next;
        }
    }

    /// Waits for the reconciles that the change excludes, and cancels them after `grace`.
    pub(crate) async fn stop_excluded(&self, grace: Duration) {
        let Some(shared) = self.0.get() else { return };
        if tokio::time::timeout(grace, shared.wait_for_excluded()).await.is_err() {
            shared.state.lock().excluded().for_each(|running| running.revoked.trigger());
            shared.wait_for_excluded().await;
        }
    }
}

impl Shared {
    async fn wait_for_excluded(&self) {
        loop {
            let ended = self.reconcile_ended.notified();
            if self.state.lock().excluded().next().is_none() {
                return;
            }
            ended.await;
        }
    }
}
