//! Releases the unused capacity of mostly empty collections.
//!
//! The standard collections never shrink. A map with one entry per cluster would otherwise stay at its peak size after
//! the clusters are deleted.

use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, Hash};

/// Collections up to this capacity are not worth shrinking.
const SMALL_CAPACITY: usize = 64;
/// A collection is sparse if its capacity exceeds its length by this factor.
const SPARSE_FACTOR: usize = 8;

/// A collection that can release unused capacity.
pub trait Shrink {
    /// Shrinks the capacity to twice the length if less than an eighth is used. Call it after removals; the amortised
    /// cost per removal is constant.
    fn shrink_if_sparse(&mut self);
}

/// Returns the capacity to shrink to, or `None` if the collection should not shrink.
fn target_capacity(len: usize, capacity: usize) -> Option<usize> {
    (capacity > SMALL_CAPACITY && len < capacity / SPARSE_FACTOR).then_some((2 * len).max(SMALL_CAPACITY / 2))
}

impl<K: Eq + Hash, V, S: BuildHasher> Shrink for HashMap<K, V, S> {
    fn shrink_if_sparse(&mut self) {
        if let Some(capacity) = target_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<T: Eq + Hash, S: BuildHasher> Shrink for HashSet<T, S> {
    fn shrink_if_sparse(&mut self) {
        if let Some(capacity) = target_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

impl<T> Shrink for VecDeque<T> {
    fn shrink_if_sparse(&mut self) {
        if let Some(capacity) = target_capacity(self.len(), self.capacity()) {
            self.shrink_to(capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capacity_shrinks_in_few_steps() {
        let mut map: HashMap<usize, usize> = (0..10_000).map(|n| (n, n)).collect();
        let peak_capacity = map.capacity();
        let mut shrink_count = 0;
        for n in 0..10_000 {
            map.remove(&n);
            let before = map.capacity();
            map.shrink_if_sparse();
            assert!(map.capacity() >= map.len());
            shrink_count += usize::from(map.capacity() < before);
        }
        assert!(peak_capacity >= 10_000 && map.capacity() <= SMALL_CAPACITY, "{peak_capacity} {}", map.capacity());
        assert!(shrink_count <= 8, "shrunk {shrink_count} times");
    }

    #[test]
    fn every_collection_keeps_its_entries() {
        let mut set: HashSet<usize> = (0..10_000).collect();
        let mut deque: VecDeque<usize> = (0..10_000).collect();
        set.retain(|n| *n < 3);
        deque.truncate(3);
        set.shrink_if_sparse();
        deque.shrink_if_sparse();
        assert!(set.capacity() <= SMALL_CAPACITY && set.len() == 3);
        assert!(deque.capacity() <= SMALL_CAPACITY && deque == [0, 1, 2]);
    }

    #[test]
    fn small_or_dense_collections_do_not_shrink() {
        for (len, capacity) in [(0, SMALL_CAPACITY), (1000, 2000), (100, 800)] {
            assert_eq!(target_capacity(len, capacity), None, "{len} of {capacity}");
        }
        assert_eq!(target_capacity(99, 800), Some(198));
    }
}
