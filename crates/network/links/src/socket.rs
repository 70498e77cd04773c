//! Shares an iroh endpoint, which keeps its UDP port until its last clone is dropped.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::packet_runtime::PacketRuntime;

/// Holds the only lasting clone, so that closing an endpoint frees its port although other components still refer to it.
#[derive(Clone)]
pub(crate) struct Socket(Arc<Mutex<Option<Bound>>>);

struct Bound {
    iroh: iroh::Endpoint,
    packet_runtime: Option<PacketRuntime>,
}

impl Socket {
    pub(crate) fn new(iroh: iroh::Endpoint, packet_runtime: Option<PacketRuntime>) -> Self {
        Self(Arc::new(Mutex::new(Some(Bound { iroh, packet_runtime }))))
    }

    /// Returns `None` after [`release`](Self::release).
    pub(crate) fn get(&self) -> Option<iroh::Endpoint> {
        self.0.lock().as_ref().map(|bound| bound.iroh.clone())
    }

    /// Returns the runtime that drives incoming connections.
    pub(crate) fn packet_runtime(&self) -> Handle {
        let bound = self.0.lock();
        let own = bound.as_ref().and_then(|bound| bound.packet_runtime.as_ref());
        own.map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }

    pub(crate) fn release(&self) {
        *self.0.lock() = None;
    }
}
