//! File helpers: atomic writes, locks, hashes and free space checks.

use crate::Error;
use data_encoding::HEXLOWER;
use durable_files::{AtomicFile, Durability, ignore_not_found};
use ring::digest;
use rustix::fs::FlockOperation;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The name prefix of temporary files and directories.
pub(crate) const TEMP_PREFIX: &str = ".unfinished-";

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a unique temporary path in `dir`.
pub fn temp_path(dir: &Path) -> PathBuf {
    static NEXT_ID: AtomicU64 = AtomicU64::new(0);
    dir.join(format!("{TEMP_PREFIX}{}-{}", std::process::id(), NEXT_ID.fetch_add(1, Ordering::Relaxed)))
}

/// Creates a temporary directory in `parent` that [`remove_temp_files`] keeps until the returned file is closed.
pub fn create_locked_temp_dir(parent: &Path) -> Result<(PathBuf, File), Error> {
    loop {
        let path = temp_path(parent);
        create_dir(&path)?;
        // Another process can remove the directory before it is locked.
        let Some(lock) = ignore_not_found(File::open(&path)).map_err(Error::file("open", &path))? else { continue };
        lock.lock().map_err(Error::file("lock", &path))?;
        if path.exists() {
            return Ok((path, lock));
        }
    }
}

/// Removes temporary files left by interrupted processes. The caller must ensure that none is in use, except for the
/// directories of [`create_locked_temp_dir`].
pub fn remove_temp_files(dir: &Path) -> Result<(), Error> {
    let Ok(entries) = fs::read_dir(dir) else { return Ok(()) };
    for entry in entries {
        let entry = entry.map_err(Error::file("read", dir))?;
        if !entry.file_name().to_string_lossy().starts_with(TEMP_PREFIX) {
            continue;
        }
        let path = entry.path();
        let directory = path.is_dir().then(|| File::open(&path).ok()).flatten();
        let is_in_use = directory.as_ref().is_some_and(|lock| matches!(lock.try_lock(), Err(TryLockError::WouldBlock)));
        if !is_in_use {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Creates a directory and its parents with mode 0700.
pub fn create_dir(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::file("create the directory", path))
}

/// Replaces a file atomically and durably.
pub fn write_atomically(path: &Path, chunks: &[&[u8]]) -> Result<(), Error> {
    write_with_durability(path, chunks, Durability::Full)
}

/// Replaces a file atomically, with the fsyncs that `durability` selects.
pub fn write_with_durability(path: &Path, chunks: &[&[u8]], durability: Durability) -> Result<(), Error> {
    let write = || {
        let staged = AtomicFile::new(path).durability(durability).temporary_affixes(TEMP_PREFIX, "").stage()?;
        chunks.iter().try_for_each(|chunk| staged.append(chunk))?;
        staged.commit().map(drop)
    };
    write().map_err(Error::file("write", path))
}

/// Creates a file with this mode. Fails if it exists.
pub fn create(path: &Path, mode: u32) -> Result<File, Error> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(Error::file("create", path))
}

/// Makes renames and removals in a directory durable.
pub fn sync_dir(dir: &Path) -> Result<(), Error> {
    durable_files::sync(dir).map_err(Error::file("sync the directory", dir))
}

/// Removes a file or directory tree. Succeeds if it does not exist.
pub fn remove(path: &Path) -> Result<(), Error> {
    let removed = match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(Error::file("remove", path)),
    }
}

/// Removes the oldest entries of `dir`, except `retained`, until at most `max_entries` remain.
pub fn evict_oldest(dir: &Path, retained: &Path, max_entries: usize) -> Result<(), Error> {
    let mut others = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::file("read", dir))? {
        let path = entry.map_err(Error::file("read", dir))?.path();
        if path != retained {
            let modified =
                fs::metadata(&path).and_then(|metadata| metadata.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
            others.push((modified, path));
        }
    }
    others.sort();
    let excess_count = (others.len() + 1).saturating_sub(max_entries.max(1));
    others.iter().take(excess_count).try_for_each(|(_, path)| {
        // Rename first, so that readers never see a partly deleted entry.
        let temp = temp_path(dir);
        fs::rename(path, &temp).map_err(Error::file("remove", path))?;
        remove(&temp)
    })
}

/// Acquires an exclusive lock, which lasts until the file is closed. Returns `None` after `timeout`, and fails if
/// `should_continue` returns false while waiting.
pub fn lock(path: &Path, timeout: Duration, should_continue: &dyn Fn() -> bool) -> Result<Option<File>, Error> {
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
        .map_err(Error::file("open the lock", path))?;
    let started_at = Instant::now();
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) if !should_continue() => return Err(Error::ShuttingDown),
            Err(rustix::io::Errno::WOULDBLOCK) if started_at.elapsed() < timeout => {
                std::thread::sleep(LOCK_POLL_INTERVAL)
            }
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            Err(error) => return Err(Error::file("lock", path)(error.into())),
        }
    }
}

/// Fails if the disk of `dir` has less than `needed_mib` free.
pub fn require_free_space(dir: &Path, needed_mib: u64) -> Result<(), Error> {
    let free_mib = free_mib(dir)?;
    if free_mib < needed_mib {
        return Err(Error::LowDisk { path: dir.to_owned(), free_mib, needed_mib });
    }
    Ok(())
}

/// Free space for this user, in MiB.
pub fn free_mib(dir: &Path) -> Result<u64, Error> {
    let stats = rustix::fs::statvfs(dir).map_err(|error| Error::file("measure", dir)(error.into()))?;
    Ok(stats.f_bavail.saturating_mul(stats.f_frsize) >> 20)
}

/// SHA-256 of a file, in hexadecimal.
pub(crate) fn sha256_file(path: &Path) -> Result<String, Error> {
    let mut file = File::open(path).map_err(Error::file("read", path))?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; 256 * 1024];
    loop {
        match file.read(&mut buffer).map_err(Error::file("read", path))? {
            0 => return Ok(HEXLOWER.encode(hash.finish().as_ref())),
            count => hash.update(&buffer[..count]),
        }
    }
}

/// SHA-256 of bytes, in hexadecimal.
pub fn sha256(data: &[u8]) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, data).as_ref())
}

/// Reads the last `max_bytes` bytes of a file as lossy UTF-8.
pub fn read_tail(path: &Path, max_bytes: u64) -> std::io::Result<String> {
    use std::io::{Seek, SeekFrom};
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(max_bytes)))?;
    let mut data = Vec::new();
    file.take(max_bytes).read_to_end(&mut data)?;
    Ok(String::from_utf8_lossy(&data).into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_temporary_directory_is_kept_only_while_it_is_locked() {
        let cache = tempfile::tempdir().unwrap();
        let (in_use, _lock) = create_locked_temp_dir(cache.path()).unwrap();
        let (abandoned, lock) = create_locked_temp_dir(cache.path()).unwrap();
        lock.unlock().unwrap();
        remove_temp_files(cache.path()).unwrap();
        assert_eq!((in_use.exists(), abandoned.exists()), (true, false));
    }

    #[test]
    fn oldest_entries_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = (0..4).map(|index| dir.path().join(index.to_string())).collect();
        for (index, path) in paths.iter().enumerate() {
            let file = fs::File::create(path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(index as u64)).unwrap();
        }
        evict_oldest(dir.path(), &paths[0], 2).unwrap();
        let exists: Vec<bool> = paths.iter().map(|path| path.exists()).collect();
        assert_eq!(exists, [true, false, false, true]);
    }
}
