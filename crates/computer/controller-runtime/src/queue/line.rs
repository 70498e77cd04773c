//! `Line`: keys that are due, in their order, of which only so many of one cluster are worked on at a time. A tenant
//! that makes the workers wait so holds up nobody but its own cluster.

use crate::Key;
use runtime::Shrink;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// Keys that are due.
pub(super) struct Line<K> {
    /// Keys of one cluster that are worked on at a time.
    limit: usize,
    next: VecDeque<Next<K>>,
    /// Clusters of which keys are worked on, and nothing of others.
    busy: HashMap<Arc<str>, Busy<K>>,
}

enum Next<K> {
    Key(K),
    /// One less is worked on of this cluster, while others wait for that.
    Turn(Arc<str>),
}

struct Busy<K> {
    working: usize,
    /// Keys whose time came when there were enough.
    waiting: VecDeque<K>,
}

impl<K: Key> Line<K> {
    pub(super) fn new(limit: usize) -> Self {
        Self { limit: limit.max(1), next: VecDeque::new(), busy: HashMap::new() }
    }

    /// Whether there may be a key to take.
    pub(super) fn moves(&self) -> bool {
        !self.next.is_empty()
    }

    pub(super) fn add(&mut self, key: K) {
        self.next.push_back(Next::Key(key));
    }

    /// The next key, which is worked on until [`done`](Self::done).
    pub(super) fn take(&mut self) -> Option<K> {
        let mut taken = None;
        while taken.is_none() {
            let cluster = match self.next.pop_front()? {
                Next::Key(key) => {
                    let cluster = self.busy.entry(key.cluster().clone());
                    let cluster = cluster.or_insert_with(|| Busy { working: 0, waiting: VecDeque::new() });
                    // Behind those who wait longer.
                    cluster.waiting.push_back(key);
                    cluster
                }
                Next::Turn(name) => match self.busy.get_mut(&name) {
                    Some(cluster) => cluster,
                    None => continue,
                },
            };
            if cluster.working < self.limit {
                taken = cluster.waiting.pop_front();
                cluster.waiting.shrink_if_sparse();
                cluster.working += usize::from(taken.is_some());
            }
        }
        self.next.shrink_if_sparse();
        taken
    }

    /// A key that was taken is worked on no longer.
    pub(super) fn done(&mut self, key: &K) {
        let name = key.cluster();
        let Some(cluster) = self.busy.get_mut(name) else { return };
        cluster.working -= 1;
        if !cluster.waiting.is_empty() {
            self.next.push_back(Next::Turn(name.clone()));
        } else if cluster.working == 0 {
            self.busy.remove(name);
            self.busy.shrink_if_sparse();
        }
    }

    /// How many clusters are remembered, and for how many keys there is room.
    #[cfg(test)]
    pub(super) fn size(&self) -> (usize, usize) {
        let waiting: usize = self.busy.values().map(|cluster| cluster.waiting.capacity()).sum();
        (self.busy.len(), self.next.capacity() + waiting)
    }
}
