//! Executes the actions (effects) that the deployment state machine requests, on the simulated host.
//!
//! An `Err` means that the action violated a safety invariant, such as having at most one writer. The *lease* names the
//! process that may write the service's data, which is a journal.

use super::{Behavior, DaemonMemory, DriverBug, MigratedCopy, SimProcess, World};
use idunn_promotion::{
    Backend, Build, BuildProgress, Effect, Health, Preflight, ProbeResult, Rollout, RolloutPolicy, Versioned,
};
use idunn_runtime::Digest;

impl World {
    /// Executes an effect as the daemon would on a real host.
    pub(crate) fn apply(&mut self, effect: &Effect, memory: &mut DaemonMemory) -> Result<(), String> {
        let revision = self.state.revision;
        match effect {
            Effect::Build(id) => {
                if !self.workspaces.contains(id) {
                    self.workspaces.push(id.clone());
                }
                memory.build = Some(Build { transaction: id.clone(), progress: BuildProgress::Running });
            }
            Effect::Install(release) => {
                if !self.releases.contains(release) {
                    self.releases.insert(0, *release);
                }
            }
            Effect::Prune(release) => self.releases.retain(|existing| existing != release),
            Effect::RemoveWorkspace(id) => self.workspaces.retain(|existing| existing != id),
            Effect::Start { backend, release } => self.start(*backend, *release)?,
            Effect::Stop(instance) => self.kill_instance(*instance),
            Effect::Remove(instance) => {
                self.processes.retain(|process| process.is_running || process.backend.instance != *instance);
            }
            // A health probe.
            Effect::Probe { backend, via } => {
                let response = self.probe(*backend, *via).ok_or("no response".to_owned());
                let failure_count =
                    u32::from(response.as_ref().map_or(true, |response| response.health == Health::Failed));
                let result = ProbeResult {
                    instance: backend.instance,
                    via: *via,
                    sent_at: self.now,
                    response,
                    consecutive_failures: failure_count,
                };
                let results = &mut memory.observed.probe_results;
                let is_same_probe =
                    |old: &Versioned<ProbeResult>| (old.value.instance, old.value.via) == (backend.instance, *via);
                let before = results.iter().position(is_same_probe).map(|index| results.swap_remove(index));
                results.push(Versioned {
                    revision,
                    value: result.with_previous_failures(before.as_ref().map(|versioned| &versioned.value)),
                });
            }
            Effect::Migrate(instance) => self.migrate(*instance)?,
            &Effect::RevokeLease => self.lease_record = None,
            Effect::Grant(lease) => {
                for process in &mut self.processes {
                    process.writable = process.backend.instance == lease.instance;
                }
                self.lease_record = Some(*lease);
            }
            // A dry run of pointing the proxy at this backend.
            Effect::Preflight(backend) => {
                let behavior =
                    self.processes.iter().find(|process| process.backend == *backend).map(|process| process.behavior);
                let refused = (behavior == Some(Behavior::RouteRefused)).then(String::new);
                let preflights = &mut memory.observed.preflights;
                preflights.retain(|old| old.revision == revision && old.value.backend != *backend);
                preflights.push(Versioned { revision, value: Preflight { backend: *backend, rejection: refused } });
            }
            Effect::Route(backend) => self.set_route(*backend)?,
            &Effect::RemoveRoute => self.route = None,
            // Switches a static site's symlink.
            Effect::SwitchSymlink(release) => self.link = Some(*release),
            Effect::Publish(registry) => self.registry.clone_from(registry),
        }
        self.check_invariants()
    }

    fn start(&mut self, backend: Backend, release: Digest) -> Result<(), String> {
        if self.processes.iter().any(|process| process.backend.instance == backend.instance) {
            return Ok(());
        }
        let built = self.built_releases.iter().find(|built| built.spec.id == release).unwrap();
        if self.state.is_down() && self.state.deployment.is_none() {
            return Err("a process was started although the service is down".to_owned());
        }
        if !self.releases.contains(&release) {
            return Err("a release was started that is not installed".to_owned());
        }
        let stops_first = |release| self.policy_of(release).strategy == Rollout::StopFirst;
        let mut others = self.processes.iter().filter(|process| process.is_running);
        if stops_first(release) && others.any(|process| process.was_routed || stops_first(process.release)) {
            return Err("a stop-first process overlapped with another".to_owned());
        }
        self.processes.push(SimProcess {
            backend,
            release,
            behavior: built.behavior,
            is_running: true,
            age_ticks: 0,
            lock_epoch: None,
            journal_len: 0,
            verified: false,
            was_routed: false,
            is_hung: false,
            writable: self.bug == DriverBug::MountsWritableEarly,
            locked_at_age: 0,
        });
        self.plan_start(backend.instance);
        Ok(())
    }

    /// Makes a migrated copy of the data for a deployment's new process.
    fn migrate(&mut self, instance: Digest) -> Result<(), String> {
        if let Some(writer) = self.processes.iter().find(|process| process.lock_epoch.is_some()) {
            return Err(format!("two processes can write: a migration and {:?}", writer.backend));
        }
        let Some(tx) = self.state.deployment.as_ref().filter(|tx| tx.instance == instance) else { return Ok(()) };
        let failed = self
            .processes
            .iter()
            .any(|process| process.backend.instance == instance && process.behavior == Behavior::CannotMigrate);
        let journal_len = if failed { Err("migration failed".to_owned()) } else { Ok(self.journal_len) };
        // Replace the copy of any earlier attempt.
        self.copies.retain(|copied| copied.transaction != tx.id);
        self.copies.push(MigratedCopy { instance, transaction: tx.id.clone(), journal_len });
        Ok(())
    }

    /// Points the proxy at `backend`. Fails if an old process that had to stop first is still running.
    fn set_route(&mut self, backend: Backend) -> Result<(), String> {
        self.route = Some(backend);
        self.routed_transactions
            .extend(self.state.deployment.iter().filter(|tx| tx.instance == backend.instance).map(|tx| tx.id.clone()));
        let new_release = self
            .processes
            .iter()
            .find(|process| process.is_running && process.backend == backend)
            .map(|process| process.release);
        // With the `Fenced` strategy, an old process may keep running only if revoking its lease stops its writes.
        let exclusive = new_release.is_some_and(|release| self.policy_of(release).strategy == Rollout::Fenced);
        let other =
            self.processes.iter().find(|other| other.is_running && other.was_routed && other.backend != backend);
        if let Some(other) = other.filter(|other| exclusive && !self.policy_of(other.release).needs_lease) {
            return Err(format!("{:?} serves concurrently with {:?}, which cannot be fenced", backend, other.backend));
        }
        for process in &mut self.processes {
            process.was_routed |= process.backend == backend;
        }
        Ok(())
    }

    fn policy_of(&self, release: Digest) -> RolloutPolicy {
        self.built_releases.iter().find(|built| built.spec.id == release).unwrap().spec.policy
    }
}
