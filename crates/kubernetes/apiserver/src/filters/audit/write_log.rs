//! The write log: an audit log that needs no policy file, and that accounts share fairly.
//!
//! It records the metadata of writes. Each account may add events to `audit.log` at a limited rate. Its further events,
//! and those of unauthenticated clients, go to `overflow.log`, which has its own queue and is rotated separately. A
//! flood therefore neither delays nor displaces the events of other accounts. No request waits for either file.

use super::log::Log;
use super::{Error, Options};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

pub(super) const POLICY: &str = include_str!("default-policy.yaml");

const MAIN_FILE: &str = "audit.log";
const OVERFLOW_FILE: &str = "overflow.log";
/// Unused allowances are not removed while there are fewer than this.
const MIN_SWEEP_LEN: usize = 1024;

/// Configuration of the write log.
#[derive(Clone, Debug)]
#[non_exhaustive]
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
    #[must_use]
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
    allowances: Mutex<Allowances>,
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
        Ok(Self {
            main: open(MAIN_FILE, options.max_backups)?,
            overflow: open(OVERFLOW_FILE, options.max_backups.min(1))?,
            allowances: Mutex::new(Allowances::new(options.account_bytes_per_second, options.account_burst_bytes)),
        })
    }

    /// Queues a line without waiting. `account` is `None` for an unauthenticated client.
    pub(super) fn write(&self, account: Option<&str>, line: Vec<u8>) {
        let is_allowed = account.is_some_and(|account| {
            let mut allowances = self.allowances.lock();
            allowances.try_charge(account, line.len(), Instant::now())
        });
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

/// A token bucket of bytes for each account that has written recently.
#[derive(Debug)]
struct Allowances {
    /// When each bucket is full again. An account without an entry has a full bucket.
    full_at: HashMap<String, Instant>,
    time_per_byte: Duration,
    /// How long an empty bucket takes to fill.
    fill_time: Duration,
    /// The number of entries at which full buckets are removed.
    sweep_len: usize,
}

impl Allowances {
    fn new(bytes_per_second: u32, burst_bytes: u32) -> Self {
        let time_per_byte = Duration::from_secs(1) / bytes_per_second.max(1);
        let fill_time = time_per_byte.saturating_mul(burst_bytes);
        Self { full_at: HashMap::new(), time_per_byte, fill_time, sweep_len: MIN_SWEEP_LEN }
    }

    fn try_charge(&mut self, account: &str, bytes: usize, now: Instant) -> bool {
        let cost = self.time_per_byte.saturating_mul(u32::try_from(bytes).unwrap_or(u32::MAX));
        let used = self.full_at.get(account).map_or(Duration::ZERO, |full_at| full_at.saturating_duration_since(now));
        if used + cost > self.fill_time {
            return false;
        }
        if self.full_at.len() >= self.sweep_len {
            self.full_at.retain(|_, full_at| *full_at > now);
            self.sweep_len = MIN_SWEEP_LEN.max(2 * self.full_at.len());
        }
        self.full_at.insert(account.to_owned(), now + used + cost);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_account_has_a_burst_and_a_rate() {
        let (mut allowances, start) = (Allowances::new(100, 1000), Instant::now());
        assert!(allowances.try_charge("a", 1000, start));
        assert!(!allowances.try_charge("a", 1, start));
        assert!(allowances.try_charge("b", 1000, start));
        let later = start + Duration::from_secs(2);
        assert!(!allowances.try_charge("a", 201, later));
        assert!(allowances.try_charge("a", 200, later));
        assert!(!allowances.try_charge("a", 1001, start + Duration::from_secs(3600)));
    }

    #[test]
    fn idle_accounts_are_forgotten() {
        let (mut allowances, start) = (Allowances::new(100, 1000), Instant::now());
        for second in 0..5000 {
            assert!(allowances.try_charge(&second.to_string(), 100, start + Duration::from_secs(second)));
        }
        assert!(allowances.full_at.len() <= MIN_SWEEP_LEN);
    }
}
