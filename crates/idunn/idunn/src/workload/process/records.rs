//! The directory of an instance: who keeps it, how it ended, whose user it has. Only the daemon's user can read it.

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

/// The processes of an instance, written before its program may begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) boot_id: String,
    pub(super) keeper: Id,
    pub(super) service: Id,
    /// Whether the service is its own program by now, or has failed to be.
    pub(super) begun: bool,
}

/// Process id and start.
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

/// Whose instance it is, and who it is on this host.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) target: Name,
    pub(super) uid: u32,
    pub(super) gid: u32,
}

/// When an instance was asked to end, by the clock that only a boot resets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Asked {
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

    /// Held by the keeper for its whole life. `None` when somebody holds it.
    pub(super) fn lock(&self) -> io::Result<Option<File>> {
        let directory = File::open(&self.0)?;
        match flock(&directory, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Some(directory)),
            Err(Errno::WOULDBLOCK) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) fn kept(&self) -> io::Result<Option<Kept>> {
        self.read("kept")
    }

    pub(super) fn set_kept(&self, kept: &Kept) -> io::Result<()> {
        self.write("kept", kept)
    }

    pub(super) fn ended(&self) -> io::Result<Option<Ending>> {
        self.read("ended")
    }

    pub(super) fn set_ended(&self, ending: Ending) -> io::Result<()> {
        self.write("ended", &ending)
    }

    pub(super) fn owner(&self) -> io::Result<Option<Owner>> {
        self.read("owner")
    }

    pub(super) fn set_owner(&self, owner: &Owner) -> io::Result<()> {
        self.write("owner", owner)
    }

    pub(super) fn asked(&self) -> io::Result<Option<Asked>> {
        self.read("asked")
    }

    pub(super) fn set_asked(&self, asked: Asked) -> io::Result<()> {
        self.write("asked", &asked)
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        match fs::read(self.0.join(name)) {
            Ok(text) => serde_json::from_slice(&text).map(Some).map_err(Into::into),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Not forced to the device: these files are about processes, which do not outlive a power cut either.
    fn write<T: Serialize>(&self, name: &str, value: &T) -> io::Result<()> {
        let staged = self.0.join(format!("{name}.new"));
        fs::write(&staged, serde_json::to_vec(value)?)?;
        fs::rename(staged, self.0.join(name))
    }
}
