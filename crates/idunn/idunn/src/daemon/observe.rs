//! Observes one target (a service or static site), to produce the input of the deployment state machine: its processes,
//! proxy route, files, service discovery entries, write lease (the exclusive right to write its data) and brakes
//! (switches that pause deployments or restarts).
//!
//! Everything is read again on each pass and tagged with the revision of the stored `TargetState`. A value that cannot
//! be read is reported as unknown, never guessed. Paths and drivers come from each release's binding, the operator's
//! configuration.

use super::shared::{BoxError, Daemon, referenced_ids};
use crate::build::{self, BuiltRelease};
use crate::release::instance;
use crate::release::link::{Carry, SymlinkSwitch};
use crate::route::Route;
use crate::store::brakes;
use crate::workload;
use idunn_promotion::{
    Attempts, Backend, Build, BuildProgress, Grant, Observation, Observed, Operation, Phase, Process, TargetState,
    Versioned, WriteLease,
};
use idunn_runtime::{Digest, Name};
use os_linux::process::Process as PidFd;
use std::sync::Arc;

/// A port index that no routed process has.
const INVALID_PORT_INDEX: u8 = u8::MAX;

/// A route's name, its driver, and a release that uses it.
pub(super) type RouteInUse = (Name, Arc<dyn Route>, Arc<BuiltRelease>);

/// The result of observing a target.
#[derive(Default)]
pub(super) struct ObservationPass {
    pub(super) observed: Observed,
    /// A pidfd for each running process, which becomes readable when it exits.
    pub(super) running: Vec<PidFd>,
    /// The errors of the observations that failed.
    pub(super) errors: Vec<String>,
}

impl ObservationPass {
    /// Wraps a successful observation. For a failed one, saves the error under `subject` and returns `None`.
    pub(super) fn record<T>(&mut self, revision: u64, subject: &str, value: Result<T, BoxError>) -> Observation<T> {
        match value {
            Ok(value) => Some(Versioned { revision, value }),
            Err(error) => {
                self.errors.push(format!("{subject}: {}", runtime::error_chain(&*error)));
                None
            }
        }
    }
}

impl Daemon {
    /// Collects the facts that the next decision needs.
    pub(super) fn observe(&self, state: &TargetState) -> ObservationPass {
        let mut observation = ObservationPass::default();
        let revision = state.revision;
        let releases_in_use = match self.referenced_releases(state) {
            Ok(releases_in_use) => releases_in_use,
            Err(error) => {
                observation.errors.push(runtime::error_chain(&*error));
                return observation;
            }
        };
        let processes = self.observe_processes(state).map(|(processes, running)| {
            observation.running = running;
            processes
        });
        let mut observed = Observed {
            processes: observation.record(revision, "processes", processes),
            lease: observation.record(revision, "the write lease", self.observe_lease(&releases_in_use)),
            route: observation.record(revision, "the route", self.current_backend(state, &releases_in_use)),
            link: observation.record(revision, "the link", self.observe_symlink(&releases_in_use)),
            releases: observation.record(revision, "releases", self.installed_releases(state, &releases_in_use)),
            workspaces: observation.record(revision, "workspaces", self.target_workspaces(&state.target)),
            // The service discovery entries, followed by the assessment of the new process by Odin, the discovery
            // service.
            registry: observation.record(revision, "the projection", self.observe_registry(state, &releases_in_use)),
            odin: self.odin_verdict(state).map(|value| Versioned { revision, value }),
            ..Observed::default()
        };
        let drained = state.draining().filter(|drained| self.is_drained(state, *drained).unwrap_or_default());
        observed.drained_instance = drained.map(|drained| Versioned { revision, value: drained.instance });
        if let Some(deployment) = &state.deployment {
            let progress = if deployment.release.is_none() { self.build_progress(state, &deployment.id) } else { None };
            let build = |progress| Build { transaction: deployment.id.clone(), progress };
            observed.build = progress.map(|progress| Versioned { revision, value: build(progress) });
            if let Some(built) =
                deployment.release.and_then(|release| self.release_store.get(&state.target, &release.id).ok())
                && !deployment.has_taken_over()
            {
                observed.unmet_dependencies =
                    observation.record(revision, "providers", self.unmet_dependencies(state, &built));
                observed.deployment_brakes =
                    Some(Versioned { revision, value: brakes::deployment(built.plan.binding()) });
            }
        }
        // Data is migrated in the `Fencing` phase, after the old process has lost write access.
        if let Some(deployment) = state.deployment.as_ref().filter(|deployment| deployment.phase == Phase::Fencing) {
            observed.migration = observation.record(revision, "the state", self.migration_status(state, deployment));
        }
        if let Some(deployment) = state
            .deployment
            .as_ref()
            .filter(|deployment| deployment.may_have_written && deployment.phase.is_advancing())
        {
            observed.writes_to_copy = observation.record(revision, "the state", self.migrates(state, deployment));
        }
        let current = state
            .restart
            .as_ref()
            .and_then(|restart| restart.release)
            .or(state.current.map(|deployed| deployed.release));
        if let Some(built) =
            current.and_then(|release| releases_in_use.iter().find(|built| built.release == release.id))
        {
            observed.lifecycle_brake = Some(Versioned { revision, value: brakes::lifecycle(built.plan.binding()) });
        }
        observation.observed = observed;
        observation
    }

    /// Whether an instance is known to have no client connections left.
    fn is_drained(&self, state: &TargetState, backend: Backend) -> Result<bool, BoxError> {
        let built = self.release_of(state, &backend.instance)?;
        let route = self.drivers.route(built.plan.binding())?.zip(instance::route_entry(built.plan.binding(), backend));
        // `is_left` asks the proxy whether all clients have left the backend.
        Ok(route.is_some_and(|(driver, route_entry)| driver.is_left(&route_entry)))
    }

    fn observe_processes(&self, state: &TargetState) -> Result<(Vec<Process>, Vec<PidFd>), BoxError> {
        let (mut processes, mut running) = (Vec::new(), Vec::new());
        for (instance, built) in self.instances(&state.target)? {
            match self.drivers.workload(built.plan.binding())?.observe(&instance)? {
                workload::Observed::Running(process) => {
                    running.push(PidFd::open(process.id)?.ok_or("a process is exiting")?);
                    processes.push(Process { instance, is_running: true });
                }
                // The process's identity files exist, but it has not been started yet.
                workload::Observed::Absent if state.transactions().any(|operation| operation.instance == instance) => {}
                _ => processes.push(Process { instance, is_running: false }),
            }
        }
        Ok((processes, running))
    }

    pub(super) fn observe_lease(&self, releases_in_use: &[Arc<BuiltRelease>]) -> Result<WriteLease, BoxError> {
        let mut status = WriteLease::Free;
        for file in self.lease_files(releases_in_use) {
            // Check the lease's record first. A free lock proves that no process writes only once the record is gone.
            if let Some(lease) = file.current()? {
                return Ok(WriteLease::Granted(Grant { instance: lease.instance, epoch: lease.epoch }));
            }
            if !file.is_free()? {
                status = WriteLease::Locked;
            }
        }
        if let Some(built) = releases_in_use.iter().find(|built| built.plan.recipe().needs_write_lease())
            && self.has_cultlib_writer(built.plan.target())?
        {
            status = WriteLease::Locked;
        }
        Ok(status)
    }

    /// Returns the routes of a target's service releases. There are several only while the route is being changed.
    pub(super) fn routes(&self, releases_in_use: &[Arc<BuiltRelease>]) -> Result<Vec<RouteInUse>, BoxError> {
        let mut routes: Vec<RouteInUse> = Vec::new();
        for built in releases_in_use.iter().filter(|built| !built.plan.binding().is_site()) {
            let binding = built.plan.binding();
            let Some((id, driver)) = binding.route_id().zip(self.drivers.route(binding)?) else { continue };
            if !routes.iter().any(|(known, other, _)| known == id && Arc::ptr_eq(other, &driver)) {
                routes.push((id.clone(), driver, built.clone()));
            }
        }
        Ok(routes)
    }

    /// Returns the process to which the target's proxy forwards clients.
    fn current_backend(
        &self,
        state: &TargetState,
        releases_in_use: &[Arc<BuiltRelease>],
    ) -> Result<Option<Backend>, BoxError> {
        let mut backends = Vec::new();
        for (id, driver, built) in self.routes(releases_in_use)? {
            if let Some(route_entry) = driver.observe(&id)? {
                let port_index =
                    instance::port_index(built.plan.binding(), route_entry.backend).unwrap_or(INVALID_PORT_INDEX);
                // If the firewall blocks the endpoint, report a placeholder backend so that the route is set again.
                let reachable = self.firewall_is_open(state, &route_entry.instance)?;
                let instance =
                    if reachable { route_entry.instance } else { Digest::of("placeholder: blocked by the firewall") };
                backends.push(Backend { instance, port_index });
            }
        }
        Ok(match backends[..] {
            [] => None,
            [backend] => Some(backend),
            // A target must have one route. The placeholder makes the daemon set it again and withdraw the others.
            [..] => {
                Some(Backend { instance: Digest::of("placeholder: several routes"), port_index: INVALID_PORT_INDEX })
            }
        })
    }

    fn observe_symlink(&self, releases_in_use: &[Arc<BuiltRelease>]) -> Result<Option<Digest>, BoxError> {
        let site = releases_in_use.iter().find(|built| built.plan.recipe().static_release.is_some());
        let Some(site) = site else { return Ok(None) };
        let linked_release = symlink_switch(site).observe()?;
        Ok(linked_release.and_then(|release| format!("sha256-{release}").parse().ok()))
    }

    fn installed_releases(
        &self,
        state: &TargetState,
        releases_in_use: &[Arc<BuiltRelease>],
    ) -> Result<Vec<Digest>, BoxError> {
        let mut releases = Vec::new();
        for root in self.release_roots(releases_in_use)? {
            releases.extend(root.list()?);
            let rollback = state
                .deployment
                .as_ref()
                .filter(|deployment| deployment.kind == Operation::Rollback && deployment.phase == Phase::Preparing);
            if let Some(release_spec) = rollback.and_then(|deployment| deployment.release) {
                // Never roll back to a release that was modified on disk.
                releases.retain(|release| *release != release_spec.id || root.verify(release).is_ok());
            }
        }
        if let Some(current) = state.current.map(|deployed| deployed.release)
            && releases.len() > current.policy.retained_releases.into()
        {
            // Pruning keeps the head of the list. Failed releases must not displace the one that a rollback needs.
            let previous = self.previous_release(state, &current.id).ok().flatten();
            releases.sort_by_key(|release| *release != current.id && Some(*release) != previous);
        }
        Ok(releases)
    }

    /// Returns the IDs of the target's deployments that still have a build directory.
    fn target_workspaces(&self, target: &Name) -> Result<Vec<Name>, BoxError> {
        let mut workspaces = self.builds.workspaces()?;
        workspaces.retain(|id| instance::target_of(id).as_ref() == Some(target));
        Ok(workspaces)
    }

    /// Returns the status of a build. Stores a built release first, because the target's state will refer to it.
    fn build_progress(&self, state: &TargetState, id: &Name) -> Option<BuildProgress> {
        Some(match self.builds.observe(id) {
            build::Progress::Unknown => return None,
            build::Progress::Waiting | build::Progress::Running(_) => BuildProgress::Running,
            build::Progress::Failed(reason) => match self.builds.selected_commit(id) {
                Some(commit) => BuildProgress::Failed(format!("commit {commit}: {reason}")),
                None => BuildProgress::Failed(reason),
            },
            // `Sealed` means that the build succeeded.
            build::Progress::Sealed(built) => {
                match (instance::release_spec(&built), self.check_initial_restore(state, &built)) {
                    (Err(reason), _) => BuildProgress::Failed(reason),
                    (_, Err(error)) => BuildProgress::Failed(runtime::error_chain(&*error)),
                    (Ok(release), Ok(())) => match self.release_store.put(&built) {
                        Ok(()) => BuildProgress::Built(release),
                        Err(error) => BuildProgress::Failed(runtime::error_chain(&error)),
                    },
                }
            }
        })
    }

    /// Removes the records of releases that are neither installed nor referenced.
    pub(super) fn prune_release_records(&self, state: &TargetState) -> Result<(), BoxError> {
        let releases_in_use = self.referenced_releases(state)?;
        let mut needed = self.installed_releases(state, &releases_in_use)?;
        needed.extend(referenced_ids(state));
        needed.extend(self.instances(&state.target)?.into_iter().map(|(_, built)| built.release));
        Ok(self.release_store.retain(&state.target, &needed)?)
    }
}

/// Returns the symlink switch that publishes a static release.
pub(super) fn symlink_switch(built: &BuiltRelease) -> SymlinkSwitch {
    let binding = built.plan.binding();
    SymlinkSwitch {
        releases: binding.release_root().as_path().to_owned(),
        release: built.release.hex(),
        current: binding.current_link().as_path().to_owned(),
        // A host-specific file to copy into the release.
        carry: binding.workload.carry.as_ref().map(|carry| Carry {
            source: carry.source.as_path().to_owned(),
            destination: carry.destination.to_string(),
        }),
    }
}

/// Records an attempt, replacing any earlier attempt of the same effect.
pub(super) fn record_attempt(attempts: &mut Vec<Versioned<Attempts>>, new: Versioned<Attempts>) {
    attempts.retain(|old| old.revision == new.revision && old.value.effect != new.value.effect);
    attempts.push(new);
}
