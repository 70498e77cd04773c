//! Tells a target's supervisors how to start and whether they are admitted, and observes how the current release fares.

use super::shared::{BoxError, Daemon, now};
use crate::build::BuiltRelease;
use crate::config::binding::SnapshotPolicy;
use crate::state::restore_point::{Records, Request};
use crate::state::snapshots::Snapshots;
use crate::store::release_changes;
use crate::stored_messages;
use crate::util::atomic_file::volatile_file;
use crate::workload::supervisor::{ADMITTED_FILE, PROCEED_FILE, Start, control, has_trial_run};
use idunn_promotion::{Operation, Phase, TargetState, Transaction, Via};
use idunn_runtime::{Digest, IdentityBundle};
use std::time::Duration;

/// Work that has been in flight for this long postpones a takeover.
pub(super) const SLOW_WORK_AGE: Duration = Duration::from_secs(1);
/// How long a release counts as new after its deployment.
const NEW_RELEASE_PERIOD: Duration = Duration::from_secs(600);

impl Daemon {
    /// Decides which steps precede the program of a new instance, and creates the directory for its trial run.
    pub(super) fn plan_start(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        instance: &Digest,
    ) -> Result<Start, BoxError> {
        let deployment = state.deployment.as_ref().filter(|tx| tx.instance == *instance);
        let Some(tx) = deployment else { return Ok(Start::default()) };
        if let Some(request) = Records::of(&self.options.paths, &state.target).request(&tx.id)? {
            let is_restore = matches!(request, Request::Restore(_));
            let holds_program = self.holds_program(state, tx)?;
            return Ok(Start {
                is_deployment: request.purpose().runs_before_release(),
                sends_request: is_restore,
                holds_program,
                ..Start::default()
            });
        }
        // After a crash with the lease there is no old process to protect, and a trial would only prolong the outage.
        let has_trial = has_trial_run(&built.plan) && tx.is_reversible();
        let uses_copy = built.plan.binding().snapshot_policy(built.plan.recipe()) == SnapshotPolicy::Required;
        // If the directory cannot be created, the snapshot fails too, which is reported.
        let create_trial = || Snapshots::of(built.plan.binding()).create_trial(instance).ok();
        let trial_copy = (has_trial && uses_copy && self.takes_snapshot(state, tx)?).then(create_trial).flatten();
        // A rollback has the binding of its release, which the owner can no longer change.
        let opens_trial = tx.kind == Operation::Rollback
            && self.bindings.of(&state.target).is_ok_and(|binding| !binding.workload.isolates_trial());
        Ok(Start {
            is_deployment: true,
            // A trial run makes the request where its side effects do not last.
            sends_request: !has_trial,
            holds_program: self.holds_program(state, tx)?,
            has_trial,
            trial_copy,
            opens_trial,
        })
    }

    /// Returns whether a candidate waits between `before_release` and its program. Without a route, nothing else keeps
    /// the program from doing work that an undo would discard.
    fn holds_program(&self, state: &TargetState, tx: &Transaction) -> Result<bool, BoxError> {
        let Some(release) = tx.release.filter(|release| release.policy.needs_lease) else { return Ok(false) };
        Ok(!release.policy.has_route
            && self.release_store.get(&state.target, &release.id)?.plan.recipe().has_step_before_release()
            && !matches!(Records::of(&self.options.paths, &state.target).request(&tx.id)?, Some(Request::Backup)))
    }

    /// Lets a held program start once there is no restore point. Returns whether `before_release` may still be running.
    pub(super) fn update_held_program(&self, state: &TargetState, has_restore_point: bool) -> Result<bool, BoxError> {
        let deployment =
            state.deployment.as_ref().filter(|tx| matches!(tx.phase, Phase::Leasing | Phase::AwaitingReady));
        let Some(tx) = deployment else { return Ok(false) };
        if !self.holds_program(state, tx)? {
            return Ok(false);
        }
        let directory = self.options.paths.instance(&state.target, &tx.instance);
        if has_restore_point {
            let is_held = || -> Result<bool, BoxError> {
                let (built, bundle) = (self.release_of(state, &tx.instance)?, IdentityBundle::read(&directory)?);
                let (report, _) = self.verified_report(&built, &bundle, Via::Private)?;
                Ok(stored_messages::is_held(&report.detail))
            };
            // A supervisor that does not answer has not started the program either.
            return Ok(!is_held().unwrap_or(false));
        }
        if directory.try_exists()? && !directory.join(PROCEED_FILE).try_exists()? {
            volatile_file(&directory.join(PROCEED_FILE)).write("")?;
        }
        Ok(false)
    }

    /// Lets only the admitted instance run workers, jobs and commands. A candidate must not, because its writes may
    /// still be undone.
    pub(super) fn mark_admitted(&self, state: &TargetState) -> Result<(), BoxError> {
        let admitted = state.current.map(|current| current.backend.instance);
        let mut instances = self.instances(&state.target)?;
        instances.sort_by_key(|(instance, _)| Some(*instance) == admitted);
        for (instance, _) in instances.iter().filter(|(_, built)| built.plan.recipe().program.is_some()) {
            let path = self.options.paths.instance(&state.target, instance).join(ADMITTED_FILE);
            match (Some(*instance) == admitted, path.try_exists()?) {
                (true, false) => volatile_file(&path).write("")?,
                (false, true) => std::fs::remove_file(&path)?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns whether a deployment is about to interrupt work that is slow, or that is older than its candidate.
    pub(super) fn is_busy(&self, state: &TargetState) -> bool {
        let check = || {
            let tx = state.deployment.as_ref().filter(|tx| tx.phase == Phase::Warming && !tx.has_taken_over())?;
            let current = state.serving()?;
            let built = self.release_store.get(&state.target, &current.release.id).ok()?;
            let driver = self.drivers.workload(built.plan.binding()).ok()?;
            let age = control::oldest_work(&*driver, &current.backend.instance).ok()??;
            Some(age >= SLOW_WORK_AGE.min(now().ok()?.since(&tx.phase_started_at)))
        };
        check().unwrap_or(false)
    }

    /// Returns whether the service is being restarted soon after its release was first deployed.
    pub(super) fn is_new_release(&self, state: &TargetState) -> bool {
        let check = || {
            state.restart.as_ref()?;
            let history = self.history.list().ok()?;
            let past = history.iter().filter(|past| past.target == state.target).map(|past| &past.transaction);
            let last = release_changes(past.chain(&state.deployment)).last()?;
            let (now, admitted_at) = (now().ok()?, last.phase_started_at);
            let is_recent = now.boot == admitted_at.boot && now.since(&admitted_at) < NEW_RELEASE_PERIOD;
            Some(is_recent && last.kind != Operation::Rollback)
        };
        check().unwrap_or(false)
    }
}
