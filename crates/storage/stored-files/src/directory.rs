//! The directory `clusters`: its identity, its free space and the locks on its files. All functions block.
//!
//! It can be on another file system than the rest of the state directory, and that can be NFS.

use crate::content;
use durable_files::{AtomicFile, ignore_not_found};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Processes that read the same content have mounted the same file system.
const ID_FILE: &str = ".directory-id";
const REPLICA_LOCK_TIMEOUT: Duration = Duration::from_secs(10);
const REPLICA_LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// The directory with the files of all clusters and accounts. It need not exist.
#[derive(Clone, Debug)]
pub struct ClustersDirectory {
    path: PathBuf,
}

impl ClustersDirectory {
    /// Its name in the state directory.
    pub const NAME: &str = "clusters";

    /// Creates the handle, without I/O.
    pub fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join(Self::NAME) }
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns its ID, if it has one.
    pub(crate) fn id(&self) -> io::Result<Option<String>> {
        ignore_not_found(fs::read_to_string(self.path.join(ID_FILE)))
    }

    /// Returns its ID. The first call creates the directory and the ID.
    pub fn ensure_id(&self) -> io::Result<String> {
        if let Some(id) = self.id()? {
            return Ok(id);
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&self.path)?;
        let path = self.path.join(ID_FILE);
        let staged = AtomicFile::new(&path).mode_with_umask(0o666).stage()?;
        staged.file().write_all(data_encoding::HEXLOWER.encode(&rand::random::<[u8; 16]>()).as_bytes())?;
        match staged.commit_new() {
            // The commit fails if another replica was faster.
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error),
            _ => fs::read_to_string(&path),
        }
    }

    /// Returns the free space of its file system, or of the one on which it would be created.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let existing = self.path.ancestors().find(|path| path.exists()).unwrap_or(&self.path);
        content::free_bytes(&File::open(existing)?)
    }

    /// Opens a file and locks it exclusively. The error is [`ErrorKind::WouldBlock`] if another process has a lock.
    ///
    /// # Errors
    /// Also if the file cannot be opened.
    pub fn try_lock(path: &Path) -> io::Result<File> {
        // NFS grants an exclusive lock only on a file that is open for writing.
        let file = File::options().write(true).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    /// Takes the lock by which other replicas test this file system. It is shared, because a replica has two processes
    /// during a handover. It waits only while another replica runs [`Self::is_replica_locked`].
    ///
    /// # Errors
    /// If the file cannot be created, or the file system has no locks.
    pub fn lock_replica(&self, replica: &str) -> io::Result<File> {
        let file = self.open_replica_lock(replica)?;
        // A replica can freeze during its test, so the wait has a limit.
        let deadline = Instant::now() + REPLICA_LOCK_TIMEOUT;
        loop {
            match file.try_lock_shared() {
                Ok(()) => return Ok(file),
                Err(TryLockError::WouldBlock) if Instant::now() < deadline => sleep(REPLICA_LOCK_RETRY_INTERVAL),
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Whether the lock of [`Self::lock_replica`] excludes this process.
    pub fn is_replica_locked(&self, replica: &str) -> io::Result<bool> {
        match self.open_replica_lock(replica)?.try_lock() {
            Ok(()) => Ok(false),
            Err(TryLockError::WouldBlock) => Ok(true),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn open_replica_lock(&self, replica: &str) -> io::Result<File> {
        if replica.contains('/') {
            return Err(io::Error::new(ErrorKind::InvalidInput, "a replica's name must not contain `/`"));
        }
        // `create` also bypasses an NFS client's cache of absent names.
        let path = self.path.join(format!(".replica-{replica}.lock"));
        File::options().read(true).write(true).create(true).truncate(false).open(path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{OFlags, fcntl_getfl};

    #[test]
    fn an_exclusive_lock_is_taken_on_a_file_that_is_open_for_writing() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let locked = ClustersDirectory::try_lock(file.path()).unwrap();
        assert!(fcntl_getfl(&locked).unwrap().contains(OFlags::WRONLY));
        assert_eq!(ClustersDirectory::try_lock(file.path()).unwrap_err().kind(), ErrorKind::WouldBlock);
    }

    #[test]
    fn a_replica_is_locked_until_its_last_process_ends() {
        let state_dir = tempfile::tempdir().unwrap();
        let directory = ClustersDirectory::new(state_dir.path());
        directory.ensure_id().unwrap();
        let predecessor = directory.lock_replica("a").unwrap();
        let successor = directory.lock_replica("a").unwrap();
        drop(predecessor);
        assert!(directory.is_replica_locked("a").unwrap());
        assert!(!directory.is_replica_locked("b").unwrap());
        drop(successor);
        assert!(!directory.is_replica_locked("a").unwrap());
        assert_eq!(directory.is_replica_locked("../a").unwrap_err().kind(), ErrorKind::InvalidInput);
    }
}
