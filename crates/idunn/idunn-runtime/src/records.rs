//! The records that cross the border between Idunn and a service. Their fields stand in the order of their bytes.

use crate::signing::{IdentityId, PublicKey, Role, SigningKey};
use crate::{Digest, Name};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Makes a struct a record, and gives it the digest by which other records name it.
macro_rules! record {
    ($record:ty, $kind:literal, $version:literal) => {
        impl cultcache::Record for $record {
            const TYPE: &'static str = $kind;
            const SCHEMA: &'static str = concat!($kind, $version);
        }

        impl $record {
            /// The digest of its bytes, by which other records name it.
            #[must_use]
            pub fn digest(&self) -> Digest {
                Digest::of(self.bytes())
            }

            /// Its one form in bytes.
            #[must_use]
            pub fn bytes(&self) -> Vec<u8> {
                cultcache::encode(self).expect("numbers, text and bytes can be written")
            }
        }
    };
}

record!(Expected, "idunn.expected_incarnation", ".v2");
record!(Activation, "idunn.runtime_activation", ".v2");
record!(Issuer, "idunn.activation_issuer", ".v1");
record!(Lease, "idunn.process_write_lease", ".v1");
record!(TrustAnchor, "gamecult.service_trust_anchor", ".v1");
record!(Presence, "gamecult.runtime_presence_health", ".v2");

/// How a service speaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// HTTP/1.1.
    Http,
    /// Anything over TCP.
    Tcp,
    /// Anything over UDP.
    Udp,
    /// CultNet's reliable datagrams.
    Rudp,
    /// Nothing that Idunn routes.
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

/// Something that a service can do for others.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Capability {
    /// What it is.
    pub capability: Name,
    /// The schema in which it speaks.
    pub schema: Name,
    /// Compared as it is: a provider fits when it is the same.
    pub compatibility: String,
    /// How many users it can have; of an expectation, the least.
    pub capacity: u32,
}

impl Capability {
    /// What has to be the same for whoever needs it: the capability, its schema and its version.
    #[must_use]
    pub fn interface(&self) -> (&Name, &Name, &str) {
        (&self.capability, &self.schema, &self.compatibility)
    }
}

/// How much a service depends on a capability.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DependencyKind {
    /// Must be there before the process starts.
    Bootstrap,
    /// Must be there.
    Required,
    /// Is used when it is there.
    Optional,
    /// One for all, never started for this service alone.
    SharedInfrastructure,
    /// For this service alone.
    Private,
    /// Not run by Idunn; the operator says where it is.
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

/// A capability that a service needs, and who provides it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Dependency {
    /// How much it is needed.
    pub kind: DependencyKind,
    /// What is needed.
    pub capability: Name,
    /// In which schema.
    pub schema: Name,
    /// Compared as it is.
    pub compatibility: String,
    /// The least capacity.
    pub minimum_capacity: u32,
    /// When it is needed.
    pub startup: Startup,
    /// The provider that was chosen: a target, or the operator's name of it.
    pub provider: Option<Name>,
    /// Who says so: `idunn` or `operator`.
    pub provider_authority: Option<Name>,
    /// What was expected of the provider when it was chosen.
    pub provider_expected: Option<Digest>,
    /// Where it is.
    pub provider_endpoint: Option<String>,
}

impl Dependency {
    /// What has to be the same of a provider: the capability, its schema and its version.
    #[must_use]
    pub fn interface(&self) -> (&Name, &Name, &str) {
        (&self.capability, &self.schema, &self.compatibility)
    }
}

/// Where an incarnation takes traffic.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// The route's name.
    pub route: Name,
    /// How it speaks.
    pub transport: Transport,
    /// Where clients reach whoever is admitted.
    pub stable_endpoint: String,
    /// Where this incarnation listens.
    pub candidate_endpoint: String,
}

/// `idunn.expected_incarnation`: what Idunn sealed, as far as others may know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expected {
    /// The target.
    pub target: Name,
    /// The plan it was made by.
    pub plan: Digest,
    /// The incarnation.
    pub incarnation: Digest,
    /// The sealed release.
    pub release: Digest,
    /// Where the source is from.
    pub source_repository: String,
    /// The exact commit.
    pub source_revision: String,
    /// The recipe.
    pub recipe: Digest,
    /// Who it is while it runs.
    pub runtime: Name,
    /// Whose signature its presence must have.
    pub signer: IdentityId,
    /// What its health means.
    pub health_contract: Name,
    /// The program.
    pub artifact: Digest,
    /// The generation of its state's schema, if it has state.
    pub state_generation: Option<Name>,
    /// The contract of its state, if it has state.
    pub state_contract: Option<Digest>,
    /// Whether it may write only with a lease.
    pub needs_write_lease: bool,
    /// Where it takes traffic, if it does.
    pub route: Option<Route>,
    /// What it provides.
    pub capabilities: BTreeSet<Capability>,
    /// What it needs.
    pub dependencies: BTreeSet<Dependency>,
}

impl Expected {
    /// Its key, and that of the activation and the lease that belong to it, where several incarnations stand side by
    /// side: `<target>@<digest>`.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{}@{}", self.target, self.digest())
    }
}

/// The one algorithm of signatures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Algorithm {
    /// Ed25519.
    #[default]
    Ed25519,
}

/// `idunn.runtime_activation`: one start of an incarnation, with the key that only this start has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activation {
    /// Digest of the [`Expected`] record.
    pub expected: Digest,
    /// Who it is while it runs.
    pub runtime: Name,
    /// The process that is meant, and no later one.
    pub instance: Digest,
    /// The identity of the key of this start.
    pub signer: IdentityId,
    /// That key.
    pub public_key: PublicKey,
    /// When, in milliseconds since 1970.
    pub issued_at: u64,
    /// The Idunn that activated it.
    pub issuer: IdentityId,
    /// How it is signed.
    pub algorithm: Algorithm,
    /// Idunn's signature of this record without it.
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
}

impl Activation {
    const PURPOSE: &str = "idunn.runtime_activation.v2";

    /// Activates an instance of what is expected, with the public half of a key that was made for it.
    #[must_use]
    pub fn issue(expected: &Expected, instance: Digest, key: PublicKey, issued_at: u64, idunn: &SigningKey) -> Self {
        let mut activation = Self {
            expected: expected.digest(),
            runtime: expected.runtime.clone(),
            instance,
            signer: IdentityId::of(Role::Activation, &key),
            public_key: key,
            issued_at,
            issuer: idunn.id(),
            algorithm: Algorithm::Ed25519,
            signature: Vec::new(),
        };
        activation.signature = idunn.sign(Self::PURPOSE, &activation.bytes());
        activation
    }

    /// Whether Idunn with this key signed it.
    #[must_use]
    pub fn is_issued_by(&self, idunn: &PublicKey) -> bool {
        let unsigned = Self { signature: Vec::new(), ..self.clone() };
        self.issuer == IdentityId::of(Role::Idunn, idunn)
            && idunn.verifies(Role::Idunn, Self::PURPOSE, &unsigned.bytes(), &self.signature)
    }
}

/// `idunn.activation_issuer`: the key by which whoever reads activations knows that this host's Idunn issued them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issuer {
    /// Its public half.
    pub public_key: PublicKey,
}

impl Issuer {
    /// The key of the one record.
    pub const KEY: &str = "idunn";
}

/// `idunn.process_write_lease`: the one process that may write a target's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The target.
    pub target: Name,
    /// Digest of the [`Expected`] record.
    pub expected: Digest,
    /// The plan.
    pub plan: Digest,
    /// The incarnation.
    pub incarnation: Digest,
    /// The release.
    pub release: Digest,
    /// Digest of the [`Activation`] record.
    pub activation: Digest,
    /// The generation of the state's schema.
    pub state_generation: Option<Name>,
    /// The contract of the state.
    pub state_contract: Option<Digest>,
    /// Who it is while it runs.
    pub runtime: Name,
    /// The process.
    pub instance: Digest,
    /// Digest of the [`Presence`] that it showed before it was granted.
    pub warming_presence: Digest,
    /// One more than that of the lease before.
    pub epoch: u64,
    /// When, in milliseconds since 1970.
    pub issued_at: u64,
}

impl Lease {
    /// The lease for an instance that showed this presence.
    #[must_use]
    pub fn issue(expected: &Expected, activation: &Activation, warming: &Presence, epoch: u64, issued_at: u64) -> Self {
        Self {
            target: expected.target.clone(),
            expected: activation.expected,
            plan: expected.plan,
            incarnation: expected.incarnation,
            release: expected.release,
            activation: activation.digest(),
            state_generation: expected.state_generation.clone(),
            state_contract: expected.state_contract,
            runtime: activation.runtime.clone(),
            instance: activation.instance,
            warming_presence: warming.digest(),
            epoch,
            issued_at,
        }
    }
}

/// `gamecult.service_trust_anchor`: whose signature a service's presence must have. Root binds it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustAnchor {
    /// Its own name, which is also its key: `root/<target>/runtime-presence`.
    pub id: String,
    /// The target.
    pub service: Name,
    /// Who it is while it runs.
    pub runtime: Name,
    /// The identity.
    pub signer: IdentityId,
    /// Its key.
    pub public_key: PublicKey,
    /// How it signs.
    pub algorithm: Algorithm,
    /// What it may sign for.
    pub purpose: String,
    /// What it may sign.
    pub signed_schema: String,
    /// Who bound it: `root`.
    pub authority: String,
    /// When, in milliseconds since 1970.
    pub bound_at: u64,
    /// Until when, in milliseconds since 1970.
    pub expires_at: Option<u64>,
    /// Always false: the record has no secret.
    pub private_state_exposed: bool,
}

impl TrustAnchor {
    /// The key of the one for a service's presence, which is also its id.
    #[must_use]
    pub fn key(target: &Name) -> String {
        format!("root/{target}/runtime-presence")
    }

    /// Binds a service's key to its presence.
    #[must_use]
    pub fn for_presence(target: Name, runtime: Name, key: PublicKey, bound_at: u64) -> Self {
        Self {
            id: Self::key(&target),
            service: target,
            runtime,
            signer: IdentityId::of(Role::Service, &key),
            public_key: key,
            algorithm: Algorithm::Ed25519,
            purpose: Presence::PURPOSE.to_owned(),
            signed_schema: <Presence as cultcache::Record>::SCHEMA.to_owned(),
            authority: "root".to_owned(),
            bound_at,
            expires_at: None,
            private_state_exposed: false,
        }
    }
}

/// How a service is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Health {
    /// It gets ready, or could write but has no lease yet.
    Warming,
    /// It does all that it is for.
    Active,
    /// It does some of it.
    Degraded,
    /// It does not work and will not by itself.
    Failed,
}

/// `gamecult.runtime_presence_health`: what a running service says about itself, signed with its own key and with that
/// of its activation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Presence {
    /// The target.
    pub target: Name,
    /// Digest of the [`Expected`] record.
    pub expected: Digest,
    /// The plan.
    pub plan: Digest,
    /// The incarnation.
    pub incarnation: Digest,
    /// The release.
    pub release: Digest,
    /// Digest of the [`Activation`] record.
    pub activation: Digest,
    /// The generation of the state's schema.
    pub state_generation: Option<Name>,
    /// The contract of the state.
    pub state_contract: Option<Digest>,
    /// Who it is while it runs.
    pub runtime: Name,
    /// The process.
    pub instance: Digest,
    /// Where it listens, if it takes traffic.
    pub bound_endpoint: Option<String>,
    /// What it provides.
    pub capabilities: BTreeSet<Capability>,
    /// What its health means.
    pub health_contract: Name,
    /// How it is.
    pub state: Health,
    /// The question that this answers, and then the service's own words: at most 512 bytes.
    pub detail: String,
    /// Digest of the [`Lease`] under which it can write now.
    pub lease: Option<Digest>,
    /// The identity of the service.
    pub signer: IdentityId,
    /// Rises with every presence of one activation, from 1.
    pub sequence: u64,
    /// When, in milliseconds since 1970.
    pub observed_at: u64,
    /// How it is signed.
    pub algorithm: Algorithm,
    /// The service's signature of this record without signatures.
    #[serde(with = "serde_bytes")]
    pub signature: Vec<u8>,
    /// The identity of the activation's key.
    pub activation_signer: IdentityId,
    /// The activation key's signature of this record without signatures.
    #[serde(with = "serde_bytes")]
    pub activation_signature: Vec<u8>,
}

impl Presence {
    const PURPOSE: &str = "gamecult.runtime_presence_health.v2";
    const ACTIVATION_PURPOSE: &str = "gamecult.runtime_presence.activation-proof.v1";

    /// Signs it with both keys.
    #[must_use]
    pub fn signed(mut self, service: &SigningKey, activation: &SigningKey) -> Self {
        let payload = self.unsigned_bytes();
        self.signature = service.sign(Self::PURPOSE, &payload);
        self.activation_signature = activation.sign(Self::ACTIVATION_PURPOSE, &payload);
        self
    }

    /// Whether this key of a service signed it.
    #[must_use]
    pub fn is_signed_by_service(&self, key: &PublicKey) -> bool {
        key.verifies(Role::Service, Self::PURPOSE, &self.unsigned_bytes(), &self.signature)
    }

    /// Whether this key of an activation signed it.
    #[must_use]
    pub fn is_signed_by_activation(&self, key: &PublicKey) -> bool {
        let payload = self.unsigned_bytes();
        key.verifies(Role::Activation, Self::ACTIVATION_PURPOSE, &payload, &self.activation_signature)
    }

    fn unsigned_bytes(&self) -> Vec<u8> {
        Self { signature: Vec::new(), activation_signature: Vec::new(), ..self.clone() }.bytes()
    }
}
