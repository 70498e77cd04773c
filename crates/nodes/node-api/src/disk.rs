//! Block devices that the host gives to a node.

use serde::{Deserialize, Serialize};

/// Serial number of the node's own disk: an empty ext4 file system for layers, `emptyDir` volumes and logs.
pub const NODE_DISK_SERIAL: &str = "state";

/// Serial number of the read-only ext4 drive that a node mounts at `/lib/modules/<kernel release>`.
pub const MODULES_DRIVE_SERIAL: &str = "modules";

/// The kernel parameter that lists the serial numbers of `vda`, `vdb` and so on, separated by commas. A host passes it
/// if its VMM cannot set the serial numbers of drives.
pub const DRIVE_SERIALS_PARAMETER: &str = "socialweb.drives";

/// Where a node finds a disk that was attached to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum DiskAddress {
    /// LUN 0 of a target on the machine's virtio-scsi controller.
    Scsi {
        /// The SCSI target ID.
        target: u8,
        /// The unit serial number. Target IDs are reused, so the node checks it before it uses the device.
        serial: String,
    },
    /// A network block device that the control plane serves to a node on another host.
    Link {
        /// The secret token that selects the disk and grants access to it.
        export: String,
    },
}
