//! Hibernation: evicts idle logical clusters from all informers, and loads them again when they have work.
//!
//! A hibernated cluster has a *marker* in the store, which every write to the cluster deletes. Each process follows the
//! markers with a watch, so it does not matter which process commits the write. A process ignores the markers of the
//! clusters outside its [`Partition`](crate::Partition).
//!
//! ```text
//! active --marker written--> hibernated --marker deleted--> loading --all informers loaded--> active
//! ```
//!
//! Eviction calls no change handlers, so controllers do not mistake it for deletion. A controller *parks* the keys of a
//! cluster that is not active, and enqueues them again after the load. The load reports every object as added, as the
//! initial list does after a restart.

mod state;
mod store;
mod sweep;
mod tasks;

pub use store::{ClusterSpan, HibernationStore, ListScope, Marker, MarkerChange, MarkerSnapshot};
pub(crate) use sweep::PendingWork;

use crate::informer::Reflector;
use crate::partition::Gate;
use crate::{BoxError, Queue, QueueOptions};
use jiff::Timestamp;
use parking_lot::{Mutex, MutexGuard};
use state::{Phase, State};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// How long [`Hibernation::wake`] waits for the informers.
const WAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// Tracks which logical clusters are in the caches of one set of informers. Clones share the state.
///
/// In the default value, hibernation is off and every cluster is loaded.
#[derive(Clone, Default)]
pub struct Hibernation(Option<Arc<Shared>>);

/// The operations that hibernation needs from a controller.
pub(crate) trait ControllerHandle: Send + Sync {
    /// Adds the controller's queued and running keys to the entries of their clusters.
    fn report_work(&self, clusters: &mut HashMap<Arc<str>, PendingWork>);

    /// Parks the delayed keys of hibernated clusters, so that they do not count toward the queue's limit.
    fn park_delayed_keys(&self);

    /// Enqueues the parked keys of a cluster that has been loaded.
    fn unpark(&self, cluster: &str);

    /// Makes the delayed keys of a cluster ready, and forgets their failures.
    fn reset_backoffs(&self, cluster: &str);
}

type Subscriber = Box<dyn Fn(&Arc<str>) + Send + Sync>;

struct Shared {
    store: Arc<dyn HibernationStore>,
    gate: Gate,
    state: Mutex<State>,
    /// Set once `state` contains the markers.
    initialized: watch::Sender<bool>,
    /// The markers at startup, which all initial lists share. Dropped once the informers have synced.
    initial_snapshot: Mutex<Option<Arc<MarkerSnapshot>>>,
    /// The number of calls of [`Hibernation::list_markers_again`].
    requested_lists: watch::Sender<u64>,
    /// The value of `requested_lists` at the start of the last list of markers that succeeded.
    finished_lists: watch::Sender<u64>,
    /// The clusters to evict or load. The queue serializes these operations per cluster.
    transitions: Queue<Arc<str>>,
    loaded: Notify,
    timers_changed: Notify,
    /// These are weak references, because reflectors and controllers hold a `Hibernation`.
    reflectors: Mutex<Vec<Weak<Reflector>>>,
    controllers: Mutex<Vec<Weak<dyn ControllerHandle>>>,
    subscribers: Mutex<Vec<Subscriber>>,
}

impl std::fmt::Debug for Hibernation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hibernation").field("enabled", &self.0.is_some()).finish()
    }
}

impl Hibernation {
    pub(crate) fn new(store: Arc<dyn HibernationStore>, gate: Gate) -> Self {
        Self(Some(Arc::new(Shared {
            store,
            gate,
            state: Mutex::default(),
            initialized: watch::Sender::new(false),
            initial_snapshot: Mutex::default(),
            requested_lists: watch::Sender::new(0),
            finished_lists: watch::Sender::new(0),
            // The number of clusters bounds this queue. A dropped key would leave its cluster loading forever.
            transitions: Queue::new(QueueOptions { max_keys: usize::MAX, ..QueueOptions::default() }),
            loaded: Notify::new(),
            timers_changed: Notify::new(),
            reflectors: Mutex::default(),
            controllers: Mutex::default(),
            subscribers: Mutex::default(),
        })))
    }

    /// Whether the informers hold all objects of the cluster, provided that they have synced and that it is in their
    /// partition.
    pub fn is_loaded(&self, cluster: &str) -> bool {
        self.phase(cluster) == Phase::Active
    }

    /// Whether the cluster is hibernated. A cluster that is being loaded is neither hibernated nor loaded.
    pub fn is_hibernated(&self, cluster: &str) -> bool {
        matches!(self.phase(cluster), Phase::Hibernated { .. })
    }

    /// The time at which a hibernated cluster wakes for its next timer, if it has one.
    pub fn wake_time(&self, cluster: &str) -> Option<Timestamp> {
        match self.phase(cluster) {
            Phase::Hibernated { wake_at } => wake_at,
            Phase::Active | Phase::Loading => None,
        }
    }

    /// Calls `subscriber` after a cluster has been evicted or loaded. It must not block.
    pub fn subscribe(&self, subscriber: impl Fn(&Arc<str>) + Send + Sync + 'static) {
        if let Some(shared) = &self.0 {
            shared.subscribers.lock().push(Box::new(subscriber));
        }
    }

    /// Restarts the cluster's idle period. If the cluster is hibernated, wakes it and waits until it is loaded. Code
    /// that reads the caches outside a reconcile calls this first.
    ///
    /// # Errors
    /// If the store fails, or the cluster is not loaded within 30 seconds.
    pub async fn wake(&self, cluster: &str) -> Result<(), BoxError> {
        let Some(shared) = &self.0 else { return Ok(()) };
        let (deadline, mut is_requested) = (Instant::now() + WAKE_TIMEOUT, false);
        loop {
            let loaded = shared.loaded.notified();
            let phase = shared.state().record_use(cluster, Instant::now());
            match phase {
                Phase::Active => return Ok(()),
                Phase::Hibernated { .. } if !is_requested => {
                    shared.store.wake(cluster).await?;
                    is_requested = true;
                }
                Phase::Hibernated { .. } | Phase::Loading => {}
            }
            if tokio::time::timeout_at(deadline, loaded).await.is_err() {
                return Err(format!("cluster {cluster} did not leave hibernation within {WAKE_TIMEOUT:?}").into());
            }
        }
    }

    fn phase(&self, cluster: &str) -> Phase {
        self.0.as_ref().map_or(Phase::Active, |shared| shared.state().phase(cluster))
    }

    pub(crate) fn store(&self) -> Option<&dyn HibernationStore> {
        self.0.as_ref().map(|shared| &*shared.store)
    }

    /// Restarts the idle period of a cluster in which an object has changed.
    pub(crate) fn record_change(&self, cluster: &Arc<str>) {
        if let Some(shared) = &self.0 {
            shared.state().record_change(cluster, Instant::now());
        }
    }

    /// Starts the idle period of a cluster in which an informer has listed an object, unless it has started.
    pub(crate) fn track(&self, cluster: &Arc<str>) {
        if let Some(shared) = &self.0 {
            shared.state().track(cluster, Instant::now());
        }
    }

    /// Returns whether a reconcile may read the cluster. If so, cancels an eviction that is about to happen.
    pub(crate) fn begin_reconcile(&self, cluster: &str) -> bool {
        self.0.as_ref().is_none_or(|shared| shared.state().cancel_eviction(cluster) == Phase::Active)
    }

    pub(crate) fn add_reflector(&self, reflector: &Arc<Reflector>) {
        if let Some(shared) = &self.0 {
            shared.reflectors.lock().push(Arc::downgrade(reflector));
        }
    }

    pub(crate) fn add_controller(&self, controller: Weak<dyn ControllerHandle>) {
        if let Some(shared) = &self.0 {
            shared.controllers.lock().push(controller);
        }
    }

    pub(crate) fn reset_backoffs(&self, cluster: &str) {
        for controller in self.0.iter().flat_map(|shared| shared.controllers()) {
            controller.reset_backoffs(cluster);
        }
    }

    /// Reads the markers of the clusters that are joining the partition. It never completes after shutdown.
    pub(crate) async fn list_markers_again(&self) {
        let Some(shared) = &self.0 else { return };
        shared.requested_lists.send_modify(|requests| *requests += 1);
        let request = *shared.requested_lists.borrow();
        // This cannot fail, because `shared` owns the sender.
        let _ = shared.finished_lists.subscribe().wait_for(|finished| *finished >= request).await;
    }

    /// Forgets the hibernated clusters that have left the partition. The controllers then drop their parked keys.
    pub(crate) fn forget_outside_partition(&self) {
        let Some(shared) = &self.0 else { return };
        let forgotten = shared.state().forget_hibernated(&|cluster| !shared.gate.may_cache(cluster));
        for controller in shared.controllers() {
            forgotten.iter().for_each(|cluster| controller.unpark(cluster));
        }
        shared.loaded.notify_waiters();
    }

    /// Waits until the markers have been read. Returns them as of startup, unless all informers have synced since.
    pub(crate) async fn initial_snapshot(&self) -> Option<Arc<MarkerSnapshot>> {
        let shared = self.0.as_ref()?;
        // This cannot fail, because `shared` owns the sender.
        let _ = shared.initialized.subscribe().wait_for(|initialized| *initialized).await;
        shared.initial_snapshot.lock().clone()
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn reflectors(&self) -> Vec<Arc<Reflector>> {
        self.reflectors.lock().iter().filter_map(Weak::upgrade).collect()
    }

    fn controllers(&self) -> Vec<Arc<dyn ControllerHandle>> {
        self.controllers.lock().iter().filter_map(Weak::upgrade).collect()
    }
}
