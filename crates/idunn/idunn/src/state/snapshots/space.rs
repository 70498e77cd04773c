//! Estimates the disk space that a deployment's copies need, and frees it by deleting the snapshots of earlier
//! deployments. Backups and replaced states are never deleted for space.

use super::{Kind, Snapshots};
use crate::system::disk::usable_bytes;
use idunn_runtime::Name;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

/// The file systems on which copies share their blocks: Btrfs and XFS.
const REFLINK_MAGICS: [u64; 2] = [0x9123_683E, 0x5846_5342];

/// The space for one deployment, in bytes.
#[derive(Debug)]
pub(crate) struct Space {
    needed: u64,
    free: u64,
    /// In the order of deletion.
    reclaimable: Vec<Reclaimable>,
    /// The space of backups and replaced states.
    retained: u64,
}

#[derive(Debug)]
struct Reclaimable {
    directory: PathBuf,
    /// `None` for a temporary directory.
    snapshot: Option<Name>,
    bytes: u64,
}

impl Space {
    /// Returns the directories to delete so that the copies fit, or `None` if deleting all would not be enough.
    fn select_deletions(&self) -> Option<&[Reclaimable]> {
        let mut free = self.free;
        for (index, entry) in self.reclaimable.iter().enumerate() {
            if free >= self.needed {
                return Some(&self.reclaimable[..index]);
            }
            free += entry.bytes;
        }
        (free >= self.needed).then_some(&self.reclaimable)
    }

    /// Returns whether the copies fit, if necessary after deletions.
    pub(crate) fn is_enough(&self) -> bool {
        self.select_deletions().is_some()
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mebibytes = |bytes: u64| bytes.div_ceil(1 << 20);
        write!(
            f,
            "the copies of the state need {} MiB, and {} MiB are free; snapshots of deployments use {} MiB, and backups \
             and replaced states {} MiB, which `idunn backup TARGET --delete SNAPSHOT` or a lower \
             `backup.retain_backups` frees",
            mebibytes(self.needed),
            self.free >> 20,
            mebibytes(self.reclaimable.iter().map(|entry| entry.bytes).sum()),
            mebibytes(self.retained)
        )
    }
}

impl Snapshots {
    /// Measures the space for `copies` of the state. The directories `in_progress` already hold a part of them.
    pub(crate) fn space(&self, copies: u64, in_progress: &[PathBuf]) -> io::Result<Space> {
        let mut free = usable_bytes(&self.root)?;
        let mut reclaimable = Vec::new();
        for directory in self.temporary_directories()? {
            let bytes = disk_usage(&directory)?;
            if in_progress.iter().any(|path| path.starts_with(&directory)) {
                free += bytes;
            } else {
                reclaimable.push(Reclaimable { directory, snapshot: None, bytes });
            }
        }
        let mut snapshots = self.list()?;
        // The state from before a new commit is deleted last.
        snapshots.sort_by_cached_key(|snapshot| self.is_upgrade(&snapshot.id));
        let mut retained = 0;
        for snapshot in snapshots {
            let directory = self.directory(&snapshot.id);
            let bytes = disk_usage(&directory)?;
            if snapshot.kind == Kind::Deployment {
                reclaimable.push(Reclaimable { directory, snapshot: Some(snapshot.id), bytes });
            } else {
                retained += bytes;
            }
        }
        Ok(Space { needed: copies * disk_usage(&self.state_root)?, free, reclaimable, retained })
    }

    /// Deletes as little as makes `space` enough, and nothing if that is impossible. Returns the deleted snapshots.
    pub(crate) fn reclaim(&self, space: &Space) -> io::Result<Vec<Name>> {
        let mut deleted = Vec::new();
        for entry in space.select_deletions().unwrap_or_default() {
            let directory = match &entry.snapshot {
                Some(id) => self.unlist(id)?,
                None => entry.directory.clone(),
            };
            crate::release::remove(&directory)?;
            deleted.extend(entry.snapshot.clone());
        }
        Ok(deleted)
    }

    /// Returns whether copies share their blocks with the state, so that [`Self::space`] overestimates their need.
    pub(crate) fn uses_reflinks(&self) -> io::Result<bool> {
        let file_system = rustix::fs::statfs(&self.root)?;
        let is_same_device = rustix::fs::stat(&self.root)?.st_dev == rustix::fs::stat(&self.state_root)?.st_dev;
        Ok(is_same_device && u64::try_from(file_system.f_type).is_ok_and(|magic| REFLINK_MAGICS.contains(&magic)))
    }
}

/// Returns the space that a tree occupies. One that is being deleted meanwhile counts only in part.
fn disk_usage(directory: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    durable_files::ignore_not_found(os_linux::tree::visit(directory, |_, _, metadata| {
        bytes += u64::try_from(metadata.st_blocks).unwrap_or(0) * 512;
        Ok(())
    }))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletes_as_little_as_possible_and_nothing_in_vain() {
        for (needed, expected) in [(10, Some(0)), (11, Some(1)), (15, Some(1)), (22, Some(2)), (23, None)] {
            let entries = [5, 7].map(|bytes| Reclaimable { directory: PathBuf::new(), snapshot: None, bytes });
            let space = Space { needed, free: 10, reclaimable: entries.into(), retained: 100 };
            assert_eq!(space.select_deletions().map(<[_]>::len), expected, "{needed}");
        }
    }
}
