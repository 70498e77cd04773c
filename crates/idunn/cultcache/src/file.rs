//! Files on disk: read whole without a lock, changed whole under one.

use crate::change::Change;
use crate::format::{Contents, FormatError, Id};
use crate::lock::{Lock, LockError};
use crate::replace::{beside, directory, is_part, remove, replace, restore_previous, sync_directory};
use crate::snapshot::{Generation, Snapshot};
use rustix::fs::OFlags;
use std::fs::{self, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Bounds and modes of a file.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Mode of a new file; one that exists keeps its own.
    pub mode: u32,
    /// Mode of the lock `<file>.lock`. Who may open it may keep others from writing.
    pub lock_mode: u32,
    /// Group of a new file and of its lock; without one the system decides.
    pub group: Option<u32>,
    /// How long a writer waits for others.
    pub lock_wait: Duration,
    /// The longest file that is read or written.
    pub max_bytes: u64,
    /// The most records that are read or written.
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

/// Why a file could not be read. It is never taken for an empty one.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The system refused.
    #[error("cannot read {path}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
    /// Its bytes are not those of a CultCache file. [`File::recover`] sets it aside.
    #[error("{path} cannot be understood")]
    Malformed {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        source: FormatError,
    },
    /// It is more than the options allow.
    #[error("{path} has more than {limit}")]
    TooLarge {
        /// The file.
        path: PathBuf,
        /// The bound, with its unit.
        limit: String,
    },
}

/// Why a change was not made.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// The file was written by a program that uses a schema for another type.
    #[error("the file has the schema {schema} for records of another type than {kind}")]
    Schema {
        /// The schema.
        schema: &'static str,
        /// The type that this program keeps with it.
        kind: String,
    },
    /// What is there could not be read, or would grow beyond the options.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// Another process is writing.
    #[error(transparent)]
    Lock(#[from] LockError),
    /// Somebody changed a record since it was read. Read again and decide anew.
    #[error("the record {0} changed since it was read")]
    Conflict(Id),
    /// The file could not be replaced, because the disk is full for instance. The old one is still there, unless the
    /// very last step failed: whoever reads again knows.
    #[error("cannot write {path}")]
    Write {
        /// The file.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
}

/// What [`File::recover`] did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// Where the file is now that could not be understood.
    pub set_aside: PathBuf,
    /// Whether the generation before it took its place. If not, there is no file.
    pub restored_previous: bool,
}

/// A file of records, which need not exist yet.
#[derive(Clone, Debug)]
pub struct File {
    path: PathBuf,
    options: Options,
}

impl File {
    /// Names a file; nothing is opened. Its directory must exist when something is written.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>, options: Options) -> Self {
        Self { path: path.into(), options }
    }

    /// Where it is.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Reads all records, without waiting for writers. A missing file has none.
    ///
    /// # Errors
    /// When there is something that is not a readable CultCache file, be it a symbolic link.
    pub fn read(&self) -> Result<Snapshot, ReadError> {
        self.read_at(&self.path)
    }

    /// Reads the generation before the present one, which every write leaves beside the file.
    ///
    /// # Errors
    /// As [`File::read`].
    pub fn read_previous(&self) -> Result<Snapshot, ReadError> {
        self.read_at(&beside(&self.path, ".previous"))
    }

    /// Whether a snapshot is still what the file holds, for the price of one look at its directory entry.
    ///
    /// # Errors
    /// When it cannot be told.
    pub fn is_current(&self, snapshot: &Snapshot) -> Result<bool, ReadError> {
        match self.path.symlink_metadata() {
            Ok(metadata) => Ok(snapshot.found.as_ref().is_some_and(|generation| generation.is(&metadata))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(snapshot.found.is_none()),
            Err(source) => Err(ReadError::Io { path: self.path.clone(), source }),
        }
    }

    /// Makes a change durable, if every record it names is still what its snapshot holds, and returns what the file
    /// holds then. A change that changes nothing writes nothing.
    ///
    /// # Errors
    /// When the change was not made, see [`CommitError`].
    pub fn commit(&self, change: Change<'_>) -> Result<Snapshot, CommitError> {
        let _lock = self.lock(".lock")?;
        let current = self.read()?;
        // Milliseconds, as the other times in records.
        let stored_at = format!("{:.3}", jiff::Timestamp::now());
        let Some(next) = change.apply(&current.contents, &stored_at)? else {
            return Ok(current);
        };
        self.check_count(&self.path, &next)?;
        let bytes = next.to_bytes();
        if bytes.len() as u64 > self.options.max_bytes {
            return Err(self.too_large(&self.path).into());
        }
        let written = replace(&self.path, &bytes, self.options.mode, self.options.group).and_then(Generation::of);
        Ok(Snapshot { contents: next, found: Some(written.map_err(|source| self.write_error(source))?) })
    }

    /// Sets a file aside that cannot be understood, under the name `<file>.unreadable-<time>`, and puts the generation
    /// before it in its place if there is one. `None` when the file is fine or missing.
    ///
    /// # Errors
    /// When nothing was changed: the file cannot be opened at all, or its directory not be written.
    pub fn recover(&self) -> Result<Option<Recovery>, CommitError> {
        let _lock = self.lock(".lock")?;
        match self.read() {
            Err(ReadError::Malformed { .. }) => {}
            Ok(_) => return Ok(None),
            Err(error) => return Err(error.into()),
        }
        let previous_reads = self.read_previous().is_ok();
        let now = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S.%3fZ");
        let set_aside = beside(&self.path, &format!(".unreadable-{now}"));
        let swap = || {
            // It has its new name before anything takes the old one.
            fs::hard_link(&self.path, &set_aside)?;
            if previous_reads && restore_previous(&self.path)? {
                return Ok(true);
            }
            remove(&self.path)?;
            sync_directory(&self.path).map(|()| false)
        };
        let restored_previous = swap().map_err(|source| self.write_error(source))?;
        Ok(Some(Recovery { set_aside, restored_previous }))
    }

    /// All that is there of the file: itself, and what was made beside it by writing, locking and recovering.
    ///
    /// # Errors
    /// When its directory cannot be listed.
    pub fn parts(&self) -> io::Result<Vec<PathBuf>> {
        let (Some(directory), Some(name)) = (self.path.parent(), self.path.file_name()) else { return Ok(Vec::new()) };
        let entries = match fs::read_dir(directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut found = Vec::new();
        for entry in entries {
            let entry = entry?;
            let suffix = entry.file_name().as_encoded_bytes().strip_prefix(name.as_encoded_bytes()).map(<[u8]>::to_vec);
            if suffix.is_some_and(|suffix| is_part(&suffix)) {
                found.push(entry.path());
            }
        }
        found.sort();
        Ok(found)
    }

    /// Makes this process the only one that acts by what the files of this directory say, for as long as the lock is held.
    /// Others can still read and write them. Whoever can read the directory can hold it, so its mode has to keep them out.
    ///
    /// # Errors
    /// When another process does.
    pub fn claim(&self) -> Result<Lock, LockError> {
        Lock::directory(directory(&self.path), self.options.lock_wait)
    }

    fn lock(&self, suffix: &str) -> Result<Lock, LockError> {
        let Options { lock_mode, group, lock_wait, .. } = self.options;
        Lock::acquire(&beside(&self.path, suffix), lock_mode, group, lock_wait)
    }

    fn read_at(&self, path: &Path) -> Result<Snapshot, ReadError> {
        let failed = |source| ReadError::Io { path: path.to_owned(), source };
        // Neither a link nor a pipe may lead this process elsewhere or make it wait.
        let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
        let file = match OpenOptions::new().read(true).custom_flags(flags).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Snapshot::default()),
            Err(error) => return Err(failed(error)),
        };
        if !file.metadata().map_err(failed)?.is_file() {
            return Err(failed(io::Error::new(io::ErrorKind::InvalidInput, "it is no regular file")));
        }
        let mut bytes = Vec::new();
        (&file).take(self.options.max_bytes.saturating_add(1)).read_to_end(&mut bytes).map_err(failed)?;
        if bytes.len() as u64 > self.options.max_bytes {
            return Err(self.too_large(path));
        }
        let contents =
            Contents::parse(&bytes).map_err(|source| ReadError::Malformed { path: path.to_owned(), source })?;
        self.check_count(path, &contents)?;
        Ok(Snapshot { contents, found: Some(Generation::of(file).map_err(failed)?) })
    }

    fn check_count(&self, path: &Path, contents: &Contents) -> Result<(), ReadError> {
        let most = self.options.max_records;
        if contents.records.len() <= most {
            return Ok(());
        }
        Err(ReadError::TooLarge { path: path.to_owned(), limit: format!("{most} records") })
    }

    fn too_large(&self, path: &Path) -> ReadError {
        ReadError::TooLarge { path: path.to_owned(), limit: format!("{} bytes", self.options.max_bytes) }
    }

    fn write_error(&self, source: io::Error) -> CommitError {
        CommitError::Write { path: self.path.clone(), source }
    }
}
