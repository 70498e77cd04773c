//! The ext4 file system of an attached volume. Its functions block.

use super::remove_device;
use crate::block;
use node_api::disk::DiskAddress;
use node_api::volume::Usage;
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CString;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// Pods get this subdirectory, because databases refuse to initialize a directory that contains `lost+found`.
const DATA_DIRECTORY: &str = "data";
/// The image is sparse: unused inode tables read as zeros, and discarded blocks return to the host.
const DEFAULT_OPTIONS: &str = "discard,noinit_itable,errors=remount-ro";

#[derive(Clone, Debug)]
pub(super) struct FileSystem {
    address: DiskAddress,
    mount_point: PathBuf,
}

impl FileSystem {
    /// Mounts a disk with the `mountOptions` of its PersistentVolume. The kernel replays the journal after a crash.
    pub(super) fn mount(address: DiskAddress, mount_point: PathBuf, options: &[String]) -> io::Result<Self> {
        let (flags, mut ext4_options) = parse_options(options);
        if matches!(address, DiskAddress::Link { .. }) {
            // The write cache of a network disk is in this node's memory. With `nobarrier`, `fsync` would not flush it.
            ext4_options.push_str(",barrier");
        }
        let mounted = block::open(&address).and_then(|device| {
            fs::create_dir_all(&mount_point)?;
            mount(&device, &mount_point, "ext4", flags, CString::new(ext4_options)?.as_c_str()).map_err(|error| {
                io::Error::other(format!("cannot mount the ext4 file system with mountOptions {options:?}: {error}"))
            })
        });
        if mounted.is_err() {
            remove_device(&address);
        }
        mounted.map(|()| Self { address, mount_point })
    }

    /// The directory that Pods mount. On a new volume it is created writable for all users.
    pub(super) fn data_directory(&self) -> io::Result<PathBuf> {
        let data_dir = self.mount_point.join(DATA_DIRECTORY);
        if !data_dir.try_exists()? {
            let temp_dir = data_dir.with_extension("new");
            fs::create_dir_all(&temp_dir)?;
            fs::set_permissions(&temp_dir, Permissions::from_mode(0o777))?;
            fs::rename(temp_dir, &data_dir)?;
        }
        Ok(data_dir)
    }

    /// The kernel has these counters in memory, so this function does not block.
    pub(super) fn usage(&self) -> io::Result<Usage> {
        let stats = rustix::fs::statvfs(&self.mount_point)?;
        let used_bytes = stats.f_blocks.saturating_sub(stats.f_bfree).saturating_mul(stats.f_frsize);
        let available_bytes = stats.f_bavail.saturating_mul(stats.f_frsize);
        Ok(Usage::new((used_bytes, available_bytes), (stats.f_files.saturating_sub(stats.f_ffree), stats.f_ffree)))
    }

    pub(super) fn rescan(&self) -> io::Result<()> {
        block::rescan(&self.address)
    }

    pub(super) fn grow(&self, bytes: u64) -> io::Result<()> {
        os_linux::ext4::grow(&self.mount_point, bytes)
    }

    /// Flushes and unmounts the file system. If this returns an error, it is still mounted.
    pub(super) fn unmount(&self) -> io::Result<()> {
        // A container with a hostPath volume may hold a copy of the mount. Unmounting does not flush in that case.
        if let Err(error) = flush(&self.mount_point) {
            tracing::warn!(%error, "cannot flush a volume");
        }
        crate::pod::mounts::detach_below(&self.mount_point);
        match unmount(&self.mount_point, UnmountFlags::empty()) {
            Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
            Err(error) => return Err(error.into()),
        }
        // Removing the mount point also detaches the copies of the mount in other mount namespaces.
        let _ = fs::remove_dir(&self.mount_point);
        remove_device(&self.address);
        Ok(())
    }
}

pub(super) fn flush(mount_point: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(mount_point)?)?)
}

/// Separates generic mount flags from the options of ext4.
fn parse_options(options: &[String]) -> (MountFlags, String) {
    let (mut flags, mut ext4_options) = (MountFlags::empty(), vec![DEFAULT_OPTIONS]);
    for option in options.iter().flat_map(|options| options.split(',')) {
        match option {
            "defaults" | "relatime" => {}
            "noatime" => flags |= MountFlags::NOATIME,
            "nodiratime" => flags |= MountFlags::NODIRATIME,
            "nodev" => flags |= MountFlags::NODEV,
            "noexec" => flags |= MountFlags::NOEXEC,
            "nosuid" => flags |= MountFlags::NOSUID,
            other => ext4_options.push(other),
        }
    }
    (flags, ext4_options.join(","))
}
