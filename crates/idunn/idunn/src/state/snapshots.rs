//! The stored snapshots of a service's state.
//!
//! Each is a directory, named after the deployment that took it, with a description, the files in `state`, and possibly
//! the dump of an external database. It gets that name only once it is complete and durable. Directories whose names begin
//! with a dot are temporary.

mod space;

pub(crate) use space::{Demand, Sizes};

use super::Mirror;
use super::migration::GenerationMarker;
use super::mirror::open_directory;
use crate::build::BuiltRelease;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::config::plan::Plan;
use crate::util::atomic_file::replace_file;
use idunn_runtime::{Digest, Name, unix_millis};
use rustix::fs::{CWD, Gid, Mode, fchmod, fchown};
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

const DESCRIPTION_FILE: &str = "snapshot.json";
const FILES_DIRECTORY: &str = "state";
const DUMP_FILE: &str = "database";
/// An empty file in the snapshot of a deployment that introduced a new commit and was not undone.
const UPGRADE_FILE: &str = "upgrade";
/// An empty file in a backup that the schedule has requested.
const SCHEDULED_FILE: &str = "scheduled";
const PARTIAL_PREFIX: &str = ".partial-";
const TRIAL_PREFIX: &str = ".trial-";
const REMOVED_PREFIX: &str = ".removed-";

/// The reason that a snapshot was taken, which decides how long it is kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    /// A deployment was about to start a new process.
    Deployment,
    /// An operator or the schedule requested it.
    Backup,
    /// A restore replaced this state. Only an operator deletes it.
    Replaced,
}

/// The description of a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Description {
    pub(crate) id: Name,
    pub(crate) kind: Kind,
    pub(crate) unix_millis: u64,
    /// The commit of the release that last used this state.
    pub(crate) commit: Option<String>,
    /// That release. Snapshots from earlier versions of Idunn have only its commit.
    #[serde(default)]
    pub(crate) release: Option<Digest>,
}

/// The data that a restore reads: a snapshot, a copy of one, or a plain directory.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    /// The directory with the files of the state.
    pub(crate) files: PathBuf,
    /// The dump of an external database.
    pub(crate) dump: Option<PathBuf>,
    /// `None` for a plain directory.
    pub(crate) description: Option<Description>,
}

impl Source {
    /// Opens the directory of a snapshot, its subdirectory `state`, or any other directory of files.
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        let with_path = |path: &Path, error: io::Error| {
            io::Error::new(error.kind(), format!("cannot open {}: {error}", path.display()))
        };
        let path = path.canonicalize().map_err(|error| with_path(path, error))?;
        let is_snapshot = |path: &&Path| path.join(DESCRIPTION_FILE).is_file() && path.join(FILES_DIRECTORY).is_dir();
        // The parent comes first, because a service can create any file in its state.
        let parent = if path.ends_with(FILES_DIRECTORY) { path.parent() } else { None };
        let Some(snapshot) = parent.into_iter().chain([path.as_path()]).find(is_snapshot) else {
            return Ok(Self { files: path, dump: None, description: None });
        };
        let description_file = snapshot.join(DESCRIPTION_FILE);
        let description = crate::config::document::read_bounded(&description_file)
            .and_then(|text| Ok(serde_json::from_slice(&text)?))
            .map_err(|error| with_path(&description_file, error))?;
        let dump = snapshot.join(DUMP_FILE);
        let has_dump =
            durable_files::ignore_not_found(dump.symlink_metadata())?.is_some_and(|metadata| metadata.is_file());
        Ok(Self {
            files: snapshot.join(FILES_DIRECTORY),
            dump: has_dump.then_some(dump),
            description: Some(description),
        })
    }

    /// Keeps a snapshot of any service from deletion until the result is dropped. Returns `None` for other files, and on
    /// a file system without locks.
    pub(crate) fn protect(&self) -> Option<File> {
        self.description.as_ref()?;
        let directory = File::open(self.files.parent()?).ok()?;
        directory.lock_shared().ok()?;
        Some(directory)
    }
}

/// An exclusive lock on a snapshot's directory, which excludes [`Source::protect`].
struct DeletionLock(File);

impl DeletionLock {
    /// Returns `None` if a restore reads the snapshot.
    fn take(directory: &Path) -> io::Result<Option<Self>> {
        let directory = File::open(directory)?;
        let is_protected = matches!(directory.try_lock(), Err(TryLockError::WouldBlock));
        Ok(if is_protected { None } else { Some(Self(directory)) })
    }
}

impl Drop for DeletionLock {
    fn drop(&mut self) {
        // Closing is not enough while a process that another thread has forked shares the descriptor.
        let _ = self.0.unlock();
    }
}

/// The snapshots of one state directory.
#[derive(Clone, Debug)]
pub(crate) struct Snapshots {
    target: Name,
    root: PathBuf,
    state_root: PathBuf,
    /// Whether the operator chose `root`.
    is_configured: bool,
}

impl Snapshots {
    pub(crate) fn of(binding: &Document<Binding>) -> Self {
        Self {
            target: binding.target.clone(),
            root: binding.snapshot_root(),
            state_root: binding.state_root().as_path().to_owned(),
            is_configured: binding.backup.directory.is_some(),
        }
    }

    pub(crate) fn state_root(&self) -> &Path {
        &self.state_root
    }

    /// Returns the directory of a snapshot.
    pub(crate) fn directory(&self, id: &Name) -> PathBuf {
        self.root.join(id.as_str())
    }

    /// Returns the directory with the files of a snapshot.
    pub(crate) fn files(&self, id: &Name) -> PathBuf {
        self.directory(id).join(FILES_DIRECTORY)
    }

    /// Returns the file for the database dump of an incomplete snapshot.
    pub(crate) fn partial_dump(&self, id: &Name) -> PathBuf {
        self.partial(id).join(DUMP_FILE)
    }

    /// Returns the state directory of an instance's trial run.
    pub(crate) fn trial(&self, instance: &Digest) -> PathBuf {
        self.root.join(format!("{TRIAL_PREFIX}{}", &instance.hex()[..16]))
    }

    fn partial(&self, id: &Name) -> PathBuf {
        self.root.join(format!("{PARTIAL_PREFIX}{id}"))
    }

    /// Returns the directory with the files of an incomplete snapshot.
    pub(crate) fn partial_files(&self, id: &Name) -> PathBuf {
        self.partial(id).join(FILES_DIRECTORY)
    }

    /// Creates the directory of all snapshots. Services traverse it to reach the copy for their trial run.
    fn create_root(&self) -> io::Result<()> {
        let root = self.root.display();
        let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev());
        if !self.is_configured && device(self.root.parent().unwrap_or(&self.root))? != device(&self.state_root)? {
            return Err(io::Error::other(format!(
                "{} is a volume of its own, and {root} would be outside it: choose a place with `backup.directory`, \
                 or keep the state in a subdirectory of the volume",
                self.state_root.display()
            )));
        }
        // Check before creating anything, so that the state gains no directory.
        let existing_part = self.root.ancestors().find_map(|path| path.canonicalize().ok()).unwrap_or_default();
        if existing_part.starts_with(self.state_root.canonicalize()?) {
            return Err(io::Error::other(format!("`backup.directory` puts {root} inside the state")));
        }
        let created = DirBuilder::new().recursive(true).mode(0o711).create(&self.root);
        created.map_err(|error| io::Error::new(error.kind(), format!("cannot create {root}: {error}")))?;
        let metadata = fs::symlink_metadata(&self.root)?;
        if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o022 != 0 {
            return Err(io::Error::other(format!("{root} must be a directory that only the daemon's user can write")));
        }
        durable_files::sync_parent(&self.root)
    }

    /// Creates the empty state directory of a trial run, with the group and mode of the real one.
    pub(crate) fn create_trial(&self, instance: &Digest) -> io::Result<PathBuf> {
        self.create_root()?;
        let (path, real) = (self.trial(instance), fs::metadata(&self.state_root)?);
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let directory = open_directory(CWD, &path)?;
        fchown(&directory, None, Some(Gid::from_raw(real.gid())))?;
        fchmod(&directory, Mode::from_raw_mode(real.mode()))?;
        Ok(path)
    }

    /// Begins or resumes a snapshot, and returns the mirror that fills it.
    pub(crate) fn begin(&self, id: &Name) -> io::Result<Mirror> {
        self.create_root()?;
        DirBuilder::new().recursive(true).mode(0o700).create(self.partial_files(id))?;
        Ok(Mirror::new(&self.state_root, &self.partial_files(id)))
    }

    /// Records that an incomplete snapshot precedes a new commit. [`Self::finish`] makes that durable.
    pub(crate) fn mark_upgrade(&self, id: &Name) -> io::Result<()> {
        File::create(self.partial(id).join(UPGRADE_FILE)).map(drop)
    }

    /// Records that the schedule has requested an incomplete snapshot. [`Self::finish`] makes that durable.
    pub(crate) fn mark_scheduled(&self, id: &Name) -> io::Result<()> {
        File::create(self.partial(id).join(SCHEDULED_FILE)).map(drop)
    }

    /// Copies the last changes and stores the snapshot. No process may be able to write the state. `last_user` is
    /// the release that last used it.
    pub(crate) fn finish(
        &self,
        mut mirror: Mirror,
        id: &Name,
        kind: Kind,
        last_user: Option<&BuiltRelease>,
    ) -> io::Result<()> {
        mirror.update()?;
        mirror.flush()?;
        let description = Description {
            id: id.clone(),
            kind,
            unix_millis: unix_millis(),
            commit: last_user.map(|built| built.commit.revision.to_string()),
            release: last_user.map(|built| built.release),
        };
        replace_file(&self.partial(id).join(DESCRIPTION_FILE), 0o600, &serde_json::to_vec(&description)?)?;
        durable_files::rename(&self.partial(id), &self.root.join(id.as_str()))
    }

    /// Deletes an incomplete snapshot.
    pub(crate) fn abandon(&self, id: &Name) -> io::Result<()> {
        crate::release::remove(&self.partial(id))
    }

    /// Lists the snapshots, oldest first. Skips other entries of the directory.
    pub(crate) fn list(&self) -> io::Result<Vec<Description>> {
        let describe = |name: String| {
            let text = fs::read(self.root.join(&name).join(DESCRIPTION_FILE)).ok()?;
            Some(Description { id: name.parse().ok()?, ..serde_json::from_slice(&text).ok()? })
        };
        let mut snapshots: Vec<_> = self.entry_names()?.into_iter().filter_map(describe).collect();
        snapshots.sort_by_key(|snapshot| snapshot.unix_millis);
        Ok(snapshots)
    }

    pub(crate) fn newest_backup(&self) -> io::Result<Option<Description>> {
        Ok(self.list()?.into_iter().rfind(|snapshot| snapshot.kind == Kind::Backup))
    }

    /// Returns whether a snapshot precedes a new commit.
    fn is_upgrade(&self, id: &Name) -> bool {
        self.directory(id).join(UPGRADE_FILE).exists()
    }

    /// Returns whether a restore reads a snapshot.
    fn is_protected(&self, id: &Name) -> bool {
        matches!(DeletionLock::take(&self.directory(id)), Ok(None))
    }

    /// Takes a snapshot off the list, and returns the directory that the caller then deletes.
    pub(crate) fn unlist(&self, id: &Name) -> io::Result<PathBuf> {
        let Some(_lock) = DeletionLock::take(&self.directory(id))? else {
            let message = format!("a restore is reading the snapshot {id}; try again when it has ended");
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, message));
        };
        let removed = self.root.join(format!("{REMOVED_PREFIX}{id}"));
        durable_files::rename(&self.root.join(id.as_str()), &removed)?;
        Ok(removed)
    }

    /// Unlists the snapshots beyond the binding's retention, and returns all temporary directories for deletion. No
    /// snapshot may be in progress.
    pub(crate) fn expire(&self, binding: &Document<Binding>) -> io::Result<Vec<PathBuf>> {
        let (settings, snapshots) = (&binding.backup, self.list()?);
        for (kind, retained) in
            [(Kind::Deployment, settings.retain_deployments), (Kind::Backup, settings.retain_backups)]
        {
            let newest_first =
                snapshots.iter().rev().filter(|snapshot| snapshot.kind == kind).map(|snapshot| &snapshot.id);
            // Restarts, rollbacks and failed deployments must not displace the state from before a migration, nor the
            // schedule a backup that an operator has taken.
            let is_preferred = |id: &&Name| match kind {
                Kind::Backup => !self.directory(id).join(SCHEDULED_FILE).exists(),
                _ => self.is_upgrade(id),
            };
            let preferred: Vec<&Name> = newest_first.clone().filter(is_preferred).take(retained as usize).collect();
            for expired in newest_first.skip(retained as usize).filter(|id| !preferred.contains(id)) {
                if !self.is_protected(expired) {
                    self.unlist(expired)?;
                }
            }
        }
        self.temporary_directories()
    }

    fn temporary_directories(&self) -> io::Result<Vec<PathBuf>> {
        let is_temporary = |name: &String| {
            [PARTIAL_PREFIX, TRIAL_PREFIX, REMOVED_PREFIX].iter().any(|prefix| name.starts_with(prefix))
        };
        Ok(self.entry_names()?.into_iter().filter(is_temporary).map(|name| self.root.join(name)).collect())
    }

    fn entry_names(&self) -> io::Result<Vec<String>> {
        let entries = durable_files::ignore_not_found(fs::read_dir(&self.root))?.into_iter().flatten();
        entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    /// Replaces the state with the files in `source`, and gives them to the service. No process may be able to write it.
    pub(crate) fn replace_state(&self, source: &Path) -> io::Result<()> {
        let group = fs::metadata(&self.state_root)?.gid();
        let mut mirror = Mirror::new(source, &self.state_root).owned_by_service(group);
        mirror.free_space();
        mirror.update()?;
        mirror.flush()
    }
}

/// Prepares to undo a deployment whose snapshot has its files in `files`. The snapshot no longer precedes an upgrade, and
/// the copies of trial runs are deleted, because the undo may need their space.
pub(super) fn prepare_undo(files: &Path) -> io::Result<()> {
    let snapshot = files.parent().unwrap_or(files);
    durable_files::remove_if_exists(&snapshot.join(UPGRADE_FILE))?;
    for entry in fs::read_dir(snapshot.parent().unwrap_or(snapshot))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(TRIAL_PREFIX) {
            crate::release::remove(&entry.path())?;
        }
    }
    Ok(())
}

/// Explains why the state of a running `[service]` cannot be restored.
pub(crate) fn must_be_down(target: &Name) -> String {
    format!(
        "a `[service]` reads its state without the lease, so it must not run during a restore: run `idunn down \
         {target}`, restore, and then run `idunn up {target}`"
    )
}

/// Checks that the release of `plan` can use the files in `source` as its state.
pub(crate) fn check_restorable(source: &Path, plan: &Plan) -> io::Result<()> {
    check_location(source, plan.binding())?;
    check_generation(source, plan).map_err(|error| cannot_restore(source, &error.to_string()))
}

/// Checks that `source` is a directory apart from the state.
pub(crate) fn check_location(source: &Path, binding: &Binding) -> io::Result<()> {
    let state_root = binding.state_root().as_path().canonicalize()?;
    if !source.is_dir() {
        return Err(cannot_restore(source, "it is not a directory"));
    }
    if source.starts_with(&state_root) || state_root.starts_with(source) {
        return Err(cannot_restore(
            source,
            &format!("it overlaps the state in {}; move it elsewhere", state_root.display()),
        ));
    }
    Ok(())
}

/// Checks that the files in `directory` are not marked with another state generation than that of `plan`.
fn check_generation(directory: &Path, plan: &Plan) -> io::Result<()> {
    let expected = plan.recipe().state.as_ref().map(|state| &state.schema_generation);
    match GenerationMarker::read(directory)?.zip(expected) {
        Some((GenerationMarker { generation, .. }, expected)) if generation != *expected => {
            Err(io::Error::other(format!("it has state generation {generation}, but the release expects {expected}")))
        }
        _ => Ok(()),
    }
}

fn cannot_restore(source: &Path, cause: &str) -> io::Error {
    io::Error::other(format!("cannot restore {}: {cause}", source.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_released_snapshot_opens_from_both_of_its_directories() {
        let directory = test_support::tempdir();
        let snapshot = directory.path().canonicalize().unwrap();
        fs::create_dir_all(snapshot.join("state/state")).unwrap();
        let description = r#"{"id":"app-1","kind":"backup","unix_millis":1,"commit":"abc"}"#;
        fs::write(snapshot.join(DESCRIPTION_FILE), description).unwrap();
        // These files belong to the service, and do not make its state a snapshot.
        fs::write(snapshot.join("state").join(DESCRIPTION_FILE), "").unwrap();
        fs::write(snapshot.join("state").join(DUMP_FILE), "").unwrap();
        for path in [snapshot.clone(), snapshot.join("state")] {
            let source = Source::open(&path).unwrap();
            assert_eq!((source.files, source.dump), (snapshot.join("state"), None));
            let description = source.description.unwrap();
            assert_eq!((description.commit.as_deref(), description.release), (Some("abc"), None));
        }
    }
}
