//! The deployment daemon's observations of one target (a service or static site), which are the input of its state
//! machine. Each is tagged with the revision of the stored state, so that stale ones can be ignored.
//!
//! The *candidate* is the new process that a deployment starts, and the *write lease* is the exclusive right to write
//! the service's data. *Odin* is the discovery service, which checks processes independently of the daemon.

use super::{Backend, Brake, Effect, Grant, ReleaseSpec, Time};
use idunn_runtime::{Digest, Name};

/// An observation, or `None` if it failed. `None` always means "unknown", never "absent".
pub type Observation<T> = Option<Versioned<T>>;

/// An observation made at a given revision of the durable state.
///
/// It is valid only at that revision. It may predate the last effect, which is harmless because the effects of one
/// revision are idempotent and never undo each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned<T> {
    /// The state revision when the observation began.
    pub revision: u64,
    /// The observed value.
    pub value: T,
}

/// All observations of one target. Any of them may be missing, late or repeated.
#[derive(Clone, Debug, Default)]
pub struct Observed {
    /// All of the target's processes known to the process manager (such as systemd), including those not in the durable
    /// state.
    pub processes: Observation<Vec<Process>>,
    /// The write lease.
    pub lease: Observation<WriteLease>,
    /// The proxy's current backend, or `None` if there is no backend or no proxy.
    pub route: Observation<Option<Backend>>,
    /// The release that a static target's symlink points to, or `None` if it points to no known release.
    pub link: Observation<Option<Digest>>,
    /// The status of the current build.
    pub build: Observation<Build>,
    /// The installed releases in retention order: rollback targets first, then the newest.
    pub releases: Observation<Vec<Digest>>,
    /// The status of the candidate's data migration.
    pub migration: Observation<Migration>,
    /// Whether the candidate writes to a migrated copy of the data, leaving the old process's data untouched.
    pub writes_to_copy: Observation<bool>,
    /// The transactions that have a source tree or staged files.
    pub workspaces: Observation<Vec<Name>>,
    /// The list of expected processes that was last published for Odin.
    pub registry: Observation<Vec<super::RegistryEntry>>,
    /// The draining process, once all of its clients have disconnected.
    pub drained_instance: Observation<Digest>,
    /// The latest probe result per process and path. Results for running processes survive state changes, so that
    /// consecutive failures can be counted.
    pub probe_results: Vec<Versioned<ProbeResult>>,
    /// The latest route preflight per process.
    pub preflights: Vec<Versioned<Preflight>>,
    /// The switches with which a person can block deployments of this target.
    pub deployment_brakes: Observation<Vec<Brake>>,
    /// The switch with which an operator can block automatic restarts.
    pub lifecycle_brake: Observation<Brake>,
    /// The new release's unmet dependencies on other targets.
    pub unmet_dependencies: Observation<Vec<UnmetDependency>>,
    /// Odin's verdict on the candidate. `None` if the deployment does not need one.
    pub odin: Option<Versioned<Verdict>>,
    /// The effects attempted since the last state change.
    pub attempts: Vec<Versioned<Attempts>>,
}

/// Odin's assessment of a candidate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Odin gave no valid report.
    Unavailable(UnmetDependency),
    /// Odin cannot confirm that the candidate is running with its dependencies met, for this reason.
    Disputed(String),
    /// The candidate is running and its dependencies are met, but it is not ready, for this reason.
    Present(String),
    /// The candidate is ready.
    Ready,
}

/// An observed process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Process {
    /// Its instance ID, which is never reused.
    pub instance: Digest,
    /// Whether it is running. A process that is being stopped counts as running.
    pub is_running: bool,
}

/// The observed write lease, which consists of a record and a lock held by the writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteLease {
    /// The lease record is absent, and a later check found the lock free, so no process can write.
    Free,
    /// There is no record, but a process still holds the lock.
    Locked,
    /// The record contains this grant.
    Granted(Grant),
}

/// The migration status of data written by an older release.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Migration {
    /// The data is in the format that the candidate expects.
    Done,
    /// The data must be migrated first.
    Pending,
    /// The migration failed with this message.
    Failed(String),
}

/// The build of one transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The transaction's ID.
    pub transaction: Name,
    /// The build's status.
    pub progress: BuildProgress,
}

/// The status of a build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildProgress {
    /// The build is in progress.
    Running,
    /// The build failed with this message.
    Failed(String),
    /// The build produced this immutable release.
    Built(ReleaseSpec),
}

/// The result of a probe, after verification of signatures and nonce.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    /// The probed process.
    pub instance: Digest,
    /// The path over which the probe was sent.
    pub via: Via,
    /// When the probe was sent.
    pub sent_at: Time,
    /// The process's response, or the reason that there was no valid one.
    pub response: Result<ReportedStatus, String>,
    /// Consecutive probes, including this one, that got no response or a `Failed` one.
    pub consecutive_failures: u32,
}

impl ProbeResult {
    /// Continues the consecutive failure count of the previous result.
    pub fn with_previous_failures(self, previous: Option<&Self>) -> Self {
        let previous = previous.filter(|previous| {
            self.consecutive_failures > 0 && previous.instance == self.instance && previous.via == self.via
        });
        Self {
            consecutive_failures: self
                .consecutive_failures
                .saturating_add(previous.map_or(0, |previous| previous.consecutive_failures)),
            ..self
        }
    }
}

/// The network path to a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// Its private address.
    Private,
    /// The proxy address that clients use.
    Route,
}

/// A process's self-reported status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReportedStatus {
    /// Its health.
    pub health: Health,
    /// The sequence number of the write lease that it holds.
    pub lease_epoch: Option<u64>,
}

/// The health of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// It is not yet ready to serve.
    Warming,
    /// It is serving.
    Active,
    /// It is serving with reduced functionality.
    Degraded,
    /// It cannot serve.
    Failed,
}

/// An unmet dependency of a release on another target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnmetDependency {
    /// The name of the interface that another target must provide.
    pub capability: Name,
    /// Whether the dependency must be met before the process starts.
    pub before_start: bool,
    /// A sentence that describes the problem.
    pub reason: String,
    /// A command that fixes it, if there is one.
    pub help: Option<String>,
}

/// The result of a dry run of a route change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preflight {
    /// The proposed backend.
    pub backend: Backend,
    /// The reason that the route would be rejected, if any.
    pub rejection: Option<String>,
}

/// An attempted effect. If the same effect is needed again, the attempt failed or has not taken effect.
#[derive(Clone, Debug, PartialEq)]
pub struct Attempts {
    /// The effect.
    pub effect: Effect,
    /// The number of attempts.
    pub count: u32,
    /// The time of the last attempt.
    pub last_attempt_at: Time,
    /// The last attempt's error, if any.
    pub error: Option<String>,
}
