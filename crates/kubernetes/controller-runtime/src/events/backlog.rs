//! Per-cluster queues of events that wait for an earlier write to the same cluster.
//!
//! One recorder writes the Kubernetes Events of all tenant clusters. It allows one API request in flight per cluster,
//! so each cluster's events stay in order and a slow cluster does not delay the others.

use super::NewEvent;
use runtime::Shrink as _;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

pub(super) struct Backlog {
    /// Has an entry for each cluster with a write in flight.
    queues: HashMap<Arc<str>, VecDeque<NewEvent>>,
    /// Events that are queued or in flight.
    len: usize,
    capacity: usize,
}

impl Backlog {
    pub(super) fn new(capacity: usize) -> Self {
        Self { queues: HashMap::new(), len: 0, capacity: capacity.max(1) }
    }

    /// Returns the event if it can be written now, and queues it otherwise. When the backlog is full, the cluster with
    /// the longest queue loses its oldest event.
    pub(super) fn push(&mut self, event: NewEvent) -> Option<NewEvent> {
        if self.len < self.capacity {
            self.len += 1;
        } else {
            tracing::debug!("dropping an event: the backlog is full");
            self.queues.values_mut().max_by_key(|queue| queue.len())?.pop_front()?;
        }
        if let Some(queue) = self.queues.get_mut(&event.cluster) {
            queue.push_back(event);
            return None;
        }
        self.queues.insert(event.cluster.clone(), VecDeque::new());
        Some(event)
    }

    /// Records the end of a cluster's write, and returns its next event.
    pub(super) fn finish(&mut self, cluster: &str) -> Option<NewEvent> {
        let next = self.queues.get_mut(cluster)?.pop_front();
        self.len -= 1;
        if next.is_none() {
            self.queues.remove(cluster);
            self.queues.shrink_if_sparse();
        }
        next
    }
}
