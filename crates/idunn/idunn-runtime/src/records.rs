//! The records exchanged between Idunn, the deployment daemon, and a service that it manages (a *target*). The order of
//! their fields defines the wire format.
//!
//! 1. Idunn describes what a process should run in a [`ProcessSpec`].
//! 2. It starts the process with a new key and signs an [`InstanceCertificate`] for that key.
//! 3. The process answers probes with a signed [`HealthReport`].
//! 4. Idunn grants it a [`Lease`], which lets it write the service's persistent data (its *state*).
//!
//! The *recipe* is the file in the service's repository that says how to build and run it. The *plan* combines the
//! recipe with the host's configuration for one deployment.
//!
//! Field and schema names use the protocol's terms: *expected* is the process spec, *activation* is the certificate,
//! and *presence* is the health report. An *identity* is the fingerprint of a public key.

use crate::cultlib::PublishedAnchor;
use crate::signing::{IdentityId, PublicKey, Role, SigningKey};
use crate::{Digest, Name};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize, Serializer};
use std::collections::BTreeSet;

/// Implements `Record`, `digest` and `bytes` for a struct.
macro_rules! record {
    ($record:ty, $kind:literal, $version:literal $(, { $($methods:tt)* })?) => {
        impl cultcache::Record for $record {
            const TYPE: &'static str = $kind;
            const SCHEMA: &'static str = concat!($kind, $version);
            $($($methods)*)?
        }

        impl $record {
            /// Returns the digest of the encoded record, by which other records refer to it.
            #[must_use]
            pub fn digest(&self) -> Digest {
                Digest::of(self.bytes())
            }

            /// Returns the canonical encoding.
            #[must_use]
            pub fn bytes(&self) -> Vec<u8> {
                cultcache::encode(self).expect("numbers, text and bytes can be written")
            }
        }
    };
}

record!(ProcessSpec, "idunn.expected_incarnation", ".v2");
record!(InstanceCertificate, "idunn.runtime_activation", ".v2");
record!(Issuer, "idunn.activation_issuer", ".v1");
record!(Lease, "idunn.process_write_lease", ".v1");
record!(TrustAnchor, "gamecult.service_trust_anchor", ".v1", {
    fn alternative_encoding(&self) -> Option<Vec<u8>> {
        cultcache::encode(&PublishedAnchor::from(self.clone())).ok()
    }
});
record!(HealthReport, "gamecult.runtime_presence_health", ".v2");

/// A service's network protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// HTTP/1.1.
    Http,
    /// Anything over TCP.
    Tcp,
    /// Anything over UDP.
    Udp,
    /// Reliable datagrams over UDP, as defined by the CultNet messaging protocol.
    Rudp,
    /// No endpoint that Idunn routes to.
    Private,
}

impl Transport {
    /// An address with this transport, such as `http://127.0.0.1:18840`.
    #[must_use]
    pub fn endpoint(self, address: std::net::SocketAddr) -> String {
        let scheme = match self {
            Self::Http => "http",
            Self::Tcp => "tcp",
            Self::Udp => "udp",
            Self::Rudp => "rudp",
            Self::Private => "private",
        };
        format!("{scheme}://{address}")
    }
}

/// An interface that a service provides to others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capability {
    /// The capability's name.
    pub capability: Name,
    /// Its message schema.
    pub schema: Name,
    /// A version string, which must match the consumer's exactly.
    pub compatibility: String,
    /// The number of consumers supported. In a [`ProcessSpec`] record, this is a minimum.
    pub capacity: u32,
}

impl Capability {
    /// Returns the name, schema and version that a dependency must match.
    #[must_use]
    pub fn interface(&self) -> (&Name, &Name, &str) {
        (&self.capability, &self.schema, &self.compatibility)
    }
}

/// The type of a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DependencyKind {
    /// Must be available before the process starts.
    Bootstrap,
    /// Must be available.
    Required,
    /// Used if available.
    Optional,
    /// Shared by all services, and never started just for this one.
    SharedInfrastructure,
    /// Dedicated to this service.
    Private,
    /// Not managed by Idunn. The operator configures its endpoint.
    ExternalOperatorBinding,
}

/// When a dependency must be ready.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Startup {
    /// Before the process starts.
    BeforeStart,
    /// Before traffic goes to it.
    BeforePromotion,
}

/// A capability that a service needs, and its resolved provider.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    /// The type of dependency.
    pub kind: DependencyKind,
    /// The capability's name.
    pub capability: Name,
    /// Its message schema.
    pub schema: Name,
    /// A version string, which must match the provider's exactly.
    pub compatibility: String,
    /// The minimum capacity of the provider.
    pub minimum_capacity: u32,
    /// When it is needed.
    pub startup: Startup,
    /// The selected provider: a target, or the operator's name for an external one.
    pub provider: Option<Name>,
    /// The source of that selection: `managed-incarnation`, or `operator` (for CultLib, `external-operator-binding`).
    pub provider_authority: Option<Name>,
    /// Digest of the provider's [`ProcessSpec`] record at the time of selection.
    pub provider_expected: Option<Digest>,
    /// The provider's endpoint.
    pub provider_endpoint: Option<String>,
}

impl Dependency {
    /// Returns the name, schema and version that a provider must match.
    #[must_use]
    pub fn interface(&self) -> (&Name, &Name, &str) {
        (&self.capability, &self.schema, &self.compatibility)
    }
}

/// The endpoints of a process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The route's name.
    pub route: Name,
    /// The network protocol.
    pub transport: Transport,
    /// The endpoint for clients, which forwards to the process currently in service.
    pub stable_endpoint: String,
    /// The private address on which this process listens.
    pub candidate_endpoint: String,
}

/// `idunn.expected_incarnation`: the release and configuration that a process is expected to run.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ProcessSpec {
    /// The target.
    pub target: Name,
    /// The deployment plan.
    pub plan: Digest,
    /// An ID for this combination of release and configuration.
    pub incarnation: Digest,
    /// Digest of the release.
    pub release: Digest,
    /// The source repository.
    pub source_repository: String,
    /// The exact commit.
    pub source_revision: String,
    /// Digest of the recipe.
    pub recipe: Digest,
    /// The runtime ID, which names the service on its host.
    pub runtime: Name,
    /// The identity that must sign its health report.
    pub signer: IdentityId,
    /// A name from the recipe that identifies what the service's health states mean.
    pub health_contract: Name,
    /// Digest of the executable.
    pub artifact: Digest,
    /// The version of its state's schema, if it has state.
    pub state_generation: Option<Name>,
    /// Digest of the recipe's declaration of its state, if it has state.
    pub state_contract: Option<Digest>,
    /// Whether it may write only with a lease.
    pub needs_write_lease: bool,
    /// Its route, if any.
    pub route: Option<Route>,
    /// The capabilities that it provides.
    pub capabilities: BTreeSet<Capability>,
    /// The capabilities that it depends on.
    pub dependencies: BTreeSet<Dependency>,
}

impl ProcessSpec {
    /// Returns `<target>@<digest>`: the key of this record, its certificate and its lease in a file that holds several
    /// process specs.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}@{}", self.target, self.digest())
    }

    /// Returns whether the spec is for a service that is built on [CultLib](crate::cultlib). Such a spec names its
    /// repository as `HOST/OWNER/REPOSITORY`. All others have a URL or an absolute path.
    #[must_use]
    pub fn is_for_cultlib(&self) -> bool {
        self.source_repository.split_once('/').is_some_and(|(host, _)| host.contains('.') && !host.contains(':'))
    }
}

/// Readers accept only one order of the dependencies: CultLib sorts them by interface, and this crate by kind.
impl Serialize for ProcessSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut dependencies: Vec<&Dependency> = self.dependencies.iter().collect();
        if self.is_for_cultlib() {
            dependencies.sort_by_key(|&dependency| dependency.interface());
        }
        let mut fields = serializer.serialize_struct("ProcessSpec", 17)?;
        fields.serialize_field("target", &self.target)?;
        fields.serialize_field("plan", &self.plan)?;
        fields.serialize_field("incarnation", &self.incarnation)?;
        fields.serialize_field("release", &self.release)?;
        fields.serialize_field("source_repository", &self.source_repository)?;
        fields.serialize_field("source_revision", &self.source_revision)?;
        fields.serialize_field("recipe", &self.recipe)?;
        fields.serialize_field("runtime", &self.runtime)?;
        fields.serialize_field("signer", &self.signer)?;
        fields.serialize_field("health_contract", &self.health_contract)?;
        fields.serialize_field("artifact", &self.artifact)?;
        fields.serialize_field("state_generation", &self.state_generation)?;
        fields.serialize_field("state_contract", &self.state_contract)?;
        fields.serialize_field("needs_write_lease", &self.needs_write_lease)?;
        fields.serialize_field("route", &self.route)?;
        fields.serialize_field("capabilities", &self.capabilities)?;
        fields.serialize_field("dependencies", &dependencies)?;
        fields.end()
    }
}

/// The signature algorithm.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Algorithm {
    /// Ed25519.
    #[default]
    Ed25519,
}

/// `idunn.runtime_activation`: the daemon's signed statement that a key belongs to one process of a [`ProcessSpec`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InstanceCertificate {
    /// Digest of the [`ProcessSpec`] record.
    pub expected: Digest,
    /// The runtime ID, which names the service on its host.
    pub runtime: Name,
    /// The unique ID of the process.
    pub instance: Digest,
    /// The identity of the instance key.
    pub signer: IdentityId,
    /// The public instance key.
    pub public_key: PublicKey,
    /// The record's creation time, in Unix milliseconds.
    pub issued_at: u64,
    /// The identity of the issuing Idunn daemon.
    pub issuer: IdentityId,
    /// The signature algorithm.
    pub algorithm: Algorithm,
    /// Idunn's signature, computed with this field empty.
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
}

impl InstanceCertificate {
    const PURPOSE: &str = "idunn.runtime_activation.v2";

    /// Issues a signed certificate for `instance`, whose public instance key is `key`.
    #[must_use]
    pub fn issue(spec: &ProcessSpec, instance: Digest, key: PublicKey, issued_at: u64, idunn_key: &SigningKey) -> Self {
        let mut certificate = Self {
            expected: spec.digest(),
            runtime: spec.runtime.clone(),
            instance,
            signer: IdentityId::of(Role::Instance, &key),
            public_key: key,
            issued_at,
            issuer: idunn_key.id(),
            algorithm: Algorithm::Ed25519,
            signature: Vec::new(),
        };
        certificate.signature = idunn_key.sign(Self::PURPOSE, &certificate.bytes());
        certificate
    }

    /// Returns whether the certificate was signed with this daemon key.
    #[must_use]
    pub fn is_issued_by(&self, idunn_key: &PublicKey) -> bool {
        let unsigned = Self { signature: Vec::new(), ..self.clone() };
        self.issuer == IdentityId::of(Role::Idunn, idunn_key)
            && idunn_key.verifies(Role::Idunn, Self::PURPOSE, &unsigned.bytes(), &self.signature)
    }
}

/// `idunn.activation_issuer`: the key for verifying certificates issued by this host's Idunn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// The public key.
    pub public_key: PublicKey,
}

impl Issuer {
    /// The key under which this record is stored.
    pub const KEY: &str = "idunn";
}

/// `idunn.process_write_lease`: the one process that may write a target's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The target.
    pub target: Name,
    /// Digest of the [`ProcessSpec`] record.
    pub expected: Digest,
    /// Digest of the deployment plan.
    pub plan: Digest,
    /// An ID for this combination of release and configuration.
    pub incarnation: Digest,
    /// The release.
    pub release: Digest,
    /// Digest of the [`InstanceCertificate`] record.
    pub activation: Digest,
    /// The version of the state's schema.
    pub state_generation: Option<Name>,
    /// Digest of the recipe's declaration of the state.
    pub state_contract: Option<Digest>,
    /// The runtime ID, which names the service on its host.
    pub runtime: Name,
    /// The process.
    pub instance: Digest,
    /// Digest of the process's [`HealthReport`] before the grant.
    pub warming_presence: Digest,
    /// Incremented with each grant.
    pub epoch: u64,
    /// The record's creation time, in Unix milliseconds.
    pub issued_at: u64,
}

impl Lease {
    /// Creates a lease for the instance that returned the health report `warming_presence`.
    #[must_use]
    pub fn issue(
        spec: &ProcessSpec,
        certificate: &InstanceCertificate,
        warming_presence: &HealthReport,
        epoch: u64,
        issued_at: u64,
    ) -> Self {
        Self {
            target: spec.target.clone(),
            expected: certificate.expected,
            plan: spec.plan,
            incarnation: spec.incarnation,
            release: spec.release,
            activation: certificate.digest(),
            state_generation: spec.state_generation.clone(),
            state_contract: spec.state_contract,
            runtime: certificate.runtime.clone(),
            instance: certificate.instance,
            warming_presence: warming_presence.digest(),
            epoch,
            issued_at,
        }
    }
}

/// `gamecult.service_trust_anchor`: the key that root has authorized to sign a service's health report.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustAnchor {
    /// The record's ID and storage key: `root/<target>/runtime-presence`.
    pub id: String,
    /// The target.
    pub service: Name,
    /// The runtime ID, which names the service on its host.
    pub runtime: Name,
    /// The identity.
    pub signer: IdentityId,
    /// Its key.
    pub public_key: PublicKey,
    /// The signature algorithm.
    pub algorithm: Algorithm,
    /// The signature purpose that the key is trusted for.
    pub purpose: String,
    /// The schema that the key may sign.
    pub signed_schema: String,
    /// The authorizing user, always `root`.
    pub authority: String,
    /// The record's creation time, in Unix milliseconds.
    pub bound_at: u64,
    /// The expiry time, in Unix milliseconds.
    pub expires_at: Option<u64>,
    /// Always false: the record has no secret.
    pub private_state_exposed: bool,
}

impl TrustAnchor {
    /// Returns the ID and storage key of a target's trust anchor.
    #[must_use]
    pub fn key(target: &Name) -> String {
        format!("root/{target}/runtime-presence")
    }

    /// Creates an anchor that trusts `key` to sign the health report of `target`.
    #[must_use]
    pub fn for_service(target: Name, runtime: Name, key: PublicKey, bound_at: u64) -> Self {
        Self {
            id: Self::key(&target),
            service: target,
            runtime,
            signer: IdentityId::of(Role::Service, &key),
            public_key: key,
            algorithm: Algorithm::Ed25519,
            purpose: HealthReport::PURPOSE.to_owned(),
            signed_schema: <HealthReport as cultcache::Record>::SCHEMA.to_owned(),
            authority: "root".to_owned(),
            bound_at,
            expires_at: None,
            private_state_exposed: false,
        }
    }
}

/// A service's self-reported health.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// Starting up, or waiting for the write lease.
    Warming,
    /// Fully functional.
    Active,
    /// Partly functional.
    Degraded,
    /// Not functional, and not expected to recover.
    Failed,
}

/// `gamecult.runtime_presence_health`: a running service's identity and health, signed with both the service key and
/// the instance key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthReport {
    /// The target.
    pub target: Name,
    /// Digest of the [`ProcessSpec`] record.
    pub expected: Digest,
    /// Digest of the deployment plan.
    pub plan: Digest,
    /// An ID for this combination of release and configuration.
    pub incarnation: Digest,
    /// The release.
    pub release: Digest,
    /// Digest of the [`InstanceCertificate`] record.
    pub activation: Digest,
    /// The version of the state's schema.
    pub state_generation: Option<Name>,
    /// Digest of the recipe's declaration of the state.
    pub state_contract: Option<Digest>,
    /// The runtime ID, which names the service on its host.
    pub runtime: Name,
    /// The process.
    pub instance: Digest,
    /// Where it listens, if it takes traffic.
    pub bound_endpoint: Option<String>,
    /// The capabilities that it provides.
    pub capabilities: BTreeSet<Capability>,
    /// A name from the recipe that identifies what the service's health states mean.
    pub health_contract: Name,
    /// The reported health.
    pub state: Health,
    /// The probe's nonce, followed by the service's status message. At most 512 bytes.
    pub detail: String,
    /// Digest of the [`Lease`] under which it can write now.
    pub lease: Option<Digest>,
    /// The identity of the service.
    pub signer: IdentityId,
    /// Incremented with each report of a process, starting at 1.
    pub sequence: u64,
    /// The record's creation time, in Unix milliseconds.
    pub observed_at: u64,
    /// The signature algorithm.
    pub algorithm: Algorithm,
    /// The service's signature of this record without signatures.
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
    /// The identity of the instance key.
    pub activation_signer: IdentityId,
    /// The instance key's signature of this record without signatures.
    #[serde(with = "serde_bytes")]
    pub activation_signature: Vec<u8>,
}

impl HealthReport {
    const PURPOSE: &str = "gamecult.runtime_presence_health.v2";
    const INSTANCE_SIGNATURE_PURPOSE: &str = "gamecult.runtime_presence.activation-proof.v1";

    /// Signs it with both keys.
    #[must_use]
    pub fn signed(mut self, service: &SigningKey, instance_key: &SigningKey) -> Self {
        let payload = self.unsigned_bytes();
        self.signature = service.sign(Self::PURPOSE, &payload);
        self.activation_signature = instance_key.sign(Self::INSTANCE_SIGNATURE_PURPOSE, &payload);
        self
    }

    /// Verifies the service signature with `key`.
    #[must_use]
    pub fn is_signed_by_service(&self, key: &PublicKey) -> bool {
        key.verifies(Role::Service, Self::PURPOSE, &self.unsigned_bytes(), &self.signature)
    }

    /// Verifies the instance key's signature with `key`.
    #[must_use]
    pub fn is_signed_by_instance(&self, key: &PublicKey) -> bool {
        let payload = self.unsigned_bytes();
        key.verifies(Role::Instance, Self::INSTANCE_SIGNATURE_PURPOSE, &payload, &self.activation_signature)
    }

    fn unsigned_bytes(&self) -> Vec<u8> {
        Self { signature: Vec::new(), activation_signature: Vec::new(), ..self.clone() }.bytes()
    }
}
