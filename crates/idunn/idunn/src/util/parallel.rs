//! An order-preserving parallel map on scoped threads.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Applies `work` to each item on up to `concurrency` threads. The results are in the order of the items.
pub(crate) fn parallel_map<T: Sync, R: Send>(items: &[T], concurrency: usize, work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let (next_index, results) = (AtomicUsize::new(0), Mutex::new(BTreeMap::new()));
    let worker = || {
        loop {
            let index = next_index.fetch_add(1, Ordering::Relaxed);
            let Some(item) = items.get(index) else { break };
            let result = work(item);
            results.lock().insert(index, result);
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..concurrency.min(items.len()) {
            // If spawning fails, the calling thread does the remaining work.
            let _ = std::thread::Builder::new().spawn_scoped(scope, worker);
        }
        worker();
    });
    results.into_inner().into_values().collect()
}
