//! Replaces a file whole, so that after a crash there is the old one or the new one.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{self as unix, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// `path` with `suffix` behind its name.
pub(crate) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Whether this crate puts something beside a file with this behind its name, or this is the file itself.
pub(crate) fn is_part(suffix: &[u8]) -> bool {
    matches!(suffix, b"" | b".lock" | b".new" | b".link" | b".previous") || suffix.starts_with(b".unreadable-")
}

/// Writes `bytes` to `path`. The caller holds the file's lock.
///
/// What was there becomes `<path>.previous`, and gives its owner and mode to the new file; `mode` and `group` are for the
/// first one.
/// When it fails, the old file is still there and nothing else, but for one case: the new file is in place and the
/// device did not confirm it. Returns the new file, open.
pub(crate) fn replace(path: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<File> {
    let staged = beside(path, ".new");
    // Left by a writer that was killed.
    remove(&staged)?;
    let swap = || {
        let file = stage(path, &staged, bytes, mode, group)?;
        keep_previous(path)?;
        fs::rename(&staged, path).map(|()| file)
    };
    let file = swap().inspect_err(|_| {
        // The first error is the one to tell; the next writer removes what is left.
        let _ = fs::remove_file(&staged);
    })?;
    sync_directory(path)?;
    Ok(file)
}

/// Puts the generation before it in the place of `path`; `false` when there is none. Needs no room on the device.
pub(crate) fn restore_previous(path: &Path) -> io::Result<bool> {
    let staged = beside(path, ".new");
    remove(&staged)?;
    match fs::hard_link(beside(path, ".previous"), &staged) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        other => other?,
    }
    fs::rename(&staged, path)?;
    sync_directory(path)?;
    Ok(true)
}

fn stage(path: &Path, staged: &Path, bytes: &[u8], mode: u32, group: Option<u32>) -> io::Result<File> {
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

/// Gives the present file a second name.
fn keep_previous(path: &Path) -> io::Result<()> {
    let (previous, link) = (beside(path, ".previous"), beside(path, ".link"));
    remove(&link)?;
    match fs::hard_link(path, &link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        other => other?,
    }
    fs::rename(&link, &previous)?;
    // Renaming one name of a file to another name of it does nothing.
    remove(&link)
}

pub(crate) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Makes what happened to names beside `path` durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(directory(path))?.sync_all()
}

/// Where a file is.
pub(crate) fn directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
