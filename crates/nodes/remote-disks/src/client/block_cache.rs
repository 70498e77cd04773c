//! The blocks of images that a node has fetched.

use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The unit in which images are fetched and cached. Start profiles depend on it.
pub(super) const BLOCK_BYTES: u64 = 16 << 10;
/// The cache is small because the kernel cannot reclaim it, and the page cache has the data that containers have read.
pub(super) const MAX_CACHED_BLOCKS: usize = (8 << 20) / BLOCK_BYTES as usize;

/// An image's ID and a block's index.
type Key = (u64, u64);

/// Holds the last 8 MiB that a node has fetched from all of its images. Clones share the cache.
#[derive(Clone, Default)]
pub struct BlockCache(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    last_image_id: u64,
    blocks: BTreeMap<Key, Bytes>,
    /// The keys of `blocks`, oldest first.
    order: VecDeque<Key>,
}

impl BlockCache {
    pub(super) fn new_image_id(&self) -> u64 {
        let mut state = self.0.lock();
        state.last_image_id += 1;
        state.last_image_id
    }

    pub(super) fn get(&self, image_id: u64, block: u64) -> Option<Bytes> {
        self.0.lock().blocks.get(&(image_id, block)).cloned()
    }

    /// Adds a block that is not cached.
    pub(super) fn insert(&self, image_id: u64, block: u64, data: Bytes) {
        let mut state = self.0.lock();
        if state.order.len() == MAX_CACHED_BLOCKS {
            let oldest = state.order.pop_front().expect("a full cache has a block");
            state.blocks.remove(&oldest);
        }
        state.order.push_back((image_id, block));
        state.blocks.insert((image_id, block), data);
    }
}
