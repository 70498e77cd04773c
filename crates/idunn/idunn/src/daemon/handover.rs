//! Hands write access to the state directory, and any buffered client requests, from one process to the next. Also
//! detects when a handover can proceed.
//!
//! During a deployment, the write lease (the exclusive right to write the service's data) moves from the old process to
//! the new one, the candidate. If the release's recipe (its run instructions) has a `program`, the process runs behind
//! a supervisor, which buffers requests in the meantime.

use super::shared::{BoxError, Daemon};
use crate::build::BuiltRelease;
use crate::config::document::text::AbsolutePath;
use crate::release;
use crate::route;
use crate::state::access::{self, Access};
use crate::stored_messages;
use crate::util::atomic_file::volatile_file;
use crate::workload;
use crate::workload::supervisor::SUCCESSOR_FILE;
use idunn_promotion::{Health, Observed, Phase, TargetState, Time, Via, WriteLease};
use idunn_runtime::{Digest, IdentityBundle};

/// An event that a handover waits for. It produces no notification, so the daemon polls for it.
#[derive(Clone, Copy)]
pub(super) enum AwaitedEvent {
    /// The previous holder releases the lease's lock.
    LeaseUnlocked,
    /// The candidate has started and is ready to receive the lease.
    CandidateWarmedUp(Digest),
    /// The candidate holds the lease and is serving.
    CandidateReady(Digest),
}

impl AwaitedEvent {
    /// Returns the event that the service waits for, and since when.
    pub(super) fn of(state: &TargetState, observed: &Observed) -> Option<(Self, Time)> {
        if observed.lease.as_ref().is_some_and(|lease| lease.value == WriteLease::Locked) {
            return Some((Self::LeaseUnlocked, state.lease.since));
        }
        // Check the last health probe of each unfinished deployment or restart.
        state.transactions().find_map(|tx| {
            let probe = observed.probe_results.iter().find(|probe| probe.value.instance == tx.instance)?;
            match (tx.phase, &probe.value.response) {
                (_, Ok(report)) if report.health == Health::Active => None,
                (Phase::Warming, Err(_)) => Some((Self::CandidateWarmedUp(tx.instance), tx.phase_started_at)),
                (Phase::AwaitingReady, _) => Some((Self::CandidateReady(tx.instance), tx.phase_started_at)),
                _ => None,
            }
        })
    }
}

impl Daemon {
    /// Polls for the event. A positive result only ends the wait; the next decision uses a fresh observation.
    pub(super) fn has_happened(&self, state: &TargetState, awaited: AwaitedEvent) -> Result<bool, BoxError> {
        use idunn_runtime::Health::{Active, Warming};
        let (instance, accepted_health): (_, &[_]) = match awaited {
            AwaitedEvent::LeaseUnlocked => {
                return Ok(self.observe_lease(&self.referenced_releases(state)?)? != WriteLease::Locked);
            }
            AwaitedEvent::CandidateWarmedUp(instance) => (instance, &[Warming, Active]),
            AwaitedEvent::CandidateReady(instance) => (instance, &[Active]),
        };
        let bundle = IdentityBundle::read(&self.options.paths.instance(&state.target, &instance))?;
        if matches!(awaited, AwaitedEvent::CandidateReady(_)) && bundle.spec.is_for_cultlib() {
            // CultLib remembers 64 warming reports. Fast polling would displace the one that the lease names.
            return Ok(false);
        }
        let built = self.release_store.get(&state.target, &bundle.spec.release)?;
        let (report, _) = self.verified_report(&built, &bundle, Via::Private)?;
        Ok(accepted_health.contains(&report.state) || stored_messages::is_held(&report.detail))
    }

    /// Makes the state writable for the recorded holder of the lease, and read-only for the service's other processes.
    pub(super) fn hand_over_state(
        &self,
        state: &TargetState,
        built: &BuiltRelease,
        holder: &Digest,
    ) -> Result<(), BoxError> {
        for (instance, other) in self.instances(&state.target)? {
            release::remove(&self.options.paths.instance(&state.target, &instance).join(SUCCESSOR_FILE))?;
            // A process that handles the lease itself, without a supervisor, may keep files open after releasing the
            // lock, so this can fail.
            if instance != *holder
                && let Err(error) = self.remount(&other, &instance, Access::ReadOnly)
            {
                tracing::info!(target = %state.target, "the state stays writable for {instance} until it exits: {error}");
            }
        }
        let process = self.remount(built, holder, Access::ReadWrite)?.ok_or("the process has exited")?;
        let state_root = built.plan.binding().state_root();
        if built.plan.recipe().program.is_none() {
            allow_reading(&state_root);
        }
        // Only warn: withholding the lease because one file's owner cannot be changed would stop all writes.
        if let Err(error) = access::transfer(state_root.as_path(), process.uid) {
            tracing::warn!(target = %state.target, "cannot change the owner of the files in {state_root}: {error}");
        }
        Ok(())
    }

    /// Sets a process's access if its release is configured to enforce the lease with read-only mounts. Returns the
    /// process if it is running.
    fn remount(
        &self,
        built: &BuiltRelease,
        instance: &Digest,
        access: Access,
    ) -> Result<Option<workload::Process>, BoxError> {
        let binding = built.plan.binding();
        let workload::Observed::Running(process) = self.drivers.workload(binding)?.observe(instance)? else {
            return Ok(None);
        };
        if built.plan.enforces_lease() {
            // `keeper` is the helper executable that enters the process's mount namespace.
            access::remount(&self.options.keeper, process.id, binding.state_root().as_path(), access)?;
        }
        Ok(Some(process))
    }

    /// Tells the service's other supervisors where to send the requests that they hold.
    pub(super) fn announce_successor(
        &self,
        state: &TargetState,
        successor: &route::RouteEntry,
    ) -> Result<(), BoxError> {
        let successor_file =
            |instance: &Digest| self.options.paths.instance(&state.target, instance).join(SUCCESSOR_FILE);
        release::remove(&successor_file(&successor.instance))?;
        for (instance, built) in self.instances(&state.target)? {
            if instance != successor.instance && built.plan.recipe().program.is_some() {
                // No fsync: clients are waiting, and the reader does not survive a reboot either.
                volatile_file(&successor_file(&instance)).mode(0o644).write(successor.backend.to_string())?;
            }
        }
        Ok(())
    }
}

/// Lets processes without the lease read the state. On failure, they report the file that they cannot read.
pub(super) fn allow_reading(state_root: &AbsolutePath) {
    if let Err(error) = access::allow_group_read(state_root.as_path()) {
        tracing::warn!("cannot make {state_root} readable for its group: {error}");
    }
}
