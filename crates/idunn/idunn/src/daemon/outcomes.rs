//! Opens and closes the incidents that follow from the outcome of a deployment, a backup or a shutdown.

use super::backups::SCHEDULE_REQUESTER;
use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::plan::Plan;
use crate::state::restore_point::{Records, Request};
use crate::state::snapshots::Snapshots;
use crate::store::failures::Cause;
use crate::util::text::sanitize;
use crate::workload::supervisor::{has_trial_run, interrupted_tasks};
use idunn_promotion::{Failure, Operation, Outcome, TargetState, Transaction};
use idunn_runtime::Digest;

/// How much of a stopped process's log is searched for interrupted tasks.
const MAX_LOG_BYTES: usize = 64 << 10;

/// Returns whether a failed deployment may have run `before_release` of `plan` without an undo of its effects on an
/// external database. `was_undone` says whether its snapshot was restored.
pub(crate) fn may_have_changed_database(plan: &Plan, tx: &Transaction, was_undone: bool) -> bool {
    let recipe = plan.recipe();
    let has_started = tx.port_index.is_some();
    let has_open_trial = has_trial_run(plan) && !plan.binding().workload.isolates_trial();
    // Such a trial run and a program without state run the step before any snapshot protects the database.
    let ran_without_lease = has_started && (has_open_trial || !recipe.needs_write_lease());
    let was_loaded = was_undone && recipe.database_commands().is_some();
    recipe.has_step_before_release() && (ran_without_lease || tx.may_have_written && !was_loaded)
}

impl Daemon {
    /// Updates the incidents for a transaction that completes. `state` is the target's state before that. Idempotent.
    pub(super) fn record_outcome(&self, state: &TargetState, tx: &Transaction) -> Result<(), BoxError> {
        let target = &state.target;
        let failure = match &tx.outcome {
            Some(Outcome::Succeeded) => None,
            Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) => Some(failure),
            _ => return Ok(()),
        };
        if matches!(tx.kind, Operation::Down | Operation::Remove) {
            let keeps_backups = tx.kind == Operation::Down;
            return self.close_incidents(target, |cause| {
                failure.is_none() && !(keeps_backups && *cause == Cause::BackupCommand)
            });
        }
        let Some(release) = tx.release.filter(|release| release.is_service()) else { return Ok(()) };
        let built = self.release_store.get(target, &release.id)?;
        let records = Records::of(&self.options.paths, target);
        if matches!(records.request(&tx.id)?, Some(Request::Backup)) {
            self.record_backup(&built, tx, failure)?;
        } else if tx.kind == Operation::Restart {
            // A restart after a crash changes nothing that could resolve an incident.
        } else if failure.is_none() {
            records.clear_initial_restore()?;
            let settings = &built.plan.binding().backup;
            self.close_incidents(target, |cause| match cause {
                Cause::Backup => settings.schedule.is_none(),
                Cause::BackupCommand => settings.command.is_empty(),
                Cause::Disk => false,
                Cause::Database | Cause::DeletedSnapshot(_) | Cause::Task(_) | Cause::Reads | Cause::Writes => true,
            })?;
        } else if state.serving().is_some()
            && built.plan.recipe().has_external_database()
            && may_have_changed_database(&built.plan, tx, records.was_undone(&tx.id))
        {
            let text = format!(
                "{} failed, and its `before_release` may have left the external database of {target} changed; check the \
                 database, and then run `idunn up {target}` or `idunn restart {target}`",
                tx.id
            );
            self.open_incident(target, Cause::Database, text)?;
        }
        // A process without the lease stops its tasks only later, and is checked when it is removed.
        let replaced = state.serving().filter(|old| failure.is_none() && old.release.policy.needs_lease);
        replaced.map_or(Ok(()), |old| self.record_interrupted_tasks(state, &old.backend.instance))
    }

    fn record_backup(&self, built: &BuiltRelease, tx: &Transaction, failure: Option<&Failure>) -> Result<(), BoxError> {
        let target = built.plan.target();
        // The backup counts even if the program did not start again.
        if Snapshots::of(built.plan.binding()).files(&tx.id).is_dir() {
            self.monitor_signal.wake();
            return self.close_incidents(target, |cause| matches!(cause, Cause::Backup | Cause::DeletedSnapshot(_)));
        }
        match failure {
            None | Some(Failure::Cancelled(_)) => Ok(()),
            Some(_) if tx.requested_by != SCHEDULE_REQUESTER => Ok(()),
            Some(failure) => self.record_failed_backup(target, &failure.to_string()),
        }
    }

    pub(super) fn record_failed_backup(&self, target: &idunn_runtime::Name, reason: &str) -> Result<(), BoxError> {
        let text =
            format!("a scheduled backup of {target} failed: {}; `idunn backup {target}` tries again", sanitize(reason));
        self.open_incident(target, Cause::Backup, text)
    }

    /// Opens an incident for each job or worker that an instance killed when it last stopped its program.
    pub(super) fn record_interrupted_tasks(&self, state: &TargetState, instance: &Digest) -> Result<(), BoxError> {
        let built = self.release_of(state, instance)?;
        let recipe = built.plan.recipe();
        if recipe.program.as_ref().is_none_or(|program| program.jobs.is_empty() && program.workers.is_empty()) {
            return Ok(());
        }
        let log = self.drivers.workload(built.plan.binding())?.logs(instance, MAX_LOG_BYTES)?;
        for (task, message) in interrupted_tasks(&String::from_utf8_lossy(&log), recipe) {
            self.open_incident(&state.target, Cause::Task(task), format!("in {}, {message}", state.target))?;
        }
        Ok(())
    }
}
