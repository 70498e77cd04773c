//! Atomic and durable file writes.
//!
//! [`AtomicFile`] writes a temporary file and renames it, so readers see the old or the new content, never a part. By
//! default the file has mode 0600, and both the file and its directory are fsynced.
//!
//! ```
//! # use durable_files::{AtomicFile, Durability};
//! # use std::io::Write;
//! # fn example(path: &std::path::Path) -> std::io::Result<()> {
//! AtomicFile::new(path).write("secret")?;
//! AtomicFile::new(path).mode(0o644).durability(Durability::None).write("status")?;
//!
//! // Streams the content, and fails if the file exists.
//! let staged = AtomicFile::new(path).temporary_affixes("download-", ".partial").stage()?;
//! staged.file().write_all(b"archive")?;
//! staged.commit_new()?;
//! # Ok(()) }
//! ```
//!
//! On Windows, modes and owners are ignored: a file inherits the access control list of its directory.
//!
//! Unless a function says otherwise, errors are those of the system calls, and the caller adds the operation and the path.

mod atomic_file;
#[cfg_attr(unix, path = "platform/unix.rs")]
#[cfg_attr(windows, path = "platform/windows.rs")]
mod platform;

pub use atomic_file::{AtomicFile, Durability, StagedFile};

use std::fs;
use std::io;
use std::path::Path;

/// Fsyncs a file or a directory.
pub fn sync(path: &Path) -> io::Result<()> {
    platform::sync(path)
}

/// Fsyncs the directory that contains `path`, which makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync(parent_directory(path))
}

/// Returns the directory that contains `path`. For a bare file name, that is `.`.
pub fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Renames a file or a directory, and fsyncs the parent of `to`. The caller must have fsynced the content.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync_parent(to)
}

/// Atomically creates or replaces the symbolic link `link`, by way of the path `temporary`. The change is durable after
/// [`sync_parent`].
#[cfg(unix)]
pub fn replace_symlink(link: &Path, target: &Path, temporary: &Path) -> io::Result<()> {
    remove_if_exists(temporary)?;
    std::os::unix::fs::symlink(target, temporary)?;
    fs::rename(temporary, link)
}

/// Removes a file or a symbolic link if it exists. The removal is durable after [`sync_parent`].
pub fn remove_if_exists(path: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_file(path)).map(drop)
}

/// Turns the error "not found" into `None`.
pub fn ignore_not_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests;
