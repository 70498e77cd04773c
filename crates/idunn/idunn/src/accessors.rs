//! Accessors and constants that give descriptive names to public fields and enum variants.
//!
//! The fields and variants themselves keep their original names, which are part of the stable API. Code outside the
//! module that defines a type should use the names here.
//!
//! A *target* is a service or static site that Idunn deploys. A *capability* is a named interface that one service
//! provides to others, and an *external provider* is one that Idunn does not run. The types in `odin` belong to service
//! discovery, which probes processes for readiness.

// The constants stand in for enum variants, also in patterns, so they are named like variants.
#![allow(non_upper_case_globals)]

use crate::odin::{ExternalProvider, ProbeResponse, UnresolvedReason};
use crate::source::SourceCommit;
use idunn_runtime::{Challenge, Dependency, Digest, FailedCheck, HealthReport, InstanceCertificate, Name, ProcessSpec};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

impl crate::odin::RegisteredInstance {
    /// The release and configuration that the process should run.
    pub fn spec(&self) -> &ProcessSpec {
        &self.expected
    }

    /// Mutable access to [`Self::spec()`].
    pub fn spec_mut(&mut self) -> &mut ProcessSpec {
        &mut self.expected
    }

    /// The daemon's certificate for the process's key, once the process has been seen running.
    pub fn certificate(&self) -> &Option<InstanceCertificate> {
        &self.activation
    }

    /// Sets [`Self::certificate()`].
    pub fn set_certificate(&mut self, value: Option<InstanceCertificate>) {
        self.activation = value;
    }

    /// Whether the process is in service. A candidate that is still being deployed provides no capabilities yet.
    pub fn is_current(&self) -> bool {
        self.admitted
    }

    /// Sets [`Self::is_current()`].
    pub fn set_is_current(&mut self, value: bool) {
        self.admitted = value;
    }

    /// The external provider of each external dependency.
    pub fn external_providers(&self) -> &BTreeMap<Dependency, ExternalProvider> {
        &self.outside
    }

    /// Sets [`Self::external_providers()`].
    pub fn set_external_providers(&mut self, value: BTreeMap<Dependency, ExternalProvider>) {
        self.outside = value;
    }

    /// Mutable access to [`Self::external_providers()`].
    pub fn external_providers_mut(&mut self) -> &mut BTreeMap<Dependency, ExternalProvider> {
        &mut self.outside
    }
}

impl crate::odin::Observations {
    /// Creates a value from its fields.
    pub fn new(
        responses: BTreeMap<Digest, Result<ProbeResponse, String>>,
        external_checks: BTreeMap<ExternalProvider, Result<(), String>>,
    ) -> Self {
        Self { heard: responses, reached: external_checks }
    }

    /// Health reports, by certificate digest.
    pub fn responses(&self) -> &BTreeMap<Digest, Result<ProbeResponse, String>> {
        &self.heard
    }

    /// Mutable access to [`Self::responses()`].
    pub fn responses_mut(&mut self) -> &mut BTreeMap<Digest, Result<ProbeResponse, String>> {
        &mut self.heard
    }

    /// Health check results of external providers.
    pub fn external_checks(&self) -> &BTreeMap<ExternalProvider, Result<(), String>> {
        &self.reached
    }

    /// Mutable access to [`Self::external_checks()`].
    pub fn external_checks_mut(&mut self) -> &mut BTreeMap<ExternalProvider, Result<(), String>> {
        &mut self.reached
    }
}

impl ProbeResponse {
    /// Creates a value from its fields.
    pub fn new(report: HealthReport, challenge: Challenge, after_sequence: u64) -> Self {
        Self { presence: report, challenge, after_sequence }
    }

    /// The signed response.
    pub fn report(&self) -> &HealthReport {
        &self.presence
    }
}

impl crate::odin::InstanceStatus {
    /// Whether the process is in service, as opposed to a candidate that is still being deployed.
    pub fn is_current(&self) -> bool {
        self.admitted
    }

    /// Whether the process has proved its identity.
    pub fn is_verified(&self) -> bool {
        self.present
    }

    /// Sets [`Self::is_verified()`].
    pub fn set_is_verified(&mut self, value: bool) {
        self.present = value;
    }

    /// All differences between the expected and the observed state.
    pub fn failed_checks(&self) -> &[FailedCheck] {
        &self.disagreements
    }

    /// Mutable access to [`Self::failed_checks()`].
    pub fn failed_checks_mut(&mut self) -> &mut Vec<FailedCheck> {
        &mut self.disagreements
    }
}

impl crate::odin::ResolvedDependency {
    /// The reason that there is no provider.
    pub fn unresolved_reason(&self) -> &Option<UnresolvedReason> {
        &self.lacks
    }
}

impl crate::odin::StartOrder {
    /// Redundant providers of shared infrastructure, each paired with the provider that is used instead.
    pub fn redundant_providers(&self) -> &[(Name, Name)] {
        &self.spare
    }
}

impl UnresolvedReason {
    /// No deployed target provides the capability with this schema and version.
    pub const NoProvider: Self = Self::Nobody;
}

impl crate::build::BuiltRelease {
    /// The selected commit.
    pub fn commit(&self) -> &SourceCommit {
        &self.facts
    }
}

impl crate::daemon::Options {
    /// The interval for rechecking idle targets.
    pub fn resync_interval(&self) -> Duration {
        self.look_again
    }

    /// The maximum number of concurrent builds.
    pub fn max_concurrent_builds(&self) -> usize {
        self.builds_at_once
    }

    /// The maximum number of queued builds.
    pub fn max_queued_builds(&self) -> usize {
        self.builds_waiting
    }

    /// The maximum size of a file that is downloaded for a build.
    pub fn max_input_bytes(&self) -> u64 {
        self.most_input_bytes
    }
}

impl crate::daemon::LiveStatus {
    /// Observations that failed. Decisions that depend on them are postponed.
    pub fn observation_errors(&self) -> &[String] {
        &self.unseen
    }
}

impl crate::daemon::Waiting {
    /// A description of the condition that blocks the target.
    pub fn description(&self) -> &str {
        &self.what
    }
}

impl crate::store::IncidentRecord {
    /// Whether a notification was sent for the current status.
    pub fn is_notified(&self) -> bool {
        self.told
    }
}

impl crate::route::RouteEntry {
    /// The address that clients connect to.
    pub fn listen_address(&self) -> SocketAddr {
        self.stable
    }
}

impl crate::route::l4::Kind {
    /// Connections over TCP.
    pub const Tcp: Self = Self::Connections;

    /// Datagrams over UDP.
    pub const Udp: Self = Self::Datagrams;
}

impl crate::route::l4::Limits {
    /// The maximum number of concurrent connections. Further ones wait in the listen backlog.
    pub fn max_connections(&self) -> u32 {
        self.most_connections
    }
}

impl crate::workload::ProcessExit {
    /// The status is unknown, because the monitoring process was killed too.
    pub const Unknown: Self = Self::Unseen;
}
