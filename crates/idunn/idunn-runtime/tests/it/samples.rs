//! Sample keys and records for a service named `ledger`.
//!
//! These are the records that Idunn, the deployment daemon, exchanges with a service. The values are fixed because
//! tests compare their encodings with golden files.

use idunn_runtime::{
    Activation, Algorithm, Bundle, Capability, Dependency, DependencyKind, Digest, Expected, Handover, Health, Lease,
    Name, Presence, Role, Route, SigningKey, Startup, Transport, TrustAnchor,
};
use std::path::Path;

pub(crate) const BASE_TIME_MILLIS: u64 = 1_767_323_045_678;
pub(crate) const NONCE: &str = "warming:5f1c8a0e";

pub(crate) fn name(name: &str) -> Name {
    name.parse().unwrap()
}

pub(crate) fn service_key() -> SigningKey {
    SigningKey::from_seed(Role::Service, &[1; 32])
}

pub(crate) fn activation_key() -> SigningKey {
    SigningKey::from_seed(Role::Activation, &[2; 32])
}

pub(crate) fn idunn_key() -> SigningKey {
    SigningKey::from_seed(Role::Idunn, &[3; 32])
}

/// Returns the description of the release and configuration that the process should run.
pub(crate) fn expected() -> Expected {
    Expected {
        target: name("ledger"),
        plan: Digest::of("plan"),
        incarnation: Digest::of("incarnation"),
        release: Digest::of("release"),
        source_repository: "https://example.org/ledger.git".to_owned(),
        source_revision: "1".repeat(40),
        recipe: Digest::of("recipe"),
        runtime: name("ledger-host-a"),
        signer: service_key().id(),
        health_contract: name("ledger.health.v1"),
        artifact: Digest::of("artifact"),
        state_generation: Some(name("ledger-v1")),
        state_contract: Some(Digest::of("contract")),
        needs_write_lease: true,
        route: Some(Route {
            route: name("ledger"),
            transport: Transport::Http,
            stable_endpoint: "http://127.0.0.1:8840".to_owned(),
            candidate_endpoint: "http://127.0.0.1:18840".to_owned(),
        }),
        capabilities: [Capability {
            capability: name("ledger.entries"),
            schema: name("ledger.entries.v1"),
            compatibility: "1".to_owned(),
            capacity: 1,
        }]
        .into(),
        dependencies: [Dependency {
            kind: DependencyKind::Required,
            capability: name("verse.rendezvous"),
            schema: name("verse.rendezvous.v1"),
            compatibility: "1".to_owned(),
            minimum_capacity: 1,
            startup: Startup::BeforePromotion,
            provider: Some(name("odin")),
            provider_authority: Some(name("idunn")),
            provider_expected: Some(Digest::of("odin")),
            provider_endpoint: Some("http://127.0.0.1:8800".to_owned()),
        }]
        .into(),
    }
}

pub(crate) fn activation() -> Activation {
    activate(&expected(), "instance")
}

/// Returns Idunn's signed record of starting the process `instance`.
pub(crate) fn activate(expected: &Expected, instance: &str) -> Activation {
    Activation::issue(expected, Digest::of(instance), activation_key().public_key(), BASE_TIME_MILLIS, &idunn_key())
}

/// Returns the record that marks the service's key as trusted.
pub(crate) fn anchor() -> TrustAnchor {
    TrustAnchor::for_presence(name("ledger"), name("ledger-host-a"), service_key().public_key(), BASE_TIME_MILLIS)
}

pub(crate) fn unsigned_presence() -> Presence {
    let (expected, activation) = (expected(), activation());
    Presence {
        target: expected.target.clone(),
        expected: expected.digest(),
        plan: expected.plan,
        incarnation: expected.incarnation,
        release: expected.release,
        activation: activation.digest(),
        state_generation: expected.state_generation,
        state_contract: expected.state_contract,
        runtime: expected.runtime,
        instance: activation.instance,
        bound_endpoint: expected.route.map(|route| route.candidate_endpoint),
        capabilities: expected.capabilities,
        health_contract: expected.health_contract,
        state: Health::Warming,
        detail: format!("{NONCE} waits for a write lease"),
        lease: None,
        signer: service_key().id(),
        sequence: 1,
        observed_at: BASE_TIME_MILLIS + 1000,
        algorithm: Algorithm::Ed25519,
        signature: vec![],
        activation_signer: activation.signer,
        activation_signature: vec![],
    }
}

/// Returns the process's signed report of its identity and health.
pub(crate) fn presence() -> Presence {
    unsigned_presence().signed(&service_key(), &activation_key())
}

/// Returns the record that gives the process the exclusive right to write the service's data.
pub(crate) fn lease() -> Lease {
    Lease::issue(&expected(), &activation(), &presence(), 1, BASE_TIME_MILLIS + 2000)
}

/// Returns the startup configuration of an instance whose lease record is at `lease`.
pub(crate) fn handover(instance: &str, lease: &Path) -> Handover {
    let expected = expected();
    let activation = activate(&expected, instance);
    Handover {
        bundle: Bundle { expected, activation },
        service_key: service_key(),
        activation_key: activation_key(),
        address: Some("127.0.0.1:18840".parse().unwrap()),
        socket: None,
        write_lease: Some(lease.to_owned()),
    }
}
