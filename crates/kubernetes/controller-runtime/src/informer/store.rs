//! An informer's indexed cache of one kind, across all logical clusters (the tenant clusters that share an API server).
//!
//! A controller also records its own writes here ([`Store::observe`], [`Store::assume_deleting`]), so that the next
//! reconcile sees them even if the watch lags.

use super::objects::{AnyObject, Object, Objects};
use super::sparse::Sparse;
use crate::key::{Key as _, WILDCARD};
use crate::{ApiResource, ObjectKey};
use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The number of objects and the time after which [`Store::select_keys`] gives up.
const MAX_SEARCHED_OBJECTS: usize = 1000;
const MAX_SEARCH_TIME: Duration = Duration::from_millis(2);
/// A search of fewer objects than this never gives up.
const MIN_SEARCHED_OBJECTS: usize = 4;
/// Limits the time for which [`Store::indexed_by_rarest`] holds the cache's lock.
const MAX_COMPARED_VALUES: usize = 16;

/// The name of the built-in index by owner uid.
pub(crate) const OWNER_INDEX: &str = "owner";

/// A change to a cached object. At least one of `before` and `after` is set.
#[derive(Clone, Debug)]
pub struct Change<K> {
    /// The object's key.
    pub key: ObjectKey,
    /// The old object, or `None` if it was added.
    pub before: Option<Arc<K>>,
    /// The new object, or `None` if it was deleted.
    pub after: Option<Arc<K>>,
}

impl<K> Change<K> {
    /// The last known state of the object.
    ///
    /// # Panics
    /// If neither `before` nor `after` is set. A store never emits such a change.
    pub fn object(&self) -> &Arc<K> {
        self.after.as_ref().or(self.before.as_ref()).expect("before or after is set")
    }
}

impl<K: ApiResource> Change<K> {
    pub(crate) fn from_objects(key: &ObjectKey, before: Option<&Object>, after: Option<&Object>) -> Self {
        Self { key: key.clone(), before: before.cloned().map(downcast), after: after.cloned().map(downcast) }
    }
}

/// Computes the index values of an object.
pub type Indexer<K> = fn(&K) -> Vec<String>;

/// A cache of one kind. Clones share the cache.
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

/// Creates an empty cache with the built-in index.
pub(super) fn new_objects() -> Arc<Objects> {
    let objects = Objects::default();
    objects.add_index(
        OWNER_INDEX,
        Box::new(|object| object.meta().owner_references.iter().flatten().map(|owner| owner.uid.clone()).collect()),
    );
    Arc::new(objects)
}

pub(super) fn downcast<K: ApiResource>(object: Object) -> Arc<K> {
    let object: Arc<dyn Any + Send + Sync> = object;
    object.downcast().expect("a store holds objects of its own kind")
}

fn downcast_entry<K: ApiResource>((key, object): (ObjectKey, Object)) -> (ObjectKey, Arc<K>) {
    (key, downcast(object))
}

impl<K: ApiResource> Store<K> {
    /// Creates an empty store.
    pub fn new() -> Self {
        Self::from_objects(new_objects())
    }

    /// `objects` must hold only objects of this kind.
    pub(super) fn from_objects(objects: Arc<Objects>) -> Self {
        Self { objects, kind: PhantomData }
    }

    /// The type-erased cache.
    pub(crate) fn objects(&self) -> &Arc<Objects> {
        &self.objects
    }

    /// Adds an index, unless there is one of that name.
    pub fn add_index(&self, name: &'static str, indexer: Indexer<K>) {
        let indexer =
            move |object: &dyn AnyObject| (object as &dyn Any).downcast_ref().map(indexer).unwrap_or_default();
        self.objects.add_index(name, Box::new(indexer));
    }

    /// Sets a function that strips unneeded fields before objects are cached. It affects all users of the store. Call
    /// this before the informer starts, because cached objects are not trimmed retroactively.
    pub fn trim(&self, trim: fn(&mut K)) {
        self.objects.trim(Box::new(move |object| {
            if let Some(object) = (object as &mut dyn Any).downcast_mut() {
                trim(object);
            }
        }));
    }

    /// Makes the informer cache an object only while `is_cached` accepts it. Of every object, it keeps a 64-bit hash of
    /// the ID for [`has_id`](Self::has_id). An ID must be unique, and must not change once it is set.
    ///
    /// Handlers see a deletion when an object stops being cached. An [observed](Self::observe) object is cached until
    /// the watch reaches it. Call this once, before the informer starts. It does not support hibernation or partitions.
    pub fn make_sparse(&self, is_cached: fn(&K) -> bool, id_of: fn(&K) -> Option<&str>) {
        self.objects.sparse.get_or_init(|| {
            Sparse::new(
                Box::new(move |object| (object as &dyn Any).downcast_ref().is_some_and(is_cached)),
                Box::new(move |object| (object as &dyn Any).downcast_ref().and_then(id_of)),
            )
        });
    }

    /// Whether a [sparse](Self::make_sparse) informer knows an object with this ID. It is false for any other store.
    pub fn has_id(&self, id: &str) -> bool {
        self.objects.sparse.get().is_some_and(|sparse| sparse.contains(id))
    }

    /// Calls `handler` for each cached object, as an addition, and for every later change. The handler must not block
    /// or write to this store.
    pub fn on_change(&self, handler: impl Fn(&Change<K>) + Send + Sync + 'static) {
        self.objects.on_change(Box::new(move |key, before, after| handler(&Change::from_objects(key, before, after))));
    }

    /// Looks up an object.
    pub fn get(&self, key: &ObjectKey) -> Option<Arc<K>> {
        self.objects.get(key).map(downcast)
    }

    /// Every object of a namespace.
    pub fn in_namespace(&self, cluster: &str, namespace: &str) -> Vec<Arc<K>> {
        self.range_while(ObjectKey::new(cluster, namespace, ""), &|key| {
            &*key.cluster == cluster && &*key.namespace == namespace
        })
    }

    /// Every object of a logical cluster.
    pub fn in_cluster(&self, cluster: &str) -> Vec<Arc<K>> {
        self.range_while(ObjectKey::new(cluster, "", ""), &|key| &*key.cluster == cluster)
    }

    /// The keys of the objects in a namespace that `is_selected` accepts. An empty `namespace` stands for the cluster.
    ///
    /// This is for change handlers, which all clusters share. If there are more than 1,000 objects or the search takes
    /// more than 2 ms, it returns one wildcard key instead, which stands for all of the objects. The controller must
    /// [expand](crate::Controller::expand_wildcards) that key.
    pub fn select_keys(
        &self,
        cluster: &Arc<str>,
        namespace: &Arc<str>,
        is_selected: impl Fn(&K) -> bool,
    ) -> Vec<ObjectKey> {
        let wildcard = || vec![ObjectKey::new(cluster.clone(), namespace.clone(), WILDCARD)];
        let entries = self.objects.in_scope(cluster, namespace, MAX_SEARCHED_OBJECTS + 1);
        if entries.len() > MAX_SEARCHED_OBJECTS {
            return wildcard();
        }
        let (started, mut keys) = (Instant::now(), Vec::new());
        for (index, (key, object)) in entries.into_iter().map(downcast_entry::<K>).enumerate() {
            if index >= MIN_SEARCHED_OBJECTS && started.elapsed() > MAX_SEARCH_TIME {
                return wildcard();
            }
            if is_selected(&object) {
                keys.push(key);
            }
        }
        keys
    }

    /// Whether the account of a cluster has 1 MiB of JSON in this cache, or an object of 64 KiB. Outside a reconcile,
    /// work on its objects should then go through [`compute`](crate::compute).
    pub fn is_large_for(&self, cluster: &str) -> bool {
        self.objects.is_large(cluster)
    }

    /// The keys that a wildcard key stands for, or `None` for another key.
    pub(crate) fn expand_wildcard(&self, key: &ObjectKey) -> Option<Vec<ObjectKey>> {
        let entries = key.is_wildcard().then(|| self.objects.in_scope(&key.cluster, &key.namespace, usize::MAX))?;
        Some(entries.into_iter().map(|(key, _)| key).collect())
    }

    fn range_while(&self, first: ObjectKey, in_range: &dyn Fn(&ObjectKey) -> bool) -> Vec<Arc<K>> {
        self.objects.range_while(first, in_range).into_iter().map(downcast).collect()
    }

    /// Every object of every cluster.
    pub fn all(&self) -> Vec<(ObjectKey, Arc<K>)> {
        self.after(None, usize::MAX)
    }

    /// At most `limit` objects after `key`, in the order of keys.
    pub fn after(&self, key: Option<&ObjectKey>, limit: usize) -> Vec<(ObjectKey, Arc<K>)> {
        self.objects.after(key, limit).into_iter().map(downcast_entry).collect()
    }

    /// The objects of a cluster that have `value` in an index. The result is empty if the index does not exist.
    pub fn indexed(&self, index: &'static str, cluster: &Arc<str>, value: &str) -> Vec<(ObjectKey, Arc<K>)> {
        self.objects.indexed(index, cluster, value).into_iter().map(downcast_entry).collect()
    }

    /// The objects of a cluster that have the least frequent of `values` in an index, in the order of their keys. They
    /// include all objects that have every value. Only the first 16 values are compared, and without any the result is
    /// empty.
    pub fn indexed_by_rarest(&self, index: &'static str, cluster: &Arc<str>, values: &[String]) -> Vec<Arc<K>> {
        let compared = &values[..values.len().min(MAX_COMPARED_VALUES)];
        let Some(value) = self.objects.rarest(index, cluster, compared) else { return Vec::new() };
        self.objects.indexed(index, cluster, value).into_iter().map(|(_, object)| downcast(object)).collect()
    }

    /// The objects of a cluster that have an owner reference to `uid`.
    pub fn owned_by(&self, cluster: &Arc<str>, uid: &str) -> Vec<(ObjectKey, Arc<K>)> {
        self.indexed(OWNER_INDEX, cluster, uid)
    }

    /// The number of cached objects.
    pub fn len(&self) -> usize {
        self.objects.len()
    }

    /// Whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Caches the object that a write returned, unless the watch has already reached its version.
    pub fn observe(&self, cluster: &Arc<str>, object: &K) {
        self.objects.observe(cluster, object);
    }

    /// Marks a cached object as terminating after a successful delete request, until the watch catches up.
    pub fn assume_deleting(&self, key: &ObjectKey, uid: &str) {
        self.objects.assume_deleting(key, uid);
    }

    /// Applies an `ADDED` or `MODIFIED` watch event.
    pub fn apply(&self, cluster: &Arc<str>, object: K) {
        self.objects.apply(cluster, self.objects.compact(Arc::new(object)));
    }

    /// Applies a `DELETED` watch event, unless the cached object has a different uid.
    pub fn remove(&self, cluster: &Arc<str>, object: &K) {
        self.objects.remove(cluster, object);
    }
}
