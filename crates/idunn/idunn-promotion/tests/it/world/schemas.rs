//! Simulates the schema of a program's data, and checks that no release serves on another schema than its own.
//!
//! Commit `n` needs schema `n`, and its `before_release` migrates any earlier schema in place. The product's decisions
//! see only commits. The operator accepts another schema with `expire --accept-writes`, or with a command for which the
//! product decides to warn.

use super::{DriverBug, World};
use idunn_promotion::restore::Purpose;
use idunn_runtime::{Digest, Name};

/// The service's data, or a copy of it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Data {
    pub(crate) schema: usize,
    /// The pairs of a commit and another schema that the operator has accepted for this data.
    accepted: Vec<(usize, usize)>,
}

#[derive(Clone)]
pub(crate) struct StoredSnapshot {
    id: Name,
    /// The release that last used the data, and its commit.
    pub(crate) release: Option<Digest>,
    pub(crate) commit: Option<usize>,
    pub(crate) data: Data,
}

/// The records of the operator's command in progress.
#[derive(Debug, Default)]
pub(crate) struct Command {
    pub(crate) purpose: Purpose,
    /// The release of a rollback.
    pub(crate) release: Option<Digest>,
    /// The data of a restore.
    pub(crate) source: Option<Data>,
    /// The commit of which the command warns that it gets the data of another commit.
    pub(crate) warned_commit: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Schemas {
    pub(crate) are_enabled: bool,
    pub(crate) data: Data,
    pub(crate) command: Command,
    /// Oldest first.
    pub(crate) snapshots: Vec<StoredSnapshot>,
    /// The number of undos that changed the schema.
    pub(crate) undone_changes: u32,
    /// The instances that run `before_release` when they first hold the lease.
    pending_migrations: Vec<Digest>,
}

impl World {
    /// Returns the commit of a release. Every third release is another build of the previous commit.
    pub(crate) fn commit_of(&self, release: Digest) -> usize {
        let index = self.built_releases.iter().position(|built| built.spec.id == release).unwrap();
        index - index / 3
    }

    pub(crate) fn installed_commit(&self, release: &Digest) -> Option<usize> {
        self.releases.contains(release).then(|| self.commit_of(*release))
    }

    /// Records `expire --accept-writes`, after which the current release gets the candidate's data.
    pub(crate) fn accept_writes(&mut self) {
        if self.state.deployment.as_ref().is_some_and(|tx| tx.may_have_written)
            && let Some(current) = self.state.current_release()
        {
            let pair = (self.commit_of(current.id), self.schemas.data.schema);
            self.schemas.data.accepted.push(pair);
        }
    }

    /// Decides whether a new process runs `before_release`. An automatic restart does not.
    pub(super) fn plan_start(&mut self, instance: Digest) {
        let purpose = self.schemas.command.purpose;
        let is_candidate = self.state.deployment.as_ref().is_some_and(|tx| tx.instance == instance);
        let is_skipped = self.bug == DriverBug::RestoresWithoutMigration && purpose == Purpose::Restore;
        if is_candidate && purpose.runs_before_release() && !is_skipped {
            self.schemas.pending_migrations.push(instance);
        }
    }

    /// Stores the snapshot of a deployment, and performs a requested restore.
    pub(super) fn store_snapshot(&mut self, id: Name) {
        let release = self.state.current_release().map(|release| release.id);
        let commit = release.map(|release| self.commit_of(release));
        let Schemas { data, command, snapshots, .. } = &mut self.schemas;
        if snapshots.iter().all(|snapshot| snapshot.id != id) {
            snapshots.push(StoredSnapshot { id, release, commit, data: data.clone() });
        }
        if let Some(source) = &command.source {
            data.clone_from(source);
        }
        // A warning does not excuse an earlier schema, which the release must migrate.
        if let Some(commit) = command.warned_commit
            && data.schema > commit
        {
            data.accepted.push((commit, data.schema));
        }
    }

    /// Returns the data to the snapshot of a failed deployment.
    pub(super) fn undo_schema_change(&mut self, id: &Name) {
        let Schemas { data, snapshots, undone_changes, .. } = &mut self.schemas;
        let snapshot = snapshots.iter().find(|snapshot| snapshot.id == *id).unwrap();
        *undone_changes += u32::from(snapshot.data.schema != data.schema);
        data.clone_from(&snapshot.data);
    }

    /// Lets the holder of the lease run its pending migration, and checks the schema if it serves.
    pub(super) fn migrate_and_check_schema(&mut self) -> Result<(), String> {
        if !self.schemas.are_enabled {
            return Ok(());
        }
        let Some(writer) = self.processes.iter().find(|process| process.lock_epoch.is_some()) else { return Ok(()) };
        let commit = self.commit_of(writer.release);
        let Schemas { data, pending_migrations, .. } = &mut self.schemas;
        if pending_migrations.contains(&writer.backend.instance) {
            pending_migrations.retain(|instance| *instance != writer.backend.instance);
            data.schema = data.schema.max(commit);
        }
        let may_serve = data.schema == commit || data.accepted.contains(&(commit, data.schema));
        if self.route == Some(writer.backend) && !may_serve {
            return Err(format!("commit {commit} serves on schema {}, which the operator did not accept", data.schema));
        }
        Ok(())
    }
}
