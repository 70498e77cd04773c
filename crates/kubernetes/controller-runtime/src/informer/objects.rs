//! The type-erased cache behind `Store<K>`. It is not generic, so it is compiled once instead of once per kind.
//!
//! An informer fills the cache from one watch over all logical clusters (the tenant clusters that share an API server).
//! Controllers also insert the results of their own writes, so the cache can be ahead of the watch. Resource versions
//! are compared as numbers to keep an older watch event from overwriting such a write.

use super::index::{Entry, Indexer, Indexers};
use super::sizes::Sizes;
use super::sparse::Sparse;
use crate::{ApiResource, ObjectKey};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};
use runtime::Shrink;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

/// The number of index entries that are added or removed under one lock.
const INDEX_BATCH_SIZE: usize = 1024;

/// A type-erased API object.
pub(crate) trait AnyObject: Any + Send + Sync {
    fn meta(&self) -> &ObjectMeta;
    fn meta_mut(&mut self) -> &mut ObjectMeta;
    fn clone_object(&self) -> Object;
}

impl<K: ApiResource> AnyObject for K {
    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.metadata_mut()
    }

    fn clone_object(&self) -> Object {
        Arc::new(self.clone())
    }
}

pub(crate) type Object = Arc<dyn AnyObject>;
type Trim = Box<dyn Fn(&mut dyn AnyObject) + Send + Sync>;
/// Called with the key, the old object and the new object.
type Handler = Box<dyn Fn(&ObjectKey, Option<&Object>, Option<&Object>) + Send + Sync>;

#[derive(Default)]
struct State {
    objects: BTreeMap<ObjectKey, Object>,
    indexers: Arc<Indexers>,
    /// While an object is replaced, it also has the entries of the other version.
    index: BTreeSet<Entry>,
    trim: Option<Arc<Trim>>,
    sizes: Sizes,
    /// Uid and time of accepted deletions that the watch has not delivered yet.
    pending_deletions: HashMap<ObjectKey, (String, Time)>,
    /// The resource version up to which the watch has delivered all events.
    watch_version: u64,
}

/// The objects of one kind in every logical cluster, with indexes.
#[derive(Default)]
pub(crate) struct Objects {
    state: RwLock<State>,
    /// Locked while a change is applied and dispatched, so that handlers see changes in order.
    handlers: Mutex<Vec<Handler>>,
    /// Update the [`Groups`](super::Groups). Unlike handlers, they run before a change is visible, and also when a
    /// cluster is hibernated.
    groupings: Mutex<Vec<Handler>>,
    pub(super) sparse: OnceLock<Sparse>,
}

impl Objects {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }

    fn handlers(&self) -> MutexGuard<'_, Vec<Handler>> {
        self.handlers.lock()
    }

    pub(super) fn add_index(&self, name: &'static str, indexer: Box<Indexer>) {
        if self.read().indexers.contains(name) {
            return;
        }
        let _handlers = self.handlers();
        let mut guard = self.write();
        let state = &mut *guard;
        if !state.indexers.contains(name) {
            Arc::make_mut(&mut state.indexers).add(name, indexer.into());
            for (key, object) in &state.objects {
                state.index.extend(state.indexers.entries(key, object));
            }
        }
    }

    /// Sets the function that strips unneeded fields from objects before they are cached.
    pub(super) fn trim(&self, trim: Trim) {
        self.write().trim = Some(Arc::new(trim));
    }

    /// Trims a decoded object, and copies it to drop the spare capacity of its lists. The `Arc` must not be shared yet.
    pub(super) fn compact(&self, mut object: Object) -> Object {
        self.strip(&mut object);
        object.clone_object()
    }

    fn strip(&self, object: &mut Object) {
        let mutable = Arc::get_mut(object).expect("a new Arc is not shared");
        mutable.meta_mut().managed_fields = None;
        let trim = self.read().trim.clone();
        if let Some(trim) = trim {
            trim(mutable);
        }
    }

    /// Records the length of the JSON of an object that is about to be cached.
    pub(super) fn record_size(&self, cluster: &Arc<str>, object: &dyn AnyObject, json_bytes: usize) {
        if crate::owning_account(cluster).is_some() {
            self.write().sizes.set(&ObjectKey::of(cluster.clone(), object.meta()), json_bytes);
        }
    }

    pub(super) fn is_large(&self, cluster: &str) -> bool {
        crate::owning_account(cluster).is_some_and(|account| self.read().sizes.is_large(account))
    }

    /// At most `limit` objects of a namespace, or of the whole cluster if `namespace` is empty.
    pub(super) fn in_scope(&self, cluster: &Arc<str>, namespace: &Arc<str>, limit: usize) -> Vec<(ObjectKey, Object)> {
        let first = ObjectKey { cluster: cluster.clone(), namespace: namespace.clone(), name: Arc::default() };
        let is_in_scope =
            |key: &ObjectKey| key.cluster == *cluster && (namespace.is_empty() || key.namespace == *namespace);
        let state = self.read();
        let entries = state.objects.range(first..).take_while(|(key, _)| is_in_scope(key));
        entries.take(limit).map(|(key, object)| (key.clone(), object.clone())).collect()
    }

    pub(crate) fn on_change(&self, handler: Handler) {
        let mut handlers = self.handlers();
        for (key, object) in self.after(None, usize::MAX) {
            handler(&key, None, Some(&object));
        }
        handlers.push(handler);
    }

    pub(super) fn add_grouping(&self, grouping: Handler) {
        let _handlers = self.handlers();
        for (key, object) in self.after(None, usize::MAX) {
            grouping(&key, None, Some(&object));
        }
        self.groupings.lock().push(grouping);
    }

    /// Updates the groups for a change that is about to be applied. The caller must hold the lock of the handlers.
    fn regroup(&self, key: &ObjectKey, after: Option<&Object>) {
        let groupings = self.groupings.lock();
        if groupings.is_empty() {
            return;
        }
        let before = self.get(key);
        for grouping in groupings.iter() {
            grouping(key, before.as_ref(), after);
        }
    }

    /// Handlers often refer to caches, including this one, and would otherwise keep them in memory after shutdown.
    pub(super) fn remove_handlers(&self) {
        self.handlers().clear();
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<Object> {
        self.read().objects.get(key).cloned()
    }

    /// Returns the objects starting at `first`, while `in_range` accepts their keys.
    pub(super) fn range_while(&self, first: ObjectKey, in_range: &dyn Fn(&ObjectKey) -> bool) -> Vec<Object> {
        let state = self.read();
        state.objects.range(first..).take_while(|(key, _)| in_range(key)).map(|(_, object)| object.clone()).collect()
    }

    /// At most `limit` objects after `key`.
    pub(crate) fn after(&self, key: Option<&ObjectKey>, limit: usize) -> Vec<(ObjectKey, Object)> {
        let from = key.map_or(Bound::Unbounded, Bound::Excluded);
        let state = self.read();
        state
            .objects
            .range::<ObjectKey, _>((from, Bound::Unbounded))
            .take(limit)
            .map(|(key, object)| (key.clone(), object.clone()))
            .collect()
    }

    pub(super) fn indexed(&self, index: &'static str, cluster: &Arc<str>, value: &str) -> Vec<(ObjectKey, Object)> {
        let state = self.read();
        let current = state.indexers.find(&state.index, index, cluster, value).filter_map(|version| {
            let object = state.objects.get(&version.key).filter(|object| version.is(object))?;
            Some((version.key.clone(), object.clone()))
        });
        current.collect()
    }

    /// Returns the value with the fewest entries. It advances through the entries of all values in turn, and stops when
    /// those of one value end.
    pub(super) fn rarest<'a>(&self, index: &'static str, cluster: &str, values: &'a [String]) -> Option<&'a String> {
        if values.len() < 2 {
            return values.first();
        }
        let state = self.read();
        let mut cursors: Vec<_> =
            values.iter().map(|value| state.indexers.find(&state.index, index, cluster, value)).collect();
        loop {
            for (value, cursor) in values.iter().zip(&mut cursors) {
                let entry = cursor.next();
                if entry.is_none() {
                    return Some(value);
                }
            }
        }
    }

    pub(super) fn len(&self) -> usize {
        self.read().objects.len()
    }

    /// The number of objects, and the allocated capacity of the auxiliary maps.
    #[cfg(test)]
    pub(super) fn len_and_capacity(&self) -> (usize, usize) {
        let state = self.read();
        (state.objects.len(), state.index.len() + state.pending_deletions.capacity())
    }

    /// Caches the object that a controller's write returned, unless the watch has already reached its version.
    pub(super) fn observe(&self, cluster: &Arc<str>, object: &dyn AnyObject) {
        let handlers = self.handlers();
        let watch_version = self.read().watch_version;
        // Another controller may have observed a later write.
        let cached = self.get(&ObjectKey::of(cluster.clone(), object.meta()));
        let is_outdated = cached.is_some_and(|cached| version_of(&*cached) > version_of(object));
        if !is_outdated && version_of(object).is_some_and(|resource_version| resource_version > watch_version) {
            self.put(&handlers, cluster, self.stripped_copy(object));
        }
    }

    fn stripped_copy(&self, object: &dyn AnyObject) -> Object {
        let mut copy = object.clone_object();
        self.strip(&mut copy);
        copy
    }

    /// Marks a cached object as terminating after a successful delete request, until the watch catches up.
    pub(super) fn assume_deleting(&self, key: &ObjectKey, uid: &str) {
        let handlers = self.handlers();
        let Some(object) = self.get(key) else { return };
        let metadata = object.meta();
        if metadata.uid.as_deref() != Some(uid) || metadata.deletion_timestamp.is_some() {
            return;
        }
        let now = Time(jiff::Timestamp::now());
        self.write().pending_deletions.insert(key.clone(), (uid.to_owned(), now));
        self.put(&handlers, &key.cluster, object.clone_object());
    }

    /// Applies an `ADDED` or `MODIFIED` event, unless the cached object is at least as new.
    pub(super) fn apply(&self, cluster: &Arc<str>, object: Object) {
        let handlers = self.handlers();
        self.advance(version_of(&*object));
        let existing = self.get(&ObjectKey::of(cluster.clone(), object.meta()));
        if let (Some(existing), Some(resource_version)) =
            (existing.as_deref().and_then(version_of), version_of(&*object))
            && existing >= resource_version
        {
            return;
        }
        self.put(&handlers, cluster, object);
    }

    /// Applies an `ADDED` or `MODIFIED` event for an object that a sparse cache omits. A newer cached version stays.
    pub(super) fn omit(&self, cluster: &Arc<str>, object: &dyn AnyObject) {
        let handlers = self.handlers();
        self.advance(version_of(object));
        let key = ObjectKey::of(cluster.clone(), object.meta());
        if self.get(&key).is_some_and(|existing| version_of(&*existing) <= version_of(object)) {
            self.evict(&handlers, &key);
        }
    }

    /// Applies a `DELETED` event, unless the cached object has a different uid.
    pub(super) fn remove(&self, cluster: &Arc<str>, object: &dyn AnyObject) {
        let handlers = self.handlers();
        self.advance(version_of(object));
        let key = ObjectKey::of(cluster.clone(), object.meta());
        if self.get(&key).is_some_and(|existing| existing.meta().uid == object.meta().uid) {
            self.evict(&handlers, &key);
        }
    }

    /// Replaces the contents with the result of a list at `resource_version`.
    pub(super) fn replace(&self, resource_version: &str, objects: Vec<(Arc<str>, Object)>) {
        let handlers = self.handlers();
        let resource_version: u64 = resource_version.parse().unwrap_or(0);
        self.write().watch_version = resource_version;
        self.replace_cached(&handlers, self.after(None, usize::MAX), resource_version, objects);
    }

    /// Replaces one cluster's objects with the result of a list at `resource_version`.
    pub(super) fn replace_cluster(&self, cluster: &Arc<str>, resource_version: u64, objects: Vec<(Arc<str>, Object)>) {
        let handlers = self.handlers();
        let cached = self.read().in_cluster(cluster).map(|(key, object)| (key.clone(), object.clone())).collect();
        self.replace_cached(&handlers, cached, resource_version, objects);
    }

    pub(super) fn has_objects_in(&self, cluster: &Arc<str>) -> bool {
        self.read().in_cluster(cluster).next().is_some()
    }

    /// Removes one cluster's objects without notifying the handlers.
    pub(super) fn evict_cluster(&self, cluster: &Arc<str>) {
        let _handlers = self.handlers();
        let keys: Vec<ObjectKey> = self.read().in_cluster(cluster).map(|(key, _)| key.clone()).collect();
        keys.iter().for_each(|key| self.evict(&[], key));
    }

    /// Removes the objects that `is_kept` rejects, and reports them as deleted.
    pub(super) fn retain(&self, is_kept: &dyn Fn(&ObjectKey, &dyn AnyObject) -> bool) {
        let handlers = self.handlers();
        for (key, object) in self.after(None, usize::MAX) {
            if !is_kept(&key, &*object) {
                self.evict(&handlers, &key);
            }
        }
    }

    /// Like [`Self::remove`], but notifies the handlers even if the object is not cached. That is the case when the
    /// deletion is the write that wakes a hibernated cluster.
    pub(super) fn report_deletion(&self, cluster: &Arc<str>, object: &Object) {
        let handlers = self.handlers();
        self.advance(version_of(&**object));
        let key = ObjectKey::of(cluster.clone(), object.meta());
        match self.get(&key) {
            Some(existing) if existing.meta().uid == object.meta().uid => self.evict(&handlers, &key),
            Some(_) => {}
            None => handlers.iter().for_each(|handler| handler(&key, Some(object), None)),
        }
    }

    fn replace_cached(
        &self,
        handlers: &[Handler],
        cached: Vec<(ObjectKey, Object)>,
        resource_version: u64,
        objects: Vec<(Arc<str>, Object)>,
    ) {
        let listed: BTreeSet<ObjectKey> =
            objects.iter().map(|(cluster, object)| ObjectKey::of(cluster.clone(), object.meta())).collect();
        for (key, object) in cached {
            // A newer object is one of our own writes after the list.
            if !listed.contains(&key)
                && version_of(&*object).is_none_or(|cached_version| cached_version <= resource_version)
            {
                self.evict(handlers, &key);
            }
        }
        for (cluster, object) in objects {
            let existing = self.get(&ObjectKey::of(cluster.clone(), object.meta()));
            if existing.is_none_or(|existing| {
                version_of(&*existing).is_none_or(|cached_version| {
                    Some(cached_version) != version_of(&*object) && cached_version <= resource_version
                })
            }) {
                self.put(handlers, &cluster, object);
            }
        }
    }

    /// Records that the watch has delivered all events up to `resource_version`.
    pub(super) fn advance_to(&self, resource_version: &str) {
        self.advance(resource_version.parse().ok());
    }

    fn advance(&self, resource_version: Option<u64>) {
        let mut state = self.write();
        state.watch_version = state.watch_version.max(resource_version.unwrap_or(0));
    }

    /// Inserts a trimmed object and notifies the handlers. The `Arc` must not be shared yet.
    fn put(&self, handlers: &[Handler], cluster: &Arc<str>, mut object: Object) {
        let key = ObjectKey::of(cluster.clone(), object.meta());
        let indexers = {
            let mut state = self.write();
            let mutable = Arc::get_mut(&mut object).expect("a new Arc is not shared");
            if let Some((uid, deleted_at)) = state.pending_deletions.get(&key) {
                let metadata = mutable.meta_mut();
                if metadata.deletion_timestamp.is_none() && metadata.uid.as_ref() == Some(uid) {
                    metadata.deletion_timestamp = Some(deleted_at.clone());
                } else {
                    state.pending_deletions.remove(&key);
                }
            }
            state.indexers.clone()
        };
        for batch in indexers.entries(&key, &object).chunks(INDEX_BATCH_SIZE) {
            self.write().index.extend(batch.iter().cloned());
        }
        self.regroup(&key, Some(&object));
        let before = self.write().objects.insert(key.clone(), object.clone());
        if let Some(before) = &before {
            self.unindex(&key, before);
        }
        for handler in handlers {
            handler(&key, before.as_ref(), Some(&object));
        }
    }

    fn evict(&self, handlers: &[Handler], key: &ObjectKey) {
        self.regroup(key, None);
        let before = {
            let mut state = self.write();
            state.pending_deletions.remove(key);
            state.pending_deletions.shrink_if_sparse();
            state.sizes.set(key, 0);
            let Some(before) = state.objects.remove(key) else { return };
            before
        };
        self.unindex(key, &before);
        for handler in handlers {
            handler(key, Some(&before), None);
        }
    }

    fn unindex(&self, key: &ObjectKey, object: &Object) {
        let indexers = self.read().indexers.clone();
        for batch in indexers.entries(key, object).chunks(INDEX_BATCH_SIZE) {
            let mut state = self.write();
            for entry in batch {
                state.index.remove(entry);
            }
        }
    }
}

impl State {
    fn in_cluster<'a>(&'a self, cluster: &'a Arc<str>) -> impl Iterator<Item = (&'a ObjectKey, &'a Object)> {
        let first = ObjectKey { cluster: cluster.clone(), namespace: Arc::default(), name: Arc::default() };
        self.objects.range(first..).take_while(move |(key, _)| key.cluster == *cluster)
    }
}

fn version_of(object: &dyn AnyObject) -> Option<u64> {
    object.meta().resource_version.as_deref()?.parse().ok()
}
