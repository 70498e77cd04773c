//! File helpers: atomic writes, locks, hashes and free space checks.

use crate::Error;
use ring::digest;
use rustix::fs::FlockOperation;
use std::fs::{self, File, OpenOptions};
use std::io::{Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// The name prefix of temporary files and directories.
pub(crate) const TEMP_PREFIX: &str = ".unfinished-";

const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a unique temporary path in `dir`.
pub(crate) fn temp_path(dir: &Path) -> PathBuf {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    dir.join(format!("{TEMP_PREFIX}{}-{}", std::process::id(), COUNT.fetch_add(1, Ordering::Relaxed)))
}

/// Removes temporary files left by interrupted processes. The caller must ensure that none is in use.
pub(crate) fn remove_temp_files(dir: &Path) -> Result<(), Error> {
    let Ok(entries) = fs::read_dir(dir) else { return Ok(()) };
    for entry in entries {
        let entry = entry.map_err(Error::file("read", dir))?;
        if entry.file_name().to_string_lossy().starts_with(TEMP_PREFIX) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Creates a directory and its parents with mode 0700.
pub(crate) fn create_dir(path: &Path) -> Result<(), Error> {
    use std::os::unix::fs::DirBuilderExt;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::file("create the directory", path))
}

/// Replaces a file atomically and durably.
pub(crate) fn write_atomically(path: &Path, parts: &[&[u8]]) -> Result<(), Error> {
    let dir = path.parent().unwrap_or(Path::new("."));
    let temporary = temp_path(dir);
    let written = (|| {
        let mut file = create(&temporary, 0o600)?;
        for part in parts {
            file.write_all(part).map_err(Error::file("write", path))?;
        }
        file.sync_all().map_err(Error::file("write", path))?;
        fs::rename(&temporary, path).map_err(Error::file("write", path))?;
        sync_dir(dir)
    })();
    if written.is_err() {
        // Report the original error even if cleanup fails.
        let _ = fs::remove_file(&temporary);
    }
    written
}

/// Creates a file with this mode. Fails if it exists.
pub(crate) fn create(path: &Path, mode: u32) -> Result<File, Error> {
    OpenOptions::new().write(true).create_new(true).mode(mode).open(path).map_err(Error::file("create", path))
}

/// Makes renames and removals in a directory durable.
pub(crate) fn sync_dir(dir: &Path) -> Result<(), Error> {
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(Error::file("sync the directory", dir))
}

/// Removes a file or directory tree. Succeeds if it does not exist.
pub(crate) fn remove(path: &Path) -> Result<(), Error> {
    let removed = match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) => Err(error),
    };
    match removed {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other.map_err(Error::file("remove", path)),
    }
}

/// Removes the oldest entries of `dir`, except `keep`, until at most `max` remain.
pub(crate) fn keep_newest(dir: &Path, keep: &Path, max: usize) -> Result<(), Error> {
    let mut others = Vec::new();
    for entry in fs::read_dir(dir).map_err(Error::file("read", dir))? {
        let path = entry.map_err(Error::file("read", dir))?.path();
        if path != keep {
            let modified = fs::metadata(&path).and_then(|found| found.modified()).unwrap_or(SystemTime::UNIX_EPOCH);
            others.push((modified, path));
        }
    }
    others.sort();
    let surplus = (others.len() + 1).saturating_sub(max.max(1));
    others.iter().take(surplus).try_for_each(|(_, path)| {
        // Rename first, so that readers never see a partly deleted entry.
        let temporary = temp_path(dir);
        fs::rename(path, &temporary).map_err(Error::file("remove", path))?;
        remove(&temporary)
    })
}

/// Acquires an exclusive lock, which lasts until the file is closed. Returns `None` after `limit`, and fails if
/// `should_continue` returns false while waiting.
pub(crate) fn lock(path: &Path, limit: Duration, should_continue: &dyn Fn() -> bool) -> Result<Option<File>, Error> {
    let file = OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
        .map_err(Error::file("open the lock", path))?;
    let start = Instant::now();
    loop {
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(Some(file)),
            Err(rustix::io::Errno::WOULDBLOCK) if !should_continue() => return Err(Error::ShuttingDown),
            Err(rustix::io::Errno::WOULDBLOCK) if start.elapsed() < limit => std::thread::sleep(LOCK_POLL_INTERVAL),
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(None),
            Err(error) => return Err(Error::file("lock", path)(error.into())),
        }
    }
}

/// Fails if the disk of `dir` has less than `needed_mib` free.
pub(crate) fn require_free(dir: &Path, needed_mib: u64) -> Result<(), Error> {
    let free_mib = free_mib(dir)?;
    if free_mib < needed_mib {
        return Err(Error::LowDisk { path: dir.to_owned(), free_mib, needed_mib });
    }
    Ok(())
}

/// Free space for this user, in MiB.
pub(crate) fn free_mib(dir: &Path) -> Result<u64, Error> {
    let space = rustix::fs::statvfs(dir).map_err(|error| Error::file("measure", dir)(error.into()))?;
    Ok(space.f_bavail.saturating_mul(space.f_frsize) >> 20)
}

/// SHA-256 of a file, in hexadecimal.
pub(crate) fn sha256_file(path: &Path) -> Result<String, Error> {
    let mut file = File::open(path).map_err(Error::file("read", path))?;
    let mut hash = digest::Context::new(&digest::SHA256);
    let mut buffer = vec![0; 256 * 1024];
    loop {
        match file.read(&mut buffer).map_err(Error::file("read", path))? {
            0 => return Ok(hex(hash.finish().as_ref())),
            count => hash.update(&buffer[..count]),
        }
    }
}

/// SHA-256 of bytes, in hexadecimal.
pub(crate) fn sha256(data: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, data).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    use std::fmt::Write;
    bytes.iter().fold(String::with_capacity(bytes.len() * 2), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// Reads the last `limit` bytes of a file as lossy UTF-8.
pub(crate) fn tail(path: &Path, limit: u64) -> std::io::Result<String> {
    use std::io::{Seek, SeekFrom};
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut data = Vec::new();
    file.take(limit).read_to_end(&mut data)?;
    Ok(String::from_utf8_lossy(&data).into_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entries_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let paths: Vec<PathBuf> = (0..4).map(|index| dir.path().join(index.to_string())).collect();
        for (index, path) in paths.iter().enumerate() {
            let file = fs::File::create(path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(index as u64)).unwrap();
        }
        keep_newest(dir.path(), &paths[0], 2).unwrap();
        let left: Vec<bool> = paths.iter().map(|path| path.exists()).collect();
        assert_eq!(left, [true, false, false, true]);
    }
}
