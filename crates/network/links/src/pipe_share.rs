//! Bounds the data that other protocols have in flight on a connection of the pipe protocol.
//!
//! All streams of a connection share its flow control windows, so data that a slow handler does not read delays the pipes.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that the named streams of one connection may have in flight, in both directions together. Clones share them.
#[derive(Clone, Debug)]
pub struct PipeShare(Arc<Semaphore>);

impl PipeShare {
    /// A quarter of the initial receive window. A larger reservation takes the whole share.
    pub const MAX_BYTES: usize = 128 << 10;

    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(Self::MAX_BYTES)))
    }

    /// Reserves `bytes` until the permit is dropped, if the share has room for them.
    pub fn try_reserve(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.0).try_acquire_many_owned(permits_for(bytes)).ok()
    }

    /// Like [`Self::try_reserve`], but waits for room, in the order of the first polls.
    pub fn reserve(&self, bytes: usize) -> BoxFuture<'static, OwnedSemaphorePermit> {
        acquire(Arc::clone(&self.0), bytes).boxed()
    }
}

async fn acquire(semaphore: Arc<Semaphore>, bytes: usize) -> OwnedSemaphorePermit {
    semaphore.acquire_many_owned(permits_for(bytes)).await.expect("the semaphore is never closed")
}

fn permits_for(bytes: usize) -> u32 {
    u32::try_from(bytes.min(PipeShare::MAX_BYTES)).expect("the share is small")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_large_reservation_waits_for_the_whole_share_and_is_not_overtaken() {
        let share = PipeShare::new();
        let small = share.try_reserve(1).unwrap();
        let mut large = share.reserve(2 * PipeShare::MAX_BYTES);
        assert!((&mut large).now_or_never().is_none());
        assert!(share.try_reserve(1).is_none());
        drop(small);
        drop(large.await);
        assert!(share.try_reserve(PipeShare::MAX_BYTES).is_some());
    }
}
