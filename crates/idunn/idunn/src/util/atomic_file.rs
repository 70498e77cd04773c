//! Atomic file replacement by way of `<path>.new`. Each of these files has one writer at a time.

use durable_files::{AtomicFile, Durability};
use std::io;
use std::path::Path;

/// Replaces a file durably. The umask applies to `mode`.
pub(crate) fn replace_file(path: &Path, mode: u32, content: &[u8]) -> io::Result<()> {
    AtomicFile::new(path).temporary_extension("new").mode_with_umask(mode).write(content)
}

/// Prepares a write without fsync, for a file that describes running processes and so is obsolete after a reboot.
pub(crate) fn volatile_file(path: &Path) -> AtomicFile {
    AtomicFile::new(path).temporary_extension("new").mode_with_umask(0o666).durability(Durability::None)
}
