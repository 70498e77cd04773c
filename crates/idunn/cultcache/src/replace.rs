//! Atomic file replacement: a crash leaves either the old file or the new one.

use durable_files::{AtomicFile, ignore_not_found, remove_if_exists};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// Appends `suffix` to the file name of `path`.
pub(crate) fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Returns whether `suffix` is empty or denotes one of this crate's auxiliary files.
pub(crate) fn is_own_suffix(suffix: &[u8]) -> bool {
    matches!(suffix, b"" | b".lock" | b".new" | b".link" | b".previous") || suffix.starts_with(b".unreadable-")
}

/// Atomically replaces `path` with `bytes` and returns the open new file. The caller must hold the file's lock.
///
/// The old file is kept as `<path>.previous`, and the new one inherits its owner and mode. `mode` and `group` apply
/// only if there was no file. On error the old file stays in place, unless the final directory fsync failed.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<File> {
    let new = AtomicFile::new(path).temporary_path(with_suffix(path, ".new"));
    let new = match (ignore_not_found(path.symlink_metadata())?, group) {
        (Some(old), _) => new.inherit(&old),
        (None, Some(group)) => new.mode(mode).group(group),
        (None, None) => new.mode(mode),
    };
    let mut staged = new.stage()?;
    staged.append(bytes)?;
    // A failed write must leave the previous backup in place.
    staged.finish()?;
    link_as_previous(path)?;
    staged.commit()
}

/// Restores the backup `<path>.previous` without copying data. Returns `false` if there is none.
pub(crate) fn restore_previous(path: &Path) -> io::Result<bool> {
    let staged = with_suffix(path, ".new");
    remove_if_exists(&staged)?;
    match fs::hard_link(with_suffix(path, ".previous"), &staged) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    }
    durable_files::rename(&staged, path)?;
    Ok(true)
}

/// Hard-links the current file as `<path>.previous`.
fn link_as_previous(path: &Path) -> io::Result<()> {
    let (previous, link) = (with_suffix(path, ".previous"), with_suffix(path, ".link"));
    remove_if_exists(&link)?;
    match fs::hard_link(path, &link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    }
    fs::rename(&link, &previous)?;
    // `rename` leaves the source in place if both names refer to the same inode.
    remove_if_exists(&link)
}
