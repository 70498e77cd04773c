//! A simulated host with processes, locks, files and a proxy. It is cheap enough for 100,000 runs per test.
//!
//! It executes the steps of the deployment state machine and returns an error when a safety invariant is violated. The
//! simulated service appends to a journal while it holds the *write lease*, which consists of a record that names the
//! writer and a lock that the writer takes. A *brake* is an operator's switch that pauses deployments or restarts.

mod effects;
mod invariants;
mod observe;
mod processes;
pub(super) mod schemas;
mod snapshots;

use crate::random::Random;
use idunn_promotion::{
    Attempts, Backend, Brake, BrakeOwner, BrakeState, Build, Deadlines, Effect, Grant, Observed, RegistryEntry,
    ReleaseSpec, Rollout, RolloutPolicy, TargetState, TargetType, Time, Transaction, UnmetDependency, Verdict,
    Versioned,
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

/// A deliberate bug in the code that observes and changes the host, used to check that the simulation detects invariant
/// violations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DriverBug {
    None,
    /// The lease lock is reported free while it is held.
    HidesHeldLock,
    /// Every probe returns the expected response, whatever the process's state.
    FakesProbeResults,
    /// The route is reported absent when its backend is not running.
    HidesStaleRoute,
    /// The migration is always reported as done.
    SkipsMigration,
    /// State is mounted writable from the start.
    MountsWritableEarly,
    /// A snapshot lacks the writes made after the copy ahead of the pause.
    SkipsLastPass,
    /// A restore does not run `before_release`.
    RestoresWithoutMigration,
    /// A restore with a rollback returns to the previous release.
    IgnoresReleaseOfSnapshot,
    /// A rollback to another commit does not warn.
    RollsBackSilently,
}

#[derive(Clone, Debug)]
struct SimProcess {
    backend: Backend,
    release: Digest,
    behavior: Behavior,
    is_running: bool,
    /// The number of ticks that it has run.
    age_ticks: u32,
    /// The sequence number of the lease under which it holds the lock.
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
    spec: ReleaseSpec,
    behavior: Behavior,
}

/// A migrated copy of the data, made for the new process of one deployment.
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
    pub(super) state: TargetState,
    pub(super) bug: DriverBug,
    /// If set, deployed releases stop misbehaving, so that the run can converge.
    pub(super) is_converging: bool,
    pub(super) deployment_brake: Option<Brake>,
    pub(super) lifecycle_brake: Brake,
    /// Unmet dependencies.
    pub(super) unmet_dependencies: Vec<UnmetDependency>,
    /// Whether Odin, the service discovery server, is reachable.
    pub(super) odin_reachable: bool,
    /// Odin's assessment of the process that is being deployed, if the host runs Odin.
    pub(super) verdict: Option<Verdict>,
    /// Whether all clients have disconnected from the draining process.
    pub(super) clients_disconnected: bool,
    /// All probes time out until this uptime, in milliseconds.
    stalled_until_millis: u64,
    processes: Vec<SimProcess>,
    pub(super) lease_record: Option<Grant>,
    /// The process to which the proxy sends traffic.
    pub(super) route: Option<Backend>,
    /// The release that a static site's symlink points to.
    link: Option<Digest>,
    /// The installed releases.
    releases: Vec<Digest>,
    /// The deployments that have a source tree on disk.
    workspaces: Vec<Name>,
    /// The processes that are published for service discovery.
    registry: Vec<RegistryEntry>,
    journal_len: u64,
    pub(super) snapshots: snapshots::Snapshots,
    pub(super) schemas: schemas::Schemas,
    copies: Vec<MigratedCopy>,
    /// The deployments whose new processes have received traffic.
    routed_transactions: Vec<Name>,
    /// Every release that the test has added, installed or not. A build produces the last one.
    built_releases: Vec<Release>,
    boot_count: u64,
}

/// The daemon's in-memory state, which is lost in a crash.
#[derive(Default)]
pub(super) struct DaemonMemory {
    pub(super) observed: Observed,
    pub(super) handover: idunn_promotion::Observation<idunn_promotion::handover::Handover>,
    build: Option<Build>,
}

pub(super) fn operator_brake(brake_state: BrakeState) -> Brake {
    Brake { owner: BrakeOwner::Operator, state: brake_state, clear_command: String::new() }
}

impl World {
    pub(super) fn new(bug: DriverBug) -> Self {
        let now = Time { boot: Digest::from_bytes([0; 32]), up_millis: 1_000_000, unix_millis: 0 };
        Self {
            now,
            state: TargetState::new("target".parse().unwrap(), now),
            bug,
            is_converging: false,
            deployment_brake: None,
            lifecycle_brake: operator_brake(BrakeState::Absent),
            unmet_dependencies: Vec::new(),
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
            registry: Vec::new(),
            journal_len: 0,
            snapshots: snapshots::Snapshots::default(),
            schemas: schemas::Schemas::default(),
            copies: Vec::new(),
            routed_transactions: Vec::new(),
            built_releases: Vec::new(),
            boot_count: 0,
        }
    }

    /// Adds a release that the next build will make.
    pub(super) fn add_release(&mut self, policy: RolloutPolicy, behavior: Behavior) {
        let mut release = [1; 32];
        release[..8].copy_from_slice(&(self.built_releases.len() as u64).to_le_bytes());
        let release = Digest::from_bytes(release);
        self.built_releases.push(Release { spec: ReleaseSpec { id: release, plan: release, policy }, behavior });
    }

    /// Returns the index of the deployed release, in the order added.
    pub(super) fn deployed_release(&self) -> Option<usize> {
        let deployed = self.state.current_release()?;
        self.built_releases.iter().position(|built| built.spec.id == deployed.id)
    }

    pub(super) fn add_random_release(&mut self, random: &mut Random, policy: RolloutPolicy) {
        let behavior = if random.one_in(2) { Behavior::Good } else { BEHAVIORS[random.below(BEHAVIORS.len())] };
        self.add_release(policy, behavior);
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
            (process.is_running, process.lock_epoch) = (false, None);
        }
    }

    pub(super) fn kill(&mut self, index: usize) {
        if let Some(process) = self.processes.get_mut(index) {
            process.is_running = false;
            process.lock_epoch = None;
        }
    }

    pub(super) fn kill_oldest_process(&mut self) {
        self.kill(0);
    }

    pub(super) fn hang_oldest_process(&mut self) {
        self.hang(0);
    }

    pub(super) fn kill_instance(&mut self, instance: Digest) {
        if let Some(index) = self.processes.iter().position(|process| process.backend.instance == instance) {
            self.kill(index);
        }
    }

    pub(super) fn is_running(&self, instance: Digest) -> bool {
        self.processes.iter().any(|process| process.is_running && process.backend.instance == instance)
    }

    /// Returns the deployment in progress, or else the restart.
    pub(super) fn active_transaction(&self) -> Option<&Transaction> {
        self.state.transactions().next()
    }
}

/// Returns the deployment that must migrate data for `release`. The current release needs no migration.
fn migrating_deployment(state: &TargetState, release: Digest, behavior: Behavior) -> Option<&Transaction> {
    let is_new_release = state.current.is_some_and(|current| current.release.id != release);
    let release_migrates =
        matches!(behavior, Behavior::Migrates | Behavior::CannotMigrate | Behavior::FailsAfterMigration);
    state.deployment.as_ref().filter(|tx| {
        is_new_release
            && release_migrates
            && tx.phase.is_advancing()
            && tx.release.is_some_and(|release_spec| release_spec.id == release)
    })
}

/// Returns the rollout policy of an ordinary stateful service: it is behind the proxy, needs the write lease, and has
/// two ports (`slots`) for its old and new processes.
pub(super) fn stateful_policy() -> RolloutPolicy {
    RolloutPolicy {
        target_type: TargetType::Service,
        has_route: true,
        needs_lease: true,
        strategy: Rollout::Fenced,
        port_count: 2,
        retained_releases: 2,
        deadlines: Deadlines::default(),
        drain_timeout: Duration::from_secs(15),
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
    let attempts = &mut memory.observed.attempts;
    attempts.retain(|old| old.revision == revision);
    match attempts.iter_mut().find(|old| old.value.effect == *effect) {
        Some(old) => {
            old.value = Attempts { effect: effect.clone(), count: old.value.count + 1, last_attempt_at: now, error }
        }
        None => attempts.push(Versioned {
            revision,
            value: Attempts { effect: effect.clone(), count: 1, last_attempt_at: now, error },
        }),
    }
}
