//! Tests of the conclusions that a daemon draws from another host's status.

use super::*;
use crate::fleet::config::Transport;
use idunn_runtime::{Capability, Digest, Startup};

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

/// Returns a host on which `db` provides `sql`.
fn host(endpoint: &str, requested_at: Timestamp) -> Host {
    let capability =
        Capability { capability: name("sql"), schema: name("s"), compatibility: "1".to_owned(), capacity: 1 };
    let service = ServiceStatus {
        target: name("db"),
        expected: Digest::of("db"),
        stable_endpoint: Some(endpoint.to_owned()),
        capabilities: [capability].into(),
        present: true,
        healthy: true,
        problem: None,
    };
    let status = HostStatus { services: vec![service], claims: [name("db")].into(), ..HostStatus::default() };
    let identity = "0".repeat(64).parse().unwrap();
    let peer = Peer { address: "192.0.2.1:9100".parse().unwrap(), identity, transport: Transport::Rudp };
    Host { peer, response: Some(HostResponse { requested_at, status, sealed: Arc::default() }), error: None }
}

#[test]
fn only_a_fresh_and_reachable_service_is_a_provider() {
    let now = Timestamp::now();
    let expired = Timestamp { unix_millis: now.unix_millis - MAX_AGE_MILLIS - 1, ..now };
    let earlier_boot = Timestamp { uptime_millis: u64::MAX, ..now };
    for (endpoint, requested_at, kind, assigned, expected) in [
        ("tcp://192.0.2.7:5", now, DependencyKind::Required, None, "ready at tcp://192.0.2.7:5"),
        ("tcp://0.0.0.0:5", now, DependencyKind::Required, None, "ready at tcp://192.0.2.1:5"),
        ("tcp://127.0.0.2:5", now, DependencyKind::Required, None, "loopback"),
        ("file://192.0.2.7:5", now, DependencyKind::Required, None, "invalid"),
        ("tcp://192.0.2.7:5", expired, DependencyKind::Required, None, "is unknown"),
        ("tcp://192.0.2.7:5", earlier_boot, DependencyKind::Required, None, "is unknown"),
        ("tcp://192.0.2.7:5", now, DependencyKind::Private, None, "no admitted target"),
        ("tcp://192.0.2.7:5", now, DependencyKind::Required, Some("tcp://192.0.2.7:6"), "idunn restart"),
    ] {
        let dependency = Dependency {
            kind,
            capability: name("sql"),
            schema: name("s"),
            compatibility: "1".to_owned(),
            minimum_capacity: 1,
            startup: Startup::BeforeStart,
            provider: None,
            provider_authority: None,
            provider_expected: None,
            provider_endpoint: assigned.map(str::to_owned),
        };
        let hosts = Hosts { by_name: [(name("north"), host(endpoint, requested_at))].into(), error: None };
        let actual = match hosts.providers(&dependency) {
            Ok(providers) => format!("ready at {}", providers[0].endpoint.as_deref().unwrap()),
            Err(reason) => reason.to_string(),
        };
        assert!(actual.contains(expected), "{actual} lacks {expected}");
    }
}

#[test]
fn only_a_request_after_the_claim_confirms_it() {
    let now = Timestamp::now();
    let earlier = Timestamp { uptime_millis: now.uptime_millis - 1, ..now };
    let north = host("tcp://192.0.2.7:5", now);
    assert_eq!(north.check_unclaimed(&name("north"), &name("app"), earlier), Ok(()));
    assert!(north.check_unclaimed(&name("north"), &name("app"), now).is_err());
    assert!(north.check_unclaimed(&name("north"), &name("db"), earlier).is_err());
    assert!(Host::new(north.peer).check_unclaimed(&name("north"), &name("app"), earlier).is_err());
}
