//! Keeps a reserve of free disk space.
//!
//! The daemon cannot act without recording its decisions, so builds and migrations must not fill the disk.

use crate::system::command::{CancelToken, Interruption};
use rustix::fs::{StatVfs, fstatvfs, statvfs};
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// The reserve is 1% of the disk, up to 1 GiB.
const RESERVE_DIVISOR: u64 = 100;
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// The error for an operation that is stopped to protect the reserve.
pub(crate) const LOW_SPACE_MESSAGE: &str = "the disk is nearly full, and the remaining space is reserved for Idunn";

/// Whether the file system of `path` has less free space than the reserve.
pub(crate) fn is_low_on_space(path: &Path) -> io::Result<bool> {
    Ok(is_below_reserve(&statvfs(path)?))
}

/// Fails if the file system of `file` has less free space than the reserve.
pub(crate) fn check_reserve(file: &File) -> io::Result<()> {
    if is_below_reserve(&fstatvfs(file)?) {
        return Err(io::Error::new(io::ErrorKind::StorageFull, LOW_SPACE_MESSAGE));
    }
    Ok(())
}

/// Checks the bytes available to unprivileged users, and the inodes. Some file systems report zero total inodes.
fn is_below_reserve(disk: &StatVfs) -> bool {
    disk.f_bavail * disk.f_frsize < reserve_bytes(disk) || disk.f_ffree < disk.f_files / RESERVE_DIVISOR
}

fn reserve_bytes(disk: &StatVfs) -> u64 {
    (disk.f_blocks * disk.f_frsize / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES)
}

/// Returns the free space beyond the reserve on the file system of `path`.
pub(crate) fn usable_bytes(path: &Path) -> io::Result<u64> {
    let disk = statvfs(path)?;
    Ok((disk.f_bavail * disk.f_frsize).saturating_sub(reserve_bytes(&disk)))
}

/// The number of bytes that a cancellable operation may still write.
pub(crate) struct WriteBudget {
    remaining: Cell<u64>,
    cancel: CancelToken,
}

impl WriteBudget {
    pub(crate) fn new(bytes: u64, cancel: CancelToken) -> Self {
        Self { remaining: Cell::new(bytes), cancel }
    }

    /// Returns a budget that only the disk's reserve limits.
    pub(crate) fn unlimited() -> Self {
        Self::new(u64::MAX, CancelToken::default())
    }
}

/// A file writer that enforces a [`WriteBudget`] and the disk's reserve.
pub(crate) struct LimitedWriter<'a> {
    pub(crate) file: File,
    pub(crate) budget: &'a WriteBudget,
}

impl Write for LimitedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.budget.cancel.is_cancelled() {
            return Err(io::Error::other(Interruption::Cancelled));
        }
        let remaining = self.budget.remaining.get().checked_sub(bytes.len() as u64);
        let remaining =
            remaining.ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "it exceeds the size limit"))?;
        check_reserve(&self.file)?;
        self.budget.remaining.set(remaining);
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
