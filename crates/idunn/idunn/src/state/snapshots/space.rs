//! Estimates the disk space that copies of the state need, and frees it by deleting the snapshots of earlier
//! deployments. Backups and replaced states are never deleted for space.

use super::{DUMP_FILE, Kind, Snapshots};
use crate::system::disk::usable_bytes;
use idunn_runtime::Name;
use std::collections::HashMap;
use std::fmt;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The file systems on which copies share their blocks: Btrfs and XFS.
const REFLINK_MAGICS: [u64; 2] = [0x9123_683E, 0x5846_5342];

/// The sizes of snapshots by their directory. A snapshot never changes, so it is measured once.
pub(crate) type Sizes = HashMap<PathBuf, u64>;

/// Describes an operation that needs disk space.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// The number of copies of the state that it makes.
    pub(crate) copies: u64,
    /// The directories that already hold a part of those copies.
    pub(crate) in_progress: Vec<PathBuf>,
    /// The files with which it replaces the state.
    pub(crate) restored: Option<PathBuf>,
    /// Paths in the snapshots that must stay.
    pub(crate) in_use: Vec<PathBuf>,
    /// Whether it may delete snapshots.
    pub(crate) may_reclaim: bool,
}

/// The space for one operation, in bytes.
#[derive(Debug)]
pub(crate) struct Space {
    needed: u64,
    free: u64,
    /// In the order of deletion.
    reclaimable: Vec<Reclaimable>,
    /// The space of backups and replaced states.
    retained: u64,
    /// The command that deletes the snapshot that the operator can best do without.
    delete_command: Option<String>,
}

/// The snapshot of a deployment, or a temporary directory.
#[derive(Debug)]
pub(crate) struct Reclaimable {
    directory: PathBuf,
    /// `None` for a temporary directory.
    pub(crate) snapshot: Option<Name>,
    pub(crate) bytes: u64,
    /// The lowest is deleted first. The number is the snapshot's time.
    pub(crate) rank: (Importance, u64),
}

/// The reason to keep a copy of the state, least important first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Importance {
    /// It does not precede a new commit.
    Ordinary,
    /// It precedes an earlier commit.
    EarlierUpgrade,
    /// It precedes the latest commit, so a rollback may need it.
    LatestUpgrade,
}

impl Reclaimable {
    pub(crate) fn is_among(&self, paths: &[PathBuf]) -> bool {
        contains_any(&self.directory, paths)
    }
}

/// Returns whether one of `paths`, which may be canonical, is in `directory`.
fn contains_any(directory: &Path, paths: &[PathBuf]) -> bool {
    let canonical = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    paths.iter().any(|path| path.starts_with(directory) || path.starts_with(&canonical))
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
             and replaced states {} MiB; ",
            mebibytes(self.needed),
            self.free >> 20,
            mebibytes(self.reclaimable.iter().map(|entry| entry.bytes).sum()),
            mebibytes(self.retained)
        )?;
        match &self.delete_command {
            Some(command) => write!(f, "run `{command}`, or enlarge the disk"),
            None => write!(f, "enlarge the disk"),
        }
    }
}

impl Snapshots {
    /// Runs an idempotent operation. If the disk is full, deletes as little as makes it fit, and runs it again. Deletes
    /// nothing if that is impossible. Passes each deleted snapshot to `report`.
    pub(crate) fn with_room<T>(
        &self,
        demand: &Demand,
        report: impl Fn(&Name),
        mut operation: impl FnMut() -> io::Result<T>,
    ) -> io::Result<T> {
        let is_full = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
        let mut result = operation();
        if result.as_ref().is_err_and(is_full)
            && demand.may_reclaim
            // Deleting a snapshot that shares its blocks frees little space.
            && !matches!(self.uses_reflinks(), Ok(true))
            && let Ok(space) = self.measure(demand)
            && let Some(deletions) = space.select_deletions()
        {
            for entry in deletions {
                self.delete(entry)?;
                if let Some(id) = &entry.snapshot {
                    report(id);
                }
            }
            result = operation();
        }
        if result.as_ref().is_err_and(is_full)
            && let Ok(space) = self.measure(demand)
            && space.needed > 0
        {
            return Err(io::Error::new(io::ErrorKind::StorageFull, format!("the disk is too full: {space}")));
        }
        result
    }

    /// Measures the space for `copies` of the state. The directories `in_progress` already hold a part of them.
    pub(crate) fn space(&self, copies: u64, in_progress: &[PathBuf]) -> io::Result<Space> {
        self.measure(&Demand { copies, in_progress: in_progress.to_vec(), ..Demand::default() })
    }

    fn measure(&self, demand: &Demand) -> io::Result<Space> {
        let mut free = usable_bytes(&self.root)?;
        let mut reclaimable = Vec::new();
        for entry in self.reclaimable(&mut Sizes::new())? {
            if entry.is_among(&demand.in_progress) {
                free += entry.bytes;
            } else if !entry.is_among(&demand.in_use) {
                reclaimable.push(entry);
            }
        }

        let mut snapshots = self.list()?;
        let state_bytes = disk_usage(&self.state_root)?;
        let mut needed = demand.copies * state_bytes;
        // The next dump of an external database is assumed to be as large as the last.
        if demand.copies > 0
            && let Some(newest) = snapshots.last()
        {
            needed += self.directory(&newest.id).join(DUMP_FILE).metadata().map_or(0, |dump| dump.len());
        }
        if let Some(files) = &demand.restored
            && self.is_on_device(self.state_root.metadata()?.dev())
        {
            needed += disk_usage(files)?.saturating_sub(state_bytes);
        }

        snapshots.retain(|snapshot| snapshot.kind != Kind::Deployment);
        let mut retained = 0;
        for snapshot in &snapshots {
            retained += disk_usage(&self.directory(&snapshot.id))?;
        }
        snapshots.retain(|snapshot| !contains_any(&self.directory(&snapshot.id), &demand.in_use));
        // A backup is suggested last.
        snapshots.sort_by_key(|snapshot| snapshot.kind == Kind::Backup);
        let oldest_reclaimable = reclaimable.iter().find_map(|entry| entry.snapshot.as_ref());
        let suggestion = snapshots.first().map(|snapshot| &snapshot.id).or(oldest_reclaimable);
        let delete_command = suggestion.map(|id| format!("idunn backup {} --delete {id}", self.target));
        Ok(Space { needed, free, reclaimable, retained, delete_command })
    }

    /// Lists the temporary directories and the snapshots of deployments, in the order of deletion.
    pub(crate) fn reclaimable(&self, sizes: &mut Sizes) -> io::Result<Vec<Reclaimable>> {
        let mut entries = Vec::new();
        for directory in self.temporary_directories()? {
            entries.push(Reclaimable {
                bytes: disk_usage(&directory)?,
                directory,
                snapshot: None,
                rank: (Importance::Ordinary, 0),
            });
        }
        let mut snapshots = self.list()?;
        snapshots.retain(|snapshot| snapshot.kind == Kind::Deployment);
        let latest_upgrade = snapshots.iter().rposition(|snapshot| self.is_upgrade(&snapshot.id));
        for (index, snapshot) in snapshots.into_iter().enumerate() {
            if self.is_protected(&snapshot.id) {
                continue;
            }
            let directory = self.directory(&snapshot.id);
            let bytes = sizes.get(&directory).copied().map_or_else(|| disk_usage(&directory), Ok)?;
            sizes.insert(directory.clone(), bytes);
            let importance = if latest_upgrade == Some(index) {
                Importance::LatestUpgrade
            } else if self.is_upgrade(&snapshot.id) {
                Importance::EarlierUpgrade
            } else {
                Importance::Ordinary
            };
            let rank = (importance, snapshot.unix_millis);
            entries.push(Reclaimable { directory, snapshot: Some(snapshot.id), bytes, rank });
        }
        entries.sort_by_key(|entry| entry.rank);
        Ok(entries)
    }

    pub(crate) fn delete(&self, entry: &Reclaimable) -> io::Result<()> {
        match &entry.snapshot {
            Some(id) => crate::release::remove(&self.unlist(id)?),
            None => crate::release::remove(&entry.directory),
        }
    }

    /// Waits until the file system counts the space of deleted files as free.
    pub(crate) fn sync_file_system(&self) -> io::Result<()> {
        Ok(rustix::fs::syncfs(std::fs::File::open(&self.root)?)?)
    }

    pub(crate) fn is_on_device(&self, device: u64) -> bool {
        self.root.metadata().is_ok_and(|metadata| metadata.dev() == device)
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
    use crate::state::snapshots::{DESCRIPTION_FILE, Source, UPGRADE_FILE};
    use std::fs;

    /// Stores a deployment's snapshot for each of `ids`, oldest first.
    fn snapshots_in(root: &Path, ids: &[&str]) -> Snapshots {
        for (time, id) in ids.iter().enumerate() {
            fs::create_dir_all(root.join(id).join("state")).unwrap();
            let description = format!(r#"{{"id":"{id}","kind":"deployment","unix_millis":{time},"commit":null}}"#);
            fs::write(root.join(id).join(DESCRIPTION_FILE), description).unwrap();
        }
        Snapshots {
            target: "app".parse().unwrap(),
            root: root.to_owned(),
            state_root: root.join("state"),
            is_configured: false,
        }
    }

    #[test]
    fn the_snapshot_for_a_rollback_is_deleted_last() {
        let directory = test_support::tempdir();
        let snapshots = snapshots_in(directory.path(), &["app-1", "app-2", "app-3"]);
        for id in ["app-1", "app-2"] {
            fs::write(directory.path().join(id).join(UPGRADE_FILE), "").unwrap();
        }
        let entries = snapshots.reclaimable(&mut Sizes::new()).unwrap();
        let ranks: Vec<_> = entries.iter().map(|entry| entry.rank).collect();
        assert_eq!(ranks, [(Importance::Ordinary, 2), (Importance::EarlierUpgrade, 0), (Importance::LatestUpgrade, 1)]);
    }

    #[test]
    fn the_source_of_a_restore_is_not_deleted() {
        let directory = test_support::tempdir();
        let snapshots = snapshots_in(directory.path(), &["app-1"]);
        let listed = snapshots.reclaimable(&mut Sizes::new()).unwrap().remove(0);
        let protection = Source::open(&directory.path().join("app-1")).unwrap().protect().unwrap();
        assert!(snapshots.reclaimable(&mut Sizes::new()).unwrap().is_empty());
        assert_eq!(snapshots.delete(&listed).unwrap_err().kind(), io::ErrorKind::ResourceBusy);

        protection.unlock().unwrap();
        snapshots.delete(&listed).unwrap();
        assert!(snapshots.list().unwrap().is_empty());
    }

    #[test]
    fn deletes_as_little_as_possible_and_nothing_in_vain() {
        for (needed, expected) in [(10, Some(0)), (11, Some(1)), (15, Some(1)), (22, Some(2)), (23, None)] {
            let entries = [5, 7].map(|bytes| Reclaimable {
                directory: PathBuf::new(),
                snapshot: None,
                bytes,
                rank: (Importance::Ordinary, 0),
            });
            let space = Space { needed, free: 10, reclaimable: entries.into(), retained: 100, delete_command: None };
            assert_eq!(space.select_deletions().map(<[_]>::len), expected, "{needed}");
        }
    }
}
