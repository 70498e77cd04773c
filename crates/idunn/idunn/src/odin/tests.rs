//! Tests of readiness checks, dependency resolution and start order.
//!
//! A readiness check compares a process's signed health report with the spec and certificate that the daemon registered
//! for it. The process is *verified* if its identity matches, and *ready* if no check fails. The *lease* is the
//! exclusive right to write a service's data.
//!
//! In reports and check codes, `expected` is the spec, `activation` is the certificate, and `presence` is the
//! health report.

use super::types::ProbeResponse;
use super::*;
use idunn_runtime::{
    Algorithm, Capability, Challenge, Health, HealthReport, IdentityBundle, Role, Route, Service, SigningKey, Startup,
    StartupConfig, Transport,
};
use parking_lot::Mutex;
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

/// Checks the instances of a host that knows no other.
fn check_readiness(
    instances: &[RegisteredInstance],
    observed: &Observations,
    daemon_key: &PublicKey,
    now: u64,
) -> Vec<InstanceStatus> {
    readiness::check_readiness(instances, observed, &Hosts::default(), daemon_key, now)
}

const NOW: u64 = 1_767_323_045_678;
const NONCE: &str = "odin:5f1c8a0e";

fn name(name: &str) -> Name {
    name.parse().unwrap()
}

fn key(role: Role, seed: u8) -> SigningKey {
    SigningKey::from_seed(role, &[seed; 32])
}

fn service_key() -> SigningKey {
    key(Role::Service, 1)
}

fn instance_key() -> SigningKey {
    key(Role::Instance, 2)
}

fn daemon_key() -> SigningKey {
    key(Role::Idunn, 3)
}

fn capability(label: &str, capacity: u32) -> Capability {
    Capability { capability: name(label), schema: name("s"), compatibility: "1".to_owned(), capacity }
}

fn dependency_on(kind: DependencyKind, label: &str) -> Dependency {
    Dependency {
        kind,
        capability: name(label),
        schema: name("s"),
        compatibility: "1".to_owned(),
        minimum_capacity: 2,
        startup: Startup::BeforePromotion,
        provider: (kind == DependencyKind::ExternalOperatorBinding).then(|| name("elsewhere")),
        // Optional details of the selected provider, which these tests do not need.
        provider_authority: None,
        provider_expected: None,
        provider_endpoint: None,
    }
}

/// Returns the registry entry of a deployed service. Its instance ID is derived from `process`.
fn service(target: &str, provides: &[Capability], needs: &[Dependency], process: &str) -> RegisteredInstance {
    let runtime = name(target);
    let spec = ProcessSpec {
        target: name(target),
        plan: Digest::of("plan"),
        // The ID of this combination of release and configuration.
        incarnation: Digest::of("incarnation"),
        release: Digest::of("release"),
        source_repository: String::new(),
        source_revision: "1".repeat(40),
        recipe: Digest::of("recipe"),
        runtime: runtime.clone(),
        signer: service_key().id(),
        health_contract: name("health"),
        artifact: Digest::of("artifact"),
        // The service stores no data, so it has no data format.
        state_generation: None,
        state_contract: None,
        needs_write_lease: false,
        route: Some(Route {
            route: name(target),
            transport: Transport::Http,
            stable_endpoint: String::new(),
            candidate_endpoint: "http://127.0.0.1:1".to_owned(),
        }),
        capabilities: provides.iter().cloned().collect(),
        dependencies: needs.iter().cloned().collect(),
    };
    let instance_public_key = instance_key().public_key();
    RegisteredInstance {
        certificate: Some(InstanceCertificate::issue(
            &spec,
            Digest::of(process),
            instance_public_key,
            NOW,
            &daemon_key(),
        )),
        lease: None,
        // The service's public key.
        anchor: Some(TrustAnchor::for_service(name(target), runtime, service_key().public_key(), NOW)),
        // The process is in service and has no external providers.
        is_current: true,
        external_providers: BTreeMap::new(),
        spec,
    }
}

/// Returns a signed health report of an instance.
fn report_of(instance: &RegisteredInstance, state: Health) -> HealthReport {
    let (spec, certificate) = (instance.spec.clone(), instance.certificate.clone().unwrap());
    let report = HealthReport {
        expected: spec.digest(),
        target: spec.target,
        plan: spec.plan,
        incarnation: spec.incarnation,
        release: spec.release,
        activation: certificate.digest(),
        state_generation: spec.state_generation,
        state_contract: spec.state_contract,
        runtime: spec.runtime,
        instance: certificate.instance,
        bound_endpoint: spec.route.map(|route| route.candidate_endpoint),
        capabilities: spec.capabilities,
        health_contract: spec.health_contract,
        state,
        detail: NONCE.to_owned(),
        lease: instance.lease.as_ref().map(Lease::digest),
        signer: service_key().id(),
        sequence: 7,
        observed_at: NOW,
        algorithm: Algorithm::Ed25519,
        signature: Vec::new(),
        activation_signer: certificate.signer,
        activation_signature: Vec::new(),
    };
    report.signed(&service_key(), &instance_key())
}

fn response(report: HealthReport, after_sequence: u64) -> Result<ProbeResponse, String> {
    let challenge = Challenge { nonce: NONCE.to_owned(), sent_at: NOW };
    Ok(ProbeResponse { report, challenge, after_sequence })
}

/// Checks readiness one second after each instance reported the corresponding health.
fn statuses_for_health(instances: &[RegisteredInstance], states: &[Health]) -> Vec<InstanceStatus> {
    let responses = instances.iter().zip(states).map(|(entry, state)| (entry, response(report_of(entry, *state), 0)));
    statuses_for_responses(instances, responses, NOW + 1000)
}

fn statuses_for_responses<'a>(
    instances: &[RegisteredInstance],
    responses: impl Iterator<Item = (&'a RegisteredInstance, Result<ProbeResponse, String>)>,
    now: u64,
) -> Vec<InstanceStatus> {
    let result = responses.map(|(entry, result)| (entry.certificate.as_ref().unwrap().digest(), result)).collect();
    check_readiness(
        instances,
        &Observations { responses: result, external_checks: BTreeMap::new() },
        &daemon_key().public_key(),
        now,
    )
}

fn failed_check_codes(status: &InstanceStatus) -> Vec<&str> {
    status.failed_checks.iter().map(|entry| entry.code.as_str()).collect()
}

#[test]
fn verification_requires_a_certificate_and_a_signed_response() {
    let ledger = service("ledger", &[], &[], "first");
    let not_started = RegisteredInstance { certificate: None, ..ledger.clone() };
    let forged = RegisteredInstance {
        certificate: Some(InstanceCertificate { issued_at: 0, ..ledger.certificate.clone().unwrap() }),
        ..ledger.clone()
    };
    for (entry, reply, is_verified, expected) in [
        (&not_started, None, false, &["activation-missing"][..]),
        (&ledger, None, false, &["signed-presence-missing"]),
        (&ledger, Some(Health::Warming), true, &["health"]),
        (&forged, Some(Health::Active), false, &["activation-issuer"]),
        (&ledger, Some(Health::Active), true, &[]),
    ] {
        let reply = reply.map(|health| (entry, response(report_of(entry, health), 0)));
        let status = &statuses_for_responses(std::slice::from_ref(entry), reply.into_iter(), NOW)[0];
        assert_eq!((status.is_verified, failed_check_codes(status)), (is_verified, expected.to_vec()));
        assert_eq!(status.ready, expected.is_empty());
    }
}

#[test]
fn rejects_replayed_and_stale_responses() {
    let ledger = service("ledger", &[], &[], "first");
    let restarted = service("ledger", &[], &[], "second");
    let old = report_of(&ledger, Health::Active);
    for (entry, last_sequence, now, expected) in [
        (&ledger, 6, NOW, &[][..]),
        // A restarted daemon has no sequence history, so it accepts any number.
        (&ledger, 0, NOW, &[]),
        (&ledger, 7, NOW, &["sequence"]),
        // A report expires after 30 seconds.
        (&ledger, 0, NOW + 30_001, &["observed-at"]),
        (&restarted, 0, NOW, &["activation", "instance-id"]),
    ] {
        let reply = std::iter::once((entry, response(old.clone(), last_sequence)));
        let status = &statuses_for_responses(std::slice::from_ref(entry), reply, now)[0];
        assert_eq!(failed_check_codes(status), expected);
        assert_eq!((status.is_verified, status.ready), (expected.is_empty(), expected.is_empty()));
    }
}

#[test]
fn sequence_must_increase_until_the_prober_restarts() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let mut ledger = service("ledger", &[], &[], "first");
    let endpoint = Transport::Tcp.endpoint(address);
    ledger.spec.route = ledger.spec.route.clone().map(|route| Route {
        transport: Transport::Tcp,
        candidate_endpoint: endpoint,
        ..route
    });
    let instance_public_key = instance_key().public_key();
    let certificate =
        InstanceCertificate::issue(&ledger.spec, Digest::of("first"), instance_public_key, NOW, &daemon_key());
    ledger.certificate = Some(certificate.clone());
    let bundle = IdentityBundle { spec: ledger.spec.clone(), certificate };
    let start_service = move || {
        let (service_key, instance_key) = (service_key(), instance_key());
        let bundle = bundle.clone();
        let startup_config = StartupConfig {
            bundle,
            service_key,
            instance_key,
            address: Some(address),
            socket: None,
            write_lease: None,
        };
        let service = Service::new(startup_config).unwrap();
        service.report(Health::Active, "");
        service
    };
    // The thread runs until the test process exits.
    std::thread::spawn(move || {
        let mut service = start_service();
        for (number, connection) in listener.incoming().enumerate() {
            if number == 3 {
                // Another process with both keys restarts the sequence.
                service = start_service();
            }
            let _ = service.answer_frames(&mut connection.unwrap());
        }
    });
    let instances = [ledger];
    let probe = |prober: &Prober| {
        let observed =
            prober.observe(&instances, &[&instances[0]], &BTreeSet::new(), &|_| Err("it has an address".to_owned()));
        failed_check_codes(&check_readiness(&instances, &observed, &daemon_key().public_key(), unix_millis())[0])
            .join(" ")
    };
    let prober = Prober::new(Duration::ZERO);
    // The first three probes fail no check. The fourth gets a repeated sequence number.
    assert_eq!([(); 4].map(|()| probe(&prober)), ["", "", "", "sequence"]);
    assert_eq!(probe(&Prober::new(Duration::ZERO)), "");
}

#[test]
fn a_slow_probe_does_not_block_other_callers() {
    let worker = |target| {
        let mut worker = service(target, &[], &[], target);
        worker.spec.route = None;
        worker
    };
    let instances = [worker("slow"), worker("quick")];
    let (prober, (started_tx, started_rx), (resume_tx, resume_rx)) =
        (Prober::default(), mpsc::channel(), mpsc::channel::<()>());
    let resume_rx = Mutex::new(resume_rx);
    let slow = |_: &RegisteredInstance| {
        started_tx.send(()).unwrap();
        resume_rx.lock().recv_timeout(Duration::from_secs(60)).unwrap();
        Err("slow".to_owned())
    };
    std::thread::scope(|scope| {
        let observed = scope.spawn(|| prober.observe(&instances, &[&instances[0]], &BTreeSet::new(), &slow));
        started_rx.recv().unwrap();
        let quick_results =
            prober.observe(&instances, &[&instances[1]], &BTreeSet::new(), &|_| Err("quick".to_owned()));
        assert_eq!(quick_results.responses.values().cloned().map(Result::unwrap_err).collect::<Vec<_>>(), ["quick"]);
        resume_tx.send(()).unwrap();
        assert_eq!(
            observed.join().unwrap().responses.values().cloned().map(Result::unwrap_err).collect::<Vec<_>>(),
            ["slow"]
        );
    });
}

#[test]
fn a_writer_is_ready_only_with_the_published_lease() {
    let mut ledger = service("ledger", &[], &[], "first");
    ledger.spec.needs_write_lease = true;
    let instance_public_key = instance_key().public_key();
    let certificate =
        InstanceCertificate::issue(&ledger.spec, Digest::of("first"), instance_public_key, NOW, &daemon_key());
    ledger.certificate = Some(certificate.clone());
    let warming = report_of(&ledger, Health::Warming);
    let lease = |epoch| Some(Lease::issue(&ledger.spec, &certificate, &warming, epoch, NOW));
    let with_lease = |lease| RegisteredInstance { lease, ..ledger.clone() };
    for (published, held, ready) in [(None, None, false), (lease(1), lease(1), true), (lease(2), lease(1), false)] {
        let reply = response(report_of(&with_lease(held), Health::Active), 0);
        let instances = [with_lease(published)];
        let status = &statuses_for_responses(&instances, std::iter::once((&instances[0], reply)), NOW)[0];
        assert!(status.is_verified);
        assert_eq!(status.ready, ready);
        assert_eq!(failed_check_codes(status).contains(&"projected-write-lease"), !ready);
    }
}

#[test]
fn catalogue_sanitizes_service_output() {
    let ledger = service("ledger", &[], &[], "first");
    let detail = format!("\x1b[2J{}", "x".repeat(10_000));
    let report = HealthReport { detail, ..report_of(&ledger, Health::Active) };
    let status =
        statuses_for_responses(std::slice::from_ref(&ledger), std::iter::once((&ledger, response(report, 0))), NOW);
    let text = catalogue(&status, false);
    assert!(!text.contains('\x1b') && text.len() < 2000, "{text}");
}

#[test]
fn resolves_each_dependency_kind() {
    use DependencyKind::{Bootstrap, Optional, Private, Required, SharedInfrastructure};
    use Health::{Active, Warming};
    let db = |capacity| service("db", &[capability("sql", capacity)], &[], "db");
    let consumer = |target, kind| service(target, &[], &[dependency_on(kind, "sql")], target);
    let candidate = RegisteredInstance { is_current: false, ..db(2) };
    let other_version = Capability { compatibility: "2".to_owned(), ..capability("sql", 2) };
    for (label, others, health, kinds, ready) in [
        (
            "a provider that is ready",
            vec![db(2)],
            Active,
            vec![Bootstrap, Required, SharedInfrastructure, Private],
            true,
        ),
        ("no provider", vec![], Active, vec![Bootstrap, Required, SharedInfrastructure, Private], false),
        ("no provider", vec![], Active, vec![Optional], true),
        ("one that is not ready", vec![db(2)], Warming, vec![Required], false),
        ("one that is still being deployed", vec![candidate], Active, vec![Required], false),
        ("one with too little capacity", vec![db(1)], Active, vec![Required], false),
        ("another version", vec![service("db", &[other_version], &[], "db")], Active, vec![Required], false),
        ("one that others share", vec![db(2), consumer("b", Required)], Active, vec![SharedInfrastructure], true),
        ("one that others share", vec![db(2), consumer("b", Required)], Active, vec![Private], false),
        ("one that is dedicated to another target", vec![db(2), consumer("b", Private)], Active, vec![Required], false),
    ] {
        for kind in kinds {
            let instances: Vec<RegisteredInstance> =
                std::iter::once(consumer("a", kind)).chain(others.clone()).collect();
            let states = [Active, health, Active];
            let status = &statuses_for_health(&instances, &states)[0];
            assert_eq!(status.ready, ready, "{kind:?} with {label}: {status}");
            assert_eq!(failed_check_codes(status), if ready { vec![] } else { vec!["dependency-000-provider"] });
        }
    }
}

#[test]
fn readiness_is_transitive() {
    use DependencyKind::Required;
    let chain = [
        service("a", &[], &[dependency_on(Required, "b")], "a"),
        service("b", &[capability("b", 2)], &[dependency_on(Required, "c")], "b"),
        service("c", &[capability("c", 2)], &[dependency_on(Required, "b")], "c"),
    ];
    let ready =
        |states: &[Health]| statuses_for_health(&chain, states).iter().map(|entry| entry.ready).collect::<Vec<_>>();
    // Healthy services in a cycle are ready.
    assert_eq!(ready(&[Health::Active; 3]), [true; 3]);
    assert_eq!(ready(&[Health::Active, Health::Active, Health::Degraded]), [false; 3]);
}

#[test]
fn external_dependencies_require_a_passing_health_check() {
    let dependency = dependency_on(DependencyKind::ExternalOperatorBinding, "mail");
    let external = ExternalProvider { endpoint: "tcp://10.0.0.1:25".to_owned(), health_path: None };
    let mut consumer = service("user", &[], std::slice::from_ref(&dependency), "user");
    let reply = [(consumer.certificate.as_ref().unwrap().digest(), response(report_of(&consumer, Health::Active), 0))];
    let is_ready = |consumer: &RegisteredInstance, health_checks| {
        let observed = Observations { responses: reply.clone().into(), external_checks: health_checks };
        check_readiness(std::slice::from_ref(consumer), &observed, &daemon_key().public_key(), NOW)[0].ready
    };
    assert!(!is_ready(&consumer, BTreeMap::new()));
    consumer.external_providers.insert(dependency, external.clone());
    assert!(!is_ready(&consumer, BTreeMap::new()));
    assert!(!is_ready(&consumer, [(external.clone(), Err("refused".to_owned()))].into()));
    assert!(is_ready(&consumer, [(external, Ok(()))].into()));
}

fn interfaces(target: &str, provides: &[&str], needs: &[(DependencyKind, &str)]) -> TargetInterfaces {
    TargetInterfaces {
        target: name(target),
        capabilities: provides.iter().map(|label| capability(label, 2)).collect(),
        dependencies: needs.iter().map(|(kind, label)| dependency_on(*kind, label)).collect(),
    }
}

/// Formats the start order. Spaces separate targets that start together, and commas separate successive rounds.
fn format_start_order(services: &[TargetInterfaces], deployed: &[TargetInterfaces]) -> Result<String, String> {
    let order = order(services, deployed).map_err(|error| error.to_string())?;
    let round =
        |round: &Vec<PlannedStart>| round.iter().map(|start| start.target.as_str()).collect::<Vec<_>>().join(" ");
    Ok(order.rounds.iter().map(round).collect::<Vec<_>>().join(", "))
}

#[test]
fn providers_come_first() {
    use DependencyKind::{ExternalOperatorBinding, Optional, Required};
    let services = [
        interfaces("app", &[], &[(Required, "books"), (Required, "mail"), (Optional, "none")]),
        interfaces("books", &["books"], &[(Required, "sql"), (ExternalOperatorBinding, "outside")]),
        interfaces("db", &["sql"], &[]),
        interfaces("mail", &["mail"], &[]),
    ];
    assert_eq!(format_start_order(&services, &[]).unwrap(), "db mail, books, app");
    assert_eq!(format_start_order(&services[..2], &services[2..]).unwrap(), "books, app");
    let order = order(&services[..2], &services[2..]).unwrap();
    assert_eq!(order.rounds[1][0].needs, [(name("books"), vec![name("books")])]);
    let error = format_start_order(&services[..3], &[]).unwrap_err();
    assert!(error.starts_with("app needs mail as s 1 with capacity 2, which no"), "{error}");
}

#[test]
fn reports_dependency_cycles() {
    use DependencyKind::Required;
    let services = [
        interfaces("app", &[], &[(Required, "a")]),
        interfaces("one", &["a"], &[(Required, "b")]),
        interfaces("two", &["b"], &[(Required, "a")]),
    ];
    let error = format_start_order(&services, &[]).unwrap_err();
    assert!(error.contains("cycle: one needs b from two, two needs a from one;"), "{error}");
    // Another provider breaks the cycle.
    assert_eq!(format_start_order(&services, &[interfaces("old", &["b"], &[])]).unwrap(), "one, app two");
}

#[test]
fn skips_redundant_shared_providers() {
    use DependencyKind::{Private, Required, SharedInfrastructure};
    let provider = |target| interfaces(target, &["discovery"], &[]);
    let order = |kind, deployed: &[TargetInterfaces]| {
        order(&[interfaces("app", &[], &[(kind, "discovery")]), provider("odin-2")], deployed).unwrap()
    };
    let redundant = [(name("odin-2"), name("odin"))];
    assert_eq!(order(SharedInfrastructure, &[provider("odin")]).redundant_providers, redundant);
    assert_eq!(order(SharedInfrastructure, &[]).redundant_providers, []);
    assert_eq!(order(Required, &[provider("odin")]).redundant_providers, []);
    assert_eq!(order(Private, &[provider("odin")]).redundant_providers, []);
}
