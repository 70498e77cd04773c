//! The state that Idunn, the deployment daemon, stores on disk for one *target*: a service or a static site.
//!
//! An operator's command waits in a queue as a `Request` and then runs as a `Transaction`. A deployment:
//!
//! 1. Builds a release and starts a new process, the *candidate*, on a private port.
//! 2. *Takes over*: moves the write lease, the exclusive right to write the service's data, to the candidate.
//! 3. Points the *stable endpoint*, the proxy address that clients use, at the candidate.
//! 4. Records the candidate as the process in service.
//!
//! A static site has no process. Deploying it only switches a symlink to the new release.
//!
//! The `serde` names are those of the stored records and of `idunn status --output json`.

use super::Time;
use cultcache::Record;
use idunn_runtime::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// All durable state of one target. It is replaced atomically, by compare-and-swap on `revision`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TargetState {
    /// The target's name.
    pub target: Name,
    /// Incremented on every change. Observations of the host that were made at an earlier revision are ignored.
    pub revision: u64,
    /// Commands that have not started, oldest first.
    pub queue: Vec<Request>,
    /// The operator command in progress, of any kind.
    pub deployment: Option<Transaction>,
    /// The automatic restart in progress.
    pub restart: Option<Transaction>,
    /// The process in service and its release. The daemon restarts that release if the process exits.
    #[serde(rename = "admitted")]
    pub current: Option<DeployedInstance>,
    /// When an operator took the target down. While this is set, the service is not restarted.
    #[serde(rename = "down")]
    pub down_since: Option<Time>,
    /// The current release of a static target.
    pub site: Option<Site>,
    /// The write lease.
    pub lease: Lease,
    /// Recent restarts, for backoff and crash loop detection.
    pub restarts: Restarts,
    /// Open incidents.
    pub incidents: Vec<Incident>,
}

impl Record for TargetState {
    const TYPE: &'static str = "idunn.target_state";
    const SCHEMA: &'static str = "idunn.target_state.v1";
}

impl TargetState {
    /// Creates the state of a target that has never been deployed.
    pub fn new(target: Name, now: Time) -> Self {
        Self {
            target,
            revision: 0,
            queue: Vec::new(),
            deployment: None,
            restart: None,
            current: None,
            down_since: None,
            site: None,
            lease: Lease { epoch: 0, holder: None, since: now },
            restarts: Restarts::default(),
            incidents: Vec::new(),
        }
    }

    /// Returns the transaction that has taken over the target and so controls its lease and route. There is at most
    /// one.
    pub fn controlling_transaction(&self) -> Option<&Transaction> {
        self.transactions().find(|tx| tx.took_over_at.is_some() && tx.phase.is_advancing())
    }

    /// Returns the process in service and its release, unless the target is down.
    pub fn serving(&self) -> Option<DeployedInstance> {
        self.current.filter(|_| self.down_since.is_none())
    }

    /// Returns the deployed release of the service or static site, even if the service is down.
    pub fn current_release(&self) -> Option<ReleaseSpec> {
        self.current.map(|current| current.release).or(self.site.map(|site| site.current))
    }

    /// Returns whether an operator has taken the target down.
    pub fn is_down(&self) -> bool {
        self.down_since.is_some()
    }

    /// Returns the process that is draining its connections.
    pub fn draining(&self) -> Option<Backend> {
        self.transactions().find_map(|tx| match tx.phase {
            Phase::Draining => self.current.map(|current| current.backend),
            Phase::Complete => tx.replaced.filter(|_| tx.outcome == Some(Outcome::Succeeded)),
            _ => None,
        })
    }

    /// Returns whether the target has been removed and no command has been submitted since.
    ///
    /// This state stays on disk after a removal, so that instance IDs and lease epochs are never reused.
    pub fn is_removed(&self) -> bool {
        let has_no_release = self.current.is_none() && self.site.is_none();
        self.down_since.is_some() && has_no_release && self.deployment.is_none() && self.queue.is_empty()
    }

    /// Returns the transactions in progress.
    pub fn transactions(&self) -> impl Iterator<Item = &Transaction> {
        self.deployment.iter().chain(&self.restart)
    }

    /// Returns the field that holds transactions of this kind.
    pub(super) fn transaction_mut(&mut self, kind: Operation) -> &mut Option<Transaction> {
        if kind == Operation::Restart { &mut self.restart } else { &mut self.deployment }
    }

    /// Resets the restart backoff and closes the incidents about crashes, once the release that caused them is gone.
    pub(super) fn reset_crash_history(&mut self) {
        self.restarts = Restarts::default();
        self.incidents.retain(|incident| matches!(incident.condition, Condition::OperatorRequired(_)));
    }

    /// Clears the holder of the write lease.
    pub(super) fn clear_lease_holder(&mut self, now: Time) {
        if self.lease.holder.is_some() {
            self.lease.holder = None;
            self.lease.since = now;
        }
    }

    /// Records the next holder of the write lease. The lease must have been observed to be free.
    pub(super) fn set_lease_holder(&mut self, instance: Digest, now: Time) {
        self.lease = Lease { epoch: self.lease.epoch + 1, holder: Some(instance), since: now };
    }
}

/// A queued operator command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The command's unique ID.
    pub id: Name,
    /// The operation.
    pub kind: Operation,
    /// The user who submitted it.
    #[serde(rename = "by")]
    pub requested_by: String,
    /// The submission time.
    pub at: Time,
}

/// The operation that a transaction performs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    /// Build and deploy a new release, unless its inputs are unchanged.
    Deploy,
    /// Build and deploy a new release, even if its inputs are unchanged.
    Redeploy,
    /// Return to the previous release. A service goes through the phases of a deployment with that release.
    Rollback,
    /// Start the current release again. Only automatic restarts run as this kind: an operator's restart command is
    /// converted to a `Redeploy` that skips the build.
    Restart,
    /// Stop the service until the next deployment.
    Down,
    /// Delete the remaining resources of a target that is down.
    Remove,
}

/// The phase of a transaction. A deployment or restart advances from `Preparing` to `Committing`, or moves to
/// `Aborting` on failure. [`Operation::Down`] uses `Draining` and `Stopping`, and [`Operation::Remove`] uses `Removing`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The release is built and installed.
    #[serde(rename = "Sealing")]
    Preparing,
    /// The candidate starts on a private address. For a static target, the symlink is switched.
    Starting,
    /// The candidate must answer a probe with a signed response, which proves that it is the expected process.
    Warming,
    /// The old process is kept from writing: its write lease is revoked, or it is stopped.
    Fencing,
    /// The candidate gets the write lease.
    Leasing,
    /// The candidate must report that it is ready.
    AwaitingReady,
    /// The stable endpoint is moved to the candidate.
    Routing,
    /// The candidate passes a final readiness check and becomes the process in service.
    Committing,
    /// A service being taken down finishes its requests and receives no new ones.
    Draining,
    /// The service stops and releases the write lease.
    #[serde(rename = "Ending")]
    Stopping,
    /// The target's remaining resources are deleted.
    Removing,
    /// The transaction's changes are undone.
    Aborting,
    /// The transaction has finished. The replaced process may still be draining.
    Complete,
}

impl Phase {
    /// Returns whether the transaction is neither aborting nor complete.
    pub fn is_advancing(self) -> bool {
        self < Self::Aborting
    }
}

/// An operator command or automatic restart that is in progress.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Transaction {
    /// The command's id.
    pub id: Name,
    /// The operation.
    pub kind: Operation,
    /// The user who submitted it.
    #[serde(rename = "by")]
    pub requested_by: String,
    /// The current phase.
    pub phase: Phase,
    /// The time from which the phase's deadline is measured.
    #[serde(rename = "since")]
    pub phase_started_at: Time,
    /// The release being deployed, once it is built.
    #[serde(rename = "sealed")]
    pub release: Option<ReleaseSpec>,
    /// The number of the current start attempt, from 1.
    pub attempt: u32,
    /// The candidate's instance ID, which identifies one process and is never reused.
    pub instance: Digest,
    /// The index of the candidate's private address.
    #[serde(rename = "slot")]
    pub port_index: Option<u8>,
    /// The restart backoff: how long after the start of the phase the candidate may start.
    #[serde(rename = "pause")]
    pub start_delay: Duration,
    /// When the transaction took over the target. While this is `None`, the old process is unaffected.
    #[serde(rename = "taken")]
    pub took_over_at: Option<Time>,
    /// Whether the candidate of any attempt was assigned the write lease, and so may have written data.
    #[serde(rename = "leased")]
    pub may_have_written: bool,
    /// The replaced process, which is allowed to drain.
    pub replaced: Option<Backend>,
    /// The result, set on completion or when an abort begins.
    pub outcome: Option<Outcome>,
}

impl Transaction {
    /// Creates a transaction in its first phase.
    pub(super) fn new(state: &TargetState, id: Name, kind: Operation, requested_by: String, now: Time) -> Self {
        Self {
            instance: Self::next_instance(state, &id),
            id,
            kind,
            requested_by,
            phase: Phase::Preparing,
            phase_started_at: now,
            release: None,
            attempt: 1,
            port_index: None,
            start_delay: Duration::ZERO,
            took_over_at: None,
            may_have_written: false,
            replaced: None,
            outcome: None,
        }
    }

    /// Moves to `phase` and starts its timeout.
    pub(super) fn enter_phase(&mut self, phase: Phase, now: Time) {
        self.phase = phase;
        self.phase_started_at = now;
    }

    /// Returns whether the transaction has taken over from the old process, which is unaffected until then.
    pub fn has_taken_over(&self) -> bool {
        self.took_over_at.is_some()
    }

    /// Derives the instance ID for the next attempt. It is unique because revisions are never reused.
    pub(super) fn next_instance(state: &TargetState, id: &Name) -> Digest {
        Digest::of(format!("idunn.instance.v1\0{}\0{id}\0{}", state.target, state.revision))
    }

    /// Returns the candidate as a route backend, once it has an address.
    pub fn candidate_backend(&self) -> Option<Backend> {
        self.port_index.map(|port_index| Backend { instance: self.instance, port_index })
    }

    /// Whether this deployment is being retried because its candidate exited after it was granted the write lease.
    pub fn crashed_with_lease(&self) -> bool {
        // `pause` is the restart backoff, which is zero when the retry follows a reboot or a rejected change.
        self.kind != Operation::Restart
            && self.may_have_written
            && self.phase.is_advancing()
            && !self.start_delay.is_zero()
    }

    /// Returns whether the transaction can be undone safely, because no candidate has had the write lease. An automatic
    /// restart cannot be undone, because there is no working process to return to.
    pub fn is_reversible(&self) -> bool {
        self.kind != Operation::Restart && !self.may_have_written
    }
}

/// A finished, immutable release, with the settings for rolling it out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseSpec {
    /// The digest of the release.
    #[serde(rename = "release")]
    pub id: Digest,
    /// The digest of the deployment plan, which describes how to build and run the release.
    pub plan: Digest,
    /// The plan's rollout parameters.
    #[serde(rename = "terms")]
    pub policy: RolloutPolicy,
}

impl ReleaseSpec {
    /// Returns whether this is a release of a static site.
    pub fn is_site(&self) -> bool {
        self.policy.target_type == TargetType::Site
    }

    /// Returns whether this is a release of a long-running service.
    pub fn is_service(&self) -> bool {
        self.policy.target_type == TargetType::Service
    }
}

/// The rollout settings of a release, copied from its deployment plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolloutPolicy {
    /// The type of target.
    #[serde(rename = "product")]
    pub target_type: TargetType,
    /// Whether the service has a stable endpoint.
    #[serde(rename = "routed")]
    pub has_route: bool,
    /// Whether the service writes data and therefore needs the write lease.
    #[serde(rename = "leased")]
    pub needs_lease: bool,
    /// When the old process must stop.
    #[serde(rename = "rollout")]
    pub strategy: Rollout,
    /// The number of private addresses available.
    #[serde(rename = "slots")]
    pub port_count: u8,
    /// The number of releases to retain. Releases in use are always retained.
    #[serde(rename = "retain")]
    pub retained_releases: u8,
    /// How long each phase may take.
    pub deadlines: Deadlines,
    /// How long a replaced process may drain.
    #[serde(rename = "drain")]
    pub drain_timeout: Duration,
}

/// The type of a target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetType {
    /// A long-running process.
    Service,
    /// A directory of static files, published through a symlink.
    Site,
}

/// When the old process must stop during a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rollout {
    /// Before the new one is started.
    StopFirst,
    /// During fencing, unless it uses a write lease, in which case revoking the lease is enough.
    Fenced,
    /// After the new one is deployed. Both may run concurrently.
    Overlap,
}

/// Timeouts of the phases.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deadlines {
    /// Timeout for installing the built release.
    pub installing: Duration,
    /// Timeout for starting the candidate or switching the symlink.
    pub starting: Duration,
    /// Timeout for the candidate to prove its identity.
    pub warming: Duration,
    /// Timeout for a process to release a revoked lease before it is stopped.
    #[serde(rename = "letting_go")]
    pub lease_release: Duration,
    /// Timeout for the write lease to become free.
    pub fencing: Duration,
    /// Timeout for the candidate to become ready.
    pub ready: Duration,
    /// Timeout for the stable endpoint to reach the candidate.
    pub routing: Duration,
    /// Timeout for cleaning up after an abort.
    pub aborting: Duration,
}

impl Default for Deadlines {
    fn default() -> Self {
        let seconds = Duration::from_secs;
        Self {
            installing: seconds(300),
            starting: seconds(120),
            warming: seconds(300),
            lease_release: seconds(10),
            fencing: seconds(120),
            ready: seconds(300),
            routing: seconds(120),
            aborting: seconds(300),
        }
    }
}

/// The process that is in service, and the release that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeployedInstance {
    /// Its process and address.
    #[serde(rename = "member")]
    pub backend: Backend,
    /// Its release.
    #[serde(rename = "sealed")]
    pub release: ReleaseSpec,
    /// When this process was deployed.
    #[serde(rename = "since")]
    pub serving_since: Time,
}

/// The current and previous releases of a static target.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// The release that the symlink should point to.
    #[serde(rename = "shown")]
    pub current: ReleaseSpec,
    /// The previous release.
    #[serde(rename = "before")]
    pub previous: Option<ReleaseSpec>,
    /// When the switch was observed.
    pub since: Time,
}

/// A proxy backend: one process and the private address on which it listens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// The process's instance ID.
    pub instance: Digest,
    /// The index of its private address.
    #[serde(rename = "slot")]
    pub port_index: u8,
}

/// The desired state of the write lease. The holder is recorded before a grant and cleared before a revocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The sequence number of the latest lease, starting at 1.
    pub epoch: u64,
    /// The process that may write.
    pub holder: Option<Digest>,
    /// When the holder last changed.
    pub since: Time,
}

impl Lease {
    /// Returns the grant that should exist on the host.
    pub fn grant(&self) -> Option<Grant> {
        self.holder.map(|instance| Grant { instance, epoch: self.epoch })
    }
}

/// A granted write lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The process that may write.
    pub instance: Digest,
    /// The lease's epoch.
    pub epoch: u64,
}

/// A target's recent restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts {
    /// The number of consecutive restarts without a stable period between them.
    pub streak: u32,
    /// The times of the latest restarts, oldest first. Only as many are kept as crash loop detection needs.
    #[serde(rename = "charged")]
    pub recent_times: Vec<Time>,
}

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// The cause.
    pub condition: Condition,
    /// When the incident was opened.
    pub opened: Time,
}

/// The cause of an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The service is in a crash loop. Restarts continue.
    #[serde(rename = "ContinuityExhausted")]
    CrashLoop,
    /// This transaction is stuck and cannot be aborted automatically.
    OperatorRequired(Name),
    /// The process failed its liveness probes and was restarted.
    Unresponsive,
}

/// How a transaction ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// It succeeded: the release is deployed, or the target is down or removed.
    #[serde(rename = "Admitted")]
    Succeeded,
    /// The target was already in the requested state.
    Unchanged,
    /// It was aborted before taking over the target, so the old process was unaffected.
    FailedBeforeFencing(Failure),
    /// It was aborted after taking over the target. The old release is put back in service.
    FailedAfterFencing(Failure),
}

/// The reason that a transaction failed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// This operator cancelled it.
    #[error("it was cancelled by {0}")]
    Cancelled(String),
    /// The build failed.
    #[error("the release could not be built: {0}")]
    Build(String),
    /// The candidate exited.
    #[error("the candidate exited while {}", .0.activity())]
    Exited(Phase),
    /// The candidate reported failure.
    #[error("the candidate reports that it has failed")]
    Unhealthy,
    /// The phase timed out.
    #[error("timed out while {}", .0.activity())]
    Deadline(Phase),
    /// The phase timed out, and the last check of the candidate failed for this reason.
    #[error("timed out while {activity}: {why}", activity = .0.activity(), why = .1)]
    Unproven(Phase, String),
    /// The dry run of routing traffic to the candidate failed for this reason.
    #[error("the route would be refused: {0}")]
    Route(String),
    /// The previous release is unavailable, the symlink was changed externally, or a required snapshot failed.
    #[error("{0}")]
    Rollback(String),
    /// The data migration failed.
    #[error("the state could not be migrated: {0}")]
    Migration(String),
    /// A deployment superseded the restart.
    #[error("it was superseded by a deployment")]
    #[serde(rename = "Yielded")]
    Superseded,
    /// The target cannot be removed because it is not down.
    #[error("the service is not down")]
    #[serde(rename = "Up")]
    StillRunning,
    /// The target has no deployed service.
    #[error("no service is admitted, so there is nothing to take down or restart")]
    #[serde(rename = "NothingRuns")]
    NotDeployed,
}

impl Phase {
    /// Describes the phase, as a clause to follow "while".
    pub fn activity(self) -> &'static str {
        match self {
            Self::Preparing => "preparing the release",
            Self::Starting => "starting",
            Self::Warming => "warming up",
            Self::Fencing => "fencing the old process",
            Self::Leasing => "granting the write lease",
            Self::AwaitingReady => "waiting for readiness",
            Self::Routing => "moving the stable endpoint",
            Self::Committing => "committing",
            Self::Draining => "draining",
            Self::Stopping => "stopping",
            Self::Removing => "removing the target",
            Self::Aborting => "aborting",
            Self::Complete => "completing",
        }
    }
}
