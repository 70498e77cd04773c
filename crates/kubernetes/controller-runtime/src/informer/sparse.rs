//! The state of a *sparse* cache, which holds only some objects of its kind and a hash of every object's ID.

use super::objects::AnyObject;
use parking_lot::RwLock;
use std::collections::HashSet;
use std::hash::{BuildHasher as _, RandomState};

type IsCached = Box<dyn Fn(&dyn AnyObject) -> bool + Send + Sync>;
type IdOf = Box<dyn Fn(&dyn AnyObject) -> Option<&str> + Send + Sync>;

pub(super) struct Sparse {
    is_cached: IsCached,
    id_of: IdOf,
    /// Has a random key, so that a tenant cannot choose an ID that collides with another.
    hasher: RandomState,
    hashes: RwLock<HashSet<u64>>,
}

impl Sparse {
    pub(super) fn new(is_cached: IsCached, id_of: IdOf) -> Self {
        Self { is_cached, id_of, hasher: RandomState::new(), hashes: RwLock::default() }
    }

    pub(super) fn is_cached(&self, object: &dyn AnyObject) -> bool {
        (self.is_cached)(object)
    }

    pub(super) fn hash_of(&self, object: &dyn AnyObject) -> Option<u64> {
        (self.id_of)(object).map(|id| self.hasher.hash_one(id))
    }

    pub(super) fn contains(&self, id: &str) -> bool {
        self.hashes.read().contains(&self.hasher.hash_one(id))
    }

    pub(super) fn insert(&self, object: &dyn AnyObject) {
        self.hashes.write().extend(self.hash_of(object));
    }

    pub(super) fn remove(&self, object: &dyn AnyObject) {
        if let Some(hash) = self.hash_of(object) {
            self.hashes.write().remove(&hash);
        }
    }

    /// Replaces the hashes with those of a complete list.
    pub(super) fn replace(&self, hashes: HashSet<u64>) {
        *self.hashes.write() = hashes;
    }
}
