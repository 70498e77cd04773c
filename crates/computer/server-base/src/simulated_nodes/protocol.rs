//! The files and messages that the provider and the simulator share.
//!
//! A connection to the socket carries one [`Request`] and then one `Result<_, Failure>`, both in JSON. Each side ends
//! its message by shutting down its direction.

use compute_api::MachineId;
use durable_files::ignore_not_found;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

/// The shared directory.
#[derive(Clone, Debug)]
pub struct Directory(PathBuf);

impl Directory {
    /// Does not access the directory.
    pub fn new(path: &Path) -> Self {
        Self(path.to_owned())
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// Creates the directory and its subdirectories.
    pub fn create(&self) -> io::Result<()> {
        ["requests", "machines", "suspended"].iter().try_for_each(|name| fs::create_dir_all(self.0.join(name)))
    }

    /// The file with a machine's boot configuration.
    pub fn request_file(&self, id: &MachineId) -> PathBuf {
        self.0.join("requests").join(&id.0)
    }

    /// The file that exists until a machine is released.
    pub fn machine_file(&self, id: &MachineId) -> PathBuf {
        self.0.join("machines").join(&id.0)
    }

    /// The file that exists while a machine is suspended.
    pub fn suspension_file(&self, id: &MachineId) -> PathBuf {
        self.0.join("suspended").join(&id.0)
    }

    /// Lists the machines that have not been released.
    pub fn machine_ids(&self) -> io::Result<Vec<MachineId>> {
        let entries = ignore_not_found(fs::read_dir(self.0.join("machines")))?.into_iter().flatten();
        entries.map(|entry| Ok(MachineId(entry?.file_name().to_string_lossy().into_owned()))).collect()
    }

    /// Returns the address of the simulator's socket.
    pub fn socket(&self) -> io::Result<SocketAddress> {
        let directory = File::open(&self.0)?;
        let path = format!("/proc/self/fd/{}/control.sock", directory.as_raw_fd()).into();
        Ok(SocketAddress { path, _directory: directory })
    }
}

/// A path through a descriptor of the directory, whose own path may be too long for a Unix socket.
#[derive(Debug)]
pub struct SocketAddress {
    path: PathBuf,
    _directory: File,
}

impl SocketAddress {
    /// The path, which is valid as long as `self`.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// A request of the provider. The simulator first applies the machine's files.
#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    /// The machine.
    pub machine: MachineId,
    /// The operation on it.
    pub operation: Operation,
}

/// An operation on a machine. Its result is `null` unless specified otherwise.
#[derive(Debug, Serialize, Deserialize)]
pub enum Operation {
    /// Only applies the files, which starts a new machine or stops a released one.
    Reconcile,
    /// Locks a file and makes it a disk. The result is a `DiskAddress`.
    Attach {
        /// The disk image.
        file: PathBuf,
        /// Whether the lock is exclusive.
        is_writable: bool,
    },
    /// Removes a disk.
    Detach {
        /// The disk image.
        file: PathBuf,
    },
    /// Starts to track the writes to disks.
    TrackWrites {
        /// The disk images. Those that are not attached are ignored.
        files: Vec<PathBuf>,
    },
    /// Stops tracking. The result is a list of [`Writes`], as of one instant.
    TakeWrites {
        /// The disk images. Those that are not tracked are ignored.
        files: Vec<PathBuf>,
    },
    /// Answers the requests of [`compute_api::changes`]. The result is a list of pairs of [`Writes`] and `Changes`.
    TakeChanges {
        /// The requests. Those for disks that are not attached for writing are ignored.
        disks: Vec<Marks>,
        /// The limit of all changes.
        max_bytes: u64,
    },
    /// Closes the connections of a frozen node, and unlocks its disks.
    Suspend,
    /// Checks that no disk has changed since the suspension.
    CheckResume,
    /// Locks the disks again, and thaws the node.
    Resume,
}

/// A [`ChangeRequest`](compute_api::changes::ChangeRequest) without its copy.
#[derive(Debug, Serialize, Deserialize)]
pub struct Marks {
    /// The disk image.
    pub file: PathBuf,
    /// The mark that the reader knows.
    pub since: Option<String>,
    /// The new mark.
    pub next: String,
}

/// The blocks of a disk that were written while it was tracked.
#[derive(Debug, Serialize, Deserialize)]
pub struct Writes {
    /// The disk image, as the request names it.
    pub file: PathBuf,
    /// The length of the image.
    pub length: u64,
    /// The offset and the current content of each block.
    pub blocks: Vec<(u64, Vec<u8>)>,
}

/// Why an operation has failed.
#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The machine is unknown or has ended, or no simulator is listening.
    #[error("the simulated machine is not running on this host")]
    NotRunning,
    /// Another descriptor holds the lock of a file.
    #[error("a disk is in use")]
    InUse,
    /// The machine can never be resumed.
    #[error("{0}")]
    Unusable(String),
    /// Any other failure.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
