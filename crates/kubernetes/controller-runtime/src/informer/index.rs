//! The index entries of a cache.
//!
//! One object can have 100,000 index values. An entry therefore holds only a keyed hash of its value, and is smaller than
//! the string for which the account is charged. Each entry belongs to one version of an object, so the cache can add and
//! remove the entries in batches, and release its lock between them.

use super::objects::{AnyObject, Object};
use crate::ObjectKey;
use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

pub(super) type Indexer = dyn Fn(&dyn AnyObject) -> Vec<String> + Send + Sync;

/// One version of an object.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    pub(super) key: ObjectKey,
    /// The address of the object, which outlives its entries.
    address: usize,
}

impl Version {
    pub(super) fn is(&self, object: &Object) -> bool {
        self.address == address_of(object)
    }
}

fn address_of(object: &Object) -> usize {
    Arc::as_ptr(object).addr()
}

/// The hash of an index name, a cluster and a value, and an object that has the value. The latter is `None` only in the
/// bound of a range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Entry(u64, Option<Arc<Version>>);

/// Computes the entries of objects.
#[derive(Clone, Default)]
pub(super) struct Indexers {
    hasher: RandomState,
    functions: Vec<(&'static str, Arc<Indexer>)>,
}

impl Indexers {
    pub(super) fn contains(&self, name: &str) -> bool {
        self.functions.iter().any(|(existing, _)| *existing == name)
    }

    pub(super) fn add(&mut self, name: &'static str, indexer: Arc<Indexer>) {
        self.functions.push((name, indexer));
    }

    pub(super) fn entries(&self, key: &ObjectKey, object: &Object) -> Vec<Entry> {
        let mut version = None;
        let mut entries = Vec::new();
        for (name, indexer) in &self.functions {
            for value in indexer(&**object) {
                let version =
                    version.get_or_insert_with(|| Arc::new(Version { key: key.clone(), address: address_of(object) }));
                entries.push(Entry(self.hash(name, &key.cluster, &value), Some(version.clone())));
            }
        }
        entries
    }

    /// Returns the versions that have `value`, in the order of their keys.
    pub(super) fn find<'a>(
        &self,
        entries: &'a BTreeSet<Entry>,
        name: &str,
        cluster: &'a str,
        value: &str,
    ) -> impl Iterator<Item = &'a Version> + use<'a> {
        let hash = self.hash(name, cluster, value);
        let matching = entries.range(Entry(hash, None)..).take_while(move |entry| entry.0 == hash);
        matching.filter_map(|entry| entry.1.as_deref()).filter(move |version| *version.key.cluster == *cluster)
    }

    fn hash(&self, name: &str, cluster: &str, value: &str) -> u64 {
        self.hasher.hash_one((name, cluster, value))
    }
}
