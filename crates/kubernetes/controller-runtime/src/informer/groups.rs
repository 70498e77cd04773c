//! Divides the cached objects of each cluster into groups, and caches a summary of each group until a member changes.

use super::objects::Object;
use super::store::{Store, downcast};
use crate::{ApiResource, ObjectKey};
use parking_lot::Mutex;
use runtime::Shrink;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, OnceLock};

struct Group<K, S> {
    members: BTreeMap<ObjectKey, Arc<K>>,
    /// Each change replaces the cell, so a reader cannot store the summary of an earlier set of members.
    summary: Arc<OnceLock<Arc<S>>>,
}

/// The groups, by cluster and name. Empty groups and clusters have no entry.
type Clusters<K, S> = HashMap<Arc<str>, BTreeMap<Arc<str>, Group<K, S>>>;

/// The objects of a [`Store`] in named groups, each with a summary of type `S`.
///
/// The groups follow every change of the store, including relists, hibernation and changes of the partition. A change
/// reaches the groups before the store's other readers can see it.
pub struct Groups<K, S> {
    clusters: Arc<Mutex<Clusters<K, S>>>,
    summarize: fn(Vec<Arc<K>>) -> S,
}

impl<K, S> std::fmt::Debug for Groups<K, S> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Groups").finish_non_exhaustive()
    }
}

impl<K: ApiResource, S: Send + Sync + 'static> Groups<K, S> {
    /// Groups the objects of `store` by `group_of`, which returns `None` to omit an object. `summarize` receives the
    /// members of one group in the order of their keys. Both functions must be pure, and `group_of` must be fast.
    pub fn new(store: &Store<K>, group_of: fn(&K) -> Option<&str>, summarize: fn(Vec<Arc<K>>) -> S) -> Self {
        let clusters: Arc<Mutex<Clusters<K, S>>> = Arc::default();
        let weak_clusters = Arc::downgrade(&clusters);
        store.objects().add_grouping(Box::new(move |key, before: Option<&Object>, after: Option<&Object>| {
            let Some(clusters) = weak_clusters.upgrade() else { return };
            let mut clusters = clusters.lock();
            if let Some(before) = before.cloned().map(downcast::<K>)
                && let Some(name) = group_of(&before)
            {
                remove(&mut clusters, name, key);
            }
            if let Some(after) = after.cloned().map(downcast::<K>)
                && let Some(name) = group_of(&after)
            {
                insert(&mut clusters, name, key, after.clone());
            }
        }));
        Self { clusters, summarize }
    }

    /// Returns the summaries of a cluster's groups as of one instant, by name. Only the groups that have changed since
    /// the last call are summarized again.
    pub fn summaries(&self, cluster: &str) -> BTreeMap<Arc<str>, Arc<S>> {
        let mut summaries = Vec::new();
        let mut changed = Vec::new();
        for (name, group) in self.clusters.lock().get(cluster).into_iter().flatten() {
            match group.summary.get() {
                Some(summary) => summaries.push((name.clone(), summary.clone())),
                None => changed.push((name.clone(), group.summary.clone(), group.members.values().cloned().collect())),
            }
        }
        // All clusters share the lock, so it is not held here.
        for (name, cell, members) in changed {
            let summary = cell.get_or_init(|| Arc::new((self.summarize)(members)));
            summaries.push((name, summary.clone()));
        }
        summaries.into_iter().collect()
    }
}

fn insert<K, S>(clusters: &mut Clusters<K, S>, name: &str, key: &ObjectKey, object: Arc<K>) {
    let groups = clusters.entry(key.cluster.clone()).or_default();
    let group =
        groups.entry(name.into()).or_insert_with(|| Group { members: BTreeMap::new(), summary: Arc::default() });
    group.members.insert(key.clone(), object);
    group.summary = Arc::default();
}

fn remove<K, S>(clusters: &mut Clusters<K, S>, name: &str, key: &ObjectKey) {
    let Some(groups) = clusters.get_mut(&key.cluster) else { return };
    let Some(group) = groups.get_mut(name) else { return };
    group.members.remove(key);
    group.summary = Arc::default();
    if group.members.is_empty() {
        groups.remove(name);
    }
    if groups.is_empty() {
        clusters.remove(&key.cluster);
        clusters.shrink_if_sparse();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::Pod;
    use std::cell::Cell;
    use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

    thread_local! {
        static SUMMARIZED_PODS: Cell<usize> = const { Cell::new(0) };
    }

    fn node_of(pod: &Pod) -> Option<&str> {
        pod.spec.as_ref()?.node_name.as_deref()
    }

    fn by_node(store: &Store<Pod>) -> Groups<Pod, Vec<Arc<Pod>>> {
        Groups::new(store, node_of, |pods| {
            SUMMARIZED_PODS.set(SUMMARIZED_PODS.get() + pods.len());
            pods
        })
    }

    fn pod(number: u64, node: Option<u64>, version: u64) -> Pod {
        let mut pod = Pod::default();
        pod.metadata.name = Some(number.to_string());
        pod.metadata.uid = Some(number.to_string());
        pod.metadata.resource_version = Some(version.to_string());
        pod.spec.get_or_insert_default().node_name = node.map(|node| node.to_string());
        pod
    }

    #[test]
    fn a_change_summarizes_only_its_own_group() {
        for count in [10, 10_000] {
            let store = Store::new();
            (0..count).for_each(|number| store.apply(&"a".into(), pod(number, Some(number / 10), 1)));
            let groups = by_node(&store);
            assert_eq!(groups.summaries("a")["0"].len(), 10);
            SUMMARIZED_PODS.set(0);
            store.apply(&"a".into(), pod(count, Some(0), 2));
            assert_eq!(groups.summaries("a")["0"].len(), 11);
            assert_eq!(SUMMARIZED_PODS.get(), 11);
        }
    }

    #[test]
    fn summaries_equal_a_recomputation_after_every_kind_of_change() {
        let store = Store::new();
        let groups = by_node(&store);
        let clusters: [Arc<str>; 2] = ["a".into(), "b".into()];
        for version in 1..5000 {
            let random = |bound: u64| BuildHasherDefault::<DefaultHasher>::new().hash_one((version, bound)) % bound;
            let cluster = &clusters[usize::from(random(2) == 0)];
            let number = random(12);
            let pod = pod(number, random(4).checked_sub(1), version);
            let listed = vec![(cluster.clone(), Arc::new(pod.clone()) as Object)];
            match random(60) {
                0 => store.objects().evict_cluster(cluster),
                1 => store.objects().replace_cluster(cluster, version, listed),
                2 => store.objects().replace(&version.to_string(), listed),
                3 => store.objects().retain(&|key, _| key.cluster != *cluster),
                4..10 => store.assume_deleting(&ObjectKey::of(cluster.clone(), &pod.metadata), &number.to_string()),
                10..20 => store.remove(cluster, &pod),
                20..30 => store.observe(cluster, &pod),
                _ => store.apply(cluster, pod),
            }
            let mut expected: BTreeMap<Arc<str>, Arc<Vec<Arc<Pod>>>> = BTreeMap::new();
            for pod in store.in_cluster(cluster) {
                if let Some(node) = node_of(&pod) {
                    Arc::make_mut(expected.entry(node.into()).or_default()).push(pod);
                }
            }
            assert_eq!(groups.summaries(cluster), expected, "at version {version}");
        }
        clusters.iter().for_each(|cluster| store.objects().evict_cluster(cluster));
        assert!(groups.clusters.lock().is_empty(), "a hibernated cluster has no entry");
    }
}
