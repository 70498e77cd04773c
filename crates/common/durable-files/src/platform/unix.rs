//! Modes, owners and fsync on Unix.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

pub(crate) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

pub(crate) fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    File::options().read(true).write(true).create_new(true).mode(mode).open(path)
}

pub(crate) fn mode(file: &Metadata) -> Option<u32> {
    Some(file.mode() & 0o7777)
}

pub(crate) fn set_access(file: &File, uid: Option<u32>, gid: Option<u32>, mode: Option<u32>) -> io::Result<()> {
    if uid.is_some() || gid.is_some() {
        let current = file.metadata()?;
        // Some file systems reject every `chown`.
        if uid.is_some_and(|uid| uid != current.uid()) || gid.is_some_and(|gid| gid != current.gid()) {
            fchown(file, uid, gid)?;
        }
    }
    if let Some(mode) = mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(())
}
