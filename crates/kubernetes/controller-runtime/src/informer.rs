//! Shared informers: one list and watch per kind over every logical cluster.
//!
//! A logical cluster is one of the many isolated Kubernetes clusters that a single API server hosts. The cluster name
//! `*` addresses all of them.

mod groups;
mod index;
mod objects;
mod reflector;
mod sizes;
mod sparse;
mod store;

pub use groups::Groups;
pub(crate) use objects::{Object, Objects};
pub(crate) use reflector::Reflector;
pub use store::{Change, Indexer, Store};

use crate::client::decode;
use crate::partition::Gate;
use crate::{ApiKind, ApiResource, Client, Hibernation, HibernationStore, Partition};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, try_join};
use parking_lot::Mutex;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use serde_json::value::RawValue;
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// Limits of an informer.
#[derive(Clone, Copy, Debug)]
pub struct InformerOptions {
    /// Duration of one watch request. The next one resumes from the last resource version.
    pub watch_timeout: Duration,
    /// The client aborts a watch that exceeds its timeout by this much.
    pub watch_grace: Duration,
    /// Maximum size of a watch event.
    pub max_event_bytes: usize,
    /// Backoff after a failed list or watch.
    pub backoff: BackoffOptions,
}

impl Default for InformerOptions {
    fn default() -> Self {
        Self {
            watch_timeout: Duration::from_secs(480),
            watch_grace: Duration::from_secs(30),
            max_event_bytes: 8 << 20,
            backoff: BackoffOptions { max: Duration::from_secs(10), ..BackoffOptions::default() },
        }
    }
}

/// A cache of one kind, updated by a watch. Clones share the cache.
#[derive(Debug)]
pub struct Informer<K> {
    store: Store<K>,
    pub(crate) status: InformerStatus,
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), status: self.status.clone() }
    }
}

/// The part of an informer that does not depend on its kind.
#[derive(Clone, Debug)]
pub(crate) struct InformerStatus {
    synced: watch::Receiver<bool>,
    pub(crate) hibernation: Hibernation,
    pub(crate) gate: Gate,
}

impl InformerStatus {
    /// Waits until the initial list has completed.
    pub(crate) fn synced(&self) -> BoxFuture<'static, ()> {
        Box::pin(wait_until_set(self.synced.clone()))
    }
}

impl<K: ApiResource> Informer<K> {
    /// The cached objects.
    pub fn store(&self) -> &Store<K> {
        &self.store
    }

    /// Reports which clusters the cache holds.
    pub fn hibernation(&self) -> &Hibernation {
        &self.status.hibernation
    }

    /// Whether the initial list has completed.
    pub fn has_synced(&self) -> bool {
        *self.status.synced.borrow()
    }

    /// Waits, without a timeout, until the initial list has completed.
    pub async fn synced(&self) {
        self.status.synced().await;
    }
}

/// Never returns if the sender is dropped before it sets the flag.
async fn wait_until_set(mut flag: watch::Receiver<bool>) {
    if flag.wait_for(|flag| *flag).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Decides from its logical cluster and its content whether an object is cached.
type Filter = Arc<dyn Fn(&str, &dyn Any) -> bool + Send + Sync>;

/// A shared informer factory, which creates one informer per kind on demand.
pub struct Informers {
    client: Client,
    options: InformerOptions,
    hibernation: Hibernation,
    registry: Mutex<Registry>,
    filter: Option<Filter>,
    gate: Gate,
}

#[derive(Default)]
struct Registry {
    informers: HashMap<TypeId, (Arc<Objects>, InformerStatus)>,
    unstarted: Vec<Reflector>,
    started: Vec<Weak<Reflector>>,
    is_started: bool,
}

impl std::fmt::Debug for Informers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Informers").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Informers {
    /// Creates an empty factory. `client` may be for any logical cluster.
    pub fn new(client: &Client, options: InformerOptions) -> Self {
        Self {
            client: client.cluster("*"),
            options,
            hibernation: Hibernation::default(),
            registry: Mutex::default(),
            filter: None,
            gate: Gate::default(),
        }
    }

    /// Creates an empty factory whose informers watch only the logical cluster of `client`. Unlike those of
    /// [`new`](Self::new), they can watch custom resources. They do not support hibernation.
    pub fn for_cluster(client: &Client, options: InformerOptions) -> Self {
        Self { client: client.clone(), ..Self::new(client, options) }
    }

    /// Makes the informers omit the clusters that `store` marks as hibernated. Call this before [`of`](Self::of).
    pub fn with_hibernation(mut self, store: Arc<dyn HibernationStore>) -> Self {
        self.hibernation = Hibernation::new(store, self.gate.clone());
        self
    }

    /// Hibernates and wakes clusters, and reports which of them the caches hold.
    pub fn hibernation(&self) -> &Hibernation {
        &self.hibernation
    }

    /// Makes all controllers of these informers retry the keys of a logical cluster now, and forget their failures. It
    /// has no effect without [`with_hibernation`](Self::with_hibernation), which registers the controllers.
    pub fn reset_backoffs(&self, cluster: &str) {
        self.hibernation.reset_backoffs(cluster);
    }

    /// Makes the informers ignore an object unless `filter` accepts its logical cluster and the object itself. The
    /// result for an object must not change during its life.
    pub fn with_filter(self, filter: impl Fn(&str, &dyn Any) -> bool + Send + Sync + 'static) -> Self {
        Self { filter: Some(Arc::new(filter)), ..self }
    }

    /// Limits the informers and their controllers to a partition, which can [grow](Self::grow) and
    /// [shrink](Self::shrink) while they run. Only the first call has an effect, and it must precede
    /// [`start`](Self::start).
    pub fn with_partition(self, partition: Arc<dyn Partition>) -> Self {
        self.gate.enable(partition);
        self
    }

    /// Changes the partition to one that contains the current one. The informers list again, and report the new objects
    /// as added. The keys of the new clusters wait until the result of `prepare` is available and all informers have
    /// listed. Calls of this method and of [`shrink`](Self::shrink) must not overlap.
    ///
    /// # Errors
    /// If `prepare` fails. The new keys then keep waiting, as they do if the call is cancelled.
    pub async fn grow<E>(
        &self,
        partition: Arc<dyn Partition>,
        prepare: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        self.gate.begin_change(partition);
        try_join(self.list_again().map(Ok), prepare).await?;
        self.gate.finish_change();
        Ok(())
    }

    async fn list_again(&self) {
        let is_started = self.registry.lock().is_started;
        if is_started {
            // A list loads each cluster that this process does not know to be hibernated.
            self.hibernation.list_markers_again().await;
        }
        let lists: Vec<_> = self.reflectors().iter().map(|reflector| reflector.list_again()).collect();
        for list in lists {
            list.await;
        }
    }

    /// Changes the partition to a part of the current one. Reconciles of the other clusters are cancelled after `grace`,
    /// and none is running when this returns. Their objects are reported as deleted, and their keys are dropped.
    pub async fn shrink(&self, partition: Arc<dyn Partition>, grace: Duration) {
        self.gate.begin_change(partition);
        self.gate.stop_excluded(grace).await;
        for reflector in self.reflectors() {
            reflector.evict_outside_partition().await;
        }
        self.hibernation.forget_outside_partition();
        self.gate.finish_change();
    }

    fn reflectors(&self) -> Vec<Arc<Reflector>> {
        self.registry.lock().started.iter().filter_map(Weak::upgrade).collect()
    }

    /// The informer of a kind. It is started by the next [`start`](Self::start).
    pub fn of<K: ApiResource>(&self) -> Informer<K> {
        let decode = |raw_json: &RawValue| Ok(Arc::new(decode::<K>(raw_json)?) as Object);
        let (objects, status) = self.find_or_create(TypeId::of::<K>(), ApiKind::of::<K>, decode);
        Informer { store: Store::from_objects(objects), status }
    }

    /// The part of [`of`](Self::of) that is compiled once for all kinds.
    fn find_or_create(
        &self,
        type_id: TypeId,
        kind: fn() -> ApiKind,
        decode: fn(&RawValue) -> Result<Object, serde_json::Error>,
    ) -> (Arc<Objects>, InformerStatus) {
        let mut registry = self.registry.lock();
        if let Some(existing) = registry.informers.get(&type_id) {
            return existing.clone();
        }
        let (sender, synced) = watch::channel(false);
        let objects = store::new_objects();
        let status = InformerStatus { synced, hibernation: self.hibernation.clone(), gate: self.gate.clone() };
        registry.informers.insert(type_id, (objects.clone(), status.clone()));
        registry.unstarted.push(Reflector {
            client: self.client.clone(),
            options: self.options,
            kind: kind(),
            decode,
            objects: objects.clone(),
            synced: sender,
            hibernation: self.hibernation.clone(),
            update_lock: tokio::sync::RwLock::default(),
            filter: self.filter.clone(),
            gate: self.gate.clone(),
            requested_lists: watch::Sender::new(0),
            finished_lists: watch::Sender::new(0),
            partition_shrunk: tokio::sync::Notify::new(),
        });
        (objects, status)
    }

    /// Returns a future that waits, without a timeout, for the initial lists of the informers that exist now.
    pub fn synced(&self) -> BoxFuture<'static, ()> {
        let waits: Vec<_> = self.registry.lock().informers.values().map(|(_, status)| status.synced()).collect();
        Box::pin(async move {
            for wait in waits {
                wait.await;
            }
        })
    }

    /// Starts the informers that were created since the last call.
    pub fn start(&self, tasks: &mut TaskSet) {
        let unstarted = std::mem::take(&mut self.registry.lock().unstarted);
        for reflector in unstarted {
            let (reflector, shutdown) = (Arc::new(reflector), tasks.shutdown().clone());
            self.hibernation.add_reflector(&reflector);
            self.registry.lock().started.push(Arc::downgrade(&reflector));
            let name = format!("informer {}", reflector.kind.qualified());
            tasks.spawn(name, TaskPolicy::Restart(self.options.backoff), move || {
                let (reflector, shutdown) = (reflector.clone(), shutdown.clone());
                async move {
                    shutdown.unless_triggered(reflector.run()).await;
                    reflector.objects.remove_handlers();
                    Ok(())
                }
            });
        }
        if !std::mem::replace(&mut self.registry.lock().is_started, true) {
            self.hibernation.start(self.options.backoff, tasks);
        }
    }
}

#[cfg(test)]
mod tests;
