//! Atomic file replacement: a crash leaves either the old file or the new one.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{self as unix, MetadataExt, OpenOptionsExt, PermissionsExt};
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
    let staged = with_suffix(path, ".new");
    // A killed writer may have left a temporary file.
    remove_if_exists(&staged)?;
    let swap = || {
        let file = write_staged_file(path, &staged, bytes, mode, group)?;
        link_as_previous(path)?;
        fs::rename(&staged, path).map(|()| file)
    };
    let file = swap().inspect_err(|_| {
        // Report the original error. If this cleanup fails, the next writer repeats it.
        let _ = fs::remove_file(&staged);
    })?;
    sync_parent_directory(path)?;
    Ok(file)
}

/// Restores the backup `<path>.previous` without copying data. Returns `false` if there is none.
pub(crate) fn restore_previous(path: &Path) -> io::Result<bool> {
    let staged = with_suffix(path, ".new");
    remove_if_exists(&staged)?;
    match fs::hard_link(with_suffix(path, ".previous"), &staged) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    }
    fs::rename(&staged, path)?;
    sync_parent_directory(path)?;
    Ok(true)
}

fn write_staged_file(path: &Path, staged: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<File> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(staged)?;
    file.write_all(bytes)?;
    let mode = match path.symlink_metadata() {
        Ok(old) => {
            let new = file.metadata()?;
            if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
                unix::fchown(&file, Some(old.uid()), Some(old.gid()))?;
            }
            old.mode() & 0o7777
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if group.is_some() {
                unix::fchown(&file, None, group)?;
            }
            mode
        }
        Err(error) => return Err(error),
    };
    file.set_permissions(Permissions::from_mode(mode))?;
    file.sync_all()?;
    Ok(file)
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

pub(crate) fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Fsyncs the directory that contains `path`.
pub(crate) fn sync_parent_directory(path: &Path) -> io::Result<()> {
    File::open(parent_directory(path))?.sync_all()
}

/// Returns the directory that contains `path`.
pub(crate) fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
