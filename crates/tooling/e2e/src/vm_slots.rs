//! Limits the number of tests that run VMs at the same time.
//!
//! A slot is a lock on a file in the cache directory. It ends with the process, and applies across network namespaces.

use crate::rental::cache_dir;
use crate::until;
use anyhow::Result;
use parking_lot::Mutex;
use std::fs::{self, File, TryLockError};
use std::path::Path;
use std::time::Duration;

/// More emulated VMs than this are too slow on two cores.
const MIN_SLOTS: usize = 3;
/// The timeout of a test in `.config/nextest.toml` includes this time.
const SLOT_TIMEOUT: Duration = Duration::from_secs(1200);

static SLOT: Mutex<Option<File>> = Mutex::new(None);

/// Waits until this test may run VMs. The process keeps its slot until it exits. Outside nextest, this does nothing.
///
/// The harness calls it before it starts a server or a bidder with VMs. A test that starts VMs in another way must call
/// it first.
///
/// # Errors
/// If no slot becomes free in time, or the cache directory is not writable.
pub fn acquire_vm_slot() -> Result<()> {
    let mut slot = SLOT.lock();
    if slot.is_some() || std::env::var_os("NEXTEST").is_none() {
        return Ok(());
    }
    let directory = cache_dir()?.join("test-vm-slots");
    fs::create_dir_all(&directory)?;
    let slot_count = std::thread::available_parallelism()?.get().max(MIN_SLOTS);
    // Only the holder of this lock polls. Otherwise, a new test would take each free slot before the waiting tests.
    let queue = File::create(directory.join("queue"))?;
    queue.lock()?;
    until("the end of another test with VMs", SLOT_TIMEOUT, || {
        *slot = lock_free_slot(&directory, slot_count)?;
        Ok(slot.is_some())
    })
}

fn lock_free_slot(directory: &Path, slot_count: usize) -> Result<Option<File>> {
    for index in 0..slot_count {
        let file = File::create(directory.join(index.to_string()))?;
        match file.try_lock() {
            Ok(()) => return Ok(Some(file)),
            Err(TryLockError::WouldBlock) => {}
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_one_holder() {
        let directory = test_support::tempdir();
        let acquire = || lock_free_slot(directory.path(), 2).unwrap();
        let first = acquire().unwrap();
        let _second = acquire().unwrap();
        assert!(acquire().is_none());
        first.unlock().unwrap();
        assert!(acquire().is_some());
    }
}
