//! Shared informers: one list and watch per kind over every logical cluster.
//!
//! A logical cluster is one of the many isolated Kubernetes clusters that a single API server hosts. The cluster name
//! `*` addresses all of them.

mod objects;
mod reflector;
mod sizes;
mod store;

#[cfg(all(debug_assertions, not(test)))]
pub(crate) use objects::Object;
pub(crate) use reflector::Reflector;
pub use store::{Change, Indexer, OWNER_INDEX, Store};

use crate::client::decode;
use crate::{ApiKind, ApiResource, Client, Hibernation, HibernationStore};
use parking_lot::Mutex;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;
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
    synced: watch::Receiver<bool>,
    hibernation: Hibernation,
}

impl<K> Clone for Informer<K> {
    fn clone(&self) -> Self {
        Self { store: self.store.clone(), synced: self.synced.clone(), hibernation: self.hibernation.clone() }
    }
}

impl<K: ApiResource> Informer<K> {
    /// The cached objects.
    #[must_use]
    pub fn store(&self) -> &Store<K> {
        &self.store
    }

    /// Reports which clusters the cache holds.
    #[must_use]
    pub fn hibernation(&self) -> &Hibernation {
        &self.hibernation
    }

    /// Whether the initial list has completed.
    #[must_use]
    pub fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    /// Waits, without a timeout, until the initial list has completed.
    pub async fn synced(&self) {
        wait_until_set(self.synced.clone()).await;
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
}

#[derive(Default)]
struct Registry {
    informers: HashMap<TypeId, Box<dyn Any + Send>>,
    unstarted: Vec<Reflector>,
    is_started: bool,
}

impl std::fmt::Debug for Informers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Informers").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Informers {
    /// Creates an empty factory. `client` may be for any logical cluster.
    #[must_use]
    pub fn new(client: &Client, options: InformerOptions) -> Self {
        Self {
            client: client.cluster("*"),
            options,
            hibernation: Hibernation::default(),
            registry: Mutex::default(),
            filter: None,
        }
    }

    /// Creates an empty factory whose informers watch only the logical cluster of `client`. Unlike those of
    /// [`new`](Self::new), they can watch custom resources. They do not support hibernation.
    #[must_use]
    pub fn for_cluster(client: &Client, options: InformerOptions) -> Self {
        Self { client: client.clone(), ..Self::new(client, options) }
    }

    /// Makes the informers omit the clusters that `store` marks as hibernated. Call this before [`of`](Self::of).
    #[must_use]
    pub fn with_hibernation(mut self, store: Arc<dyn HibernationStore>) -> Self {
        self.hibernation = Hibernation::new(store);
        self
    }

    /// Hibernates and wakes clusters, and reports which of them the caches hold.
    #[must_use]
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
    #[must_use]
    pub fn with_filter(self, filter: impl Fn(&str, &dyn Any) -> bool + Send + Sync + 'static) -> Self {
        Self { filter: Some(Arc::new(filter)), ..self }
    }

    /// The informer of a kind. It is started by the next [`start`](Self::start).
    pub fn of<K: ApiResource>(&self) -> Informer<K> {
        let mut registry = self.registry.lock();
        if let Some(existing) =
            registry.informers.get(&TypeId::of::<K>()).and_then(|existing| existing.downcast_ref::<Informer<K>>())
        {
            return existing.clone();
        }
        let (sender, synced) = watch::channel(false);
        let informer = Informer { store: Store::new(), synced, hibernation: self.hibernation.clone() };
        registry.informers.insert(TypeId::of::<K>(), Box::new(informer.clone()));
        registry.unstarted.push(Reflector {
            client: self.client.clone(),
            options: self.options,
            kind: ApiKind::of::<K>(),
            decode: |raw_json| Ok(Arc::new(decode::<K>(raw_json)?)),
            objects: informer.store.objects().clone(),
            synced: sender,
            hibernation: self.hibernation.clone(),
            update_lock: tokio::sync::RwLock::default(),
            filter: self.filter.clone(),
        });
        informer
    }

    /// Starts the informers that were created since the last call.
    pub fn start(&self, tasks: &mut TaskSet) {
        let unstarted = std::mem::take(&mut self.registry.lock().unstarted);
        for reflector in unstarted {
            let (reflector, shutdown) = (Arc::new(reflector), tasks.shutdown().clone());
            self.hibernation.add_reflector(&reflector);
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
