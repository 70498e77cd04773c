//! The output of the state machine: write a new state, run an effect, or wait.
//!
//! The deployment daemon executes these steps for one service or static site. A *transaction* is a command or restart
//! in progress, and its *candidate* is the new process. The *write lease* is the exclusive right to write the service's
//! data, and the *stable endpoint* is the proxy address that clients use.

use super::{Backend, Brake, Grant, Operation, Phase, TargetState, UnmetDependency, Via};
use idunn_runtime::{Digest, Name};
use std::fmt;
use std::time::Duration;

/// The next step.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Store this state by compare-and-swap. Transactions that it no longer contains must be written to the history
    /// first.
    Write(Box<TargetState>),
    /// Run this effect.
    Do(Effect),
    /// Nothing can be done now.
    Wait(Wait),
}

/// An action on the host. Every effect is idempotent and fully determined by the durable state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Start building a transaction's release in the background, unless the build is already running.
    Build(Name),
    /// Install a built release.
    Install(Digest),
    /// Remove an installed release.
    Prune(Digest),
    /// Cancel a transaction's build if it is running, and remove its source tree and staged files.
    RemoveWorkspace(Name),
    /// Start a process on a private address. An instance that has exited is never started again.
    Start {
        /// The instance ID and address.
        backend: Backend,
        /// The release to run.
        release: Digest,
    },
    /// Signal a process to stop, and kill it after its grace period.
    Stop(Digest),
    /// Clean up after a process that has exited.
    Remove(Digest),
    /// Probe a process for its signed status.
    Probe {
        /// The process.
        backend: Backend,
        /// The network path to use.
        via: Via,
    },
    /// Migrate the current release's data for this candidate. No process can write during the migration.
    Migrate(Digest),
    /// Remove the record of the write lease.
    RevokeLease,
    /// Write the record of the write lease.
    Grant(Grant),
    /// Check whether the proxy would accept a backend, as a dry run.
    Preflight(Backend),
    /// Point the stable endpoint at a process.
    Route(Backend),
    /// Remove the stable endpoint's backend.
    RemoveRoute,
    /// Switch a static site's symlink to this release, after copying any operator-supplied file next to it.
    SwitchSymlink(Digest),
    /// Replace the registry published for Odin, the discovery service.
    Publish(Vec<RegistryEntry>),
}

/// One process in the registry: the list of expected processes published for Odin, the discovery service. Status
/// messages call this list the projection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RegistryEntry {
    /// Its release.
    pub release: Digest,
    /// Its process.
    pub instance: Digest,
    /// Whether the process has been seen running. The signed record of its start is published only after that.
    pub has_started: bool,
    /// The sequence number of its write lease, if it holds one.
    pub epoch: Option<u64>,
}

/// How long to wait, and why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wait {
    /// The delay before reevaluating if no event arrives. `None` means no timer.
    pub requeue_after: Option<Duration>,
    /// The reasons for waiting, as shown by `idunn status`.
    pub reasons: Vec<WaitReason>,
}

impl Wait {
    pub(super) fn new(recheck_after: Duration, reasons: Vec<WaitReason>) -> Self {
        Self { requeue_after: Some(recheck_after), reasons }
    }

    /// Returns a step that waits for one reason.
    pub(super) fn on(reason: WaitReason, recheck_after: Duration) -> Step {
        Step::Wait(Self::new(recheck_after, vec![reason]))
    }

    pub(super) fn add(&mut self, other: Self) {
        self.requeue_after = self.requeue_after.into_iter().chain(other.requeue_after).min();
        self.reasons.extend(other.reasons);
    }
}

/// A reason for waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WaitReason {
    /// The named observation is unavailable.
    Unknown(&'static str),
    /// An effect failed or has not taken effect yet, and will be retried.
    Tried(Effect, Option<String>),
    /// The candidate is not yet in the published registry.
    NotRegistered,
    /// The release is being built.
    Building,
    /// The phase is in progress.
    Phase(Operation, Phase),
    /// The phase is blocked because the process gave no valid response.
    Unproven(Operation, Phase, String),
    /// A process must exit first.
    ProcessStopping,
    /// A person has engaged this switch to block deployments.
    Stopped(Brake),
    /// An operator has engaged this switch to block automatic restarts.
    Braked(Brake),
    /// The release has an unmet dependency.
    Missing(UnmetDependency),
    /// A restart is about to finish.
    RestartCommitting,
    /// The service exited and will be restarted after this backoff.
    Pause(Duration),
    /// The service is running but failed a liveness probe.
    LivenessProbeFailed,
    /// Every private address is taken.
    NoFreePort,
    /// A process still holds the lock of a revoked write lease.
    LeaseStillLocked,
    /// The replaced process is draining.
    Draining,
    /// The candidate is stuck and may have written, so only an operator can roll back.
    Operator(Name),
}

impl WaitReason {
    /// Returns a command that resolves the wait, if there is one.
    pub fn command(&self) -> Option<String> {
        match self {
            Self::Stopped(brake) | Self::Braked(brake) => Some(brake.clear_command.clone()),
            Self::Missing(missing) => missing.help.clone(),
            Self::Operator(id) => Some(format!("idunn expire {id} --accept-writes")),
            _ => None,
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unknown(subject) => write!(f, "{subject} cannot be observed"),
            Self::Tried(effect, Some(error)) => write!(f, "{effect} failed and will be retried: {error}"),
            Self::Tried(effect, None) => write!(f, "{effect} has not taken effect yet and will be retried"),
            Self::NotRegistered => f.write_str("waiting for the candidate to be published in the projection"),
            Self::Building => f.write_str("the release is being built"),
            Self::Phase(Operation::Restart, phase) => write!(f, "the service is restarted, {}", phase.status_text()),
            Self::Phase(_, phase) => f.write_str(phase.status_text()),
            Self::Unproven(kind, phase, reason) => write!(f, "{}: {reason}", Self::Phase(*kind, *phase)),
            Self::ProcessStopping => f.write_str("waiting for an old process to exit"),
            Self::Stopped(brake) | Self::Braked(brake) => brake.fmt(f),
            Self::Missing(missing) => f.write_str(&missing.reason),
            Self::RestartCommitting => f.write_str("a restart is about to be admitted"),
            Self::Pause(backoff) => write!(f, "the service restarts {} s after it exited", backoff.as_secs()),
            Self::LivenessProbeFailed => f.write_str("the service failed a liveness probe; retrying"),
            Self::NoFreePort => f.write_str("every private address is taken; the binding's port range is too small"),
            Self::LeaseStillLocked => f.write_str("the write lease was revoked, but its lock is still held"),
            Self::Draining => f.write_str("the replaced process is draining"),
            Self::Operator(_) => f.write_str(
                "the candidate has held the write lease and may have written, so only an operator can roll back",
            ),
        }
    }
}

impl Phase {
    /// Describes the phase for status output.
    fn status_text(self) -> &'static str {
        match self {
            Self::Preparing => "the release is being installed",
            Self::Starting => "the candidate is being started",
            Self::Warming => "the candidate has to pass its checks",
            Self::Fencing => "the old process has to stop writing",
            Self::Leasing => "the candidate is being given the write lease",
            Self::AwaitingReady => "the candidate has to become ready",
            Self::Routing => "the stable endpoint is being moved",
            Self::Committing => "the candidate has to pass a final readiness check",
            Self::Draining => "the service is draining",
            Self::Stopping => "the service has to stop writing and exit",
            Self::Removing => "the target's resources are being removed",
            Self::Aborting => "the candidate is being stopped",
            Self::Complete => "the transaction is complete",
        }
    }
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Build(_) => "building the release",
            Self::Install(_) => "installing the release",
            Self::Prune(_) => "removing an old release",
            Self::RemoveWorkspace(_) => "removing the source tree",
            Self::Start { .. } => "starting the process",
            Self::Stop(_) => "stopping a process",
            Self::Remove(_) => "cleaning up an exited process",
            Self::Probe { .. } => "probing the process",
            Self::Migrate(_) => "migrating the state",
            Self::RevokeLease => "revoking the write lease",
            Self::Grant(_) => "granting the write lease",
            Self::Preflight(_) => "validating the route",
            Self::Route(_) => "moving the stable endpoint",
            Self::RemoveRoute => "withdrawing the stable endpoint",
            Self::SwitchSymlink(_) => "moving the link",
            Self::Publish(_) => "publishing the projection",
        })
    }
}
