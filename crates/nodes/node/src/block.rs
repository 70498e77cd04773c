//! Provides the block device of a volume or image that the control plane has attached to this node. Every function
//! blocks.
//!
//! A VM on the control plane's host receives SCSI disks. A node on another host uses network block devices (NBD).

mod nbd;
mod nbd_driver;
mod scsi;

pub(crate) use nbd_driver::has_nbd;
use node_api::disk::DiskAddress;
use std::io;
use std::path::{Path, PathBuf};

/// Holds the device files of volumes in block mode. They are the only bind mounts through which a container without
/// privileges can open a device.
pub(crate) const VOLUME_DEVICE_ROOT: &str = "/dev/volumes";

/// Whether a path names the device file of a volume in block mode.
pub(crate) fn is_volume_device(path: &Path) -> bool {
    path.parent() == Some(Path::new(VOLUME_DEVICE_ROOT)) && path.file_name().is_some()
}

/// Registers an attached disk with the kernel and returns its device file.
pub(crate) fn open(address: &DiskAddress) -> io::Result<PathBuf> {
    match address {
        DiskAddress::Link { export } => nbd::open(export, nbd::Content::Volume),
        _ => scsi::open(address),
    }
}

/// Like [`open`], for a disk whose size and content never change.
pub(crate) fn open_image(address: &DiskAddress) -> io::Result<PathBuf> {
    match address {
        DiskAddress::Link { export } => nbd::open(export, nbd::Content::Image),
        _ => scsi::open(address),
    }
}

/// Updates the size of a disk that has grown.
pub(crate) fn rescan(address: &DiskAddress) -> io::Result<()> {
    match address {
        DiskAddress::Link { export } => nbd::rescan(export),
        _ => scsi::rescan(address),
    }
}

/// Removes an unmounted disk from the kernel. The control plane may detach it afterwards.
pub(crate) fn close(address: &DiskAddress) -> io::Result<()> {
    match address {
        DiskAddress::Link { export } => nbd::close(export),
        _ => scsi::close(address),
    }
}

/// Whether this node can mount the control plane's images. Another provider's kernel may lack the drivers.
pub(crate) fn can_mount_images() -> bool {
    let features = crate::kernel_features::KernelFeatures::get();
    features.has_nbd && features.has_erofs
}
