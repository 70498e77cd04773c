//! `Objects`: what is known of one kind, whatever its type. A store of every type stands on it, so that
//! its rules are built once and not once for every kind.

use crate::{ApiResource, ObjectKey};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use runtime::Shrink;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// An object whose type only its store knows.
pub(crate) trait AnyObject: Any + Send + Sync {
    fn meta(&self) -> &ObjectMeta;
    fn meta_mut(&mut self) -> &mut ObjectMeta;
    fn copy(&self) -> Object;
}

impl<K: ApiResource> AnyObject for K {
    fn meta(&self) -> &ObjectMeta {
        self.metadata()
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        self.metadata_mut()
    }

    fn copy(&self) -> Object {
        Arc::new(self.clone())
    }
}

pub(crate) type Object = Arc<dyn AnyObject>;
type Indexer = Box<dyn Fn(&dyn AnyObject) -> Vec<String> + Send + Sync>;
type Trim = Box<dyn Fn(&mut dyn AnyObject) + Send + Sync>;
/// Is told the key, what was known before, and what is known now.
type Handler = Box<dyn Fn(&ObjectKey, Option<&Object>, Option<&Object>) + Send + Sync>;

#[derive(Default)]
struct State {
    objects: BTreeMap<ObjectKey, Object>,
    indexers: Vec<(&'static str, Indexer)>,
    index: HashMap<(&'static str, Arc<str>, String), BTreeSet<ObjectKey>>,
    trim: Option<Trim>,
    /// Deletions that were asked for and that the watch has not told of: uid and time.
    doomed: HashMap<ObjectKey, (String, Time)>,
    /// The version up to which the watch has told everything.
    version: u64,
}

/// The objects of one kind in every logical cluster, with indexes.
#[derive(Default)]
pub(super) struct Objects {
    state: RwLock<State>,
    /// Held while a change is made and told, so that handlers see changes in their order.
    handlers: Mutex<Vec<Handler>>,
}

impl Objects {
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }

    fn handlers(&self) -> MutexGuard<'_, Vec<Handler>> {
        self.handlers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_index(&self, name: &'static str, indexer: Indexer) {
        let mut guard = self.write();
        let state = &mut *guard;
        if state.indexers.iter().any(|(known, _)| *known == name) {
            return;
        }
        for (key, object) in &state.objects {
            for value in indexer(&**object) {
                state.index.entry((name, key.cluster.clone(), value)).or_default().insert(key.clone());
            }
        }
        state.indexers.push((name, indexer));
    }

    pub(super) fn trim(&self, trim: Trim) {
        self.write().trim = Some(trim);
    }

    pub(super) fn on_change(&self, handler: Handler) {
        let mut handlers = self.handlers();
        for (key, object) in self.after(None, usize::MAX) {
            handler(&key, None, Some(&object));
        }
        handlers.push(handler);
    }

    pub(super) fn get(&self, key: &ObjectKey) -> Option<Object> {
        self.read().objects.get(key).cloned()
    }

    /// The objects from `first` on, for as long as their keys are `within`.
    pub(super) fn from(&self, first: ObjectKey, within: &dyn Fn(&ObjectKey) -> bool) -> Vec<Object> {
        let state = self.read();
        state.objects.range(first..).take_while(|(key, _)| within(key)).map(|(_, object)| object.clone()).collect()
    }

    /// At most `limit` objects after `key`.
    pub(super) fn after(&self, key: Option<&ObjectKey>, limit: usize) -> Vec<(ObjectKey, Object)> {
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
        let Some(keys) = state.index.get(&(index, cluster.clone(), value.to_owned())) else { return Vec::new() };
        keys.iter().filter_map(|key| Some((key.clone(), state.objects.get(key)?.clone()))).collect()
    }

    pub(super) fn len(&self) -> usize {
        self.read().objects.len()
    }

    /// How many objects are known, and the room of what is kept beside them, taken or not.
    #[cfg(test)]
    pub(super) fn room(&self) -> (usize, usize) {
        let state = self.read();
        (state.objects.len(), state.index.capacity() + state.doomed.capacity())
    }

    /// See [`super::Store::observe`].
    pub(super) fn observe(&self, cluster: &Arc<str>, object: &dyn AnyObject) {
        let handlers = self.handlers();
        let seen = self.read().version;
        if version_of(object).is_some_and(|version| version > seen) {
            self.put(&handlers, cluster, object.copy());
        }
    }

    /// See [`super::Store::doom`].
    pub(super) fn doom(&self, key: &ObjectKey, uid: &str) {
        let handlers = self.handlers();
        let Some(object) = self.get(key) else { return };
        let metadata = object.meta();
        if metadata.uid.as_deref() != Some(uid) || metadata.deletion_timestamp.is_some() {
            return;
        }
        let now = Time(jiff::Timestamp::now());
        self.write().doomed.insert(key.clone(), (uid.to_owned(), now));
        self.put(&handlers, &key.cluster, object.copy());
    }

    /// What a watch told: an object is there.
    pub(super) fn apply(&self, cluster: &Arc<str>, object: Object) {
        let handlers = self.handlers();
        self.advance(version_of(&*object));
        let known = self.get(&ObjectKey::of(cluster.clone(), object.meta()));
        if let (Some(known), Some(version)) = (known.as_deref().and_then(version_of), version_of(&*object))
            && known >= version
        {
            return;
        }
        self.put(&handlers, cluster, object);
    }

    /// What a watch told: an object is gone. A successor of the same name stays.
    pub(super) fn remove(&self, cluster: &Arc<str>, object: &dyn AnyObject) {
        let handlers = self.handlers();
        self.advance(version_of(object));
        let key = ObjectKey::of(cluster.clone(), object.meta());
        if self.get(&key).is_some_and(|known| known.meta().uid == object.meta().uid) {
            self.take(&handlers, &key);
        }
    }

    /// What a list told: these are all objects at `version`.
    pub(super) fn replace(&self, version: &str, objects: Vec<(Arc<str>, Object)>) {
        let handlers = self.handlers();
        let version: u64 = version.parse().unwrap_or(0);
        self.write().version = version;
        let listed: BTreeSet<ObjectKey> =
            objects.iter().map(|(cluster, object)| ObjectKey::of(cluster.clone(), object.meta())).collect();
        for (key, object) in self.after(None, usize::MAX) {
            // A newer object is one of our own writes after the list.
            if !listed.contains(&key) && version_of(&*object).is_none_or(|own| own <= version) {
                self.take(&handlers, &key);
            }
        }
        for (cluster, object) in objects {
            let known = self.get(&ObjectKey::of(cluster.clone(), object.meta()));
            if known.is_none_or(|known| {
                version_of(&*known).is_none_or(|own| Some(own) != version_of(&*object) && own <= version)
            }) {
                self.put(&handlers, &cluster, object);
            }
        }
    }

    /// What a bookmark told: everything up to that version was sent.
    pub(super) fn advance_to(&self, version: &str) {
        self.advance(version.parse().ok());
    }

    fn advance(&self, version: Option<u64>) {
        let mut state = self.write();
        state.version = state.version.max(version.unwrap_or(0));
    }

    /// Keeps an object that nobody else holds yet.
    fn put(&self, handlers: &[Handler], cluster: &Arc<str>, mut object: Object) {
        let key = ObjectKey::of(cluster.clone(), object.meta());
        let before = {
            let mut guard = self.write();
            let state = &mut *guard;
            let own = Arc::get_mut(&mut object).expect("an object that was just read or copied has one holder");
            own.meta_mut().managed_fields = None;
            if let Some(trim) = &state.trim {
                trim(own);
            }
            if let Some((uid, since)) = state.doomed.get(&key) {
                let metadata = own.meta_mut();
                if metadata.deletion_timestamp.is_none() && metadata.uid.as_ref() == Some(uid) {
                    metadata.deletion_timestamp = Some(since.clone());
                } else {
                    state.doomed.remove(&key);
                }
            }
            let before = state.objects.insert(key.clone(), object.clone());
            if let Some(before) = &before {
                state.unindex(&key, &**before);
            }
            for (name, indexer) in &state.indexers {
                for value in indexer(&*object) {
                    state.index.entry((name, key.cluster.clone(), value)).or_default().insert(key.clone());
                }
            }
            before
        };
        for handler in handlers {
            handler(&key, before.as_ref(), Some(&object));
        }
    }

    fn take(&self, handlers: &[Handler], key: &ObjectKey) {
        let before = {
            let mut state = self.write();
            state.doomed.remove(key);
            state.doomed.shrink_if_sparse();
            let Some(before) = state.objects.remove(key) else { return };
            state.unindex(key, &*before);
            before
        };
        for handler in handlers {
            handler(key, Some(&before), None);
        }
    }
}

impl State {
    fn unindex(&mut self, key: &ObjectKey, object: &dyn AnyObject) {
        for (name, indexer) in &self.indexers {
            for value in indexer(object) {
                let at = (*name, key.cluster.clone(), value);
                if let Some(keys) = self.index.get_mut(&at) {
                    keys.remove(key);
                    if keys.is_empty() {
                        self.index.remove(&at);
                    }
                }
            }
        }
        self.index.shrink_if_sparse();
    }
}

fn version_of(object: &dyn AnyObject) -> Option<u64> {
    object.meta().resource_version.as_deref()?.parse().ok()
}
