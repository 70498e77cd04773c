//! Observes and performs the snapshot actions that `idunn_promotion::handover` decides on, for one target.
//!
//! Only the copy ahead of the write pause runs in the background, and it only reads the state. Everything that relies on
//! the lease being free runs on the target's own thread, which therefore cannot grant the lease meanwhile.

use super::shared::{BoxError, Daemon};
use super::signal::Signal;
use crate::build::BuiltRelease;
use crate::config::binding::SnapshotPolicy;
use crate::state::restore_point::{Records, Request, RestorePoint};
use crate::state::snapshots::{Demand, Kind, Snapshots, Source, check_restorable, must_be_down};
use crate::state::{Mirror, access, database};
use crate::system::command::CancelToken;
use crate::workload::Observed;
use crate::workload::supervisor::StateCopy;
use idunn_promotion::handover::{Action, Handover, Snapshot};
use idunn_promotion::restore::Purpose;
use idunn_promotion::{Condition, Operation, Phase, TargetState, Transaction};
use idunn_runtime::{Digest, Name};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// The most passes over a state that keeps changing, in search of a consistent copy for the trial run.
const MAX_COPY_PASSES: usize = 8;
/// The delay before copying again if the result could not be recorded.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The snapshot work of one target.
#[derive(Default)]
pub(super) struct Snapshotter {
    copy: Option<BackgroundCopy>,
    /// The mirror of a finished copy, which knows the files that the last pass can skip.
    finished: Option<(Digest, Mirror)>,
    /// The last deployment during which the service was down. The state no longer shows that once it has taken over.
    recovery: Option<Name>,
    is_tidy: bool,
}

struct BackgroundCopy {
    candidate: Digest,
    cancel: CancelToken,
    /// Cancelled by the thread just before it wakes the target's loop.
    done: CancelToken,
    thread: JoinHandle<Option<Mirror>>,
}

impl Snapshotter {
    pub(super) fn observe(&mut self, daemon: &Daemon, state: &TargetState) -> Result<Handover, BoxError> {
        let deployment = state.deployment.as_ref().filter(|tx| matches!(tx.phase, Phase::Warming | Phase::Fencing));
        if let Some(copy) = self.copy.take_if(|copy| copy.done.is_cancelled() || copy.thread.is_finished()) {
            self.finished = copy.thread.join().ok().flatten().map(|mirror| (copy.candidate, mirror));
        }
        let candidate = deployment.map(|tx| tx.instance);
        self.finished.take_if(|(instance, _)| Some(*instance) != candidate);
        self.copy.iter().filter(|copy| Some(copy.candidate) != candidate).for_each(|copy| copy.cancel.cancel());

        let records = Records::of(&daemon.options.paths, &state.target);
        let point = records.restore_point()?;
        let mut handover = Handover {
            is_busy: daemon.is_busy(state),
            is_new_release: daemon.is_new_release(state),
            trying_changes: daemon.instances_trying_changes(state),
            ..Handover::default()
        };
        if let Some(tx) = deployment
            && daemon.takes_snapshot(state, tx)?
        {
            if needs_recovery(state) {
                self.recovery = Some(tx.id.clone());
            }
            let is_required = daemon.requires_snapshot(state, tx, self.recovery.as_ref() == Some(&tx.id))?;
            let own_point = point.as_ref().filter(|point| point.deployment == tx.id);
            handover.snapshot = match StateCopy::read(&daemon.options.paths.instance(&state.target, &tx.instance))? {
                _ if self.copy.is_some() => Snapshot::Copying,
                None => Snapshot::Pending,
                Some(_) if own_point.is_some_and(|point| point.state_is_ready) => Snapshot::Done,
                Some(StateCopy::Failed(reason)) if records.request(&tx.id)?.is_some() => Snapshot::Failed(reason),
                Some(StateCopy::Failed(reason)) if daemon.initial_dump(state)?.is_some() => Snapshot::Failed(reason),
                Some(StateCopy::Failed(reason)) if is_required => Snapshot::Failed(format!(
                    "no snapshot was taken: {reason}; fix that, set another `backup.directory`, or set \
                     `backup.before_deployment = false` to deploy without one"
                )),
                // `idunn up` warns about it.
                Some(StateCopy::Failed(_)) => Snapshot::Done,
                Some(StateCopy::Consistent | StateCopy::Changing) => Snapshot::Copied,
            };
        }
        handover.restore_point = point.map(|point| point.deployment);
        handover.is_preparing = daemon.update_held_program(state, handover.restore_point.is_some())?;
        Ok(handover)
    }

    pub(super) fn perform(
        &mut self,
        daemon: &Arc<Daemon>,
        signal: &Arc<Signal>,
        state: &TargetState,
        action: Action,
    ) -> Result<(), BoxError> {
        let (records, started) = (Records::of(&daemon.options.paths, &state.target), Instant::now());
        match (action, &state.deployment) {
            (Action::ClearRestorePoint, _) => records.clear_restore_point()?,
            (Action::Restore, _) => {
                daemon.stop_readers(state, &records)?;
                records.restore(&daemon.drivers, &daemon.release_store)?;
                tracing::info!(target = %state.target, elapsed = ?started.elapsed(), "restored the snapshot");
            }
            (Action::CopyAhead, Some(tx)) => self.copy = Some(start_copy(daemon, signal, state, tx)?),
            (Action::Take, Some(tx)) => {
                let mirror = self.finished.take().map(|(_, mirror)| mirror);
                match daemon.take_snapshot(state, tx, mirror) {
                    Ok(()) => tracing::info!(target = %state.target, elapsed = ?started.elapsed(), "took a snapshot"),
                    Err(error) => daemon.record_copy(state, tx, &failure(state, &error))?,
                }
            }
            _ => return Err(format!("internal error: cannot perform {action:?}").into()),
        }
        Ok(())
    }

    /// Deletes expired snapshots and temporary copies, once after each deployment and when the daemon starts.
    pub(super) fn tidy(&mut self, daemon: &Daemon, state: &TargetState) {
        let is_idle = state.deployment.is_none() && state.queue.is_empty() && self.copy.is_none();
        let was_tidy = std::mem::replace(&mut self.is_tidy, is_idle);
        // `idunn backup` and `idunn restore` work on the snapshots themselves while the service is down.
        if !is_idle || was_tidy || state.is_down() {
            return;
        }
        let expire = || -> Result<_, BoxError> {
            let Some(current) = state.current else { return Ok(Vec::new()) };
            let built = daemon.release_store.get(&state.target, &current.release.id)?;
            let is_in_use = Records::of(&daemon.options.paths, &state.target).restore_point()?.is_some();
            if is_in_use || !built.plan.recipe().needs_write_lease() {
                return Ok(Vec::new());
            }
            Ok(Snapshots::of(built.plan.binding()).expire(built.plan.binding())?)
        };
        let (target, expired) = (state.target.clone(), expire());
        if expired.as_ref().is_ok_and(Vec::is_empty) {
            return;
        }
        std::thread::spawn(move || {
            let removed =
                expired.and_then(|paths| Ok(paths.iter().try_for_each(|path| crate::release::remove(path))?));
            if let Err(error) = removed {
                tracing::warn!(%target, "cannot delete old snapshots: {}", runtime::error_chain(&*error));
            }
        });
    }
}

/// Returns whether the service is stopped, has never been deployed, or is failing.
fn needs_recovery(state: &TargetState) -> bool {
    let mut conditions = state.incidents.iter().map(|incident| &incident.condition);
    let is_failing = conditions.any(|condition| matches!(condition, Condition::CrashLoop | Condition::Unresponsive));
    state.serving().is_none() || state.restart.is_some() || is_failing
}

fn start_copy(
    daemon: &Arc<Daemon>,
    signal: &Arc<Signal>,
    state: &TargetState,
    tx: &Transaction,
) -> std::io::Result<BackgroundCopy> {
    let (candidate, cancel, done) = (tx.instance, CancelToken::default(), CancelToken::default());
    let (daemon, signal, state, tx) = (daemon.clone(), signal.clone(), state.clone(), tx.clone());
    let (thread_cancel, thread_done) = (cancel.clone(), done.clone());
    let thread = std::thread::Builder::new().name("snapshot".to_owned()).spawn(move || {
        let (mirror, result) = match daemon.copy_ahead(&state, &tx, &thread_cancel) {
            Ok((mirror, result)) => (Some(mirror), result),
            Err(error) => (None, failure(&state, &error)),
        };
        if !thread_cancel.is_cancelled()
            && let Err(error) = daemon.record_copy(&state, &tx, &result)
        {
            tracing::warn!(target = %state.target, "cannot record the copy of the state: {error}");
            std::thread::sleep(RETRY_DELAY);
        }
        thread_done.cancel();
        signal.wake();
        mirror
    })?;
    Ok(BackgroundCopy { candidate, cancel, done, thread })
}

fn failure(state: &TargetState, error: &BoxError) -> StateCopy {
    let reason = runtime::error_chain(&**error);
    tracing::warn!(target = %state.target, "no snapshot: {reason}");
    StateCopy::Failed(reason)
}

impl Daemon {
    /// Returns whether a deployment takes a snapshot. One that migrates needs none, because it leaves the old state alone.
    pub(super) fn takes_snapshot(&self, state: &TargetState, tx: &Transaction) -> Result<bool, BoxError> {
        let Some(release) = tx.release.filter(|release| release.policy.needs_lease && tx.is_reversible()) else {
            return Ok(false);
        };
        if Records::of(&self.options.paths, &state.target).request(&tx.id)?.is_some()
            || self.initial_dump(state)?.is_some()
        {
            return Ok(true);
        }
        let built = self.release_store.get(&state.target, &release.id)?;
        let policy = built.plan.binding().snapshot_policy(built.plan.recipe());
        Ok(policy != SnapshotPolicy::Off && !self.migrates(state, tx)?)
    }

    /// Checks that a release can use the state that was restored before the target's first deployment.
    pub(super) fn check_initial_restore(&self, state: &TargetState, built: &BuiltRelease) -> Result<(), BoxError> {
        let target = &state.target;
        if state.current.is_some() {
            return Ok(());
        }
        let Some(restore) = Records::of(&self.options.paths, target).initial_restore()? else { return Ok(()) };
        if !restore.is_complete {
            return Err(format!("`idunn restore {target}` has not finished: wait for it, or run it again").into());
        }
        if restore.has_dump && built.plan.recipe().database_commands().is_none() {
            return Err(
                "the restored backup has a database dump: set `program.external_database.load` in the recipe".into()
            );
        }
        Ok(())
    }

    /// Returns the database dump that the target's first deployment must load.
    fn initial_dump(&self, state: &TargetState) -> io::Result<Option<PathBuf>> {
        if state.current.is_some() {
            return Ok(None);
        }
        let records = Records::of(&self.options.paths, &state.target);
        Ok(records.initial_restore()?.filter(|restore| restore.has_dump).map(|_| records.initial_dump()))
    }

    /// Returns whether a deployment fails without its snapshot. A restart and a rollback never do: they run a release
    /// that has served, with the binding that it was built with, so the operator could not opt out.
    fn requires_snapshot(&self, state: &TargetState, tx: &Transaction, is_recovery: bool) -> Result<bool, BoxError> {
        let built = self.release_of(state, &tx.instance)?;
        let is_current = state.current.is_some_and(|current| current.release.id == built.release);
        let is_required = match built.plan.binding().snapshot_policy(built.plan.recipe()) {
            SnapshotPolicy::Off | SnapshotPolicy::IfPossible => false,
            SnapshotPolicy::UnlessRecovering => !is_recovery,
            SnapshotPolicy::Required => true,
        };
        Ok(is_required && !is_current && tx.kind != Operation::Rollback)
    }

    /// Stops the processes of a `[service]` before writes are undone. They read the state without the lease, and would
    /// remember what they have read. Crash recovery then starts the current release again.
    fn stop_readers(&self, state: &TargetState, records: &Records) -> Result<(), BoxError> {
        let Some(point) = records.restore_point()? else { return Ok(()) };
        for (instance, built) in self.instances(&state.target)? {
            let driver = self.drivers.workload(built.plan.binding())?;
            if built.plan.recipe().program.is_none()
                && matches!(driver.observe(&instance)?, Observed::Running(_))
                && !Mirror::new(&point.snapshot, &point.state_root).has_same_content()
            {
                driver.stop(&instance, self.options.stop_grace)?;
            }
        }
        Ok(())
    }

    fn record_copy(&self, state: &TargetState, tx: &Transaction, result: &StateCopy) -> std::io::Result<()> {
        // The instance's directory does not outlive a failed deployment. A full disk must not block the result.
        if let StateCopy::Failed(reason) = result
            && let Err(error) = Records::of(&self.options.paths, &state.target).set_snapshot_failure(&tx.id, reason)
        {
            tracing::warn!(target = %state.target, "cannot record the failed snapshot: {error}");
        }
        result.write(&self.options.paths.instance(&state.target, &tx.instance))
    }

    /// Copies the state while the old process may be writing it, and fills the directory of the candidate's trial run.
    fn copy_ahead(
        &self,
        state: &TargetState,
        tx: &Transaction,
        cancel: &CancelToken,
    ) -> Result<(Mirror, StateCopy), BoxError> {
        let built = self.release_of(state, &tx.instance)?;
        if let Some(Request::Restore(source)) = Records::of(&self.options.paths, &state.target).request(&tx.id)? {
            check_restorable(&source, &built.plan)?;
            let current = state.serving().map(|current| self.release_store.get(&state.target, &current.release.id));
            if current.transpose()?.iter().chain([&built]).any(|built| built.plan.recipe().program.is_none()) {
                return Err(must_be_down(&state.target).into());
            }
        }
        let snapshots = Snapshots::of(built.plan.binding());
        let copy = || -> io::Result<_> {
            let (mut mirror, mut result) = (snapshots.begin(&tx.id)?.cancelled_by(cancel.clone()), StateCopy::Changing);
            for _ in 0..MAX_COPY_PASSES {
                if !mirror.update()? {
                    result = StateCopy::Consistent;
                    break;
                }
            }
            mirror.flush()?;
            self.fill_trial(&built, &snapshots, tx, cancel)?;
            Ok((mirror, result))
        };
        let mut demand = self.demand(state, tx, &snapshots)?;
        if snapshots.trial(&tx.instance).is_dir() {
            demand.copies += 1;
        }
        let result = snapshots.with_room(&demand, |deleted| self.report_reclaimed(state, tx, deleted), copy);
        if result.is_err() {
            // The copies may have filled the disk. If they cannot be deleted now, `tidy` tries again.
            let _ = snapshots.abandon(&tx.id);
            let _ = crate::release::remove(&snapshots.trial(&tx.instance));
        }
        Ok(result?)
    }

    /// Describes the space for a deployment's snapshot, and for its restore if it is one.
    fn demand(&self, state: &TargetState, tx: &Transaction, snapshots: &Snapshots) -> Result<Demand, BoxError> {
        let records = Records::of(&self.options.paths, &state.target);
        let request = records.request(&tx.id)?;
        let mut in_use = records.snapshots_in_use(state)?;
        in_use.push(snapshots.directory(&tx.id));
        Ok(Demand {
            copies: 1,
            in_progress: vec![snapshots.partial_files(&tx.id), snapshots.trial(&tx.instance)],
            restored: request.as_ref().and_then(Request::restored_files),
            in_use,
            // A restart or a rollback continues without a snapshot, and must not delete the one from before a migration.
            may_reclaim: request.is_some() || self.requires_snapshot(state, tx, needs_recovery(state))?,
        })
    }

    fn report_reclaimed(&self, state: &TargetState, tx: &Transaction, snapshot: &Name) {
        tracing::warn!(target = %state.target, "deleted the snapshot {snapshot} for its space");
        if let Err(error) = Records::of(&self.options.paths, &state.target).add_reclaimed_snapshot(&tx.id, snapshot) {
            tracing::warn!(target = %state.target, "cannot record the deleted snapshot: {error}");
        }
    }

    fn fill_trial(
        &self,
        built: &BuiltRelease,
        snapshots: &Snapshots,
        tx: &Transaction,
        cancel: &CancelToken,
    ) -> io::Result<()> {
        let trial = snapshots.trial(&tx.instance);
        if trial.try_exists()? {
            Mirror::new(&snapshots.partial_files(&tx.id), &trial).cancelled_by(cancel.clone()).update()?;
            let driver = self.drivers.workload(built.plan.binding()).map_err(io::Error::other)?;
            if let Observed::Running(process) = driver.observe(&tx.instance).map_err(io::Error::other)? {
                access::transfer(&trial, process.uid)?;
            }
        }
        Ok(())
    }

    /// Completes the snapshot, sets the restore point and performs a requested restore. Resumes an interrupted call.
    fn take_snapshot(&self, state: &TargetState, tx: &Transaction, mut mirror: Option<Mirror>) -> Result<(), BoxError> {
        let (built, records) = (self.release_of(state, &tx.instance)?, Records::of(&self.options.paths, &state.target));
        let (snapshots, request) = (Snapshots::of(built.plan.binding()), records.request(&tx.id)?);
        let current =
            state.current.map(|current| self.release_store.get(&state.target, &current.release.id)).transpose()?;
        // A restore may return to a release from before the recipe had commands for its database.
        let restoring_from = if request.is_some() { current.as_ref() } else { None };
        let database_release =
            [&built].into_iter().chain(restoring_from).find(|built| built.plan.recipe().database_commands().is_some());
        // The trial run's copy is complete, and its space is not available.
        let mut demand = self.demand(state, tx, &snapshots)?;
        demand.in_progress = vec![snapshots.partial_files(&tx.id)];
        demand.in_use.push(snapshots.trial(&tx.instance));
        let report = |deleted: &Name| self.report_reclaimed(state, tx, deleted);
        if !snapshots.files(&tx.id).try_exists()? {
            let kind = match request {
                None => Kind::Deployment,
                Some(Request::Backup) => Kind::Backup,
                Some(Request::Restore(_)) => Kind::Replaced,
            };
            let changes_commit =
                current.as_ref().is_some_and(|current| current.commit.revision != built.commit.revision);
            snapshots.with_room(&demand, report, || {
                let mirror = mirror.take().map_or_else(|| snapshots.begin(&tx.id), Ok)?;
                if changes_commit && tx.kind != Operation::Rollback {
                    snapshots.mark_upgrade(&tx.id)?;
                }
                if tx.requested_by == super::backups::SCHEDULE_REQUESTER {
                    snapshots.mark_scheduled(&tx.id)?;
                }
                if let Some(built) = database_release {
                    self.dump_database(tx, built, &snapshots.partial_dump(&tx.id))?;
                }
                snapshots.finish(mirror, &tx.id, kind, current.as_deref())
            })?;
            super::failpoints::crash_point("snapshot");
        }
        let purpose = request.as_ref().map_or(Purpose::Deployment, Request::purpose);
        let undo_release = if purpose.undoes_database() { database_release } else { None };
        let point = |state_is_ready| RestorePoint {
            deployment: tx.id.clone(),
            snapshot: snapshots.files(&tx.id),
            state_root: snapshots.state_root().to_owned(),
            state_is_ready,
            database_release: undo_release.map(|built| built.release),
        };
        let mut dump = self.initial_dump(state)?;
        if let Some(Request::Restore(files)) = &request {
            dump = Source::open(files)?.dump;
            records.set_restore_point(&point(false))?;
            demand.copies = 0;
            snapshots.with_room(&demand, report, || snapshots.replace_state(files))?;
            super::failpoints::crash_point("replaced");
        }
        if let Some((dump, built)) = dump.zip(database_release) {
            records.set_restore_point(&point(false))?;
            database::load(&self.drivers, built, &dump)?;
            super::failpoints::crash_point("loaded");
        }
        Ok(records.set_restore_point(&point(true))?)
    }
}
