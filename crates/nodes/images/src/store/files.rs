//! File operations that are safe between processes. A shared `flock(2)` lock pins a file against removal.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::ops::Deref;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use durable_files::{AtomicFile, StagedFile, ignore_not_found, parent_directory};

pub(crate) const TEMPORARY_PREFIX: &str = "tmp-";
const BLOCK_BYTES: u64 = 4096;

/// A file in a directory. The order is by time of last use.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) last_used: SystemTime,
    pub(crate) path: PathBuf,
    pub(crate) bytes: u64,
}

impl Entry {
    pub(crate) fn is_temporary(&self) -> bool {
        self.path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes()))
    }
}

/// A locked file that is explicitly unlocked on drop. Closing it is not enough, because a child process that is between
/// `fork` and `exec` would still hold the lock.
pub(crate) struct LockedFile(pub(super) File);

impl Deref for LockedFile {
    type Target = File;

    fn deref(&self) -> &File {
        &self.0
    }
}

impl Drop for LockedFile {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

pub(crate) fn create_directory(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Lists the regular files of a directory, which need not exist.
pub(crate) fn list(directory: &Path) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for entry in ignore_not_found(fs::read_dir(directory))?.into_iter().flatten() {
        let entry = entry?;
        if let Some(file) = ignore_not_found(entry.metadata())?.filter(fs::Metadata::is_file) {
            let bytes = file.len().max(1).next_multiple_of(BLOCK_BYTES);
            entries.push(Entry { last_used: file.modified()?, path: entry.path(), bytes });
        }
    }
    Ok(entries)
}

/// Opens and pins a file, and marks it as used.
pub(crate) fn pin(path: &Path, options: &mut OpenOptions) -> io::Result<LockedFile> {
    loop {
        let file = options.read(true).mode(0o600).open(path)?;
        if lock_unless_removed(&file)? {
            // The time only affects the order of eviction.
            let _ = file.set_modified(SystemTime::now());
            return Ok(LockedFile(file));
        }
    }
}

/// Pins a file if it exists.
pub(crate) fn pin_existing(path: &Path) -> io::Result<Option<LockedFile>> {
    ignore_not_found(pin(path, &mut File::options()))
}

/// Creates a pinned temporary file beside `destination`.
pub(crate) fn create_temporary(destination: &Path) -> io::Result<StagedFile> {
    create_directory(parent_directory(destination))?;
    loop {
        let file = AtomicFile::new(destination).temporary_affixes(TEMPORARY_PREFIX, "").stage()?;
        if lock_unless_removed(file.file())? {
            return Ok(file);
        }
    }
}

/// Moves a temporary file into place durably. It stays pinned.
pub(crate) fn commit(file: StagedFile) -> io::Result<LockedFile> {
    file.commit().map(LockedFile)
}

/// Replaces a file atomically and durably.
pub(crate) fn replace_atomically(path: &Path, content: &[u8]) -> io::Result<()> {
    let file = create_temporary(path)?;
    file.file().write_all(content)?;
    commit(file).map(drop)
}

pub(crate) fn is_pinned(path: &Path) -> bool {
    open_for_exclusive_lock(path).is_ok_and(|file| LockedFile(file).try_lock().is_err())
}

/// Removes a file unless it is pinned.
pub(crate) fn remove_unless_pinned(path: &Path) -> io::Result<()> {
    if let Some(file) = ignore_not_found(open_for_exclusive_lock(path))?.map(LockedFile)
        && file.try_lock().is_ok()
        && file.metadata()?.nlink() > 0
    {
        ignore_not_found(fs::remove_file(path))?;
    }
    Ok(())
}

/// NFS grants an exclusive lock only on a file that is open for writing. A local file system does not need that.
fn open_for_exclusive_lock(path: &Path) -> io::Result<File> {
    File::options().write(true).open(path).or_else(|_| File::open(path))
}

/// Takes the shared lock. Returns false if the file was removed first.
fn lock_unless_removed(file: &File) -> io::Result<bool> {
    file.lock_shared()?;
    Ok(file.metadata()?.nlink() > 0)
}
