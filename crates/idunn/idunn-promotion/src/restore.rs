//! Decides how a service's release and its data stay together in a backup, a restore and a rollback.
//!
//! A program can migrate its data in place, in its step `before_release`. Idunn does not know the data's schema, so it
//! compares commits: a release can use the data that a release of the same commit last used.

use idunn_runtime::Digest;

/// The reason that an operator replaces a service's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// A deployment, a restart or a rollback.
    #[default]
    Deployment,
    /// A backup, which only needs a pause of the writes.
    Backup,
    /// A restore, with or without a rollback.
    Restore,
}

impl Purpose {
    /// Returns whether the new process runs `before_release`. Restored data may be from before a migration.
    pub fn runs_before_release(self) -> bool {
        self != Self::Backup
    }

    /// Returns whether a failure loads the snapshot's dump into an external database. A backup has changed nothing
    /// there, and the dump lacks the later writes of the database's other clients.
    pub fn undoes_database(self) -> bool {
        self != Self::Backup
    }
}

/// Selects the release to which a restore returns: an installed release of the snapshot's `commit`.
///
/// `recorded` is the release that the snapshot names, and `deployed` lists past releases, oldest first.
/// `installed_commit` returns the commit of a release that is still installed.
pub fn select_release<C: PartialEq>(
    commit: &C,
    current: Digest,
    recorded: Option<Digest>,
    deployed: &[Digest],
    installed_commit: impl Fn(&Digest) -> Option<C>,
) -> Option<Digest> {
    // The current release comes first, because it has the newest binding.
    let mut candidates = [current].into_iter().chain(recorded).chain(deployed.iter().rev().copied());
    candidates.find(|release| installed_commit(release).as_ref() == Some(commit))
}

/// Returns the commit that a restore without a rollback must report, because it last used the snapshot and is not the
/// commit of the current release.
pub fn restore_warning<C: PartialEq>(snapshot_commit: Option<C>, current_commit: C) -> Option<C> {
    snapshot_commit.filter(|commit| *commit != current_commit)
}

/// The report that a rollback keeps data which another commit may have migrated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RollbackWarning<S> {
    /// The snapshot that the operator can restore instead.
    pub snapshot: Option<S>,
}

/// Returns the warning for a rollback between two commits. `snapshots` lists each snapshot with the commit that last
/// used it, oldest first.
pub fn rollback_warning<S, C: PartialEq>(
    from: C,
    to: C,
    mut snapshots: impl DoubleEndedIterator<Item = (S, Option<C>)>,
) -> Option<RollbackWarning<S>> {
    if from == to {
        return None;
    }
    let newest = snapshots.rfind(|(_, commit)| commit.as_ref() == Some(&to));
    Some(RollbackWarning { snapshot: newest.map(|(snapshot, _)| snapshot) })
}
