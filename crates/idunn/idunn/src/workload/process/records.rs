//! The JSON files that describe one start of a service (an instance): its PIDs, user and exit status.
//!
//! The daemon shares them with the instance's keeper, the small parent process that monitors the service. They let a
//! restarted daemon find running services again. Only the daemon's user can read them.

use crate::util::atomic_file::volatile_file;
use idunn_runtime::{Digest, Name};
use os_linux::process::ProcessId;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::workload::ProcessExit;

// These file names are part of the on-disk format.
const PROCESS_FILE: &str = "kept";
const EXIT_STATUS_FILE: &str = "ended";
const OWNER_FILE: &str = "owner";
const STOP_REQUEST_FILE: &str = "asked";

/// The processes of an instance. Written before the service may call `exec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessRecord {
    pub(super) boot_id: String,
    /// The process that monitors the service.
    pub(super) keeper: StoredProcessId,
    pub(super) service: StoredProcessId,
    /// Whether the service's `exec` has succeeded or failed.
    #[serde(rename = "begun")]
    pub(super) exec_finished: bool,
}

/// A PID and its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredProcessId(u32, u64);

impl From<ProcessId> for StoredProcessId {
    fn from(id: ProcessId) -> Self {
        Self(id.pid, id.start_ticks)
    }
}

impl From<StoredProcessId> for ProcessId {
    fn from(StoredProcessId(pid, start_ticks): StoredProcessId) -> Self {
        Self { pid, start_ticks }
    }
}

/// The service that an instance belongs to, and the user that it runs as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) target: Name,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// When SIGTERM was sent, on the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StopRequest {
    pub(super) seconds: i64,
}

/// The directory of one instance.
#[derive(Clone, Debug)]
pub(super) struct InstanceDir(PathBuf);

impl InstanceDir {
    pub(super) fn of(state_dir: &Path, instance: &Digest) -> Self {
        Self(state_dir.join(instance.hex()))
    }

    pub(super) fn at(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    pub(super) fn output(&self) -> PathBuf {
        self.0.join("output")
    }

    /// Tries to take the lock that a keeper holds while it runs. Returns `None` if it is held.
    pub(super) fn lock(&self) -> io::Result<Option<File>> {
        let directory = File::open(&self.0)?;
        match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(directory)),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn record(&self) -> io::Result<Option<ProcessRecord>> {
        self.read(PROCESS_FILE)
    }

    pub(super) fn set_record(&self, record: &ProcessRecord) -> io::Result<()> {
        self.write(PROCESS_FILE, record)
    }

    pub(super) fn exit_status(&self) -> io::Result<Option<ProcessExit>> {
        self.read(EXIT_STATUS_FILE)
    }

    pub(super) fn set_exit_status(&self, exit_status: ProcessExit) -> io::Result<()> {
        self.write(EXIT_STATUS_FILE, &exit_status)
    }

    pub(super) fn owner(&self) -> io::Result<Option<Owner>> {
        self.read(OWNER_FILE)
    }

    pub(super) fn set_owner(&self, owner: &Owner) -> io::Result<()> {
        self.write(OWNER_FILE, owner)
    }

    pub(super) fn stop_request(&self) -> io::Result<Option<StopRequest>> {
        self.read(STOP_REQUEST_FILE)
    }

    pub(super) fn set_stop_request(&self, stop_request: StopRequest) -> io::Result<()> {
        self.write(STOP_REQUEST_FILE, &stop_request)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        match fs::read(self.0.join(name)) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(Into::into),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// No fsync is needed, because the recorded processes do not survive a power failure either.
    fn write<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        volatile_file(&self.0.join(name)).write(serde_json::to_vec(value)?)
    }
}
