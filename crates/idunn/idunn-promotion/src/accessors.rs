//! Accessors and constants that give descriptive names to public fields and enum variants.
//!
//! The fields and variants themselves keep their original names, which are part of the stable API. Code outside the
//! module that defines a type should use the names here.
//!
//! The types belong to the state machine that deploys a *target* (a service or static site). A *transaction* is a
//! command in progress, and its *candidate* is the new process. The candidate takes over the *write lease* (the
//! exclusive right to write the service's data) and the *stable endpoint* (the proxy address that clients use).

// The constants stand in for enum variants, also in patterns, so they are named like variants.
#![allow(non_upper_case_globals)]

use crate::{
    Attempts, Backend, Brake, BrakeState, Condition, Deadlines, DeployedInstance, Effect, Failure, Migration,
    Observation, Observed, Outcome, Phase, Preflight, ProbeResult, Process, RegistryEntry, ReleaseSpec, ReportedStatus,
    Request, Restarts, Rollout, RolloutPolicy, Site, TargetState, TargetType, Time, Transaction, UnmetDependency,
    Versioned, Via, Wait, WaitReason,
};
use idunn_runtime::Digest;
use std::time::Duration;

impl TargetState {
    /// The process in service and its release. The daemon restarts that release if the process exits.
    pub fn current(&self) -> Option<DeployedInstance> {
        self.admitted
    }

    /// Sets [`Self::current()`].
    pub fn set_current(&mut self, value: Option<DeployedInstance>) {
        self.admitted = value;
    }

    /// When an operator took the target down. While this is set, the service is not restarted.
    pub fn down_since(&self) -> Option<Time> {
        self.down
    }

    /// Sets [`Self::down_since()`].
    pub fn set_down_since(&mut self, value: Option<Time>) {
        self.down = value;
    }
}

impl Request {
    /// The user who submitted it.
    pub fn requested_by(&self) -> &str {
        &self.by
    }
}

impl Transaction {
    /// The user who submitted it.
    pub fn requested_by(&self) -> &str {
        &self.by
    }

    /// The time from which the phase's deadline is measured.
    pub fn phase_started_at(&self) -> Time {
        self.since
    }

    /// Sets [`Self::phase_started_at()`].
    pub fn set_phase_started_at(&mut self, value: Time) {
        self.since = value;
    }

    /// The release being deployed, once it is built.
    pub fn release(&self) -> Option<ReleaseSpec> {
        self.sealed
    }

    /// Sets [`Self::release()`].
    pub fn set_release(&mut self, value: Option<ReleaseSpec>) {
        self.sealed = value;
    }

    /// The index of the candidate's private address.
    pub fn port_index(&self) -> Option<u8> {
        self.slot
    }

    /// Sets [`Self::port_index()`].
    pub fn set_port_index(&mut self, value: Option<u8>) {
        self.slot = value;
    }

    /// The restart backoff: how long after the start of the phase the candidate may start.
    pub fn start_delay(&self) -> Duration {
        self.pause
    }

    /// Sets [`Self::start_delay()`].
    pub fn set_start_delay(&mut self, value: Duration) {
        self.pause = value;
    }

    /// When the transaction took over the target. While this is `None`, the old process is unaffected.
    pub fn took_over_at(&self) -> Option<Time> {
        self.taken
    }

    /// Sets [`Self::took_over_at()`].
    pub fn set_took_over_at(&mut self, value: Option<Time>) {
        self.taken = value;
    }

    /// Whether the candidate of any attempt was assigned the write lease, and so may have written data.
    pub fn may_have_written(&self) -> bool {
        self.leased
    }

    /// Sets [`Self::may_have_written()`].
    pub fn set_may_have_written(&mut self, value: bool) {
        self.leased = value;
    }
}

impl ReleaseSpec {
    /// Creates a value from its fields.
    pub fn new(id: Digest, plan: Digest, policy: RolloutPolicy) -> Self {
        Self { release: id, plan, terms: policy }
    }

    /// The digest of the release.
    pub fn id(&self) -> Digest {
        self.release
    }

    /// The settings for rolling out the release.
    pub fn policy(&self) -> RolloutPolicy {
        self.terms
    }
}

impl RolloutPolicy {
    /// The type of target.
    pub fn target_type(&self) -> TargetType {
        self.product
    }

    /// Whether the service has a stable endpoint.
    pub fn has_route(&self) -> bool {
        self.routed
    }

    /// Whether the service writes data and therefore needs the write lease.
    pub fn needs_lease(&self) -> bool {
        self.leased
    }

    /// When the old process must stop.
    pub fn strategy(&self) -> Rollout {
        self.rollout
    }

    /// The number of private addresses available.
    pub fn port_count(&self) -> u8 {
        self.slots
    }

    /// The number of releases to retain. Releases in use are always retained.
    pub fn retained_releases(&self) -> u8 {
        self.retain
    }

    /// How long a replaced process may drain.
    pub fn drain_timeout(&self) -> Duration {
        self.drain
    }
}

impl Deadlines {
    /// Timeout for a process to release a revoked lease before it is stopped.
    pub fn lease_release(&self) -> Duration {
        self.letting_go
    }
}

impl DeployedInstance {
    /// Creates a value from its fields.
    pub fn new(backend: Backend, release: ReleaseSpec, serving_since: Time) -> Self {
        Self { member: backend, sealed: release, since: serving_since }
    }

    /// Its process and address.
    pub fn backend(&self) -> Backend {
        self.member
    }

    /// Its release.
    pub fn release(&self) -> ReleaseSpec {
        self.sealed
    }

    /// When this process was deployed.
    pub fn serving_since(&self) -> Time {
        self.since
    }
}

impl Site {
    /// Creates a value from its fields.
    pub fn new(current: ReleaseSpec, previous: Option<ReleaseSpec>, since: Time) -> Self {
        Self { shown: current, before: previous, since }
    }

    /// The release that the symlink should point to.
    pub fn current(&self) -> ReleaseSpec {
        self.shown
    }

    /// The previous release.
    pub fn previous(&self) -> Option<ReleaseSpec> {
        self.before
    }
}

impl Backend {
    /// Creates a value from its fields.
    pub fn new(instance: Digest, port_index: u8) -> Self {
        Self { instance, slot: port_index }
    }

    /// The index of its private address.
    pub fn port_index(&self) -> u8 {
        self.slot
    }
}

impl Restarts {
    /// The times of the latest restarts, oldest first. Only as many are kept as crash loop detection needs.
    pub fn recent_times(&self) -> &[Time] {
        &self.charged
    }

    /// Mutable access to [`Self::recent_times()`].
    pub fn recent_times_mut(&mut self) -> &mut Vec<Time> {
        &mut self.charged
    }
}

impl Phase {
    /// The release is built and installed.
    pub const Preparing: Self = Self::Sealing;

    /// The service stops and releases the write lease.
    pub const Stopping: Self = Self::Ending;
}

impl Condition {
    /// The service is in a crash loop. Restarts continue.
    pub const CrashLoop: Self = Self::ContinuityExhausted;
}

impl Outcome {
    /// It succeeded: the release is deployed, or the target is down or removed.
    pub const Succeeded: Self = Self::Admitted;
}

impl Failure {
    /// A deployment superseded the restart.
    pub const Superseded: Self = Self::Yielded;

    /// The target cannot be removed because it is not down.
    pub const StillRunning: Self = Self::Up;

    /// The target has no deployed service.
    pub const NotDeployed: Self = Self::NothingRuns;
}

impl<T> Versioned<T> {
    /// Creates a value from its fields.
    pub fn new(revision: u64, value: T) -> Self {
        Self { revision, fact: value }
    }

    /// The observed value.
    pub fn value(&self) -> &T {
        &self.fact
    }

    /// Sets [`Self::value()`].
    pub fn set_value(&mut self, value: T) {
        self.fact = value;
    }

    /// Mutable access to [`Self::value()`].
    pub fn value_mut(&mut self) -> &mut T {
        &mut self.fact
    }
}

impl Observed {
    /// Whether the candidate writes to a migrated copy of the data, leaving the old process's data untouched.
    pub fn writes_to_copy(&self) -> &Observation<bool> {
        &self.apart
    }

    /// Sets [`Self::writes_to_copy()`].
    pub fn set_writes_to_copy(&mut self, value: Observation<bool>) {
        self.apart = value;
    }

    /// The list of expected processes that was last published for Odin, the discovery service.
    pub fn registry(&self) -> &Observation<Vec<RegistryEntry>> {
        &self.projection
    }

    /// Sets [`Self::registry()`].
    pub fn set_registry(&mut self, value: Observation<Vec<RegistryEntry>>) {
        self.projection = value;
    }

    /// Mutable access to [`Self::registry()`].
    pub fn registry_mut(&mut self) -> &mut Observation<Vec<RegistryEntry>> {
        &mut self.projection
    }

    /// The draining process, once all of its clients have disconnected.
    pub fn drained_instance(&self) -> &Observation<Digest> {
        &self.left
    }

    /// Sets [`Self::drained_instance()`].
    pub fn set_drained_instance(&mut self, value: Observation<Digest>) {
        self.left = value;
    }

    /// The latest probe result per process and path. Results for running processes survive state changes, so that
    /// consecutive failures can be counted.
    pub fn probe_results(&self) -> &[Versioned<ProbeResult>] {
        &self.answers
    }

    /// Sets [`Self::probe_results()`].
    pub fn set_probe_results(&mut self, value: Vec<Versioned<ProbeResult>>) {
        self.answers = value;
    }

    /// Mutable access to [`Self::probe_results()`].
    pub fn probe_results_mut(&mut self) -> &mut Vec<Versioned<ProbeResult>> {
        &mut self.answers
    }

    /// The switches with which a person can block deployments of this target.
    pub fn deployment_brakes(&self) -> &Observation<Vec<Brake>> {
        &self.stops
    }

    /// Sets [`Self::deployment_brakes()`].
    pub fn set_deployment_brakes(&mut self, value: Observation<Vec<Brake>>) {
        self.stops = value;
    }

    /// Mutable access to [`Self::deployment_brakes()`].
    pub fn deployment_brakes_mut(&mut self) -> &mut Observation<Vec<Brake>> {
        &mut self.stops
    }

    /// The switch with which an operator can block automatic restarts.
    pub fn lifecycle_brake(&self) -> &Observation<Brake> {
        &self.lifecycle
    }

    /// Sets [`Self::lifecycle_brake()`].
    pub fn set_lifecycle_brake(&mut self, value: Observation<Brake>) {
        self.lifecycle = value;
    }

    /// The new release's unmet dependencies on other targets.
    pub fn unmet_dependencies(&self) -> &Observation<Vec<UnmetDependency>> {
        &self.missing
    }

    /// Sets [`Self::unmet_dependencies()`].
    pub fn set_unmet_dependencies(&mut self, value: Observation<Vec<UnmetDependency>>) {
        self.missing = value;
    }

    /// Mutable access to [`Self::unmet_dependencies()`].
    pub fn unmet_dependencies_mut(&mut self) -> &mut Observation<Vec<UnmetDependency>> {
        &mut self.missing
    }

    /// The effects attempted since the last state change.
    pub fn attempts(&self) -> &[Versioned<Attempts>] {
        &self.tried
    }

    /// Mutable access to [`Self::attempts()`].
    pub fn attempts_mut(&mut self) -> &mut Vec<Versioned<Attempts>> {
        &mut self.tried
    }
}

impl Process {
    /// Whether it is running. A process that is being stopped counts as running.
    pub fn is_running(&self) -> bool {
        self.runs
    }
}

impl ProbeResult {
    /// Creates a value from its fields.
    pub fn new(
        instance: Digest,
        via: Via,
        sent_at: Time,
        response: Result<ReportedStatus, String>,
        consecutive_failures: u32,
    ) -> Self {
        Self { instance, via, asked: sent_at, said: response, in_vain: consecutive_failures }
    }

    /// When the probe was sent.
    pub fn sent_at(&self) -> Time {
        self.asked
    }

    /// The process's response, or the reason that there was no valid one.
    pub fn response(&self) -> &Result<ReportedStatus, String> {
        &self.said
    }

    /// Consecutive probes, including this one, that got no response or a `Failed` one.
    pub fn consecutive_failures(&self) -> u32 {
        self.in_vain
    }
}

impl ReportedStatus {
    /// The epoch of the write lease that it holds.
    pub fn lease_epoch(&self) -> Option<u64> {
        self.epoch
    }
}

impl UnmetDependency {
    /// A sentence that describes the problem.
    pub fn reason(&self) -> &str {
        &self.why
    }
}

impl Preflight {
    /// Creates a value from its fields.
    pub fn new(backend: Backend, rejection: Option<String>) -> Self {
        Self { member: backend, refused: rejection }
    }

    /// The proposed backend.
    pub fn backend(&self) -> Backend {
        self.member
    }

    /// The reason that the route would be rejected, if any.
    pub fn rejection(&self) -> &Option<String> {
        &self.refused
    }
}

impl Attempts {
    /// Creates a value from its fields.
    pub fn new(effect: Effect, count: u32, last_attempt_at: Time, error: Option<String>) -> Self {
        Self { effect, times: count, last: last_attempt_at, error }
    }

    /// The number of attempts.
    pub fn count(&self) -> u32 {
        self.times
    }

    /// The time of the last attempt.
    pub fn last_attempt_at(&self) -> Time {
        self.last
    }
}

impl Migration {
    /// The data must be migrated first.
    pub const Pending: Self = Self::Wanted;
}

impl Wait {
    /// The delay before reevaluating if no event arrives. `None` means no timer.
    pub fn requeue_after(&self) -> Option<Duration> {
        self.wake
    }

    /// The reasons for waiting, as shown by `idunn status`.
    pub fn reasons(&self) -> &[WaitReason] {
        &self.on
    }

    /// Mutable access to [`Self::reasons()`].
    pub fn reasons_mut(&mut self) -> &mut Vec<WaitReason> {
        &mut self.on
    }
}

impl RegistryEntry {
    /// Whether the process has been seen running. The signed record of its start is published only after that.
    pub fn has_started(&self) -> bool {
        self.activated
    }
}

impl Effect {
    /// Remove the record of the write lease.
    pub const RevokeLease: Self = Self::Revoke;

    /// Remove the stable endpoint's backend.
    pub const RemoveRoute: Self = Self::Withdraw;
}

impl WaitReason {
    /// The candidate is not yet in the published registry.
    pub const NotRegistered: Self = Self::Projection;

    /// A process must exit first.
    pub const ProcessStopping: Self = Self::Ending;

    /// A restart is about to finish.
    pub const RestartCommitting: Self = Self::Restart;

    /// The service is running but failed a liveness probe.
    pub const LivenessProbeFailed: Self = Self::Silent;

    /// Every private address is taken.
    pub const NoFreePort: Self = Self::Addresses;

    /// A process still holds the lock of a revoked write lease.
    pub const LeaseStillLocked: Self = Self::Locked;
}

impl Brake {
    /// Its state.
    pub fn state(&self) -> &BrakeState {
        &self.reading
    }

    /// The command line that clears it.
    pub fn clear_command(&self) -> &str {
        &self.clear
    }
}
