//! A shared table whose entries expire. Its task runs only while it has entries.

use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// A table with entries that expire.
pub(crate) trait Expire: Send + 'static {
    /// How often expired entries are removed.
    const SWEEP_INTERVAL: Duration;

    fn remove_expired(&mut self);

    fn is_empty(&self) -> bool;
}

#[derive(Debug, Default)]
struct State<T> {
    table: T,
    has_sweeper: bool,
}

/// Locks a table, and removes its expired entries in the background.
#[derive(Debug, Default)]
pub(crate) struct Expiring<T>(Arc<Mutex<State<T>>>);

impl<T: Expire> Expiring<T> {
    /// Calls `access` with the locked table.
    pub(crate) fn with<R>(&self, access: impl FnOnce(&mut T) -> R) -> R {
        let mut state = self.0.lock();
        let result = access(&mut state.table);
        if !state.has_sweeper && !state.table.is_empty() {
            state.has_sweeper = true;
            runtime::spawn(sweep(Arc::downgrade(&self.0)));
        }
        result
    }
}

async fn sweep<T: Expire>(state: Weak<Mutex<State<T>>>) {
    loop {
        tokio::time::sleep(T::SWEEP_INTERVAL).await;
        let Some(state) = state.upgrade() else { return };
        let mut state = state.lock();
        state.table.remove_expired();
        if state.table.is_empty() {
            state.has_sweeper = false;
            return;
        }
    }
}
