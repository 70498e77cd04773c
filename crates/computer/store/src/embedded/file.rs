//! The store's files: the lock that keeps other processes out, and the storage below the B-trees.

use super::Options;
use super::journal::{self, Journal};
use crate::Error;
use redb::{BackendError, Database, StorageBackend, WriteTransaction};
use rustix::fs::{FallocateFlags, fallocate, fstatvfs};
use rustix::io::Errno;
use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

const DATA: &str = "store.redb";
const SHRUNK: &str = "store.redb.new";
const JOURNAL: &str = "journal";
const LOCK: &str = "lock";

/// The directory of a store, held by this process while the value lives.
#[derive(Debug)]
pub(super) struct Directory {
    path: PathBuf,
    lock: File,
}

impl Drop for Directory {
    /// Closing alone would not do: a child process that is just being started may still hold a
    /// copy of the descriptor.
    fn drop(&mut self) {
        if let Err(cause) = self.lock.unlock() {
            tracing::warn!(%cause, path = %self.path.display(), "cannot release the store's lock");
        }
    }
}

impl Directory {
    /// Creates the directory if needed and takes its lock.
    pub(super) fn lock(path: &Path) -> Result<Self, Error> {
        let failed = |what: &str, cause: io::Error| failure(&format!("{what} in {}", path.display()), &cause);
        std::fs::create_dir_all(path).map_err(|cause| failed("cannot create the store directory", cause))?;
        let lock = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(path.join(LOCK))
            .map_err(|cause| failed("cannot open the lock file", cause))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { path: path.to_owned(), lock }),
            Err(TryLockError::WouldBlock) => Err(Error::Locked { path: path.display().to_string() }),
            Err(TryLockError::Error(cause)) => Err(failed("cannot take the lock", cause)),
        }
    }

    /// Refuses a store of which a file is missing: going on would forget what was acknowledged. The data file is made
    /// first, and is empty until there is a journal.
    pub(super) fn check(&self) -> Result<(), Error> {
        let length = |name| match std::fs::metadata(self.path.join(name)) {
            Ok(file) => Ok(Some(file.len())),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(cause) => Err(failure(&format!("cannot look at {name} in {}", self.path.display()), &cause)),
        };
        let missing = |name: &str, help: &str| {
            Err(Error::Failed(format!("{name} is missing in {}: bring it back, or {help}", self.path.display())))
        };
        match (length(DATA)?, length(JOURNAL)?) {
            (None, Some(_)) => missing(DATA, "remove the directory to begin anew"),
            (Some(1..), None) => {
                missing(JOURNAL, "make an empty file of that name to go on without what was written last")
            }
            (None, None) => File::create_new(self.path.join(DATA))
                .map(drop)
                .map_err(|cause| failure(&format!("cannot create the data file in {}", self.path.display()), &cause)),
            (Some(_), _) => Ok(()),
        }
    }

    /// Rejects a journal in an unknown format. Must run before any file is modified.
    pub(super) fn check_journal_format(&self) -> Result<(), Error> {
        let path = self.path.join(JOURNAL);
        journal::check_format(&path).map_err(|cause| failure(&format!("cannot open {}", path.display()), &cause))
    }

    /// Removes what was left behind when a data file was being made or shrunk.
    pub(super) fn clean(&self) -> Result<(), Error> {
        match std::fs::remove_file(self.path.join(SHRUNK)) {
            Ok(()) => Ok(()),
            Err(cause) if cause.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(cause) => Err(failure(&format!("cannot remove a left-over in {}", self.path.display()), &cause)),
        }
    }

    /// Opens the data file, creating an empty one if there is none.
    pub(super) fn open_data(&self, options: &Options) -> Result<OpenFile, Error> {
        self.open_data_in(Room::Ample, options)
    }

    /// The same, on a device with or without room.
    pub(super) fn open_data_in(&self, room: Room, options: &Options) -> Result<OpenFile, Error> {
        let path = self.path.join(DATA);
        let data =
            std::fs::metadata(&path).map_err(|cause| failure(&format!("cannot look at {}", path.display()), &cause))?;
        if data.len() == 0 {
            // Made elsewhere and moved here whole: redb refuses a file that it was laying out when it was killed.
            self.clean()?;
            drop(OpenFile::open(&self.path.join(SHRUNK), options.cache_bytes, room)?);
            self.replace_data()?;
        }
        let opened = OpenFile::open(&path, options.cache_bytes, room)?;
        self.sync()?;
        Ok(opened)
    }

    /// Opens the journal, creating an empty one if there is none.
    pub(super) fn open_journal(&self, options: &Options) -> Result<Journal, Error> {
        let path = self.path.join(JOURNAL);
        Journal::open(&path, options.journal_bytes)
            .map_err(|cause| failure(&format!("cannot open {}", path.display()), &cause))
    }

    /// Opens the file that will replace the data file.
    pub(super) fn open_shrunk(&self, cache_bytes: usize) -> Result<OpenFile, Error> {
        self.clean()?;
        OpenFile::open(&self.path.join(SHRUNK), cache_bytes, Room::Ample)
    }

    /// Puts the shrunk file, which must be synchronised, in the place of the data file.
    pub(super) fn replace_data(&self) -> Result<(), Error> {
        std::fs::rename(self.path.join(SHRUNK), self.path.join(DATA))
            .map_err(|cause| failure(&format!("cannot replace the data file in {}", self.path.display()), &cause))?;
        self.sync()
    }

    fn sync(&self) -> Result<(), Error> {
        File::open(&self.path)
            .and_then(|directory| directory.sync_all())
            .map_err(|cause| failure(&format!("cannot synchronise {}", self.path.display()), &cause))
    }
}

/// Bytes of a full device that are left to deletions, which write before they give anything back.
const RESERVE: u64 = 1 << 20;

/// The room on the device, as far as a growing file is concerned. It grows by up to its own size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Room {
    /// It takes the blocks for all of that at once, or does not grow.
    Ample,
    /// It grows, and takes blocks as it needs them. One may turn out to be missing; the step fails as a whole then.
    Scarce,
}

/// An open database file.
pub(super) struct OpenFile {
    pub(super) db: Database,
    file: Arc<Storage>,
    readers: Reader,
}

/// Held while a file is being read.
#[derive(Clone, Default)]
pub(super) struct Reader(Arc<()>);

impl OpenFile {
    fn open(path: &Path, cache_bytes: usize, room: Room) -> Result<Self, Error> {
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .read(true)
            .write(true)
            .open(path)
            .map_err(|cause| failure(&format!("cannot open {}", path.display()), &cause))?;
        let size = file.metadata().map_err(|cause| failure(&format!("cannot examine {}", path.display()), &cause))?;
        let file = Arc::new(Storage {
            file,
            retired: RwLock::new(false),
            moved: AtomicU64::new(0),
            makes_do: AtomicBool::new(room == Room::Scarce),
            has_holes: AtomicBool::new(size.blocks() * 512 < size.len()),
        });
        let db = Database::builder()
            .set_cache_size(cache_bytes)
            .create_with_backend(Backend(file.clone()))
            .map_err(|cause| store_error("cannot open the data file", cause.into()))?;
        Ok(Self { db, file, readers: Reader::default() })
    }

    /// Writes what the last commit left in memory. As long as there is such a page, redb looks for it in every part of
    /// its cache whenever it reads one that is not cached; only a commit that frees nothing leaves none.
    pub(super) fn write_cached(&self) -> Result<(), redb::Error> {
        Ok(self.begin_write()?.commit()?)
    }

    /// Starts a transaction that will leave the file ready to be opened fast after a crash.
    pub(super) fn begin_write(&self) -> Result<WriteTransaction, redb::Error> {
        let mut txn = self.db.begin_write()?;
        txn.set_quick_repair(true);
        Ok(txn)
    }

    /// From now on this handle changes nothing, so the file can be opened again. Reads in
    /// progress go on.
    pub(super) fn retire(&self) {
        *self.file.retired.write().unwrap_or_else(PoisonError::into_inner) = true;
    }

    /// Says what to do when the device has less room than the file wants to grow by.
    pub(super) fn expect(&self, room: Room) {
        self.file.makes_do.store(room == Room::Scarce, Ordering::Relaxed);
    }

    /// Whether there is room beyond what deletions may need: on the device, or in the file, by what it holds.
    pub(super) fn has_reserve(&self, content: u64) -> bool {
        let (taken, free) = self.room();
        // Values leave up to half of their pages empty.
        free.max(taken.saturating_sub(content.saturating_mul(2))) >= RESERVE
    }

    /// Whether the file will take so many bytes of changes whatever they are, when something else on the device has taken
    /// `others` bytes first.
    pub(super) fn has_room(&self, changes: u64, others: u64) -> bool {
        let (taken, free) = self.room();
        // It grows by up to its own size, or not at all; and what is free inside may be in pieces too small.
        free.saturating_sub(others) >= taken.max(2 * changes).max(RESERVE)
    }

    /// Bytes that the file has on the device, and that it could still take.
    fn room(&self) -> (u64, u64) {
        (self.disk_bytes().unwrap_or(u64::MAX), free_bytes(&self.file.file).unwrap_or(0))
    }

    /// Whether the device has all its blocks, which are taken now if there are any.
    pub(super) fn is_whole(&self) -> bool {
        !self.file.has_holes.load(Ordering::Relaxed) || self.file.fill()
    }

    /// To be held as long as something is read.
    pub(super) fn reader(&self) -> Reader {
        self.readers.clone()
    }

    /// Whether nothing is being read.
    pub(super) fn is_unread(&self) -> bool {
        Arc::strong_count(&self.readers.0) == 1
    }

    /// Bytes read and written since it was opened: the cache holds no more.
    pub(super) fn moved_bytes(&self) -> u64 {
        self.file.moved.load(Ordering::Relaxed)
    }

    /// Bytes the file takes on the device.
    pub(super) fn disk_bytes(&self) -> Result<u64, Error> {
        taken_bytes(&self.file.file).map_err(|cause| failure("cannot examine the data file", &cause))
    }
}

#[derive(Debug)]
struct Storage {
    file: File,
    /// Held shared by each change, so that none is under way once it is set.
    retired: RwLock<bool>,
    /// Bytes read and written.
    moved: AtomicU64,
    makes_do: AtomicBool,
    /// Whether it may be longer than its blocks.
    has_holes: AtomicBool,
}

impl Storage {
    /// Takes the blocks that are missing.
    fn fill(&self) -> bool {
        let filled = self.file.metadata().and_then(|file| allocate(&self.file, file.len())).is_ok();
        self.has_holes.store(!filled, Ordering::Relaxed);
        filled
    }

    fn change<T>(&self, change: impl FnOnce() -> io::Result<T>) -> Result<T, BackendError> {
        let retired = self.retired.read().unwrap_or_else(PoisonError::into_inner);
        if *retired {
            return Err(BackendError::Io(io::Error::other("the file has been opened again elsewhere")));
        }
        change().map_err(BackendError::Io)
    }

    fn count(&self, bytes: usize) {
        self.moved.fetch_add(bytes as u64, Ordering::Relaxed);
    }
}

/// What redb reads and writes. Its own file type has no size limit and cannot be retired.
#[derive(Debug)]
struct Backend(Arc<Storage>);

impl StorageBackend for Backend {
    fn len(&self) -> Result<u64, io::Error> {
        Ok(self.0.file.metadata()?.len())
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), io::Error> {
        self.0.count(out.len());
        self.0.file.read_exact_at(out, offset)
    }

    /// A grown file has its blocks at once. So a device without room is noticed here, before
    /// anything was written, and all later writes inside the file find theirs.
    fn set_len(&self, len: u64) -> Result<(), io::Error> {
        Ok(self.0.change(|| {
            let old = self.0.file.metadata()?.len();
            if len <= old {
                return self.0.file.set_len(len);
            }
            let Err(cause) = allocate(&self.0.file, len) else { return Ok(()) };
            // Some file systems keep what they could allocate.
            self.0.file.set_len(old)?;
            if !is_out_of_space(&cause) || !self.0.makes_do.load(Ordering::Relaxed) {
                return Err(cause);
            }
            self.0.has_holes.store(true, Ordering::Relaxed);
            self.0.file.set_len(len)
        })?)
    }

    fn sync_data(&self) -> Result<(), io::Error> {
        Ok(self.0.change(|| self.0.file.sync_data())?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), io::Error> {
        self.0.count(data.len());
        Ok(self.0.change(|| self.0.file.write_all_at(data, offset))?)
    }
}

/// Gives a file this length, and all its blocks where the file system can: as long as the reserve is left.
fn allocate(file: &File, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    let needed = len.saturating_sub(taken_bytes(file)?).saturating_add(RESERVE);
    if free_bytes(file).is_some_and(|free| free < needed) {
        return Err(Errno::NOSPC.into());
    }
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::INVAL) => file.set_len(len),
        other => Ok(other?),
    }
}

/// Bytes a file takes on its device.
fn taken_bytes(file: &File) -> io::Result<u64> {
    Ok(file.metadata()?.blocks() * 512)
}

/// Bytes that a file's device could still take, unless its file system does not say.
fn free_bytes(file: &File) -> Option<u64> {
    let device = fstatvfs(file).ok().filter(|device| device.f_blocks > 0)?;
    Some(device.f_bavail.saturating_mul(device.f_frsize))
}

fn failure(what: &str, cause: &io::Error) -> Error {
    if is_out_of_space(cause) { Error::OutOfSpace } else { Error::Failed(format!("{what}: {cause}")) }
}

/// Translates a redb error, naming what was attempted.
pub(super) fn store_error(what: &str, cause: redb::Error) -> Error {
    match cause {
        redb::Error::Io(cause) => failure(what, &cause),
        cause => Error::Failed(format!("{what}: {cause}")),
    }
}

/// Whether the device, or what this process may take of it, is full.
pub(super) fn is_out_of_space(cause: &io::Error) -> bool {
    matches!(cause.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge)
}
