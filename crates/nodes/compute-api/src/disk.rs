//! The `DiskAttacher` trait: makes a file of the control plane available to a machine as a block device.

use crate::MachineId;
use async_trait::async_trait;
use node_api::disk::DiskAddress;
use std::path::Path;

/// Below this much free space, the host pauses a machine that is filling its disk.
pub const PAUSE_BELOW_FREE_MIB: u64 = 96;
/// The free space from which that machine runs again.
pub const RESUME_FROM_FREE_MIB: u64 = 128;

/// How a machine may use a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskAccess {
    /// Any number of machines may read the disk.
    ReadOnly,
    /// One machine reads and writes the disk, and no other machine has it.
    ReadWrite,
}

/// Why a disk operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// Another attachment conflicts with this one.
    #[error("the disk is attached to another node")]
    InUse,
    /// Any other failure. The caller may retry.
    #[error("{0}")]
    Failed(String),
}

/// Attaches raw disk images to machines. The length of an image is a multiple of 4096 bytes.
///
/// - Every operation is idempotent by machine and path.
/// - An attachment holds a `flock(2)` lock on the file: shared for [`DiskAccess::ReadOnly`], exclusive for
///   [`DiskAccess::ReadWrite`]. The lock lasts as long as the machine can reach the file, across restarts of the control
///   plane. The owner of a file takes the exclusive lock before it deletes the file.
/// - A flush in the guest completes only after the file is fsynced.
/// - When a machine ends, its disks are detached.
#[async_trait]
pub trait DiskAttacher: Send + Sync + 'static {
    /// Attaches a file. If the file is attached already and has grown, the machine sees the new length afterwards.
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError>;

    /// Detaches a file. Succeeds if the file is not attached.
    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError>;
}
