//! `Store`: what is known of one kind in every logical cluster, with indexes.
//!
//! Besides the watch, a controller's own writes go in ([`Store::observe`], [`Store::doom`]), so that
//! its next decision sees them although the watch has not told of them yet.

use super::objects::{AnyObject, Object, Objects};
use crate::{ApiResource, ObjectKey};
use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;

/// The index of every store by the uids of an object's owners.
pub const OWNER_INDEX: &str = "owner";

/// How one object changed. At least one side is there.
#[derive(Clone, Debug)]
pub struct Change<K> {
    /// Which object.
    pub key: ObjectKey,
    /// What was known before; `None` when it is new.
    pub before: Option<Arc<K>>,
    /// What is known now; `None` when it is gone.
    pub after: Option<Arc<K>>,
}

impl<K> Change<K> {
    /// The object as last known.
    ///
    /// # Panics
    /// Never: a change has at least one side.
    #[must_use]
    pub fn object(&self) -> &Arc<K> {
        self.after.as_ref().or(self.before.as_ref()).expect("a change has a side")
    }
}

/// The values under which an index finds an object.
pub type Indexer<K> = fn(&K) -> Vec<String>;

/// What is known of one kind. Clones share it.
pub struct Store<K> {
    objects: Arc<Objects>,
    kind: PhantomData<fn() -> K>,
}

impl<K> Clone for Store<K> {
    fn clone(&self) -> Self {
        Self { objects: self.objects.clone(), kind: PhantomData }
    }
}

impl<K: ApiResource> Default for Store<K> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K> std::fmt::Debug for Store<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// The object as what it is.
fn typed<K: ApiResource>(object: Object) -> Arc<K> {
    let object: Arc<dyn Any + Send + Sync> = object;
    object.downcast().expect("a store holds objects of its own kind")
}

fn pair<K: ApiResource>((key, object): (ObjectKey, Object)) -> (ObjectKey, Arc<K>) {
    (key, typed(object))
}

impl<K: ApiResource> Store<K> {
    /// A store that knows nothing.
    #[must_use]
    pub fn new() -> Self {
        let objects = Objects::default();
        objects.add_index(
            OWNER_INDEX,
            Box::new(|object| object.meta().owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()),
        );
        Self { objects: Arc::new(objects), kind: PhantomData }
    }

    /// What it stands on, for the loop that keeps it current.
    pub(super) fn objects(&self) -> &Arc<Objects> {
        &self.objects
    }

    /// Adds an index, unless there is one of that name.
    pub fn add_index(&self, name: &'static str, indexer: Indexer<K>) {
        let indexer =
            move |object: &dyn AnyObject| (object as &dyn Any).downcast_ref().map(indexer).unwrap_or_default();
        self.objects.add_index(name, Box::new(indexer));
    }

    /// Has every object cut down before it is kept, for whoever uses this store. To be set before the
    /// informer is started; objects kept before stay whole.
    pub fn trim(&self, trim: fn(&mut K)) {
        self.objects.trim(Box::new(move |object| {
            if let Some(object) = (object as &mut dyn Any).downcast_mut() {
                trim(object);
            }
        }));
    }

    /// Calls `handler` for every object known now, as new, and for every later change. It must be
    /// quick and must not write to this store.
    pub fn on_change(&self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.objects.on_change(Box::new(move |key, before, after| {
            handler(&Change { key: key.clone(), before: before.cloned().map(typed), after: after.cloned().map(typed) });
        }));
    }

    /// One object.
    #[must_use]
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.objects.get(key).map(typed)
    }

    /// Every object of a namespace.
    #[must_use]
    pub fn in_namespace(&self, cluster: &str, namespace: &str) -> Vec<Arc<K>> {
        self.from(ObjectKey::new(cluster, namespace, ""), &|key| {
            &*key.cluster == cluster && &*key.namespace == namespace
        })
    }

    /// Every object of a logical cluster.
    #[must_use]
    pub fn in_cluster(&self, cluster: &str) -> Vec<Arc<K>> {
        self.from(ObjectKey::new(cluster, "", ""), &|key| &*key.cluster == cluster)
    }

    fn from(&self, first: ObjectKey, within: &dyn Fn(&ObjectKey) -> bool) -> Vec<Arc<K>> {
        self.objects.from(first, within).into_iter().map(typed).collect()
    }

    /// Every object of every cluster.
    #[must_use]
    pub fn all(&self) -> Vec<(ObjectKey, Arc<K>)> {
        self.after(None, usize::MAX)
    }

    /// At most `limit` objects after `key`, in the order of keys.
    #[must_use]
    pub fn after(&self, key: Option<&ObjectKey>, limit: usize) -> Vec<(ObjectKey, Arc<K>)> {
        self.objects.after(key, limit).into_iter().map(pair).collect()
    }

    /// The objects of a cluster that an index finds under `value`; none for an unknown index.
    #[must_use]
    pub fn indexed(&self, index: &'static str, cluster: &Arc<str>, value: &str) -> Vec<(ObjectKey, Arc<K>)> {
        self.objects.indexed(index, cluster, value).into_iter().map(pair).collect()
    }

    /// The objects of a cluster that name an owner with that uid.
    #[must_use]
    pub fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, Arc<K>)> {
        self.indexed(OWNER_INDEX, cluster, uid)
    }

    /// How many objects are known.
    #[must_use]
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether no object is known.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Takes note of an object as the API server answered a write. Ignored when the watch has
    /// already told of that version.
    pub fn observe(&self, cluster: &Arc<str>, object: &K) {
        self.objects.observe(cluster, object);
    }

    /// Takes note that the deletion of an object was accepted: until the watch tells of it, the
    /// object counts as being deleted.
    pub fn doom(&self, key: &ObjectKey, uid: &str) {
        self.objects.doom(key, uid);
    }

    /// What a watch told: an object is there.
    pub fn apply(&self, cluster: &Arc<str>, object: K) {
        self.objects.apply(cluster, Arc::new(object));
    }

    /// What a watch told: an object is gone. A successor of the same name stays.
    pub fn remove(&self, cluster: &Arc<str>, object: &K) {
        self.objects.remove(cluster, object);
    }
}
