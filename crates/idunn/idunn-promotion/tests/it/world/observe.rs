//! Produces the deployment daemon's observations of the simulated host, each tagged with the stored state's revision.
//!
//! A `DriverBug` falsifies an observation deliberately, to show that the simulation's checks can fail.
//!
//! The *lease* is the exclusive right to write the service's data, the *route* is the proxy's backend, and the *link*
//! is a static site's symlink. A *brake* is an operator's switch that pauses deployments or restarts.

use super::{Behavior, DaemonMemory, DriverBug, MigratedCopy, SimProcess, World, migrating_deployment};
use crate::random::Random;
use idunn_promotion::{BuildProgress, Migration, Process, Versioned, WriteLease};

impl World {
    /// Updates the daemon's observations. If `unreliable`, they may be lost or stale, and processes may advance
    /// meanwhile.
    pub(crate) fn observe(
        &mut self,
        memory: &mut DaemonMemory,
        random: &mut Random,
        unreliable: bool,
    ) -> Result<(), String> {
        let revision = self.state.revision;
        let observed = &mut memory.observed;
        let mut random_bits = if unreliable { random.next() } else { 0 };
        // Each observation is lost with probability 1/8, in which case `clear` erases its previous value, and is late
        // with probability 1/8, in which case the previous value stays.
        let mut is_delivered = |clear: &mut dyn FnMut()| {
            let (lost, late) = (random_bits & 7 == 1, random_bits & 7 == 2);
            random_bits >>= 3;
            if lost {
                clear();
            }
            !lost && !late
        };
        if is_delivered(&mut || observed.lease = None) {
            let is_locked = self.processes.iter().any(|process| process.lock_epoch.is_some());
            let value = match self.lease_record {
                Some(lease) => WriteLease::Granted(lease),
                None if is_locked && self.bug != DriverBug::HidesHeldLock => WriteLease::Locked,
                None => WriteLease::Free,
            };
            observed.lease = Some(Versioned { revision, value });
        }
        if is_delivered(&mut || observed.processes = None) {
            let process =
                |process: &SimProcess| Process { instance: process.backend.instance, is_running: process.is_running };
            set_list_observation(&mut observed.processes, revision, self.processes.iter().map(process));
        }
        if is_delivered(&mut || observed.route = None) {
            let hidden = self.bug == DriverBug::HidesStaleRoute
                && !self.route.is_some_and(|route| {
                    self.processes.iter().any(|process| process.is_running && process.backend == route)
                });
            observed.route = Some(Versioned { revision, value: self.route.filter(|_| !hidden) });
        }
        if is_delivered(&mut || observed.link = None) {
            observed.link = Some(Versioned { revision, value: self.link });
        }
        if is_delivered(&mut || observed.releases = None) {
            set_list_observation(&mut observed.releases, revision, self.releases.iter().copied());
        }
        if is_delivered(&mut || observed.registry = None) {
            set_list_observation(&mut observed.registry, revision, self.registry.iter().copied());
        }
        if is_delivered(&mut || observed.deployment_brakes = None) {
            set_list_observation(&mut observed.deployment_brakes, revision, self.deployment_brake.iter().cloned());
        }
        if is_delivered(&mut || observed.lifecycle_brake = None) {
            observed.lifecycle_brake = Some(Versioned { revision, value: self.lifecycle_brake.clone() });
        }
        if is_delivered(&mut || observed.workspaces = None) {
            set_list_observation(&mut observed.workspaces, revision, self.workspaces.iter().cloned());
        }
        if is_delivered(&mut || observed.migration = None) {
            observed.migration = Some(Versioned { revision, value: self.migration() });
            observed.writes_to_copy = Some(Versioned { revision, value: self.candidate_migrates() });
        }
        if self.snapshots.are_enabled && is_delivered(&mut || memory.handover = None) {
            memory.handover = Some(self.observe_handover());
        }
        let drained = self.state.draining().filter(|_| self.clients_disconnected);
        observed.drained_instance = drained.map(|backend| Versioned { revision, value: backend.instance });
        // Odin, the discovery service, assesses the new process. Dependencies are unknown while Odin is unreachable.
        observed.odin = self.verdict.clone().map(|value| Versioned { revision, value });
        if self.odin_reachable {
            set_list_observation(&mut observed.unmet_dependencies, revision, self.unmet_dependencies.iter().cloned());
        } else {
            observed.unmet_dependencies = None;
        }
        match (&mut observed.build, &memory.build) {
            (Some(observed), Some(build)) => {
                observed.revision = revision;
                observed.value.clone_from(build);
            }
            (observed, build) => *observed = build.clone().map(|value| Versioned { revision, value }),
        }
        // A running build finishes with probability 1/2. `Sealed` means that it succeeded.
        if let Some(build) = &mut memory.build
            && build.progress == BuildProgress::Running
            && random.one_in(2)
        {
            let selected = self.built_releases.iter().find(|built| Some(built.spec.id) == self.schemas.command.release);
            let built =
                selected.or(self.built_releases.last()).filter(|built| built.behavior != Behavior::CannotBeBuilt);
            build.progress =
                built.map_or(BuildProgress::Failed(String::new()), |built| BuildProgress::Built(built.spec));
        }
        if unreliable && random.one_in(4) { self.tick(random) } else { Ok(()) }
    }

    /// Returns whether the release being deployed needs a data migration.
    pub(super) fn candidate_migrates(&self) -> bool {
        let release = self.state.deployment.as_ref().and_then(|tx| tx.release);
        let built = self.built_releases.iter().find(|built| release.is_some_and(|release| release.id == built.spec.id));
        built.is_some_and(|built| migrating_deployment(&self.state, built.spec.id, built.behavior).is_some())
    }

    fn migration(&self) -> Migration {
        let Some(tx) = self.state.deployment.as_ref().filter(|_| self.bug != DriverBug::SkipsMigration) else {
            return Migration::Done;
        };
        if !self.candidate_migrates() {
            return Migration::Done;
        }
        match self.copies.iter().find(|copied| copied.instance == tx.instance) {
            None => Migration::Pending,
            Some(MigratedCopy { journal_len: Ok(_), .. }) => Migration::Done,
            Some(MigratedCopy { journal_len: Err(error), .. }) => Migration::Failed(error.clone()),
        }
    }
}

fn set_list_observation<T>(value: &mut Option<Versioned<Vec<T>>>, revision: u64, items: impl Iterator<Item = T>) {
    let observation = value.get_or_insert_with(|| Versioned { revision, value: Vec::new() });
    observation.revision = revision;
    observation.value.clear();
    observation.value.extend(items);
}
