//! The requests that a node agent sends to the control plane to use persistent volumes.
//!
//! A volume is a disk image on the host, which the control plane attaches to the node's VM as a disk. To expand a
//! volume, the host grows the image. The node learns the new size from `ReportSize`, sends `Attach` again, and grows
//! the file system. `ReportSize` also tells the host how full the file system is.

use crate::disk::DiskAddress;
use serde::{Deserialize, Serialize};

/// The last segment of the URL path to which nodes post these requests.
pub const SERVICE: &str = "volumes";

/// The provisioner of the default StorageClass, and `spec.csi.driver` of its volumes.
pub const DRIVER: &str = "disk.socialweb.computer";

/// If this Pod annotation is `true`, an unused persistent volume starts with the files and the owner that the container's
/// image has at its mount path.
pub const SEED_VOLUMES_ANNOTATION: &str = "socialweb.computer/seed-volumes";

/// A request from a node to the control plane. `handle` is the `spec.csi.volumeHandle` of a PersistentVolume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Request {
    /// Attaches a volume. If it is already attached, makes its current size visible to the node. The response is an
    /// [`Attachment`].
    Attach {
        /// The volume.
        handle: String,
    },
    /// Detaches a volume that the node has unmounted. The response is `null`.
    Detach {
        /// The volume.
        handle: String,
    },
    /// Reports the size of a mounted file system. The response is the size of the volume, in bytes.
    ReportSize {
        /// The volume.
        handle: String,
        /// The size to which the node has grown the file system.
        bytes: u64,
        /// The use of the file system, if the node has news about it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        usage: Option<Usage>,
    },
}

/// The use of a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Usage {
    /// The size of its files.
    pub used_bytes: u64,
    /// The used share of its space or of its inodes, whichever is greater.
    pub percent: u8,
}

impl Usage {
    /// Computes the use from the amounts of used and of available bytes and inodes.
    pub fn new(bytes: (u64, u64), inodes: (u64, u64)) -> Self {
        let percent = |(used, available): (u64, u64)| {
            let total = u128::from(used) + u128::from(available);
            (u128::from(used) * 100).checked_div(total).unwrap_or(0) as u8
        };
        Self { used_bytes: bytes.0, percent: percent(bytes).max(percent(inodes)) }
    }

    /// Whether a node reports this use at once. It reports smaller changes with its periodic check of the size.
    pub fn is_news(self, reported: Option<Self>) -> bool {
        reported.is_none_or(|reported| reported.percent != self.percent)
    }
}

/// An attached volume. It holds an ext4 file system, which may be smaller than the disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Attachment {
    /// Where the node finds the disk.
    pub address: DiskAddress,
    /// The size of the disk.
    pub bytes: u64,
}
