//! Shares an iroh endpoint, which keeps its UDP port until its last clone is dropped.

use std::sync::Arc;

use parking_lot::Mutex;

/// Holds the only lasting clone, so that closing an endpoint frees its port although other components still refer to it.
#[derive(Clone)]
pub(crate) struct Socket(Arc<Mutex<Option<iroh::Endpoint>>>);

impl Socket {
    pub(crate) fn new(iroh: iroh::Endpoint) -> Self {
        Self(Arc::new(Mutex::new(Some(iroh))))
    }

    /// Returns `None` after [`release`](Self::release).
    pub(crate) fn get(&self) -> Option<iroh::Endpoint> {
        self.0.lock().clone()
    }

    pub(crate) fn release(&self) {
        *self.0.lock() = None;
    }
}
