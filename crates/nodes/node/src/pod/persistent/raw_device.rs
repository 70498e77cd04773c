//! An attached volume in block mode, which containers get as a device file. Every function blocks.

use crate::block::{self, VOLUME_DEVICE_ROOT};
use node_api::disk::DiskAddress;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

/// Only the containers that name the volume get the file, and they may run as any user.
const DEVICE_MODE: u32 = 0o666;

#[derive(Clone, Debug)]
pub(super) struct RawDevice {
    pub(super) address: DiskAddress,
    pub(super) path: PathBuf,
}

impl RawDevice {
    /// Registers a disk with the kernel, and creates its device file for containers.
    pub(super) fn open(address: DiskAddress, handle: &str) -> io::Result<Self> {
        let path = Path::new(VOLUME_DEVICE_ROOT).join(handle);
        let created = block::open(&address).and_then(|kernel_device| {
            fs::create_dir_all(VOLUME_DEVICE_ROOT)?;
            durable_files::remove_if_exists(&path)?;
            mknodat(CWD, &path, FileType::BlockDevice, Mode::empty(), fs::metadata(kernel_device)?.rdev())?;
            fs::set_permissions(&path, Permissions::from_mode(DEVICE_MODE))
        });
        if created.is_err() {
            super::remove_device(&address);
        }
        created.map(|()| Self { address, path })
    }

    /// Flushes the disk and removes it from the kernel.
    pub(super) fn close(&self) -> io::Result<()> {
        if let Err(error) = flush(&self.path) {
            tracing::warn!(%error, "cannot flush a volume");
        }
        durable_files::remove_if_exists(&self.path)?;
        super::remove_device(&self.address);
        Ok(())
    }
}

pub(super) fn flush(device: &Path) -> io::Result<()> {
    File::open(device)?.sync_all()
}
