//! Durable and atomic file operations. Modes are set explicitly, so that the operator's umask does not matter.

use crate::error::{IoContext, Result};
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Creates a directory with `mode`, and its missing parents with mode 0755. Returns whether it was missing.
pub(crate) fn create_directory(path: &Path, mode: u32) -> Result<bool> {
    if path.is_dir() {
        return Ok(false);
    }
    if let Some(parent) = path.parent() {
        create_directory(parent, 0o755)?;
    }
    let created = fs::create_dir(path).and_then(|()| fs::set_permissions(path, Permissions::from_mode(mode)));
    created.and_then(|()| sync_parent(path)).path_context("create the directory", path)?;
    Ok(true)
}

/// The path at which the next version of a file is prepared.
pub(crate) fn staging_path(path: &Path) -> PathBuf {
    path.with_added_extension("new")
}

/// Writes and fsyncs a file, and removes it after an error.
pub(crate) fn write_new(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    remove(path)?;
    let mut write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        io::copy(&mut content, &mut file)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(path))).path_context("write", path)
}

/// Replaces a file atomically.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    let staged = staging_path(path);
    write_new(&staged, content, mode)?;
    rename(&staged, path)
}

/// Creates or replaces a symbolic link atomically.
pub(crate) fn replace_link(link: &Path, target: &Path) -> Result<()> {
    let staged = staging_path(link);
    remove(&staged)?;
    std::os::unix::fs::symlink(target, &staged).path_context("create the link", &staged)?;
    rename(&staged, link)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    fs::rename(from, to).and_then(|()| sync_parent(to)).path_context("replace", to)
}

/// Returns `None` if the file does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some).path_context("read", path),
    }
}

/// Removes a file, a link or a directory tree. Returns whether it existed.
pub(crate) fn remove(path: &Path) -> Result<bool> {
    let result = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    result.map(|()| true).path_context("remove", path)
}

fn sync_parent(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| File::open(parent)?.sync_all())
}
