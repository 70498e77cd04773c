//! Simulates snapshots of the service's journal and the restore point, and checks that a restore loses no client's write.

use super::{DaemonMemory, DriverBug, World};
use idunn_promotion::handover::{Action, Handover, Snapshot};
use idunn_promotion::{Outcome, Phase, Versioned};
use idunn_runtime::{Digest, Name};

/// The simulated snapshots on disk.
#[derive(Default)]
pub(crate) struct Snapshots {
    pub(crate) are_enabled: bool,
    /// The candidate for which the journal was copied ahead, and its length at that time.
    copied_ahead: Option<(Digest, u64)>,
    /// The deployment that the restore point names, and the journal's length in its snapshot.
    restore_point: Option<(Name, u64)>,
    /// The journal's length after the last write that a client may have seen.
    pub(super) acknowledged_len: u64,
    pub(crate) restores: u32,
}

impl World {
    pub(super) fn observe_handover(&self) -> Versioned<Handover> {
        let mut handover = Handover {
            restore_point: self.snapshots.restore_point.clone().map(|(id, _)| id),
            is_busy: self.now.up_millis.is_multiple_of(3),
            ..Handover::default()
        };
        if let Some(tx) =
            self.state.deployment.as_ref().filter(|tx| matches!(tx.phase, Phase::Warming | Phase::Fencing))
            && tx.release.is_some_and(|release| release.policy.needs_lease)
            && !self.candidate_migrates()
        {
            handover.snapshot = match self.snapshots.copied_ahead {
                Some((instance, _)) if instance == tx.instance && handover.restore_point.as_ref() == Some(&tx.id) => {
                    Snapshot::Done
                }
                Some((instance, _)) if instance == tx.instance => Snapshot::Copied,
                _ => Snapshot::Pending,
            };
        }
        Versioned { revision: self.state.revision, value: handover }
    }

    /// Performs an action as the daemon would. `deployment` is the candidate and ID for which it was decided.
    pub(crate) fn act(
        &mut self,
        action: Action,
        deployment: Option<(Digest, Name)>,
        memory: &mut DaemonMemory,
    ) -> Result<(), String> {
        // The daemon observes the snapshots again after each action.
        memory.handover = None;
        let can_write =
            self.lease_record.is_some() || self.processes.iter().any(|process| process.lock_epoch.is_some());
        if can_write && matches!(action, Action::Take | Action::Restore) {
            return Err(format!("two processes can write: the daemon, for {action:?}, and a lease holder"));
        }
        let snapshots = &mut self.snapshots;
        match (action, deployment) {
            (Action::CopyAhead, Some((candidate, _))) => snapshots.copied_ahead = Some((candidate, self.journal_len)),
            (Action::Take, Some((_, id))) => {
                if snapshots.restore_point.as_ref().is_some_and(|(other, _)| *other != id) {
                    return Err("a restore point was replaced before it was restored".to_owned());
                }
                let outdated = snapshots.copied_ahead.filter(|_| self.bug == DriverBug::SkipsLastPass);
                snapshots.restore_point = Some((id.clone(), outdated.map_or(self.journal_len, |(_, length)| length)));
                self.store_snapshot(id);
            }
            (Action::ClearRestorePoint, _) => snapshots.restore_point = None,
            (Action::Restore, _) => {
                if let Some((id, length)) = snapshots.restore_point.take() {
                    if length < snapshots.acknowledged_len {
                        return Err(format!("undoing {id} discarded a write that a client has seen"));
                    }
                    snapshots.restores += u32::from(length < self.journal_len);
                    self.journal_len = length;
                    self.undo_schema_change(&id);
                }
            }
            _ => return Err(format!("unexpected {action:?}")),
        }
        Ok(())
    }

    /// Checks that only the restore point's own deployment writes or serves while it exists.
    pub(super) fn check_restore_point(&self) -> Result<(), String> {
        let Some((id, _)) = &self.snapshots.restore_point else { return Ok(()) };
        let owner = self.state.deployment.as_ref().filter(|tx| tx.id == *id);
        if owner.is_some_and(|tx| tx.outcome == Some(Outcome::Succeeded)) || self.routed_transactions.contains(id) {
            return Err(format!("{id} serves although it can still be undone"));
        }
        let current = self.state.current.map(|current| current.backend.instance);
        if self.lease_record.is_some_and(|lease| Some(lease.instance) == current) {
            return Err(format!("the old process has the lease before {id} was undone"));
        }
        Ok(())
    }

    pub(super) fn has_restore_point(&self) -> bool {
        self.snapshots.restore_point.is_some()
    }
}
