//! QEMU's arguments for a guest's drives and network cards.

use super::{VmConfig, option_with_path};
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Adds the drives that the guest has from the start.
pub(super) fn add_drives(
    guest: &VmConfig,
    path_for_qemu: &dyn Fn(&Path) -> PathBuf,
    add: &mut dyn FnMut(&str, OsString),
) {
    for (index, drive) in guest.drives.iter().enumerate() {
        let access = if drive.writable { "cache.no-flush=on,discard=unmap" } else { "read-only=on" };
        let file_node = |name: char, path: &Path, access: &str| {
            let options = format!(",node-name={name}{index},locking=off,drop-cache=off,{access}");
            option_with_path("driver=file,filename=", &path_for_qemu(path), &options)
        };
        if let Some(base) = &drive.base {
            add("-blockdev", file_node('b', base, "read-only=on"));
            add("-blockdev", file_node('o', &drive.path, access));
            add("-blockdev", format!("driver=qcow2,node-name=d{index},file=o{index},backing=b{index},{access}").into());
        } else {
            add("-blockdev", file_node('d', &drive.path, access));
        }
        add("-device", format!("virtio-blk-pci,drive=d{index},werror=enospc,serial={}", drive.serial).into());
    }
}

/// Adds the two network cards and the SCSI controller of a node.
pub(super) fn add_node_devices(guest: &VmConfig, add: &mut dyn FnMut(&str, OsString)) {
    for nic in 0..2 {
        let backend = match &guest.descriptors {
            Some(descriptors) => format!("socket,id=n{nic},fd={}", descriptors.links[nic]),
            None => format!("hubport,id=n{nic},hubid=0"),
        };
        add("-netdev", backend.into());
        add("-device", format!("virtio-net-pci,netdev=n{nic},romfile=").into());
    }
    // The agent scans for the disks that it has requested, so the guest needs no events.
    add("-device", "virtio-scsi-pci,id=scsi,hotplug=off,param_change=off".into());
}
