//! The requests that a node agent sends to the control plane to use persistent volumes.
//!
//! A volume is a disk image on the host, which the control plane attaches to the node's VM as a disk. To expand a
//! volume, the host grows the image. The node learns the new size from `ReportSize`, sends `Attach` again, and grows
//! the file system.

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
    },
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
