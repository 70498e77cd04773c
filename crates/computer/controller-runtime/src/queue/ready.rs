//! A FIFO queue of ready keys with a concurrency limit per cluster, so that a tenant that blocks workers delays only
//! its own cluster.

use crate::Key;
use runtime::Shrink;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

pub(super) struct ReadyQueue<K> {
    /// Maximum number of in-flight keys per cluster.
    max_in_flight: usize,
    entries: VecDeque<Entry<K>>,
    /// Has entries only for clusters with in-flight or waiting keys.
    clusters: HashMap<Arc<str>, ClusterState<K>>,
}

enum Entry<K> {
    Key(K),
    /// A slot became free in this cluster, which has waiting keys.
    SlotFreed(Arc<str>),
}

struct ClusterState<K> {
    in_flight: usize,
    /// Keys that reached the front while the cluster was at its limit.
    waiting: VecDeque<K>,
}

impl<K: Key> ReadyQueue<K> {
    pub(super) fn new(max_in_flight: usize) -> Self {
        Self { max_in_flight: max_in_flight.max(1), entries: VecDeque::new(), clusters: HashMap::new() }
    }

    /// Whether [`pop`](Self::pop) might return a key.
    pub(super) fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    pub(super) fn add(&mut self, key: K) {
        self.entries.push_back(Entry::Key(key));
    }

    /// Returns the next key, which counts as in flight until [`done`](Self::done).
    pub(super) fn pop(&mut self) -> Option<K> {
        let mut popped = None;
        while popped.is_none() {
            let cluster = match self.entries.pop_front()? {
                Entry::Key(key) => {
                    let cluster = self.clusters.entry(key.cluster().clone());
                    let cluster = cluster.or_insert_with(|| ClusterState { in_flight: 0, waiting: VecDeque::new() });
                    // Preserve FIFO order within the cluster.
                    cluster.waiting.push_back(key);
                    cluster
                }
                Entry::SlotFreed(name) => match self.clusters.get_mut(&name) {
                    Some(cluster) => cluster,
                    None => continue,
                },
            };
            if cluster.in_flight < self.max_in_flight {
                popped = cluster.waiting.pop_front();
                cluster.waiting.shrink_if_sparse();
                cluster.in_flight += usize::from(popped.is_some());
            }
        }
        self.entries.shrink_if_sparse();
        popped
    }

    /// Releases the slot of an in-flight key.
    pub(super) fn done(&mut self, key: &K) {
        let name = key.cluster();
        let Some(cluster) = self.clusters.get_mut(name) else { return };
        cluster.in_flight -= 1;
        if !cluster.waiting.is_empty() {
            self.entries.push_back(Entry::SlotFreed(name.clone()));
        } else if cluster.in_flight == 0 {
            self.clusters.remove(name);
            self.clusters.shrink_if_sparse();
        }
    }

    /// The number of tracked clusters, and the allocated key capacity.
    #[cfg(test)]
    pub(super) fn cluster_count_and_capacity(&self) -> (usize, usize) {
        let waiting: usize = self.clusters.values().map(|cluster| cluster.waiting.capacity()).sum();
        (self.clusters.len(), self.entries.capacity() + waiting)
    }
}
