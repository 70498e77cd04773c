//! Pauses the writes of a remote node after the host's disk has filled up, as QEMU pauses a local node.
//!
//! The server then deletes its reserve file, so that the store has room. The client's retries must not take that space.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};

/// More than the reserve file has.
const RESUME_FREE_BYTES: u64 = 64 << 20;

#[derive(Default)]
pub(super) struct WritePause {
    is_paused: AtomicBool,
}

impl WritePause {
    pub(super) fn begin(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    /// Fails while the pause lasts. It ends when `free_bytes` reports enough space.
    pub(super) fn check(&self, free_bytes: impl FnOnce() -> io::Result<u64>) -> io::Result<()> {
        if self.is_paused.load(Ordering::Relaxed) {
            if free_bytes()? < RESUME_FREE_BYTES {
                return Err(ErrorKind::StorageFull.into());
            }
            self.is_paused.store(false, Ordering::Relaxed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_paused_writer_does_not_get_the_space_of_the_reserve_file() {
        let pause = WritePause::default();
        pause.check(|| Ok(0)).unwrap();
        pause.begin();
        assert_eq!(pause.check(|| Ok(32 << 20)).unwrap_err().kind(), ErrorKind::StorageFull);
        pause.check(|| Ok(RESUME_FREE_BYTES)).unwrap();
        pause.check(|| Ok(32 << 20)).unwrap();
    }
}
