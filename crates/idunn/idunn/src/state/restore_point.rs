//! The records that tie snapshots to deployments: the restore point, and the operator's backup and restore requests.
//!
//! While a target has a restore point, no client has seen a write made since its snapshot. A request turns the
//! deployment with the same ID into a backup or a restore.

use super::snapshots::Source;
use super::{Mirror, database};
use crate::daemon::Drivers;
use crate::store::ReleaseStore;
use crate::system::paths::Paths;
use crate::util::atomic_file::replace_file;
use idunn_promotion::TargetState;
use idunn_promotion::restore::Purpose;
use idunn_runtime::{Digest, Name};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

const RESTORE_POINT_FILE: &str = "restore-point.json";
/// The restore point that was last used. It tells `idunn up` that a failed deployment was undone.
const RESTORED_FILE: &str = "restored.json";
/// The last deployment whose snapshot failed, and the reason.
const SNAPSHOT_FAILURE_FILE: &str = "snapshot-failure.json";
/// The requests of the latest finished deployments, for the history.
const FINISHED_REQUESTS_FILE: &str = "finished-requests.json";
const MAX_FINISHED_REQUESTS: usize = 16;
/// The last deployment that deleted snapshots for their space, and those snapshots.
const RECLAIMED_FILE: &str = "reclaimed.json";
/// The last backup for which `backup.command` succeeded.
const COPIED_BACKUP_FILE: &str = "copied-backup.json";
const INITIAL_RESTORE_FILE: &str = "initial-restore.json";
const INITIAL_DUMP_FILE: &str = "initial-database";

/// The snapshot to which the state returns unless a deployment gets as far as serving.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RestorePoint {
    pub(crate) deployment: Name,
    /// The directory with the snapshot's files.
    pub(crate) snapshot: PathBuf,
    pub(crate) state_root: PathBuf,
    /// False while a requested restore is still replacing the state.
    pub(crate) state_is_ready: bool,
    /// The release whose command loads the snapshot's dump in an undo. `None` leaves an external database alone.
    #[serde(default)]
    pub(crate) database_release: Option<Digest>,
}

/// A restore that preceded the target's first deployment. That deployment checks it and loads its database dump.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct InitialRestore {
    /// False while the files are being copied.
    pub(crate) is_complete: bool,
    /// Whether there is a dump at [`Records::initial_dump`].
    pub(crate) has_dump: bool,
}

/// The purpose of a deployment that an operator started for the sake of the state.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Keep the deployment's snapshot as a backup.
    Backup,
    /// Replace the state with the files in this directory.
    Restore(PathBuf),
}

impl Request {
    /// Returns the files of a restore.
    pub(crate) fn restored_files(&self) -> Option<PathBuf> {
        match self {
            Self::Backup => None,
            Self::Restore(files) => Some(files.clone()),
        }
    }

    pub(crate) fn purpose(&self) -> Purpose {
        match self {
            Self::Backup => Purpose::Backup,
            Self::Restore(_) => Purpose::Restore,
        }
    }
}

/// The records of one target.
pub(crate) struct Records {
    directory: PathBuf,
    target: Name,
}

impl Records {
    pub(crate) fn of(paths: &Paths, target: &Name) -> Self {
        Self { directory: paths.state.join("snapshots").join(target.as_str()), target: target.clone() }
    }

    pub(crate) fn restore_point(&self) -> io::Result<Option<RestorePoint>> {
        self.read(RESTORE_POINT_FILE)
    }

    pub(crate) fn set_restore_point(&self, point: &RestorePoint) -> io::Result<()> {
        self.write(RESTORE_POINT_FILE, point)
    }

    /// Durably gives up the option of returning to the snapshot.
    pub(crate) fn clear_restore_point(&self) -> io::Result<()> {
        let path = self.directory.join(RESTORE_POINT_FILE);
        durable_files::remove_if_exists(&path)?;
        durable_files::sync_parent(&path)
    }

    /// Returns the state and a dumped database to the restore point, if there is one, and clears it. No process may be
    /// able to write the state.
    pub(crate) fn restore(&self, drivers: &Drivers, releases: &ReleaseStore) -> io::Result<()> {
        let Some(point) = self.restore_point()? else { return Ok(()) };
        let path = self.directory.join(RESTORE_POINT_FILE);
        let mut mirror = Mirror::new(&point.snapshot, &point.state_root).using_disk_reserve();
        // The failed release may have filled the disk.
        if let Err(error) = super::snapshots::prepare_undo(&point.snapshot) {
            tracing::warn!("cannot delete the temporary copies of {}: {error}", point.deployment);
        }
        mirror.free_space();
        let load_database = || {
            let Some(release) = &point.database_release else { return Ok(()) };
            let built = releases.get(&self.target, release).map_err(io::Error::other)?;
            let dump =
                Source::open(&point.snapshot)?.dump.ok_or_else(|| io::Error::other("its database dump is missing"))?;
            database::load(drivers, &built, &dump)
        };
        mirror.update().and_then(|_| mirror.flush()).and_then(|()| load_database()).map_err(|error| {
            let (id, path) = (&point.deployment, path.display());
            let fix = format!(
                "no process may write until that succeeds, or until you delete {path} to keep the state as it is"
            );
            io::Error::new(error.kind(), format!("cannot undo the writes of {id}: {error}; {fix}"))
        })?;
        durable_files::rename(&path, &self.directory.join(RESTORED_FILE))
    }

    /// Returns whether the writes of a failed deployment were undone.
    pub(crate) fn was_undone(&self, id: &Name) -> bool {
        matches!(self.read(RESTORED_FILE), Ok(Some(RestorePoint { deployment, .. })) if deployment == *id)
    }

    /// Returns whether the undo of a failed deployment loaded a database dump.
    pub(crate) fn was_database_undone(&self, id: &Name) -> bool {
        let Ok(Some(point)) = self.read::<RestorePoint>(RESTORED_FILE) else { return false };
        point.deployment == *id && point.database_release.is_some()
    }

    /// Returns the reason that a deployment has no snapshot, if its snapshot was the last to fail.
    pub(crate) fn snapshot_failure(&self, id: &Name) -> Option<String> {
        let (deployment, reason): (Name, String) = self.read(SNAPSHOT_FAILURE_FILE).ok()??;
        (deployment == *id).then_some(reason)
    }

    pub(crate) fn set_snapshot_failure(&self, id: &Name, reason: &str) -> io::Result<()> {
        self.write(SNAPSHOT_FAILURE_FILE, &(id, reason))
    }

    pub(crate) fn request(&self, id: &Name) -> io::Result<Option<Request>> {
        self.read(&request_file(id))
    }

    /// Records a request. Must be called before its deployment is queued.
    pub(crate) fn set_request(&self, id: &Name, request: &Request) -> io::Result<()> {
        self.write(&request_file(id), request)
    }

    /// Returns the release that a rollback must deploy instead of the previous one.
    pub(crate) fn selected_release(&self, id: &Name) -> io::Result<Option<Digest>> {
        self.read(&release_file(id))
    }

    /// Selects the release of a rollback. Must be called before it is queued.
    pub(crate) fn select_release(&self, id: &Name, release: &Digest) -> io::Result<()> {
        self.write(&release_file(id), release)
    }

    /// Returns whether a deployment must build the current release's commit instead of the selected one.
    pub(crate) fn keeps_commit(&self, id: &Name) -> io::Result<bool> {
        Ok(self.read(&keep_commit_file(id))?.unwrap_or(false))
    }

    /// Makes a deployment keep the current release's commit. Must be called before it is queued.
    pub(crate) fn keep_commit(&self, id: &Name) -> io::Result<()> {
        self.write(&keep_commit_file(id), &true)
    }

    pub(crate) fn remove_request(&self, id: &Name) -> io::Result<()> {
        durable_files::remove_if_exists(&self.directory.join(keep_commit_file(id)))?;
        durable_files::remove_if_exists(&self.directory.join(release_file(id)))?;
        durable_files::remove_if_exists(&self.directory.join(request_file(id)))
    }

    /// Moves the request of a deployment that has left the target's state to the finished ones.
    pub(crate) fn finish_request(&self, id: &Name) -> io::Result<()> {
        if let Some(request) = self.request(id)? {
            // The list only labels the history, so an unreadable one must not block the target.
            let mut finished = self.finished_requests().unwrap_or_default();
            finished.insert(0, (id.clone(), request));
            finished.truncate(MAX_FINISHED_REQUESTS);
            self.write(FINISHED_REQUESTS_FILE, &finished)?;
        }
        self.remove_request(id)
    }

    /// Returns the latest finished requests, newest first.
    pub(crate) fn finished_requests(&self) -> io::Result<Vec<(Name, Request)>> {
        Ok(self.read(FINISHED_REQUESTS_FILE)?.unwrap_or_default())
    }

    /// Returns the snapshots that a deployment deleted for their space, if it was the last to do so.
    pub(crate) fn reclaimed_snapshots(&self, id: &Name) -> Option<Vec<Name>> {
        let (deployment, snapshots): (Name, Vec<Name>) = self.read(RECLAIMED_FILE).ok()??;
        (deployment == *id).then_some(snapshots)
    }

    pub(crate) fn add_reclaimed_snapshot(&self, id: &Name, snapshot: &Name) -> io::Result<()> {
        let mut snapshots = self.reclaimed_snapshots(id).unwrap_or_default();
        snapshots.push(snapshot.clone());
        self.write(RECLAIMED_FILE, &(id, snapshots))
    }

    /// Returns the files that an undo or an unfinished restore will read.
    pub(crate) fn snapshots_in_use(&self, state: &TargetState) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::from_iter(self.restore_point()?.map(|point| point.snapshot));
        for id in state.deployment.iter().map(|tx| &tx.id).chain(state.queue.iter().map(|request| &request.id)) {
            if let Some(Request::Restore(files)) = self.request(id)? {
                paths.push(files);
            }
        }
        Ok(paths)
    }

    pub(crate) fn copied_backup(&self) -> io::Result<Option<Name>> {
        self.read(COPIED_BACKUP_FILE)
    }

    pub(crate) fn set_copied_backup(&self, id: &Name) -> io::Result<()> {
        self.write(COPIED_BACKUP_FILE, id)
    }

    pub(crate) fn initial_restore(&self) -> io::Result<Option<InitialRestore>> {
        self.read(INITIAL_RESTORE_FILE)
    }

    pub(crate) fn set_initial_restore(&self, restore: InitialRestore) -> io::Result<()> {
        self.write(INITIAL_RESTORE_FILE, &restore)
    }

    /// Returns the path of the dump that the first deployment loads.
    pub(crate) fn initial_dump(&self) -> PathBuf {
        self.directory.join(INITIAL_DUMP_FILE)
    }

    pub(crate) fn clear_initial_restore(&self) -> io::Result<()> {
        durable_files::remove_if_exists(&self.directory.join(INITIAL_RESTORE_FILE))?;
        durable_files::remove_if_exists(&self.initial_dump())
    }

    fn read<T: DeserializeOwned>(&self, name: &str) -> io::Result<Option<T>> {
        let path = self.directory.join(name);
        let read = || {
            let text = durable_files::ignore_not_found(fs::read(&path))?;
            Ok(text.map(|text| serde_json::from_slice(&text)).transpose()?)
        };
        read().map_err(|error: io::Error| {
            io::Error::new(error.kind(), format!("cannot read {}: {error}", path.display()))
        })
    }

    fn write(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        if !self.directory.exists() {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
            self.directory.ancestors().take(2).try_for_each(durable_files::sync_parent)?;
        }
        replace_file(&self.directory.join(name), 0o600, &serde_json::to_vec(value)?)
    }
}

fn request_file(id: &Name) -> String {
    format!("request-{id}.json")
}

fn keep_commit_file(id: &Name) -> String {
    format!("keep-commit-{id}.json")
}

fn release_file(id: &Name) -> String {
    format!("release-{id}.json")
}
