//! The write log: an audit log that needs no policy file, and that accounts share fairly.
//!
//! It records the metadata of writes. Each account may add events to `audit.log` at a limited rate. Its further events,
//! and those of unauthenticated clients, go to `overflow.log`, which has its own queue and is rotated separately. A
//! flood therefore neither delays nor displaces the events of other accounts. No request waits for either file.

use super::log::Log;
use super::{Error, Options};
use runtime::{Rate, RateLimiter};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

pub(super) const POLICY: &str = include_str!("default-policy.yaml");

const MAIN_FILE: &str = "audit.log";
const OVERFLOW_FILE: &str = "overflow.log";

/// Configuration of the write log.
#[derive(Clone, Debug)]
pub struct WriteLogOptions {
    /// The directory of the log files. It is created if it is missing, and only one server may use it.
    pub directory: PathBuf,
    /// The size at which a file is rotated.
    pub max_bytes: u64,
    /// Maximum number of rotated files of `audit.log` to keep. At most one of `overflow.log` is kept.
    pub max_backups: usize,
    /// The sustained rate at which one account may add to `audit.log`.
    pub account_bytes_per_second: u32,
    /// How much an account that has been idle may add to `audit.log` at once.
    pub account_burst_bytes: u32,
}

impl WriteLogOptions {
    /// Creates options with the default limits.
    pub fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            max_bytes: 100 << 20,
            max_backups: 10,
            account_bytes_per_second: 1 << 10,
            account_burst_bytes: 4 << 20,
        }
    }
}

/// A write log. Clones share the same files. See [`ServerBuilder::write_log`](crate::ServerBuilder::write_log).
#[derive(Clone, Debug)]
pub struct WriteLog {
    options: WriteLogOptions,
    files: Arc<OnceLock<Files>>,
}

#[derive(Debug)]
struct Files {
    main: Log,
    overflow: Log,
    /// A token bucket of bytes for each account.
    allowances: RateLimiter<String>,
}

impl WriteLog {
    /// Creates a log that has no files and records nothing until [`start`](Self::start).
    pub fn new(options: WriteLogOptions) -> Self {
        Self { options, files: Arc::default() }
    }

    /// Creates a log and starts it.
    ///
    /// # Errors
    /// Those of [`start`](Self::start).
    pub fn open(options: &WriteLogOptions) -> Result<Self, Error> {
        let log = Self::new(options.clone());
        log.start()?;
        Ok(log)
    }

    /// Opens the files, unless they are open. On a full disk, they are created when there is space again.
    ///
    /// # Errors
    /// If the directory or a file cannot be opened for another reason.
    pub fn start(&self) -> Result<(), Error> {
        if !self.is_started() {
            let files = Files::open(&self.options)?;
            self.files.get_or_init(|| files);
        }
        Ok(())
    }

    pub(super) fn is_started(&self) -> bool {
        self.files.get().is_some()
    }

    /// Queues a line without waiting. `account` is `None` for an unauthenticated client.
    pub(super) fn write(&self, account: Option<&str>, line: Vec<u8>) {
        let Some(files) = self.files.get() else { return };
        let bytes = u32::try_from(line.len()).unwrap_or(u32::MAX);
        let is_allowed =
            account.is_some_and(|account| files.allowances.try_take(account.to_owned(), bytes, Instant::now()));
        let log = if is_allowed { &files.main } else { &files.overflow };
        log.try_write(line);
    }

    pub(super) async fn flush(&self) {
        if let Some(files) = self.files.get() {
            tokio::join!(files.main.flush(), files.overflow.flush());
        }
    }
}

impl Files {
    fn open(options: &WriteLogOptions) -> Result<Self, Error> {
        let open = |name: &str, max_backups: usize| {
            let path = options.directory.join(name);
            let log_options =
                Options { max_bytes: options.max_bytes, max_backups, ..Options::new(PathBuf::new(), path.clone()) };
            let create_directory = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&options.directory);
            let opened = match create_directory.and_then(|()| Log::open(&log_options)) {
                Err(error) if is_disk_full(&error) => Log::open_later(&log_options),
                opened => opened,
            };
            opened.map_err(|source| Error::File { path, source })
        };
        let time_per_byte = Duration::from_secs(1) / options.account_bytes_per_second.max(1);
        Ok(Self {
            main: open(MAIN_FILE, options.max_backups)?,
            overflow: open(OVERFLOW_FILE, options.max_backups.min(1))?,
            allowances: RateLimiter::new(Rate::new(time_per_byte, options.account_burst_bytes), usize::MAX),
        })
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
