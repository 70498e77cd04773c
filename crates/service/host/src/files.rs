//! Durable and atomic file operations. Modes are set explicitly, so that the operator's umask does not matter.

use crate::error::Result;
use durable_files::{AtomicFile, ignore_not_found, replace_symlink, sync_parent};
use runtime::IoContext;
use std::fs::{self, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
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

/// Writes and fsyncs a file for a later [`rename`], and removes it after an error.
pub(crate) fn write_new(path: &Path, mut content: impl Read, mode: u32) -> Result<()> {
    remove(path)?;
    let mut write = || {
        let staged = AtomicFile::new(path).temporary_path(path).mode(mode).stage()?;
        io::copy(&mut content, &mut staged.file())?;
        staged.keep()
    };
    Ok(write().path_context("write", path)?)
}

/// Replaces a file atomically.
pub(crate) fn replace(path: &Path, content: &[u8], mode: u32) -> Result<()> {
    Ok(AtomicFile::new(path)
        .temporary_path(staging_path(path))
        .mode(mode)
        .write(content)
        .path_context("write", path)?)
}

/// Creates or replaces a symbolic link atomically.
pub(crate) fn replace_link(link: &Path, target: &Path) -> Result<()> {
    Ok(replace_symlink(link, target, &staging_path(link))
        .and_then(|()| sync_parent(link))
        .path_context("replace", link)?)
}

pub(crate) fn rename(from: &Path, to: &Path) -> Result<()> {
    Ok(durable_files::rename(from, to).path_context("replace", to)?)
}

/// Returns `None` if the file does not exist.
pub(crate) fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    Ok(ignore_not_found(fs::read(path)).path_context("read", path)?)
}

/// Removes a file, a link or a directory tree. Returns whether it existed.
pub(crate) fn remove(path: &Path) -> Result<bool> {
    let result = match path.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        _ => fs::remove_file(path),
    };
    Ok(result.map(|()| true).path_context("remove", path)?)
}
