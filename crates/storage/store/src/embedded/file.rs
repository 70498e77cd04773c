//! The store's directory, its lock file, and the storage backend through which redb accesses the data file.
//!
//! The directory holds the data file (a redb database) and the journal (a write-ahead log). The data file may start
//! with a header that holds a label: opaque bytes with which the store's user describes how values are encoded. The
//! backend hides that header from redb, and preallocates disk blocks so that a full disk is detected early.

use super::Options;
use super::header::{self, HEADER_BYTES};
use super::journal::{self, Journal};
use crate::Error;
use parking_lot::RwLock;
use redb::{BackendError, Database, StorageBackend, WriteTransaction};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const DATA_FILE: &str = "store.redb";
const TEMP_FILE: &str = "store.redb.new";
const JOURNAL_FILE: &str = "journal";
const LOCK_FILE: &str = "lock";
/// The unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// A store directory, exclusively locked until dropped.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    lock: File,
}

impl Drop for Directory {
    /// Unlocks explicitly, because a child process between fork and exec may still hold a copy of the descriptor.
    fn drop(&mut self) {
        if let Err(cause) = self.lock.unlock() {
            tracing::warn!(%cause, path = %self.path.display(), "cannot release the store's lock");
        }
    }
}

impl Directory {
    /// Creates the directory if needed and takes its lock.
    pub(super) fn lock(path: &Path) -> Result<Self, Error> {
        let directory_error =
            |context: &str, cause: io::Error| io_error(&format!("{context} in {}", path.display()), &cause);
        std::fs::create_dir_all(path).map_err(|cause| directory_error("cannot create the store directory", cause))?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join(LOCK_FILE))
            .map_err(|cause| directory_error("cannot open the lock file", cause))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), lock }),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: path.display().to_string() }),
            Err(TryLockError::Error(cause)) => Err(directory_error("cannot take the lock", cause)),
        }
    }

    /// Fails if the data file or the journal is missing, because continuing would lose acknowledged writes. In a new
    /// store the data file is created first and stays empty until the journal exists.
    pub(super) fn ensure_files_exist(&self) -> Result<(), Error> {
        let length = |name| match std::fs::metadata(self.path.join(name)) {
            Ok(file) => Ok(Some(file.len())),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(io_error(&format!("cannot stat {name} in {}", self.path.display()), &cause)),
        };
        let missing = |name: &str, help: &str| {
            Err(Error::Failed(format!("{name} is missing in {}: restore it, or {help}", self.path.display())))
        };
        match (length(DATA_FILE)?, length(JOURNAL_FILE)?) {
            (None, Some(_)) => missing(DATA_FILE, "remove the directory to start with an empty store"),
            (Some(1..), None) => {
                missing(JOURNAL_FILE, "create an empty file with that name to continue without the most recent writes")
            }
            (None, None) => File::create_new(self.path.join(DATA_FILE))
                .map(drop)
                .map_err(|cause| io_error(&format!("cannot create the data file in {}", self.path.display()), &cause)),
            (Some(_), _) => Ok(()),
        }
    }

    /// Rejects a journal in an unknown format. Must run before any file is modified.
    pub(super) fn check_journal_format(&self) -> Result<(), Error> {
        let path = self.path.join(JOURNAL_FILE);
        journal::check_format(&path).map_err(|cause| io_error(&format!("cannot open {}", path.display()), &cause))
    }

    /// Removes the temporary file left by an interrupted creation, shrink or rewrite.
    pub(super) fn remove_temp(&self) -> Result<(), Error> {
        match std::fs::remove_file(self.path.join(TEMP_FILE)) {
            Ok(()) => Ok(()),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(cause) => Err(io_error(&format!("cannot remove a temporary file in {}", self.path.display()), &cause)),
        }
    }

    /// Opens the data file, creating an empty one if there is none.
    pub(super) fn open_data(&self, options: &Options) -> Result<OpenFile, Error> {
        self.open_data_with(Allocation::Preallocate, options)
    }

    /// Like `open_data`, with the given allocation policy.
    pub(super) fn open_data_with(&self, allocation: Allocation, options: &Options) -> Result<OpenFile, Error> {
        let path = self.path.join(DATA_FILE);
        let metadata =
            std::fs::metadata(&path).map_err(|cause| io_error(&format!("cannot stat {}", path.display()), &cause))?;
        if metadata.len() == 0 {
            // Initialize a temporary file and rename it: redb rejects a file whose initialization was interrupted.
            self.remove_temp()?;
            drop(OpenFile::open(&self.path.join(TEMP_FILE), None, options.cache_bytes, allocation)?);
            self.replace_data()?;
        }
        let opened = OpenFile::open(&path, read_label(&self.path)?, options.cache_bytes, allocation)?;
        self.sync()?;
        Ok(opened)
    }

    /// Opens the journal, creating an empty one if there is none.
    pub(super) fn open_journal(&self, options: &Options) -> Result<Journal, Error> {
        let path = self.path.join(JOURNAL_FILE);
        Journal::open(&path, options.journal_bytes)
            .map_err(|cause| io_error(&format!("cannot open {}", path.display()), &cause))
    }

    /// Opens the file that will replace the data file.
    pub(super) fn open_temp(&self, cache_bytes: usize, label: Option<&[u8]>) -> Result<OpenFile, Error> {
        self.remove_temp()?;
        let path = self.path.join(TEMP_FILE);
        if let Some(label) = label {
            header::encode(label)
                .and_then(|header| std::fs::write(&path, header))
                .map_err(|cause| io_error(&format!("cannot write {}", path.display()), &cause))?;
        }
        OpenFile::open(&path, label.map(<[u8]>::to_vec), cache_bytes, Allocation::Preallocate)
    }

    /// Renames the temporary file over the data file. The caller must have fsynced it.
    pub(super) fn replace_data(&self) -> Result<(), Error> {
        std::fs::rename(self.path.join(TEMP_FILE), self.path.join(DATA_FILE))
            .map_err(|cause| io_error(&format!("cannot replace the data file in {}", self.path.display()), &cause))?;
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        durable_files::sync(&self.path)
            .map_err(|cause| io_error(&format!("cannot fsync {}", self.path.display()), &cause))
    }
}

/// Returns the label of the data file in `directory`, if the file exists and has one.
pub(super) fn read_label(directory: &Path) -> Result<Option<Vec<u8>>, Error> {
    let path = directory.join(DATA_FILE);
    match File::open(&path).and_then(|file| header::read_label(&file)) {
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map_err(|cause| io_error(&format!("cannot open {}", path.display()), &cause)),
    }
}

/// Disk space reserved for deletions, which must write new pages before they free old ones.
const DELETION_RESERVE_BYTES: u64 = 1 << 20;

/// How disk blocks are allocated when the data file grows. redb may double the file in one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Allocation {
    /// Allocate all blocks up front, or fail without growing.
    Preallocate,
    /// Fall back to a sparse file if the disk is full. A later write may then fail, which aborts its transaction.
    AllowSparse,
}

/// An open database file.
pub(super) struct OpenFile {
    pub(super) db: Database,
    /// The label in the file's header, if the file has a header.
    pub(super) label: Option<Vec<u8>>,
    file: Arc<Storage>,
    readers: ReaderGuard,
}

/// Counts as an active reader of the file until dropped.
#[derive(Clone, Default)]
pub(super) struct ReaderGuard(Arc<()>);

impl OpenFile {
    fn open(path: &Path, label: Option<Vec<u8>>, cache_bytes: usize, allocation: Allocation) -> Result<Self, Error> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path)
            .map_err(|cause| io_error(&format!("cannot open {}", path.display()), &cause))?;
        let metadata = file.metadata().map_err(|cause| io_error(&format!("cannot stat {}", path.display()), &cause))?;
        let file = Arc::new(Storage {
            file,
            header_bytes: if label.is_some() { HEADER_BYTES as u64 } else { 0 },
            writes_disabled: RwLock::new(false),
            io_bytes: AtomicU64::new(0),
            allow_sparse: AtomicBool::new(allocation == Allocation::AllowSparse),
            has_holes: AtomicBool::new(metadata.blocks() * STAT_BLOCK_BYTES < metadata.len()),
        });
        let db = Database::builder()
            .set_cache_size(cache_bytes)
            .create_with_backend(Backend(file.clone()))
            .map_err(|cause| store_error("cannot open the data file", cause.into()))?;
        Ok(Self { db, label, file, readers: ReaderGuard::default() })
    }

    /// Writes out the dirty pages left by the last commit. While any exist, redb searches every cache shard for them on
    /// each cache miss. Only a commit that frees no pages leaves none, hence the empty transaction.
    pub(super) fn write_dirty_pages(&self) -> Result<(), redb::Error> {
        Ok(self.begin_write()?.commit()?)
    }

    /// Starts a write transaction with quick repair enabled, so that the file opens fast after a crash.
    pub(super) fn begin_write(&self) -> Result<WriteTransaction, redb::Error> {
        let mut txn = self.db.begin_write()?;
        txn.set_quick_repair(true);
        Ok(txn)
    }

    /// Makes all further writes through this handle fail, so that the file can be reopened. Reads continue to work.
    pub(super) fn disable_writes(&self) {
        *self.file.writes_disabled.write() = true;
    }

    /// Sets the allocation policy for future growth.
    pub(super) fn set_allocation(&self, allocation: Allocation) {
        self.file.allow_sparse.store(allocation == Allocation::AllowSparse, Ordering::Relaxed);
    }

    /// Returns whether at least `DELETION_RESERVE_BYTES` is free, either on the disk or inside the file. Free space
    /// inside the file is estimated from `content_bytes`, the size of the data that it holds.
    pub(super) fn has_reserve(&self, content_bytes: u64) -> bool {
        let (allocated, free) = self.disk_usage();
        // Values leave up to half of their pages empty.
        free.max(allocated.saturating_sub(content_bytes.saturating_mul(2))) >= DELETION_RESERVE_BYTES
    }

    /// Returns whether `change_bytes` are certain to fit after other files have used another `other_bytes` of the disk.
    pub(super) fn has_space(&self, change_bytes: u64, other_bytes: u64) -> bool {
        let (allocated, free) = self.disk_usage();
        // The file may need to double, and its free pages may be too fragmented to use.
        free.saturating_sub(other_bytes) >= allocated.max(2 * change_bytes).max(DELETION_RESERVE_BYTES)
    }

    /// Returns the bytes allocated to the file and the bytes free on its file system.
    fn disk_usage(&self) -> (u64, u64) {
        (self.disk_bytes().unwrap_or(u64::MAX), free_bytes(&self.file.file).unwrap_or(0))
    }

    /// Tries to allocate any holes in the file. Returns whether it is fully allocated.
    pub(super) fn ensure_allocated(&self) -> bool {
        !self.file.has_holes.load(Ordering::Relaxed) || self.file.fill_holes()
    }

    /// Returns a guard to hold for the duration of a read.
    pub(super) fn reader(&self) -> ReaderGuard {
        self.readers.clone()
    }

    pub(super) fn has_no_readers(&self) -> bool {
        Arc::strong_count(&self.readers.0) == 1
    }

    /// Returns the bytes read and written since the file was opened, an upper bound on the page cache's size.
    pub(super) fn io_bytes(&self) -> u64 {
        self.file.io_bytes.load(Ordering::Relaxed)
    }

    /// Returns the disk space allocated to the file.
    pub(super) fn disk_bytes(&self) -> Result<u64, Error> {
        allocated_bytes(&self.file.file).map_err(|cause| io_error("cannot stat the data file", &cause))
    }
}

#[derive(Debug)]
struct Storage {
    file: File,
    /// The offset at which redb's part of the file starts.
    header_bytes: u64,
    /// Every write holds the read lock, so no write is in flight once this is set.
    writes_disabled: RwLock<bool>,
    /// Bytes read and written.
    io_bytes: AtomicU64,
    allow_sparse: AtomicBool,
    /// Whether the file may be sparse.
    has_holes: AtomicBool,
}

impl Storage {
    /// Allocates the file's holes. Returns whether that succeeded.
    fn fill_holes(&self) -> bool {
        let filled = self.file.metadata().and_then(|file| allocate(&self.file, file.len())).is_ok();
        self.has_holes.store(!filled, Ordering::Relaxed);
        filled
    }

    fn modify<T>(&self, modify: impl FnOnce() -> io::Result<T>) -> Result<T, BackendError> {
        let writes_disabled = self.writes_disabled.read();
        if *writes_disabled {
            return Err(BackendError::Io(io::Error::other(
                "the data file has been reopened; this handle is read-only",
            )));
        }
        modify().map_err(BackendError::Io)
    }

    fn record_io(&self, bytes: usize) {
        self.io_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// Replaces redb's own file backend, which can neither limit growth nor disable writes.
#[derive(Debug)]
struct Backend(Arc<Storage>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.file.metadata()?.len().saturating_sub(self.0.header_bytes))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.0.record_io(out.len());
        Ok(self.0.file.read_exact_at(out, self.0.header_bytes + offset)?)
    }

    /// Preallocates when growing, so that a full disk is detected here instead of in the middle of later writes.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let len = self.0.header_bytes + len;
        self.0.modify(|| {
            let old_len = self.0.file.metadata()?.len();
            if len <= old_len {
                return self.0.file.set_len(len);
            }
            let Err(cause) = allocate(&self.0.file, len) else { return Ok(()) };
            // Some file systems keep a partial allocation after a failure.
            self.0.file.set_len(old_len)?;
            if !is_out_of_space(&cause) || !self.0.allow_sparse.load(Ordering::Relaxed) {
                return Err(cause);
            }
            self.0.has_holes.store(true, Ordering::Relaxed);
            self.0.file.set_len(len)
        })
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.0.modify(|| self.0.file.sync_data())
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.0.record_io(data.len());
        self.0.modify(|| self.0.file.write_all_at(data, self.0.header_bytes + offset))
    }
}

/// Extends a file to `len`, preallocating where supported. Fails if less than `DELETION_RESERVE_BYTES` would remain
/// free.
fn allocate(file: &File, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    let needed = len.saturating_sub(allocated_bytes(file)?).saturating_add(DELETION_RESERVE_BYTES);
    if free_bytes(file).is_some_and(|free| free < needed) {
        return Err(Errno::NOSPC.into());
    }
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => file.set_len(len),
        other => Ok(other?),
    }
}

/// Returns the disk space allocated to a file.
fn allocated_bytes(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * STAT_BLOCK_BYTES)
}

/// Returns the free space of the file system that holds `file`, if it reports any size.
fn free_bytes(file: &File) -> Option<u64> {
    let stats = fstatvfs(file).ok().filter(|stats| stats.f_blocks > 0)?;
    Some(stats.f_bavail.saturating_mul(stats.f_frsize))
}

fn io_error(context: &str, cause: &io::Error) -> Error {
    if is_out_of_space(cause) { Error::OutOfSpace } else { Error::Failed(format!("{context}: {cause}")) }
}

/// Converts a redb error, prefixing its message with `context`.
pub(super) fn store_error(context: &str, cause: redb::Error) -> Error {
    match cause {
        redb::Error::Io(cause) => io_error(context, &cause),
        cause => Error::Failed(format!("{context}: {cause}")),
    }
}

/// Returns whether the error indicates a full disk, an exceeded quota or a file size limit.
pub(super) fn is_out_of_space(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}
