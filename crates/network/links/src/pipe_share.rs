//! Bounds the data that other protocols have in flight on a connection of the pipe protocol.
//!
//! All streams of a connection share its flow control windows, so data that a slow handler does not read delays the pipes.

use std::sync::Arc;

use parking_lot::Mutex;

/// The sum of the shares of one connection. It is a quarter of the initial receive window.
const MAX_BYTES: usize = 128 << 10;

/// The bytes that one stream may have in flight, in both directions together. Dropping it releases them.
#[derive(Debug)]
pub struct PipeShare {
    total_bytes: Arc<Mutex<usize>>,
    bytes: usize,
}

impl PipeShare {
    pub(crate) fn new(total_bytes: Arc<Mutex<usize>>) -> Self {
        Self { total_bytes, bytes: 0 }
    }

    /// Changes the share to `bytes`, unless the connection has no room for that. Returns whether it has.
    #[must_use]
    pub fn try_resize(&mut self, bytes: usize) -> bool {
        let mut total_bytes = self.total_bytes.lock();
        let other_bytes = *total_bytes - self.bytes;
        if bytes > MAX_BYTES - other_bytes {
            return false;
        }
        *total_bytes = other_bytes + bytes;
        self.bytes = bytes;
        true
    }
}

impl Drop for PipeShare {
    fn drop(&mut self) {
        *self.total_bytes.lock() -= self.bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_of_a_connection_have_one_limit() {
        let total_bytes = Arc::new(Mutex::new(0));
        let mut first = PipeShare::new(Arc::clone(&total_bytes));
        let mut second = PipeShare::new(total_bytes);
        assert!(first.try_resize(MAX_BYTES));
        assert!(!second.try_resize(1));
        assert!(first.try_resize(1));
        assert!(!second.try_resize(MAX_BYTES));
        drop(first);
        assert!(second.try_resize(MAX_BYTES));
    }
}
