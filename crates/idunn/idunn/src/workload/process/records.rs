//! The records in an instance's directory: its processes, user and exit status. Only the daemon's user can read them.

use idunn_runtime::{Digest, Name};
use os_linux::process::ProcessId;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use crate::workload::Ending;

/// The processes of an instance. Written before the service may call `exec`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ProcessRecord {
    pub(super) boot_id: String,
    pub(super) keeper: Id,
    pub(super) service: Id,
    /// Whether the service's `exec` has succeeded or failed.
    pub(super) begun: bool,
}

/// A PID and its start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Id(u32, u64);

impl From<ProcessId> for Id {
    fn from(id: ProcessId) -> Self {
        Self(id.pid, id.start_ticks)
    }
}

impl From<Id> for ProcessId {
    fn from(Id(pid, start_ticks): Id) -> Self {
        Self { pid, start_ticks }
    }
}

/// The target of an instance, and the user that it runs as.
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
pub(super) struct Directory(PathBuf);

impl Directory {
    pub(super) fn of(state: &Path, instance: &Digest) -> Self {
        Self(state.join(instance.hex()))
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
        self.read("kept")
    }

    pub(super) fn set_record(&self, record: &ProcessRecord) -> io::Result<()> {
        self.write("kept", record)
    }

    pub(super) fn exit_status(&self) -> io::Result<Option<Ending>> {
        self.read("ended")
    }

    pub(super) fn set_exit_status(&self, ending: Ending) -> io::Result<()> {
        self.write("ended", &ending)
    }

    pub(super) fn owner(&self) -> io::Result<Option<Owner>> {
        self.read("owner")
    }

    pub(super) fn set_owner(&self, owner: &Owner) -> io::Result<()> {
        self.write("owner", owner)
    }

    pub(super) fn stop_request(&self) -> io::Result<Option<StopRequest>> {
        self.read("asked")
    }

    pub(super) fn set_stop_request(&self, stop_request: StopRequest) -> io::Result<()> {
        self.write("asked", &stop_request)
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
        let staged = self.0.join(format!("{name}.new"));
        fs::write(&staged, serde_json::to_vec(value)?)?;
        fs::rename(staged, self.0.join(name))
    }
}
