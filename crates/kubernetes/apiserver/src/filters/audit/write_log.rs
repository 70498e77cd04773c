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

/// The two files of a write log. See [`ServerBuilder::write_log`](crate::ServerBuilder::write_log).
#[derive(Debug)]
pub struct WriteLog {
    main: Log,
    overflow: Log,
    /// A token bucket of bytes for each account.
    allowances: RateLimiter<String>,
}

impl WriteLog {
    /// Opens the files. On a full disk, they are created when there is space again.
    ///
    /// # Errors
    /// If the directory or a file cannot be opened for another reason.
    pub fn open(options: &WriteLogOptions) -> Result<Self, Error> {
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

    /// Queues a line without waiting. `account` is `None` for an unauthenticated client.
    pub(super) fn write(&self, account: Option<&str>, line: Vec<u8>) {
        let bytes = u32::try_from(line.len()).unwrap_or(u32::MAX);
        let is_allowed =
            account.is_some_and(|account| self.allowances.try_take(account.to_owned(), bytes, Instant::now()));
        let log = if is_allowed { &self.main } else { &self.overflow };
        log.try_write(line);
    }

    pub(super) async fn flush(&self) {
        tokio::join!(self.main.flush(), self.overflow.flush());
    }
}

fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
