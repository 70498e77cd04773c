//! A simulated host with processes, locks, files and a proxy. It is cheap enough for 100,000 runs per test.
//!
//! It executes the steps of the deployment state machine and returns an error when a safety invariant is violated. The
//! simulated service appends to a journal while it holds the *write lease*, which consists of a record that names the
//! writer and a lock that the writer takes. The *admitted* process is the one in service, and a *candidate* is its
//! replacement. `Sealed` is a built release, `Terms` are its rollout settings, and a `Membership` is a process with its
//! address. A *brake* or *stop* blocks deployments or restarts, and Odin is the discovery service.

use crate::random::Random;
use idunn_promotion::{
    Build, Deadlines, Effect, Grant, Health, Membership, Migration, Missing, Observed, Outcome, Owner, Preflight,
    Presence, ProbeResult, Process, Product, Progress, Projected, Reading, Rollout, Sealed, Seen, State, Stop, Terms,
    Time, Transaction, Tried, Verdict, Via, WriteLease,
};
use idunn_runtime::{Digest, Name};
use std::time::Duration;

/// How a release behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Behavior {
    Good,
    CannotBeBuilt,
    RouteRefused,
    ExitsImmediately,
    NeverAnswers,
    ReportsFailure,
    NeverReady,
    ExitsWithLease,
    /// Keeps writing after its lease is revoked, until it is stopped.
    KeepsLock,
    /// Always claims to be active and to hold the lease.
    ClaimsReady,
    ExitsRandomly,
    /// Requires a data migration.
    Migrates,
    CannotMigrate,
    /// Migrates successfully but then reports failure.
    FailsAfterMigration,
    /// A program run through a supervisor. It answers no probes for a few ticks after starting or taking the lock, and
    /// none after losing the lock.
    Supervised,
    /// Writes whenever its state is mounted writable, without taking the lock first.
    WritesEarly,
}

const BEHAVIORS: [Behavior; 16] = [
    Behavior::Supervised,
    Behavior::WritesEarly,
    Behavior::Good,
    Behavior::CannotBeBuilt,
    Behavior::RouteRefused,
    Behavior::ExitsImmediately,
    Behavior::NeverAnswers,
    Behavior::ReportsFailure,
    Behavior::NeverReady,
    Behavior::ExitsWithLease,
    Behavior::KeepsLock,
    Behavior::ClaimsReady,
    Behavior::ExitsRandomly,
    Behavior::Migrates,
    Behavior::CannotMigrate,
    Behavior::FailsAfterMigration,
];

/// A deliberate driver bug, used to check that the simulation detects invariant violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverBug {
    None,
    /// The lease lock is reported free while it is held.
    HidesHeldLock,
    /// Every challenge returns the expected response, whatever the process's state.
    FakesProbeResults,
    /// The route is reported absent when its backend is not running.
    HidesStaleRoute,
    /// The migration is always reported as done.
    SkipsMigration,
    /// State is mounted writable from the start.
    MountsWritableEarly,
}

#[derive(Clone, Debug)]
struct SimProcess {
    member: Membership,
    release: Digest,
    behavior: Behavior,
    runs: bool,
    /// The number of ticks that it has run.
    age_ticks: u32,
    /// The lease epoch under which it holds the lock.
    lock_epoch: Option<u64>,
    /// The number of journal entries that it has seen.
    journal_len: u64,
    /// Whether it has reported itself active.
    verified: bool,
    /// Whether it has ever been the route's backend.
    was_routed: bool,
    /// Whether it is hung: still running and holding its lock, but making no progress.
    is_hung: bool,
    /// Its state is mounted writable.
    writable: bool,
    /// Its age when it last took the lock; zero if it never did.
    locked_at_age: u32,
}

/// A release that was, or could be, deployed.
#[derive(Clone, Copy, Debug)]
struct Release {
    sealed: Sealed,
    behavior: Behavior,
}

/// A migrated copy of the data, made for one candidate.
#[derive(Clone, Debug)]
struct MigratedCopy {
    instance: Digest,
    transaction: Name,
    /// The number of journal entries copied, or the migration error.
    journal_len: Result<u64, String>,
}

/// Everything outside the daemon's memory.
pub(super) struct World {
    pub(super) now: Time,
    pub(super) store: State,
    pub(super) bug: DriverBug,
    /// If set, admitted releases stop misbehaving, so that the run can converge.
    pub(super) settling: bool,
    pub(super) deployment_brake: Option<Stop>,
    pub(super) lifecycle_brake: Stop,
    /// Unmet dependencies.
    pub(super) missing: Vec<Missing>,
    /// Whether Odin is reachable.
    pub(super) odin_reachable: bool,
    /// The verdict of a managed Odin, if the host has one.
    pub(super) verdict: Option<Verdict>,
    /// Whether all clients have disconnected from the draining process.
    pub(super) clients_disconnected: bool,
    /// All probes time out until this uptime, in milliseconds.
    stalled_until_millis: u64,
    processes: Vec<SimProcess>,
    pub(super) lease_record: Option<Grant>,
    pub(super) route: Option<Membership>,
    link: Option<Digest>,
    releases: Vec<Digest>,
    workspaces: Vec<Name>,
    projection: Vec<Projected>,
    journal_len: u64,
    copies: Vec<MigratedCopy>,
    /// The transactions whose candidates have received traffic.
    routed_transactions: Vec<Name>,
    built_releases: Vec<Release>,
    boot_count: u64,
}

/// The daemon's in-memory state, which is lost in a crash.
#[derive(Default)]
pub(super) struct DaemonMemory {
    pub(super) observed: Observed,
    build: Option<Build>,
}

/// Creates an operator's stop in the given state.
pub(super) fn operator_stop(reading: Reading) -> Stop {
    Stop { owner: Owner::Operator, reading, clear: String::new() }
}

impl World {
    pub(super) fn new(bug: DriverBug) -> Self {
        let now = Time { boot: Digest::from_bytes([0; 32]), up_millis: 1_000_000, unix_millis: 0 };
        Self {
            now,
            store: State::new("target".parse().unwrap(), now),
            bug,
            settling: false,
            deployment_brake: None,
            lifecycle_brake: operator_stop(Reading::Absent),
            missing: Vec::new(),
            odin_reachable: true,
            verdict: None,
            clients_disconnected: false,
            stalled_until_millis: 0,
            processes: Vec::new(),
            lease_record: None,
            route: None,
            link: None,
            releases: Vec::new(),
            workspaces: Vec::new(),
            projection: Vec::new(),
            journal_len: 0,
            copies: Vec::new(),
            routed_transactions: Vec::new(),
            built_releases: Vec::new(),
            boot_count: 0,
        }
    }

    /// Adds a release that the next build will make.
    pub(super) fn add_release(&mut self, terms: Terms, behavior: Behavior) {
        let mut release = [1; 32];
        release[..8].copy_from_slice(&(self.built_releases.len() as u64).to_le_bytes());
        let release = Digest::from_bytes(release);
        self.built_releases.push(Release { sealed: Sealed { release, plan: release, terms }, behavior });
    }

    /// Returns the index of the deployed release, in the order added.
    pub(super) fn deployed_release(&self) -> Option<usize> {
        let sealed = self.store.admitted.map(|admitted| admitted.sealed);
        let deployed = sealed.or(self.store.site.map(|site| site.shown))?;
        self.built_releases.iter().position(|built| built.sealed.release == deployed.release)
    }

    pub(super) fn add_random_release(&mut self, random: &mut Random, terms: Terms) {
        let behavior = if random.one_in(2) { Behavior::Good } else { BEHAVIORS[random.below(BEHAVIORS.len())] };
        self.add_release(terms, behavior);
    }

    pub(super) fn advance_clock(&mut self, duration: Duration) {
        let millis = u64::try_from(duration.as_millis()).unwrap();
        self.now.up_millis += millis;
        self.now.unix_millis = self.now.unix_millis.wrapping_add(millis);
    }

    pub(super) fn reboot(&mut self) {
        self.boot_count += 1;
        let mut boot = [0; 32];
        boot[..8].copy_from_slice(&self.boot_count.to_le_bytes());
        self.now.boot = Digest::from_bytes(boot);
        self.now.up_millis = 20_000;
        self.stalled_until_millis = 0;
        self.processes.clear();
    }

    /// Stalls all probes for a minute, at most once per boot.
    pub(super) fn stall_probes(&mut self) {
        if self.stalled_until_millis == 0 {
            self.stalled_until_millis = self.now.up_millis + 60_000;
        }
    }

    pub(super) fn hang(&mut self, index: usize) {
        if let Some(process) = self.processes.get_mut(index) {
            process.is_hung = true;
        }
    }

    pub(super) fn kill_hung_processes(&mut self) {
        for process in self.processes.iter_mut().filter(|process| process.is_hung) {
            (process.runs, process.lock_epoch) = (false, None);
        }
    }

    /// Checks that a restart does not replace a healthy process. Returns whether the process was hung.
    pub(super) fn check_restart(&self) -> Result<bool, String> {
        let admitted = self.store.admitted.map(|admitted| admitted.member);
        match self.processes.iter().find(|process| process.runs && Some(process.member) == admitted) {
            Some(process) if !process.is_hung => Err(format!("{:?} is healthy but was restarted", process.member)),
            running => Ok(running.is_some()),
        }
    }

    pub(super) fn kill(&mut self, index: usize) {
        if let Some(process) = self.processes.get_mut(index) {
            process.runs = false;
            process.lock_epoch = None;
        }
    }

    pub(super) fn kill_instance(&mut self, instance: Digest) {
        if let Some(index) = self.processes.iter().position(|process| process.member.instance == instance) {
            self.kill(index);
        }
    }

    pub(super) fn is_running(&self, instance: Digest) -> bool {
        self.processes.iter().any(|process| process.runs && process.member.instance == instance)
    }

    /// Advances every process by one tick.
    pub(super) fn tick(&mut self, random: &mut Random) -> Result<(), String> {
        let admitted = self.store.admitted.map(|admitted| admitted.sealed.release);
        for process in self.processes.iter_mut().filter(|process| process.runs) {
            process.age_ticks += 1;
            let healthy = self.settling && admitted == Some(process.release) && process.behavior != Behavior::KeepsLock;
            let behavior = if healthy { Behavior::Good } else { process.behavior };
            let exits = match behavior {
                Behavior::ExitsImmediately => process.age_ticks > 1,
                Behavior::ExitsWithLease => process.lock_epoch.is_some(),
                Behavior::ExitsRandomly => random.one_in(12),
                _ => false,
            };
            if exits {
                process.runs = false;
                process.lock_epoch = None;
                continue;
            }
            if process.is_hung {
                continue;
            }
            let lease =
                self.lease_record.filter(|lease| lease.instance == process.member.instance).map(|lease| lease.epoch);
            if process.behavior == Behavior::WritesEarly
                && process.writable
                && process.locked_at_age == 0
                && self.store.transactions().any(|tx| tx.instance == process.member.instance && tx.is_reversible())
            {
                return Err(format!("{:?} wrote while its deployment counted as reversible", process.member));
            }
            if lease.is_some() && process.lock_epoch.is_none() {
                process.locked_at_age = process.age_ticks;
                process.lock_epoch = lease;
                process.journal_len = self.journal_len;
                if let Some(transaction) = migrating_deployment(&self.store, process.release, process.behavior) {
                    // The copy must be up to date, or already in use by an earlier attempt (`u64::MAX`).
                    match self.copies.iter_mut().find(|copied| copied.transaction == transaction.id) {
                        Some(MigratedCopy { journal_len: Ok(copied), .. }) if *copied == self.journal_len => {
                            *copied = u64::MAX
                        }
                        Some(MigratedCopy { journal_len: Ok(u64::MAX), .. }) => {}
                        copied => return Err(format!("{:?} writes to {copied:?}", process.member)),
                    }
                }
            } else if lease.is_some() {
                process.lock_epoch = lease;
            } else if process.behavior != Behavior::KeepsLock && random.one_in(2) {
                process.lock_epoch = None;
            }
            // The lock holder may still be writing after its lease is revoked.
            if process.lock_epoch.is_some() && random.one_in(2) {
                if process.journal_len != self.journal_len {
                    return Err(format!("an acknowledged write is lost: {:?} did not know of it", process.member));
                }
                self.journal_len += 1;
                process.journal_len = self.journal_len;
            }
        }
        self.check_invariants()
    }

    /// Checks that an automatic abort cannot lose client writes.
    pub(super) fn check_abort(&self, next: &State) -> Result<(), String> {
        let failed = |tx: &&Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
        let Some(tx) = next.deployment.as_ref().filter(failed) else { return Ok(()) };
        let before = self.store.deployment.as_ref().filter(|before| before.id == tx.id && before.outcome.is_none());
        match before {
            Some(before) if before.leased && self.routed_transactions.contains(&tx.id) => {
                Err(format!("{} was aborted although clients may have written", tx.id))
            }
            _ => Ok(()),
        }
    }

    /// Checks the invariants that must always hold.
    pub(super) fn check_invariants(&self) -> Result<(), String> {
        let mut writers = self.processes.iter().filter(|process| process.lock_epoch.is_some());
        if let (Some(one), Some(other)) = (writers.next(), writers.next()) {
            return Err(format!("two processes can write: {:?} and {:?}", one.member, other.member));
        }
        let backend =
            self.route.and_then(|route| self.processes.iter().find(|p| p.runs && p.member.slot == route.slot));
        match backend {
            Some(process) if !process.verified => {
                Err(format!("the stable endpoint routes to {:?}, which is unverified", process.member))
            }
            _ => Ok(()),
        }
    }

    /// Checks the final state once the daemon is idle.
    pub(super) fn check_converged(&self) -> Result<(), String> {
        let state = &self.store;
        let last_admitted = state.admitted;
        let admitted = last_admitted.filter(|_| state.down.is_none());
        let member = admitted.map(|admitted| admitted.member);
        let expect =
            |problem: &str, holds: bool| if holds { Ok(()) } else { Err(format!("after convergence, {problem}")) };
        expect("a command is left", state.queue.is_empty() && state.deployment.is_none() && state.restart.is_none())?;
        expect("an incident is open", state.incidents.is_empty())?;
        let admitted_member = last_admitted.map(|admitted| admitted.member);
        let leftover_count = self.processes.iter().filter(|process| Some(process.member) != admitted_member).count();
        expect("a process is left over", leftover_count == 0)?;
        expect(
            "a service is running although it is down",
            member.is_some() || self.processes.iter().all(|process| !process.runs),
        )?;
        expect("the admitted process does not run", member.is_none_or(|member| self.is_running(member.instance)))?;
        expect("a process hangs", !self.processes.iter().any(|process| process.runs && process.is_hung))?;
        let route = member.filter(|_| admitted.is_some_and(|admitted| admitted.sealed.terms.routed));
        expect("the route has the wrong backend", self.route == route)?;
        let leased = admitted.is_some_and(|admitted| admitted.sealed.terms.leased);
        let holder = self.lease_record.map(|lease| lease.instance);
        expect(
            "the write lease has the wrong holder",
            holder == member.filter(|_| leased).map(|member| member.instance),
        )?;
        let site = state.site.map(|site| site.shown.release);
        expect("the link names another release", site.is_none_or(|_| site == self.link))?;
        expect("a source tree is left over", self.workspaces.is_empty())?;
        expect("too many releases are left over", self.releases.len() <= 4)?;
        expect("the projection is out of date", self.projection == idunn_promotion::projection(state))
    }

    /// Updates the daemon's observations. If `unreliable`, they may be lost or stale, and processes may advance meanwhile.
    pub(super) fn observe(
        &mut self,
        memory: &mut DaemonMemory,
        random: &mut Random,
        unreliable: bool,
    ) -> Result<(), String> {
        let revision = self.store.revision;
        let observed = &mut memory.observed;
        let mut random_bits = if unreliable { random.next() } else { 0 };
        // Each observation is lost with probability 1/8 and stale with probability 1/8.
        let mut is_delivered = |lose: &mut dyn FnMut()| {
            let (lost, late) = (random_bits & 7 == 1, random_bits & 7 == 2);
            random_bits >>= 3;
            if lost {
                lose();
            }
            !lost && !late
        };
        if is_delivered(&mut || observed.lease = None) {
            let is_locked = self.processes.iter().any(|process| process.lock_epoch.is_some());
            let fact = match self.lease_record {
                Some(lease) => WriteLease::Granted(lease),
                None if is_locked && self.bug != DriverBug::HidesHeldLock => WriteLease::Locked,
                None => WriteLease::Free,
            };
            observed.lease = Some(Seen { revision, fact });
        }
        if is_delivered(&mut || observed.processes = None) {
            let process = |process: &SimProcess| Process { instance: process.member.instance, runs: process.runs };
            set_list_observation(&mut observed.processes, revision, self.processes.iter().map(process));
        }
        if is_delivered(&mut || observed.route = None) {
            let hidden = self.bug == DriverBug::HidesStaleRoute
                && !self.route.is_some_and(|route| self.processes.iter().any(|p| p.runs && p.member == route));
            observed.route = Some(Seen { revision, fact: self.route.filter(|_| !hidden) });
        }
        if is_delivered(&mut || observed.link = None) {
            observed.link = Some(Seen { revision, fact: self.link });
        }
        if is_delivered(&mut || observed.releases = None) {
            set_list_observation(&mut observed.releases, revision, self.releases.iter().copied());
        }
        if is_delivered(&mut || observed.projection = None) {
            set_list_observation(&mut observed.projection, revision, self.projection.iter().copied());
        }
        if is_delivered(&mut || observed.stops = None) {
            set_list_observation(&mut observed.stops, revision, self.deployment_brake.iter().cloned());
        }
        if is_delivered(&mut || observed.lifecycle = None) {
            observed.lifecycle = Some(Seen { revision, fact: self.lifecycle_brake.clone() });
        }
        if is_delivered(&mut || observed.workspaces = None) {
            set_list_observation(&mut observed.workspaces, revision, self.workspaces.iter().cloned());
        }
        if is_delivered(&mut || observed.migration = None) {
            observed.migration = Some(Seen { revision, fact: self.migration() });
            observed.apart = Some(Seen { revision, fact: self.candidate_migrates() });
        }
        let drained = self.store.draining().filter(|_| self.clients_disconnected);
        observed.left = drained.map(|member| Seen { revision, fact: member.instance });
        observed.odin = self.verdict.clone().map(|fact| Seen { revision, fact });
        if self.odin_reachable {
            set_list_observation(&mut observed.missing, revision, self.missing.iter().cloned());
        } else {
            observed.missing = None;
        }
        match (&mut observed.build, &memory.build) {
            (Some(observed), Some(build)) => {
                observed.revision = revision;
                observed.fact.clone_from(build);
            }
            (observed, build) => *observed = build.clone().map(|fact| Seen { revision, fact }),
        }
        if let Some(build) = &mut memory.build
            && build.progress == Progress::Running
            && random.one_in(2)
        {
            let built = self.built_releases.last().filter(|built| built.behavior != Behavior::CannotBeBuilt);
            build.progress = built.map_or(Progress::Failed(String::new()), |built| Progress::Sealed(built.sealed));
        }
        if unreliable && random.one_in(4) { self.tick(random) } else { Ok(()) }
    }

    fn candidate_migrates(&self) -> bool {
        let sealed = self.store.deployment.as_ref().and_then(|tx| tx.sealed);
        let built = self
            .built_releases
            .iter()
            .find(|built| sealed.is_some_and(|sealed| sealed.release == built.sealed.release));
        built.is_some_and(|built| migrating_deployment(&self.store, built.sealed.release, built.behavior).is_some())
    }

    fn migration(&self) -> Migration {
        let Some(tx) = self.store.deployment.as_ref().filter(|_| self.bug != DriverBug::SkipsMigration) else {
            return Migration::Done;
        };
        if !self.candidate_migrates() {
            return Migration::Done;
        }
        match self.copies.iter().find(|copied| copied.instance == tx.instance) {
            None => Migration::Wanted,
            Some(MigratedCopy { journal_len: Ok(_), .. }) => Migration::Done,
            Some(MigratedCopy { journal_len: Err(error), .. }) => Migration::Failed(error.clone()),
        }
    }

    /// Migrates the data for a candidate.
    fn migrate(&mut self, instance: Digest) -> Result<(), String> {
        if let Some(writer) = self.processes.iter().find(|process| process.lock_epoch.is_some()) {
            return Err(format!("two processes can write: a migration and {:?}", writer.member));
        }
        let Some(tx) = self.store.deployment.as_ref().filter(|tx| tx.instance == instance) else { return Ok(()) };
        let fails_migration =
            |process: &&SimProcess| process.member.instance == instance && process.behavior == Behavior::CannotMigrate;
        let failed = self.processes.iter().any(|process| fails_migration(&process));
        let journal_len = if failed { Err("migration failed".to_owned()) } else { Ok(self.journal_len) };
        // Replace the copy of any earlier attempt.
        self.copies.retain(|copied| copied.transaction != tx.id);
        self.copies.push(MigratedCopy { instance, transaction: tx.id.clone(), journal_len });
        Ok(())
    }

    /// Executes an effect as a driver would.
    pub(super) fn apply(&mut self, effect: &Effect, memory: &mut DaemonMemory) -> Result<(), String> {
        let revision = self.store.revision;
        match effect {
            Effect::Build(id) => {
                if !self.workspaces.contains(id) {
                    self.workspaces.push(id.clone());
                }
                memory.build = Some(Build { transaction: id.clone(), progress: Progress::Running });
            }
            Effect::Install(release) => {
                if !self.releases.contains(release) {
                    self.releases.insert(0, *release);
                }
            }
            Effect::Prune(release) => self.releases.retain(|existing| existing != release),
            Effect::RemoveWorkspace(id) => self.workspaces.retain(|existing| existing != id),
            Effect::Start { member, release } => self.start(*member, *release)?,
            Effect::Stop(instance) => self.kill_instance(*instance),
            Effect::Remove(instance) => {
                self.processes.retain(|process| process.runs || process.member.instance != *instance);
            }
            Effect::Challenge { member, via } => {
                let response = self.probe(*member, *via).ok_or("no response".to_owned());
                let failure_count =
                    u32::from(response.as_ref().map_or(true, |response| response.health == Health::Failed));
                let answer = ProbeResult {
                    instance: member.instance,
                    via: *via,
                    asked: self.now,
                    said: response,
                    in_vain: failure_count,
                };
                let answers = &mut memory.observed.answers;
                let is_same_probe =
                    |old: &Seen<ProbeResult>| (old.fact.instance, old.fact.via) == (member.instance, *via);
                let before = answers.iter().position(is_same_probe).map(|index| answers.swap_remove(index).fact);
                answers.push(Seen { revision, fact: answer.with_previous_failures(before.as_ref()) });
            }
            Effect::Migrate(instance) => self.migrate(*instance)?,
            Effect::Revoke => self.lease_record = None,
            Effect::Grant(lease) => {
                for process in &mut self.processes {
                    process.writable = process.member.instance == lease.instance;
                }
                self.lease_record = Some(*lease);
            }
            Effect::Preflight(member) => {
                let behavior = self.processes.iter().find(|process| process.member == *member).map(|p| p.behavior);
                let refused = (behavior == Some(Behavior::RouteRefused)).then(String::new);
                let preflights = &mut memory.observed.preflights;
                preflights.retain(|old| old.revision == revision && old.fact.member != *member);
                preflights.push(Seen { revision, fact: Preflight { member: *member, refused } });
            }
            Effect::Route(member) => self.set_route(*member)?,
            Effect::Withdraw => self.route = None,
            Effect::Flip(release) => self.link = Some(*release),
            Effect::Publish(projection) => self.projection.clone_from(projection),
        }
        self.check_invariants()
    }

    fn start(&mut self, member: Membership, release: Digest) -> Result<(), String> {
        if self.processes.iter().any(|process| process.member.instance == member.instance) {
            return Ok(());
        }
        let built = self.built_releases.iter().find(|built| built.sealed.release == release).unwrap();
        if self.store.down.is_some() && self.store.deployment.is_none() {
            return Err("a process was started although the service is down".to_owned());
        }
        if !self.releases.contains(&release) {
            return Err("a release was started that is not installed".to_owned());
        }
        let stops_first = |release| self.terms(release).rollout == Rollout::StopFirst;
        let mut others = self.processes.iter().filter(|process| process.runs);
        if stops_first(release) && others.any(|process| process.was_routed || stops_first(process.release)) {
            return Err("a stop-first process overlapped with another".to_owned());
        }
        self.processes.push(SimProcess {
            member,
            release,
            behavior: built.behavior,
            runs: true,
            age_ticks: 0,
            lock_epoch: None,
            journal_len: 0,
            verified: false,
            was_routed: false,
            is_hung: false,
            writable: self.bug == DriverBug::MountsWritableEarly,
            locked_at_age: 0,
        });
        Ok(())
    }

    fn terms(&self, release: Digest) -> Terms {
        self.built_releases.iter().find(|built| built.sealed.release == release).unwrap().sealed.terms
    }

    /// Points the proxy at `member`. Fails if an old process that had to stop first is still running.
    fn set_route(&mut self, member: Membership) -> Result<(), String> {
        self.route = Some(member);
        self.routed_transactions
            .extend(self.store.deployment.iter().filter(|tx| tx.instance == member.instance).map(|tx| tx.id.clone()));
        let next = self.processes.iter().find(|process| process.runs && process.member == member).map(|p| p.release);
        let exclusive = next.is_some_and(|release| self.terms(release).rollout == Rollout::Fenced);
        let other = self.processes.iter().find(|other| other.runs && other.was_routed && other.member != member);
        if let Some(other) = other.filter(|other| exclusive && !self.terms(other.release).leased) {
            return Err(format!("{:?} serves concurrently with {:?}, which cannot be fenced", member, other.member));
        }
        for process in &mut self.processes {
            process.was_routed |= process.member == member;
        }
        Ok(())
    }

    /// Returns a process's response to a health probe, or `None` if it does not respond.
    fn probe(&mut self, member: Membership, via: Via) -> Option<Presence> {
        let slot = match via {
            Via::Private => member.slot,
            Via::Route => self.route?.slot,
        };
        let epoch = self.store.lease.epoch;
        let admitted = self.store.admitted.map(|admitted| admitted.sealed.release);
        let process = self.processes.iter_mut().find(|process| process.runs && process.member.slot == slot)?;
        if process.member.instance != member.instance
            || process.is_hung
            || self.now.up_millis < self.stalled_until_millis
        {
            return None;
        }
        let built = self.built_releases.iter().find(|built| built.sealed.release == process.release)?;
        let terms = built.sealed.terms;
        let warm = Presence { health: Health::Warming, epoch: process.lock_epoch };
        let ready = !terms.leased || process.lock_epoch.is_some();
        if self.bug == DriverBug::FakesProbeResults {
            let leased = terms.leased && self.store.lease.holder == Some(member.instance);
            let health = if leased || !terms.leased { Health::Active } else { Health::Warming };
            return Some(Presence { health, epoch: leased.then_some(epoch) });
        }
        let behavior =
            if self.settling && admitted == Some(process.release) { Behavior::Good } else { process.behavior };
        let response = match behavior {
            Behavior::NeverAnswers => return None,
            Behavior::Supervised if process.age_ticks < process.locked_at_age + 4 => return None,
            Behavior::Supervised if process.locked_at_age > 0 && process.lock_epoch.is_none() => return None,
            Behavior::ReportsFailure => Presence { health: Health::Failed, ..warm },
            Behavior::NeverReady => warm,
            Behavior::FailsAfterMigration if process.lock_epoch.is_some() => {
                Presence { health: Health::Failed, ..warm }
            }
            Behavior::FailsAfterMigration => warm,
            Behavior::ClaimsReady => Presence { health: Health::Active, epoch: Some(epoch) },
            _ if ready && process.age_ticks > 1 => Presence { health: Health::Active, ..warm },
            _ => warm,
        };
        process.verified |= response.health == Health::Active;
        Some(response)
    }

    /// Returns the deployment in progress, or else the restart.
    pub(super) fn candidate(&self) -> Option<&Transaction> {
        self.store.transactions().next()
    }
}

/// Returns the deployment that must migrate data for `release`. The admitted release needs no migration.
fn migrating_deployment(state: &State, release: Digest, behavior: Behavior) -> Option<&Transaction> {
    let is_new_release = state.admitted.is_some_and(|admitted| admitted.sealed.release != release);
    let release_migrates =
        matches!(behavior, Behavior::Migrates | Behavior::CannotMigrate | Behavior::FailsAfterMigration);
    state.deployment.as_ref().filter(|tx| {
        is_new_release
            && release_migrates
            && tx.phase.is_advancing()
            && tx.sealed.is_some_and(|sealed| sealed.release == release)
    })
}

fn set_list_observation<T>(fact: &mut Option<Seen<Vec<T>>>, revision: u64, items: impl Iterator<Item = T>) {
    let seen = fact.get_or_insert_with(|| Seen { revision, fact: Vec::new() });
    seen.revision = revision;
    seen.fact.clear();
    seen.fact.extend(items);
}

/// The terms of an ordinary stateful service.
pub(super) fn terms() -> Terms {
    Terms {
        product: Product::Service,
        routed: true,
        leased: true,
        rollout: Rollout::Fenced,
        slots: 2,
        retain: 2,
        deadlines: Deadlines::default(),
        drain: Duration::from_secs(15),
    }
}

/// Records an attempt at an effect.
pub(super) fn record_attempt(
    memory: &mut DaemonMemory,
    revision: u64,
    effect: &Effect,
    error: Option<String>,
    now: Time,
) {
    let attempts = &mut memory.observed.tried;
    attempts.retain(|old| old.revision == revision);
    match attempts.iter_mut().find(|old| old.fact.effect == *effect) {
        Some(old) => old.fact = Tried { effect: effect.clone(), times: old.fact.times + 1, last: now, error },
        None => attempts.push(Seen { revision, fact: Tried { effect: effect.clone(), times: 1, last: now, error } }),
    }
}
