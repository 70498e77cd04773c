//! Access to a file of records. Reads take no lock; writes replace the whole file under a lock.
//!
//! A *record* is a typed struct stored under a key, and CultCache is the name of the file format. A caller reads a
//! `Snapshot`, builds a `Change` from it and commits that change. Each write creates a new *generation* (version) of
//! the file and keeps the previous one as a backup.

use crate::change::Change;
use crate::format::{Contents, FormatError, Id};
use crate::lock::{Lock, LockError};
use crate::replace::{is_own_suffix, replace, restore_previous, with_suffix};
use crate::snapshot::{Generation, Snapshot};
use durable_files::{parent_directory, remove_if_exists, sync_parent};
use rustix::fs::OFlags;
use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Limits and permissions of a file.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Mode of a new file. An existing file keeps its mode.
    pub mode: u32,
    /// Mode of `<file>.lock`. Any user who can open it can block writers.
    pub lock_mode: u32,
    /// Group of a new file and of its lock file. `None` uses the system default.
    pub group: Option<u32>,
    /// Timeout for acquiring the lock.
    pub lock_wait: Duration,
    /// Maximum file size.
    pub max_bytes: u64,
    /// Maximum number of records.
    pub max_records: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            mode: 0o600,
            lock_mode: 0o600,
            group: None,
            lock_wait: Duration::from_secs(5),
            max_bytes: 64 << 20,
            max_records: 100_000,
        }
    }
}

/// An error reading a file. An unreadable file is never treated as empty.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// An I/O error.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The file is not a valid CultCache file. See [`File::recover`].
    #[error("{path} cannot be parsed")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: FormatError,
    },
    /// The file exceeds a limit in [`Options`].
    #[error("{path} has more than {limit}")]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// The limit, with its unit.
        limit: String,
    },
}

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The file was written by a program that uses a schema for another type.
    #[error("the file uses the schema {schema} for a record type other than {kind}")]
    Schema {
        /// The schema.
        schema: &'static str,
        /// The type for which this program uses the schema.
        kind: String,
    },
    /// The existing file is unreadable, or the new one would exceed a limit.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Another process is writing.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// A record was modified concurrently. Take a new snapshot and retry.
    #[error("the record {0} changed since it was read")]
    Conflict(Id),
    /// The file could not be replaced, for example because the disk is full. The old file remains unless the failure
    /// came after the rename; read the file to find out.
    #[error("cannot write {path}")]
    Write {
        /// The file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// The result of [`File::recover`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The new path of the corrupt file.
    pub set_aside: PathBuf,
    /// Whether the previous generation was restored. If not, the file no longer exists.
    pub restored_previous: bool,
}

/// A file of records, which need not exist yet.
#[derive(Clone, Debug)]
pub struct File {
    path: PathBuf,
    options: Options,
}

impl File {
    /// Creates a handle without opening the file. The directory must exist before the first write.
    pub fn new(path: impl Into<PathBuf>, options: Options) -> Self {
        Self { path: path.into(), options }
    }

    /// Returns the file's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads all records, without waiting for writers. A missing file has none.
    ///
    /// # Errors
    /// If the path exists but is not a readable CultCache file. Symlinks are rejected.
    pub fn read(&self) -> Result<Snapshot, ReadError> {
        self.read_at(&self.path)
    }

    /// Reads the previous generation, which every write saves as `<file>.previous`.
    pub fn read_previous(&self) -> Result<Snapshot, ReadError> {
        self.read_at(&with_suffix(&self.path, ".previous"))
    }

    /// Returns whether the file is unchanged since `snapshot`. Costs one `lstat`.
    pub fn is_current(&self, snapshot: &Snapshot) -> Result<bool, ReadError> {
        match self.path.symlink_metadata() {
            Ok(metadata) => Ok(snapshot.generation.as_ref().is_some_and(|generation| generation.matches(&metadata))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(snapshot.generation.is_none()),
            Err(source) => Err(ReadError::Io { path: self.path.clone(), source }),
        }
    }

    /// Applies a change durably and returns the new snapshot. A no-op change does not write to disk.
    ///
    /// # Errors
    /// When the change was not made, see [`CommitError`].
    pub fn commit(&self, change: Change<'_>) -> Result<Snapshot, CommitError> {
        let _lock = self.lock(".lock")?;
        let current = self.read()?;
        // Millisecond precision, like other timestamps in records.
        let stored_at = format!("{:.3}", jiff::Timestamp::now());
        let Some(next) = change.apply(&current.contents, &stored_at)? else {
            return Ok(current);
        };
        self.check_record_count(&self.path, &next)?;
        let bytes = next.to_bytes();
        if bytes.len() as u64 > self.options.max_bytes {
            return Err(self.too_large_error(&self.path).into());
        }
        let written =
            replace(&self.path, &bytes, self.options.mode, self.options.group).and_then(Generation::from_file);
        Ok(Snapshot { contents: next, generation: Some(written.map_err(|source| self.write_error(source))?) })
    }

    /// Renames a corrupt file to `<file>.unreadable-<time>` and restores the previous generation, if that is readable.
    /// Returns `None` if the file is valid or missing.
    ///
    /// # Errors
    /// If the file cannot be opened or locked, or its directory is not writable.
    pub fn recover(&self) -> Result<Option<Recovery>, CommitError> {
        let _lock = self.lock(".lock")?;
        match self.read() {
            Err(ReadError::Malformed { .. }) => {}
            Ok(_) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let previous_is_readable = self.read_previous().is_ok();
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S.%3fZ");
        let quarantine_path = with_suffix(&self.path, &format!(".unreadable-{now}"));
        let quarantine = || {
            // Link the new name first, so that a crash cannot lose the file.
            fs::hard_link(&self.path, &quarantine_path)?;
            if previous_is_readable && restore_previous(&self.path)? {
                return Ok(true);
            }
            remove_if_exists(&self.path)?;
            sync_parent(&self.path).map(|()| false)
        };
        let restored_previous = quarantine().map_err(|source| self.write_error(source))?;
        Ok(Some(Recovery { set_aside: quarantine_path, restored_previous }))
    }

    /// Lists the file and its lock, temporary and backup files.
    pub fn related_paths(&self) -> io::Result<Vec<PathBuf>> {
        let (Some(directory), Some(name)) = (self.path.parent(), self.path.file_name()) else { return Ok(Vec::new()) };
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut paths = Vec::new();
        for entry in entries {
            let entry = entry?;
            let suffix = entry.file_name().as_encoded_bytes().strip_prefix(name.as_encoded_bytes()).map(<[u8]>::to_vec);
            if suffix.is_some_and(|suffix| is_own_suffix(&suffix)) {
                paths.push(entry.path());
            }
        }
        paths.sort();
        Ok(paths)
    }

    /// Takes an exclusive advisory lock on the file's directory, so that only one daemon acts on it. Reads and commits
    /// are not blocked. Any user who can read the directory can take this lock, so restrict its mode.
    ///
    /// # Errors
    /// If another process holds the lock.
    pub fn lock_directory(&self) -> Result<Lock, LockError> {
        Lock::directory(parent_directory(&self.path), self.options.lock_wait)
    }

    fn lock(&self, suffix: &str) -> Result<Lock, LockError> {
        let Options { lock_mode, group, lock_wait, .. } = self.options;
        Lock::acquire(&with_suffix(&self.path, suffix), lock_mode, group, lock_wait)
    }

    fn read_at(&self, path: &Path) -> Result<Snapshot, ReadError> {
        let io_error = |source| ReadError::Io { path: path.to_owned(), source };
        // Do not follow a symlink or block on a FIFO.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Snapshot::default()),
            Err(error) => return Err(io_error(error)),
        };
        if !file.metadata().map_err(io_error)?.is_file() {
            return Err(io_error(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file")));
        }
        let mut bytes = Vec::new();
        (&file).take(self.options.max_bytes.saturating_add(1)).read_to_end(&mut bytes).map_err(io_error)?;
        if bytes.len() as u64 > self.options.max_bytes {
            return Err(self.too_large_error(path));
        }
        let contents =
            Contents::parse(&bytes).map_err(|source| ReadError::Malformed { path: path.to_owned(), source })?;
        self.check_record_count(path, &contents)?;
        Ok(Snapshot { contents, generation: Some(Generation::from_file(file).map_err(io_error)?) })
    }

    fn check_record_count(&self, path: &Path, contents: &Contents) -> Result<(), ReadError> {
        let max_records = self.options.max_records;
        if contents.records.len() <= max_records {
            return Ok(());
        }
        Err(ReadError::TooLarge { path: path.to_owned(), limit: format!("{max_records} records") })
    }

    fn too_large_error(&self, path: &Path) -> ReadError {
        ReadError::TooLarge { path: path.to_owned(), limit: format!("{} bytes", self.options.max_bytes) }
    }

    fn write_error(&self, source: io::Error) -> CommitError {
        CommitError::Write { path: self.path.clone(), source }
    }
}
