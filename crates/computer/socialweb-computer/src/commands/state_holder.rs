//! Finds the process that has locked a state directory, which tells a stopped server from one that does not respond.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The locks of the embedded store, and of a server with an external store.
const LOCK_FILES: [&str; 2] = ["store/lock", "store.lock"];

/// A process that uses a state directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct StateHolder {
    /// `None` if the process is not visible, for example in another container.
    pub(super) pid: Option<u32>,
    /// Whether a signal or a debugger has stopped it.
    pub(super) is_paused: bool,
}

impl StateHolder {
    /// A server that starts meanwhile is not disturbed, because it retries its lock.
    pub(crate) fn find(state_dir: &Path) -> Option<Self> {
        let mut files = LOCK_FILES.iter().filter_map(|name| File::open(state_dir.join(name)).ok());
        let locked = files.find(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))?;
        let locks = fs::read_to_string("/proc/locks").unwrap_or_default();
        let pid = locked.metadata().ok().and_then(|metadata| lock_owner(&locks, metadata.ino()));
        let status = pid.and_then(|pid| fs::read_to_string(format!("/proc/{pid}/status")).ok());
        Some(Self { pid, is_paused: status.is_some_and(|status| is_paused(&status)) })
    }

    /// Describes the process, as in "process 7 is paused".
    pub(crate) fn describe(&self) -> String {
        match self.pid {
            Some(pid) if self.is_paused => format!("process {pid} is paused"),
            Some(pid) => format!("process {pid} holds the state directory"),
            None => "a process holds the state directory".to_owned(),
        }
    }

    /// Returns the action that the operator should take.
    pub(crate) fn fix(&self) -> String {
        match self.pid {
            Some(pid) if self.is_paused => format!("resume it with `kill -CONT {pid}`"),
            _ => "check its log and the host's load; it may be starting, frozen or overloaded".to_owned(),
        }
    }
}

/// Parses `/proc/locks`. It ignores the device, which some file systems report differently there and in `stat`, and
/// returns `None` if that leaves several owners.
fn lock_owner(locks: &str, inode: u64) -> Option<u32> {
    let suffix = format!(":{inode}");
    let mut owners = locks.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        match fields.as_slice() {
            [_, "FLOCK", _, "WRITE", pid, file, ..] if file.ends_with(&suffix) => pid.parse::<u32>().ok(),
            _ => None,
        }
    });
    let owner = owners.next()?;
    (owner != 0 && owners.next().is_none()).then_some(owner)
}

/// Parses `/proc/PID/status`.
fn is_paused(status: &str) -> bool {
    let state = status.lines().find_map(|line| line.strip_prefix("State:"));
    state.is_some_and(|state| state.trim_start().starts_with(['T', 't']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_lock_shows_a_process() {
        let directory = tempfile::tempdir().unwrap();
        let lock = File::create(directory.path().join("store.lock")).unwrap();
        assert_eq!(StateHolder::find(directory.path()), None);
        lock.lock().unwrap();
        assert!(!StateHolder::find(directory.path()).unwrap().is_paused);
    }

    #[test]
    fn the_owner_of_a_lock_is_named_only_if_it_is_certain() {
        let locks = "1: FLOCK  ADVISORY  WRITE 71 08:01:500 0 EOF\n\
                     1: -> FLOCK  ADVISORY  WRITE 72 08:01:500 0 EOF\n\
                     2: FLOCK  ADVISORY  WRITE 73 08:01:1500 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 74 08:02:1500 0 EOF\n";
        assert_eq!([500, 1500, 9].map(|inode| lock_owner(locks, inode)), [Some(71), None, None]);
        assert!(is_paused("Name:\tserver\nState:\tT (stopped)\n"));
        assert!(!is_paused("Name:\tTest\nState:\tS (sleeping)\n"));
    }
}
