//! Disks that can fill up and lose their power.

use crate::namespace::run;
use anyhow::{Context, Result};
use os_linux::ext4;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};
use test_support::Wait;

/// A disk takes only the memory of the blocks that have been written.
const DISK_BYTES: u64 = 16 << 30;
const IMAGE_FILE: &str = "image";
/// With `noauto_da_alloc`, a rename does not hide a missing fsync.
const MOUNT_OPTIONS: &str = "loop,discard,noinit_itable,noauto_da_alloc";
const FILL_INTERVAL: Duration = Duration::from_millis(20);

/// An ext4 file system on a loop device, whose image is in memory.
pub(crate) struct Disk {
    pub(crate) path: PathBuf,
    image_directory: PathBuf,
}

impl Disk {
    pub(crate) fn create(path: PathBuf) -> Result<Self> {
        let disk = Self { image_directory: path.with_extension("disk"), path };
        fs::create_dir_all(&disk.path)?;
        fs::create_dir_all(&disk.image_directory)?;
        mount("tmpfs", &disk.image_directory, "tmpfs", MountFlags::empty(), c"size=16g")
            .context("cannot mount a tmpfs")?;
        let image = disk.image_directory.join(IMAGE_FILE);
        File::create(&image)?.set_len(DISK_BYTES)?;
        ext4::format(&image, ext4::Durability::Journaled)?;
        disk.mount().context("the soak needs loop devices")?;
        fs::remove_dir(disk.path.join("lost+found"))?;
        Ok(disk)
    }

    fn mount(&self) -> Result<()> {
        let image = self.image_directory.join(IMAGE_FILE);
        run(Command::new("mount").args(["-t", "ext4", "-o", MOUNT_OPTIONS]).arg(image).arg(&self.path))
    }

    /// Takes all free space for `duration`, also that of the files that are deleted meanwhile.
    pub(crate) fn fill_for(&self, duration: Duration) -> Result<()> {
        let file = tempfile::tempfile_in(&self.path)?;
        let started_at = Instant::now();
        while started_at.elapsed() < duration {
            // ext4 keeps the blocks that it has allocated before it runs out of space.
            match fallocate(&file, FallocateFlags::empty(), 0, DISK_BYTES) {
                Ok(()) | Err(Errno::NOSPC | Errno::INTR) => sleep(FILL_INTERVAL),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(file.set_len(0)?)
    }

    /// Discards everything that has not reached the device. Call it after the disk's users have been killed.
    pub(crate) fn lose_unsynced_writes(&self) -> Result<()> {
        // ext4 has the same ioctl as XFS for a shutdown that does not flush the journal.
        run(Command::new("/usr/sbin/xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.path))?;
        let wait = Wait::new("the files of a disk to close");
        while let Err(error) = unmount(&self.path, UnmountFlags::empty()) {
            sleep(wait.next_interval(&error)?);
        }
        self.mount()
    }

    pub(crate) fn unmount(&self) -> Result<()> {
        unmount(&self.path, UnmountFlags::DETACH)?;
        Ok(unmount(&self.image_directory, UnmountFlags::DETACH)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use compute_api::changes::{advance_stamp, stamp};
    use std::os::unix::fs::FileExt as _;

    #[test]
    fn a_power_failure_keeps_only_synced_writes_and_an_advanced_stamp() -> Result<()> {
        if !rustix::process::geteuid().is_root() || !fs::exists("/dev/loop-control")? {
            test_support::skip!("needs root and loop devices");
        }
        // Another test could otherwise copy the mount into its own namespace, and so keep it alive.
        if std::process::id() != 1 {
            return run(crate::namespace::command()?.arg("disk::tests::"));
        }
        let directory = tempfile::tempdir()?;
        let disk = Disk::create(directory.path().join("volumes"))?;
        let path = disk.path.join("volume");
        let file = File::create(&path)?;
        file.write_all_at(b"first", 0)?;
        file.sync_all()?;
        let first_stamp = stamp(&file.metadata()?);
        advance_stamp(&file)?;
        file.write_all_at(b"other", 0)?;
        file.sync_data()?;
        file.write_all_at(b"third", 0)?;
        drop(file);
        disk.lose_unsynced_writes()?;
        assert_eq!(fs::read_to_string(&path)?, "other");
        assert_ne!(stamp(&fs::metadata(&path)?), first_stamp);
        disk.unmount()
    }
}
