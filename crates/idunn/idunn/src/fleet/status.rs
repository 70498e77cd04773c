//! The fleet document in which a daemon reports the readiness of its services, and the targets whose state it may write.

use cultcache::Record;
use idunn_runtime::{Capability, Digest, IdentityId, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostStatus {
    pub(crate) services: Vec<ServiceStatus>,
    /// The targets that have a writer on the host, or a deployment that may start one.
    pub(crate) claims: BTreeSet<Name>,
    /// The daemons that the host follows.
    pub(crate) follows: BTreeSet<IdentityId>,
}

impl HostStatus {
    pub(super) const KEY: &str = "status";
}

impl Record for HostStatus {
    const TYPE: &'static str = "idunn.host_status";
    const SCHEMA: &'static str = "idunn.host_status.v1";
}

/// The status of a target's admitted process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceStatus {
    pub(crate) target: Name,
    /// The digest of its `ProcessSpec`.
    pub(crate) expected: Digest,
    pub(crate) stable_endpoint: Option<String>,
    /// The capabilities that other hosts may use.
    pub(crate) capabilities: BTreeSet<Capability>,
    pub(crate) present: bool,
    /// Whether it is ready, apart from its dependencies.
    pub(crate) healthy: bool,
    /// The reason that it is not ready.
    pub(crate) problem: Option<String>,
}
