//! Whether a disk has room for what Idunn itself has to write down. What it cannot record it does not do, so nothing that it
//! runs for others may take the last of it.

use crate::command::{Cancel, Ended};
use rustix::fs::{StatVfs, fstatvfs, statvfs};
use std::cell::Cell;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

/// What has to stay free: a hundredth, but no more than a gibibyte of any disk.
const PART: u64 = 100;
const ENOUGH: u64 = 1 << 30;

/// What whoever is ended for it is told.
pub(crate) const LOW: &str = "the disk is nearly full, and Idunn needs the rest of it";

/// Whether the disk that holds a path has too little left.
pub(crate) fn is_low(path: &Path) -> io::Result<bool> {
    Ok(is_too_little(&statvfs(path)?))
}

/// Of bytes, what others than root can have: more is no help to them. Of files, some file systems count none.
fn is_too_little(disk: &StatVfs) -> bool {
    let bytes = disk.f_bavail * disk.f_frsize < (disk.f_blocks * disk.f_frsize / PART).min(ENOUGH);
    bytes || disk.f_ffree < disk.f_files / PART
}

/// What may still be written of something, until it is cancelled.
pub(crate) struct Room {
    left: Cell<u64>,
    cancel: Cancel,
}

impl Room {
    pub(crate) fn new(bytes: u64, cancel: Cancel) -> Self {
        Self { left: Cell::new(bytes), cancel }
    }

    /// All that the disk has.
    pub(crate) fn any() -> Self {
        Self::new(u64::MAX, Cancel::default())
    }
}

/// A file that is only written while there is room.
pub(crate) struct Modest<'a> {
    pub(crate) file: File,
    pub(crate) room: &'a Room,
}

impl Write for Modest<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.room.cancel.is_cancelled() {
            return Err(io::Error::other(Ended::Cancelled));
        }
        let left = self.room.left.get().checked_sub(bytes.len() as u64);
        let left = left.ok_or_else(|| io::Error::new(io::ErrorKind::FileTooLarge, "it is larger than it may be"))?;
        if is_too_little(&fstatvfs(&self.file)?) {
            return Err(io::Error::new(io::ErrorKind::StorageFull, LOW));
        }
        self.room.left.set(left);
        self.file.write_all(bytes).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}
