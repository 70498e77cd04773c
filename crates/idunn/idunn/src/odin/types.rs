//! The inputs and results of readiness checks: the processes (instances) in the service discovery registry, their
//! responses to probes, and the status derived from both. A target is a service.
//!
//! The `serde` names of the fields of [`InstanceStatus`] and [`ResolvedDependency`] are keys in the JSON output.

use super::providers::UnresolvedReason;
use idunn_runtime::{
    Capability, Challenge, Dependency, DependencyKind, Digest, FailedCheck, Health, HealthReport, InstanceCertificate,
    Lease, Name, ProcessSpec, Startup, TrustAnchor,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// One instance, as Idunn publishes it.
#[derive(Clone, Debug)]
pub(crate) struct RegisteredInstance {
    /// The release and configuration that the process should run.
    pub spec: ProcessSpec,
    /// The daemon's certificate for the process's key, once the process has been seen running.
    pub certificate: Option<InstanceCertificate>,
    /// That process's exclusive right to write the service's data, if it has been granted.
    pub lease: Option<Lease>,
    /// The key that must sign its health reports.
    pub anchor: Option<TrustAnchor>,
    /// Whether the process is in service. A candidate that is still being deployed provides no capabilities yet.
    pub is_current: bool,
    /// The external provider of each external dependency.
    pub external_providers: BTreeMap<Dependency, ExternalProvider>,
}

/// A provider that Idunn does not manage, as configured by the operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct ExternalProvider {
    /// `http://` or `tcp://`, an address and a port.
    pub endpoint: String,
    /// The path of its HTTP health check.
    pub health_path: Option<String>,
}

/// A process's response to a health probe.
#[derive(Clone, Debug)]
pub(crate) struct ProbeResponse {
    /// The signed response.
    pub report: HealthReport,
    /// The probe's nonce and the time at which it was sent.
    pub challenge: Challenge,
    /// The highest sequence number seen earlier for this certificate, or 0 if none is known.
    pub after_sequence: u64,
}

impl ProbeResponse {
    /// Wraps a report that the process published to Odin. It answers no challenge, and may be read repeatedly.
    pub(super) fn published(report: HealthReport) -> Self {
        Self { report, challenge: Challenge { nonce: String::new(), sent_at: 0 }, after_sequence: 0 }
    }

    pub(super) fn is_published(&self) -> bool {
        self.challenge.nonce.is_empty()
    }
}

/// The results of a round of probes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observations {
    /// Health reports, by certificate digest.
    pub responses: BTreeMap<Digest, Result<ProbeResponse, String>>,
    /// Health check results of external providers.
    pub external_checks: BTreeMap<ExternalProvider, Result<(), String>>,
}

/// The status of one instance.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct InstanceStatus {
    /// The target.
    pub target: Name,
    /// The digest of the instance's `ProcessSpec`, which distinguishes the instances of a target.
    pub expected: Digest,
    /// Its release.
    pub release: Digest,
    /// The commit that the release was built from.
    pub revision: String,
    /// Whether the process is in service, as opposed to a candidate that is still being deployed.
    #[serde(rename = "admitted")]
    pub is_current: bool,
    /// The instance ID, once the process has been observed.
    pub instance: Option<Digest>,
    /// Whether the process has proved its identity.
    #[serde(rename = "present")]
    pub is_verified: bool,
    /// Whether the process is healthy, has no failed checks, and all its required dependencies are ready.
    pub ready: bool,
    /// The health that the process reports.
    pub health: Option<Health>,
    /// The capabilities that it provides.
    pub capabilities: BTreeSet<Capability>,
    /// Its dependencies and their providers.
    pub dependencies: Vec<ResolvedDependency>,
    /// All differences between the expected and the observed state.
    #[serde(rename = "disagreements")]
    pub failed_checks: Vec<FailedCheck>,
}

/// A dependency and its current providers.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct ResolvedDependency {
    /// The kind of dependency.
    pub kind: DependencyKind,
    /// The name of the capability.
    pub capability: Name,
    /// The schema of its interface.
    pub schema: Name,
    /// The version of the schema.
    pub compatibility: String,
    /// The minimum capacity of a provider.
    pub minimum_capacity: u32,
    /// When the provider must be ready.
    pub startup: Startup,
    /// The providers that are ready.
    pub providers: Vec<Name>,
    /// The reason that there is no provider.
    #[serde(rename = "lacks")]
    pub unresolved_reason: Option<UnresolvedReason>,
}
