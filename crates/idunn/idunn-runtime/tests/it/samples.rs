//! Sample keys and records for a service named `ledger`.
//!
//! These are the records that Idunn, the deployment daemon, exchanges with a service. The values are fixed because
//! tests compare their encodings with golden files.

use idunn_runtime::{
    Algorithm, Capability, Dependency, DependencyKind, Digest, Health, HealthReport, IdentityBundle,
    InstanceCertificate, Lease, Name, ProcessSpec, Role, Route, SigningKey, Startup, StartupConfig, Transport,
    TrustAnchor,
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

pub(crate) fn instance_key() -> SigningKey {
    SigningKey::from_seed(Role::Instance, &[2; 32])
}

pub(crate) fn idunn_key() -> SigningKey {
    SigningKey::from_seed(Role::Idunn, &[3; 32])
}

/// Returns the description of the release and configuration that the process should run.
pub(crate) fn spec() -> ProcessSpec {
    ProcessSpec {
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

pub(crate) fn certificate() -> InstanceCertificate {
    issue_certificate(&spec(), "instance")
}

/// Returns Idunn's signed record of starting the process `instance`.
pub(crate) fn issue_certificate(spec: &ProcessSpec, instance: &str) -> InstanceCertificate {
    InstanceCertificate::issue(spec, Digest::of(instance), instance_key().public_key(), BASE_TIME_MILLIS, &idunn_key())
}

/// Returns the record that marks the service's key as trusted.
pub(crate) fn anchor() -> TrustAnchor {
    TrustAnchor::for_service(name("ledger"), name("ledger-host-a"), service_key().public_key(), BASE_TIME_MILLIS)
}

pub(crate) fn unsigned_report() -> HealthReport {
    let (spec, certificate) = (spec(), certificate());
    HealthReport {
        target: spec.target.clone(),
        expected: spec.digest(),
        plan: spec.plan,
        incarnation: spec.incarnation,
        release: spec.release,
        // A report refers to the spec (`expected`) and the certificate (`activation`) by their digests.
        activation: certificate.digest(),
        state_generation: spec.state_generation,
        state_contract: spec.state_contract,
        runtime: spec.runtime,
        instance: certificate.instance,
        bound_endpoint: spec.route.map(|route| route.candidate_endpoint),
        capabilities: spec.capabilities,
        health_contract: spec.health_contract,
        state: Health::Warming,
        detail: format!("{NONCE} waits for a write lease"),
        lease: None,
        signer: service_key().id(),
        sequence: 1,
        observed_at: BASE_TIME_MILLIS + 1000,
        algorithm: Algorithm::Ed25519,
        signature: vec![],
        activation_signer: certificate.signer,
        activation_signature: vec![],
    }
}

/// Returns the process's signed report of its identity and health.
pub(crate) fn report() -> HealthReport {
    unsigned_report().signed(&service_key(), &instance_key())
}

/// Returns the record that gives the process the exclusive right to write the service's data.
pub(crate) fn lease() -> Lease {
    Lease::issue(&spec(), &certificate(), &report(), 1, BASE_TIME_MILLIS + 2000)
}

/// Returns the startup configuration of a process whose lease record is at `lease`.
pub(crate) fn startup_config(instance: &str, lease: &Path) -> StartupConfig {
    let spec = spec();
    let certificate = issue_certificate(&spec, instance);
    StartupConfig {
        bundle: IdentityBundle { spec, certificate },
        service_key: service_key(),
        instance_key: instance_key(),
        address: Some("127.0.0.1:18840".parse().unwrap()),
        socket: None,
        write_lease: Some(lease.to_owned()),
    }
}
