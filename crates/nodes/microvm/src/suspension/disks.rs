//! Remembers which files a machine has as disks, so that a resume can attach the same ones.
//!
//! QEMU knows these files only as descriptors, and is not trusted. The machine's directory therefore has an entry for
//! each. A read-only file has a hard link if possible, which keeps it when a cache evicts it. A volume has a symbolic link,
//! so that its replacement or deletion shows.

use super::manifest::Stamp;
use super::{SuspensionError, if_found};
use crate::monitor::Monitor;
use crate::{Error, files, hotplug};
use compute_api::{DiskAccess, DiskError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

pub(super) const DIR: &str = "disks";

/// The entry of a file, relative to the machine's directory.
pub(super) fn entry(name: &str, access: DiskAccess) -> PathBuf {
    let extension = if access == DiskAccess::ReadOnly { "ro" } else { "rw" };
    Path::new(DIR).join(format!("{name}.{extension}"))
}

/// Adds the entry for a file. An existing entry stays, because it is the file that the guest has.
pub(crate) fn remember(dir: &Path, name: &str, path: &Path, access: DiskAccess) -> Result<(), Error> {
    let link = || {
        let (path, entry) = (path.canonicalize()?, dir.join(entry(name, access)));
        // This does not recreate the directory of a machine that has just been released.
        ignore_existing(fs::create_dir(dir.join(DIR)))?;
        if access == DiskAccess::ReadOnly && fs::hard_link(&path, &entry).is_ok() {
            return Ok(());
        }
        ignore_existing(symlink(path, entry))
    };
    link().map_err(Error::file("link", path))
}

fn ignore_existing(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(error) })
}

pub(crate) fn forget(dir: &Path, name: &str) -> Result<(), Error> {
    [DiskAccess::ReadOnly, DiskAccess::ReadWrite]
        .iter()
        .try_for_each(|access| files::remove(&dir.join(entry(name, *access))))
}

/// Returns the size of the images that only the machine's entries keep on disk.
pub(super) fn evicted_image_bytes(dir: &Path) -> io::Result<u64> {
    let mut total_bytes = 0;
    for entry in durable_files::ignore_not_found(fs::read_dir(dir.join(DIR)))?.into_iter().flatten() {
        let file = entry?.metadata()?;
        // The entry of a volume is a symbolic link. An image that several machines keep counts for the last one.
        if file.is_file() && file.nlink() == 1 {
            total_bytes += file.len();
        }
    }
    Ok(total_bytes)
}

/// Lists the entries of the files that the machine can write.
pub(crate) fn volume_entries(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in durable_files::ignore_not_found(fs::read_dir(dir.join(DIR)))?.into_iter().flatten() {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "rw") {
            paths.push(path);
        }
    }
    Ok(paths)
}

/// Advances the stamp of each volume. That makes a saved state unusable, so it must follow the removal of the manifest.
pub(super) fn advance_stamps(dir: &Path) -> io::Result<()> {
    for path in volume_entries(dir)? {
        if let Some(volume) = durable_files::ignore_not_found(File::open(path))? {
            compute_api::changes::advance_stamp(&volume)?;
        }
    }
    Ok(())
}

/// A SCSI disk of a suspended machine.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedDisk {
    name: String,
    target: u8,
    is_writable: bool,
    stamp: Stamp,
}

/// Describes the disks that QEMU reports, by the names of their block nodes.
pub(super) fn describe(dir: &Path, targets: BTreeMap<String, u8>) -> io::Result<Vec<SavedDisk>> {
    let describe_disk = |(name, target): (String, u8)| {
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(io::Error::other("QEMU reports a disk that was never attached"));
        }
        let volume = durable_files::ignore_not_found(File::open(dir.join(entry(&name, DiskAccess::ReadWrite))))?;
        let stamp = match &volume {
            Some(volume) => Stamp::of_volume(&volume.sync_all().and_then(|()| volume.metadata())?),
            None => Stamp::of_shared_file(&fs::metadata(dir.join(entry(&name, DiskAccess::ReadOnly)))?),
        };
        Ok(SavedDisk { name, target, is_writable: volume.is_some(), stamp })
    };
    targets.into_iter().map(describe_disk).collect()
}

impl SavedDisk {
    fn access(&self) -> DiskAccess {
        if self.is_writable { DiskAccess::ReadWrite } else { DiskAccess::ReadOnly }
    }

    /// The size of the file if it is an image, which the machine keeps on the host's disk.
    pub(super) fn image_bytes(&self) -> u64 {
        if self.is_writable { 0 } else { self.stamp.bytes }
    }

    /// Opens and locks the file, and checks that it has not changed.
    pub(super) fn open(self, dir: &Path) -> Result<OpenDisk, SuspensionError> {
        let noun = if self.is_writable { "a volume" } else { "an image" };
        let changed = || SuspensionError::Unusable(format!("{noun} was changed or deleted during the suspension"));
        let path = dir.join(entry(&self.name, self.access()));
        let file =
            if_found(File::options().read(true).write(self.is_writable).open(&path), dir)?.ok_or_else(changed)?;
        let is_unchanged = || file.metadata().map(|file| self.stamp.matches(&file)).map_err(Error::file("read", &path));
        let locked = hotplug::lock_file(&file, self.access());
        // A node that has taken the volume meanwhile would hold its lock for ever.
        if !is_unchanged()? {
            return Err(changed());
        }
        match locked {
            Ok(()) => Ok(OpenDisk { disk: self, file }),
            Err(DiskError::InUse) => Err(SuspensionError::Busy(format!("{noun} is being copied"))),
            Err(error) => Err(Error::file("lock", &path)(io::Error::other(error)).into()),
        }
    }
}

/// A locked file that is unchanged since the suspension.
pub(super) struct OpenDisk {
    disk: SavedDisk,
    file: File,
}

impl OpenDisk {
    pub(super) fn attach(self, monitor: &mut Monitor) -> io::Result<()> {
        hotplug::add_block_node(monitor, &self.disk.name, self.file, self.disk.access())?;
        hotplug::add_device(monitor, &self.disk.name, self.disk.target)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// Attaches a new file to the machine in `dir`, and suspends the machine.
    fn saved_disk(dir: &Path, access: DiskAccess) -> (PathBuf, SavedDisk) {
        let path = dir.join("file");
        fs::write(&path, "old").unwrap();
        remember(dir, "d0", &path, access).unwrap();
        (path, describe(dir, [("d0".to_owned(), 3)].into()).unwrap().remove(0))
    }

    #[test]
    fn an_evicted_image_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let (path, disk) = saved_disk(dir.path(), DiskAccess::ReadOnly);
        assert_eq!(evicted_image_bytes(dir.path()).unwrap(), 0);
        fs::remove_file(path).unwrap();
        assert_eq!(evicted_image_bytes(dir.path()).unwrap(), 3);
        assert_eq!(io::read_to_string(disk.open(dir.path()).unwrap().file).unwrap(), "old");
    }

    #[test]
    fn every_change_to_a_volume_makes_the_state_unusable() {
        let write_and_keep_time = |path: &Path| {
            let modified = path.metadata().unwrap().modified().unwrap();
            // File times advance in steps of a few milliseconds.
            std::thread::sleep(std::time::Duration::from_millis(20));
            fs::write(path, "new").unwrap();
            File::open(path).unwrap().set_modified(modified).unwrap();
        };
        let replace = |path: &Path| files::write_atomically(path, &[b"old"]).unwrap();
        let delete = |path: &Path| fs::remove_file(path).unwrap();
        for change in [write_and_keep_time, replace, delete] {
            let dir = tempfile::tempdir().unwrap();
            let (path, disk) = saved_disk(dir.path(), DiskAccess::ReadWrite);
            change(&path);
            assert!(matches!(disk.open(dir.path()), Err(SuspensionError::Unusable(_))));
        }
    }

    #[test]
    fn a_volume_that_is_being_copied_only_delays_the_resume() {
        let dir = tempfile::tempdir().unwrap();
        let (path, disk) = saved_disk(dir.path(), DiskAccess::ReadWrite);
        let reader = File::open(path).unwrap();
        reader.lock_shared().unwrap();
        assert!(matches!(disk.open(dir.path()), Err(SuspensionError::Busy(_))));
    }

    #[test]
    fn qemu_cannot_name_another_file() {
        let dir = tempfile::tempdir().unwrap();
        saved_disk(dir.path(), DiskAccess::ReadOnly);
        fs::write(dir.path().join("other.rw"), "").unwrap();
        for name in ["../other", "d1"] {
            assert!(describe(dir.path(), [(name.to_owned(), 0)].into()).is_err(), "{name}");
        }
    }
}
