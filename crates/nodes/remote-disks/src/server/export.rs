//! A locked file that one remote node accesses as a disk.
//!
//! Each client stream is a numbered session, and only the newest session may access the file. Otherwise, a write that
//! was delayed on an old stream could overwrite newer data.

mod pause;
mod tracking;

use super::profiles::ProfileHandle;
use crate::protocol::{Command, PROFILE_OFFSET, Request};
use compute_api::Throttle;
use parking_lot::{Mutex, MutexGuard};
use pause::WritePause;
use runtime::Shutdown;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;
use tracking::Trackers;

/// Limits the host's dirty pages of one file, even if its client never flushes.
const MAX_UNSYNCED_BYTES: usize = 16 << 20;
/// A smaller write still dirties a whole page.
const PAGE_BYTES: usize = 4096;

pub(super) struct Export {
    pub read_only: bool,
    /// Shared by all exports of a machine.
    pub throttle: Arc<Throttle>,
    /// Set on a read-only export that this process has attached for a cluster.
    pub profile: OnceLock<ProfileHandle>,
    /// Triggered by [`Self::close`].
    pub closed: Shutdown,
    /// `None` before [`Self::install`] and after [`Self::close`]. The mutex is held during I/O.
    file: Mutex<Option<File>>,
    /// Whether `file` is set. Reading it does not wait for I/O.
    has_file: AtomicBool,
    /// Held by the thread that runs a session's I/O, so that the sessions that it delays hold no thread.
    session_io: Arc<tokio::sync::Mutex<()>>,
    /// The size of the writes since the last fsync. Changed only while `file` is locked.
    unsynced_bytes: AtomicUsize,
    /// Changed only while `file` is locked.
    has_advanced_stamp: AtomicBool,
    write_pause: WritePause,
    newest_session: watch::Sender<u64>,
    trackers: Mutex<Trackers>,
    /// The [mark](compute_api::changes) of the tracked changes. It is locked before `file`, and during a whole request.
    mark: Mutex<Option<String>>,
}

/// Opens and locks a file. Fails with `WouldBlock` if another attachment conflicts.
pub(super) fn open_locked(path: &Path, read_only: bool) -> io::Result<File> {
    let file = File::options().read(true).write(!read_only).open(path)?;
    if read_only { file.try_lock_shared() } else { file.try_lock() }?;
    Ok(file)
}

impl Export {
    /// Creates an export whose sessions fail until [`Self::install`].
    pub(super) fn new(read_only: bool, throttle: Arc<Throttle>) -> Self {
        Self {
            read_only,
            throttle,
            profile: OnceLock::new(),
            closed: Shutdown::new(),
            file: Mutex::default(),
            has_file: AtomicBool::new(false),
            session_io: Arc::default(),
            unsynced_bytes: AtomicUsize::new(0),
            has_advanced_stamp: AtomicBool::new(false),
            write_pause: WritePause::default(),
            newest_session: watch::Sender::new(0),
            trackers: Mutex::default(),
            mark: Mutex::default(),
        }
    }

    /// Sets the locked file, unless the export has been closed.
    pub(super) fn install(&self, file: File) {
        *self.mark.lock() = file.metadata().ok().map(|metadata| compute_api::changes::stamp(&metadata));
        let mut slot = self.lock_file();
        if !self.closed.is_triggered() {
            *slot = Some(file);
            self.has_file.store(true, Ordering::Release);
        }
    }

    pub(super) fn has_file(&self) -> bool {
        self.has_file.load(Ordering::Acquire)
    }

    /// Runs the I/O of a session on a blocking thread. Unlike the other methods, this does not block.
    pub(super) async fn run_io<T: Send + 'static>(
        self: &Arc<Self>,
        io: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let guard = self.session_io.clone().lock_owned().await;
        let export = self.clone();
        super::blocking(move || {
            let _guard = guard;
            io(&export)
        })
        .await
    }

    /// Ends the current session, waits for its I/O, and unlocks the file.
    pub(super) fn close(&self) {
        self.closed.trigger();
        self.start_session();
        if let Some(file) = self.lock_file().take() {
            self.has_file.store(false, Ordering::Release);
            // A child process between `fork` and `exec` holds a copy of the descriptor, so closing may not unlock it.
            let _ = file.unlock();
        }
    }

    /// Ends the current session, and returns the number of a new one.
    pub(super) fn start_session(&self) -> u64 {
        let mut session = 0;
        self.newest_session.send_modify(|newest| {
            *newest += 1;
            session = *newest;
        });
        session
    }

    pub(super) async fn session_ended(&self, session: u64) {
        let _ = self.newest_session.subscribe().wait_for(|newest| *newest != session).await;
    }

    pub(super) fn size_bytes(&self) -> io::Result<u64> {
        Ok(self.lock_file().as_ref().ok_or(ErrorKind::NotConnected)?.metadata()?.len())
    }

    /// Executes requests in order, fsyncs if one of them needs it, and returns the encoded replies.
    ///
    /// An error ends the session, and the client resends every write since the last fsync that succeeded. A full disk
    /// therefore pauses the client's I/O, and the pages that Linux drops after a failed fsync are written again.
    pub(super) fn execute(&self, session: u64, batch: &[Request]) -> io::Result<Vec<u8>> {
        let file = self.lock_file();
        let file = file.as_ref().filter(|_| *self.newest_session.borrow() == session).ok_or(ErrorKind::NotConnected)?;
        if batch.iter().any(|request| request.command == Command::Write) {
            self.write_pause.check(|| stored_files::content::free_bytes(file))?;
        }
        let size_bytes = file.metadata()?.len();
        let changes_file =
            |request: &Request| request.length > 0 && matches!(request.command, Command::Write | Command::Trim);
        if !self.read_only && !self.has_advanced_stamp.load(Ordering::Relaxed) && batch.iter().any(changes_file) {
            compute_api::changes::advance_stamp(file)?;
            self.has_advanced_stamp.store(true, Ordering::Relaxed);
        }
        let mut replies = Vec::new();
        for request in batch {
            match self.execute_one(file, size_bytes, request) {
                Ok(data) => {
                    replies.extend(request.reply_header(0));
                    replies.extend(data);
                }
                Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                    self.write_pause.begin();
                    return Err(error);
                }
                Err(error) => {
                    let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                    replies.extend(request.reply_header(errno.raw_os_error()));
                }
            }
        }
        let writes = batch.iter().filter(|request| request.command == Command::Write);
        let written_bytes: usize = writes.map(|request| request.length.max(PAGE_BYTES)).sum();
        let unsynced_bytes = self.unsynced_bytes.fetch_add(written_bytes, Ordering::Relaxed) + written_bytes;
        if !self.read_only && (unsynced_bytes > MAX_UNSYNCED_BYTES || batch.iter().any(Request::needs_sync)) {
            file.sync_data()?;
            self.unsynced_bytes.store(0, Ordering::Relaxed);
        }
        Ok(replies)
    }

    /// Returns the data of a read, and an empty vector for other commands.
    fn execute_one(&self, file: &File, size_bytes: u64, request: &Request) -> io::Result<Vec<u8>> {
        if request.offset == PROFILE_OFFSET
            && let Some(profile) = self.profile.get()
        {
            return profile.execute(request);
        }
        let (offset, length) = (request.offset, request.length as u64);
        if offset.saturating_add(length) > size_bytes {
            return Err(Errno::INVAL.into());
        }
        if !self.read_only && matches!(request.command, Command::Write | Command::Trim) {
            self.trackers.lock().add(offset..offset + length);
        }
        let mut data = vec![0; request.reply_payload_length()];
        match request.command {
            Command::Read => file.read_exact_at(&mut data, offset)?,
            Command::Write | Command::Trim if self.read_only => return Err(Errno::PERM.into()),
            Command::Write => file.write_all_at(request.payload(), offset)?,
            // A trim is only a hint, and some host file systems cannot punch holes.
            Command::Trim => {
                _ = fallocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, offset, length)
            }
            // A flush takes effect at the end of its batch.
            Command::Flush | Command::Disconnect => {}
        }
        Ok(data)
    }

    fn lock_file(&self) -> MutexGuard<'_, Option<File>> {
        self.file.lock()
    }
}
