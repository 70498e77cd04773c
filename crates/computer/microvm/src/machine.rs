//! One machine: its directory, its QEMU, and what can be said of it.

use crate::console::{Scanner, Words};
use crate::guest::{CONSOLE, JOIN, LOG, RECORD, process_name};
use crate::launch::Launch;
use crate::monitor::{self, Monitor};
use crate::record::{Record, Timings, Verdict, judge};
use crate::sandbox::cgroup;
use crate::vmm::LogWriters;
use crate::{Error, HostOptions, console, files, hotplug, network, qemu};
use compute_api::{DiskAccess, DiskError, MachineId, MachineState};
use node_api::disk::DiskAddress;
use os_linux::process::{self, Ended, Process};
use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

const NETWORK_EXITED: &str = "the network process of its cluster has exited";
const CUT_OFF: &str = "the machine's start was cut off";
const MAX_ID: usize = 64;
const MAX_DETAIL: u64 = 1000;

/// A machine that this provider started or adopted. Every method blocks on files or processes.
#[derive(Debug)]
pub(crate) struct Machine {
    id: MachineId,
    dir: PathBuf,
    options: Arc<HostOptions>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    record: Option<Record>,
    hold: Hold,
    scanner: Scanner,
    logs: LogWriters,
    /// The record has news that its file does not have.
    unsaved: bool,
}

#[derive(Debug)]
enum Hold {
    /// Not known yet, and why not.
    Unjudged(String),
    /// The process is held.
    Held(Process),
    /// Gone, and why.
    Lost(String),
    /// Nothing is left.
    Released,
}

/// Whether an id can be a directory's name.
pub(crate) fn is_valid_id(id: &str) -> bool {
    (1..=MAX_ID).contains(&id.len())
        && !id.starts_with('.')
        && id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

/// Now, in milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    let elapsed = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
}

impl Machine {
    /// Makes the machine's files and starts its QEMU, as a copy of the template if there is one. On failure nothing is
    /// left.
    pub(crate) fn start(launch: &Launch, options: Arc<HostOptions>) -> Result<Self, Error> {
        files::require_free(&options.state_dir, options.min_free_state_mib)?;
        let machine = Self::new(&launch.request.id, options);
        let launched = launch.run(&machine.dir, &mut machine.lock().logs, &machine.options);
        let (record, process) = launched.inspect_err(|_| {
            if let Err(left) = machine.release() {
                tracing::warn!(error = %left, "a machine that failed to start left files");
            }
        })?;
        let mut state = machine.lock();
        // If this fails, the next check retries it, and a later provider finds the process by name.
        state.unsaved = record.write(&machine.dir.join(RECORD)).is_err();
        (state.record, state.hold) = (Some(record), Hold::Held(process));
        drop(state);
        Ok(machine)
    }

    /// Takes over a machine that is found in the state directory.
    pub(crate) fn adopt(id: &MachineId, options: Arc<HostOptions>) -> Self {
        let machine = Self::new(id, options);
        machine.look();
        machine
    }

    fn new(id: &MachineId, options: Arc<HostOptions>) -> Self {
        let dir = options.machines_dir().join(&id.0);
        let hold = Hold::Unjudged("not looked at yet".to_owned());
        let state =
            State { record: None, hold, scanner: Scanner::default(), logs: LogWriters::default(), unsaved: false };
        Self { id: id.clone(), dir, options, state: Mutex::new(state) }
    }

    pub(crate) fn attach(&self, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        hotplug::attach(&mut self.monitor().map_err(hotplug::failed)?, file, access)
    }

    pub(crate) fn detach(&self, file: &Path) -> Result<(), DiskError> {
        match self.monitor() {
            // QEMU has exited, which closed the file.
            Err(error) if matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound) => Ok(()),
            monitor => monitor.and_then(|mut monitor| hotplug::detach(&mut monitor, file)).map_err(hotplug::failed),
        }
    }

    /// Resumes the machine if a full disk has paused it and there is free space again.
    pub(crate) fn resume_after_disk_full(&self) {
        if self.dir.join(monitor::SOCKET).exists()
            && files::require_free(&self.dir, self.options.min_free_state_mib).is_ok()
            && let Err(error) = self.monitor().and_then(|mut monitor| monitor.resume_after_disk_full())
        {
            tracing::debug!(%error, "cannot query the status of a machine");
        }
    }

    fn monitor(&self) -> std::io::Result<Monitor> {
        Monitor::connect(&self.dir, self.options.monitor_timeout)
    }

    /// What is known now: reads what is new on the console and asks after the process.
    pub(crate) fn look(&self) -> MachineState {
        let mut state = self.lock();
        if matches!(state.hold, Hold::Unjudged(_)) {
            self.judge(&mut state);
        }
        let now = self.examine(&mut state);
        if state.unsaved
            && let Some(record) = &state.record
        {
            match record.write(&self.dir.join(RECORD)) {
                Ok(()) => state.unsaved = false,
                // Nothing is forgotten while this process lives; the next look tries again.
                Err(error) => tracing::warn!(error = %runtime::error_chain(&error), "a machine's record is not saved"),
            }
        }
        now
    }

    fn judge(&self, state: &mut State) {
        let record = Record::read(&self.dir.join(RECORD));
        let verdict = judge(&record, &process::boot_id());
        state.record = record.ok().flatten();
        state.hold = match verdict {
            Verdict::Lost(reason) => Hold::Lost(reason),
            Verdict::Unknown(reason) => Hold::Unjudged(reason),
            Verdict::Hold(id) => match Process::open(id) {
                Ok(Some(process)) => Hold::Held(process),
                Ok(None) => Hold::Lost(self.last_words(state, None)),
                Err(error) => Hold::Unjudged(format!("process {} cannot be examined: {error}", id.pid)),
            },
            Verdict::Search => match self.strays().map(|mut found| found.pop()) {
                Ok(Some(process)) => {
                    self.scan(state);
                    let ready = state.scanner.words.ready;
                    match &mut state.record {
                        // Perhaps nobody loaded it. One that is ready has said so.
                        Some(record) if record.copy && !ready => Hold::Lost(CUT_OFF.to_owned()),
                        record => {
                            if let Some(record) = record {
                                record.process = Some(process.id().into());
                                state.unsaved = true;
                            }
                            Hold::Held(process)
                        }
                    }
                }
                Ok(None) => Hold::Lost(CUT_OFF.to_owned()),
                Err(error) => Hold::Unjudged(format!("processes cannot be listed: {error}")),
            },
        };
        self.note_loss(state);
    }

    fn examine(&self, state: &mut State) -> MachineState {
        let ended = match &state.hold {
            Hold::Unjudged(reason) => return MachineState::Unknown { reason: reason.clone() },
            Hold::Lost(reason) => return MachineState::Lost { reason: reason.clone() },
            Hold::Released => return MachineState::Lost { reason: "the machine was released".to_owned() },
            Hold::Held(process) => process.wait_ended(Duration::ZERO),
        };
        let ended = match ended {
            Ok(ended) => ended,
            Err(error) => return MachineState::Unknown { reason: format!("its QEMU cannot be examined: {error}") },
        };
        if ended {
            let how = if let Hold::Held(process) = &state.hold { process.reap() } else { None };
            let reason = self.last_words(state, how);
            state.hold = Hold::Lost(reason.clone());
            self.note_loss(state);
            return MachineState::Lost { reason };
        }
        self.scan(state);
        let network = state.record.as_ref().and_then(|record| record.network);
        let disconnected = network.is_some_and(|network| matches!(Process::open(network.into()), Ok(None)));
        if let Some(reason) = state.scanner.words.fatal.clone().or(disconnected.then(|| NETWORK_EXITED.to_owned())) {
            // Its QEMU may linger; releasing the machine ends it.
            if let Some(record) = &mut state.record
                && record.lost.is_none()
            {
                record.lost = Some(reason.clone());
                state.unsaved = true;
            }
            return MachineState::Lost { reason };
        }
        let Some(record) = &mut state.record else { return MachineState::Starting };
        if record.timings.ready_ms.is_none() {
            if !state.scanner.words.ready {
                return MachineState::Starting;
            }
            record.timings.ready_ms = Some(now_ms());
            state.unsaved = true;
            // Ready means joined.
            if let Err(error) = self.remove_join_secret() {
                tracing::warn!(error = %runtime::error_chain(&error), "a used join secret is not removed yet");
            }
        }
        MachineState::Running
    }

    fn scan(&self, state: &mut State) {
        if let Err(error) = state.scanner.look(&self.dir.join(CONSOLE), self.options.max_log_bytes) {
            tracing::warn!(error = %runtime::error_chain(&error), "a machine's console cannot be read");
        }
    }

    /// Why a machine whose QEMU has ended is gone, in its own words where it left some.
    fn last_words(&self, state: &mut State, how: Option<Ended>) -> String {
        state.logs.finish();
        self.scan(state);
        state.scanner.end();
        let Words { fatal, last, .. } = &state.scanner.words;
        if let Some(fatal) = fatal {
            return fatal.clone();
        }
        let how = how.map_or_else(|| "is gone".to_owned(), |how| how.to_string());
        let log = files::tail(&self.dir.join(LOG), MAX_DETAIL).unwrap_or_default();
        let said = log.lines().rev().map(|line| console::printable(line.as_bytes())).find(|line| !line.is_empty());
        match said {
            Some(said) => format!("its QEMU {how}: {said}"),
            None if last.is_empty() => format!("its QEMU {how}"),
            None => format!("its QEMU {how}; last on the console: {last}"),
        }
    }

    fn note_loss(&self, state: &mut State) {
        if let (Hold::Lost(reason), Some(record)) = (&state.hold, &mut state.record)
            && record.lost.is_none()
        {
            record.lost = Some(reason.clone());
            state.unsaved = true;
        }
    }

    /// Ends the machine and removes all that is kept for it.
    pub(crate) fn release(&self) -> Result<(), Error> {
        let mut state = self.lock();
        if let Hold::Held(process) = &state.hold {
            self.end(process)?;
        }
        // Also what no record tells of: a start that was cut off, a record that cannot be read.
        for stray in self.strays().map_err(Error::file("list the processes of", &self.dir))? {
            self.end(&stray)?;
        }
        state.logs.finish();
        cgroup::remove(&process_name(&self.dir));
        network::disconnect(&self.options, &self.id.0)?;
        files::remove(&self.dir)?;
        files::sync_dir(&self.options.machines_dir())?;
        state.hold = Hold::Released;
        state.unsaved = false;
        Ok(())
    }

    fn end(&self, process: &Process) -> Result<(), Error> {
        let failed = Error::file("end the QEMU of", &self.dir);
        let end = || {
            process.terminate()?;
            if !process.wait_ended(self.options.release_timeout)? {
                process.kill()?;
                if !process.wait_ended(self.options.release_timeout)? {
                    let pid = process.id().pid;
                    return Err(std::io::Error::other(format!("process {pid} does not end")));
                }
            }
            // An adopted process is not a child; then there is nothing to collect.
            let _ = process.reap();
            Ok(())
        };
        end().map_err(failed)
    }

    fn strays(&self) -> std::io::Result<Vec<Process>> {
        qemu::find(&process_name(&self.dir))
    }

    /// Overwrites and removes the join secret, which a guest must not be able to read again.
    pub(crate) fn remove_join_secret(&self) -> Result<(), Error> {
        let path = self.dir.join(JOIN);
        let length = match fs::metadata(&path) {
            Ok(found) => found.len(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(Error::file("remove", &path)(error)),
        };
        let zeros = vec![0; usize::try_from(length).unwrap_or(0)];
        OpenOptions::new()
            .write(true)
            .open(&path)
            .and_then(|mut file| file.write_all(&zeros))
            .map_err(Error::file("overwrite", &path))?;
        files::remove(&path)
    }

    /// Readable when the machine's QEMU has ended; `None` when none is held.
    pub(crate) fn end_signal(&self) -> Option<OwnedFd> {
        match &self.lock().hold {
            Hold::Held(process) => process.as_fd().try_clone_to_owned().ok(),
            _ => None,
        }
    }

    /// When things happened.
    pub(crate) fn timings(&self) -> Option<Timings> {
        self.lock().record.as_ref().map(|record| record.timings)
    }

    /// Where its serial console goes.
    pub(crate) fn console(&self) -> PathBuf {
        self.dir.join(CONSOLE)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_safe_names() {
        for good in ["a", "6b1f3c1e-0d7e-4d1c-9f53-0123456789ab", "A_b.c"] {
            assert!(is_valid_id(good), "{good}");
        }
        for bad in ["", ".", "..", ".hidden", "a/b", "a b", "a\0b", "é", &"x".repeat(65)] {
            assert!(!is_valid_id(bad), "{bad:?}");
        }
    }
}
