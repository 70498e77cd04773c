//! The counterparts of the Unix functions on Windows, which has no modes or numeric owners.

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;

/// Windows flushes only a handle with write access. Directories are left to the file system's journal.
pub(crate) fn sync(path: &Path) -> io::Result<()> {
    if path.metadata()?.is_dir() {
        return Ok(());
    }
    File::options().write(true).open(path)?.sync_all()
}

pub(crate) fn create_new(path: &Path, _mode: u32) -> io::Result<File> {
    File::create_new(path)
}

pub(crate) fn mode(_file: &Metadata) -> Option<u32> {
    None
}

pub(crate) fn set_access(_file: &File, _uid: Option<u32>, _gid: Option<u32>, _mode: Option<u32>) -> io::Result<()> {
    Ok(())
}
