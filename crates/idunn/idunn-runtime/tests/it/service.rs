//! Tests of requesting a service's signed health report over each transport, as the deployment daemon does. The *lease*
//! is the exclusive right to write the service's data.
//!
//! A `Challenge` holds a probe's nonce, which starts with an arbitrary label. A `ReportVerifier` checks the response
//! against the process's spec (`expected`), its certificate (`activation`) and the service's public key (`anchor`).

use crate::samples::{anchor, instance_key, issue_certificate, lease, name, service_key, startup_config};
use idunn_runtime::{
    Challenge, Health, IdentityBundle, LeaseFile, Limits, ProbeError, ProcessSpec, ReportVerifier, RequestError,
    ResponseError, Service, ServiceError, StartupConfig, StartupConfigError, parse_response, request,
    request_health_report, request_health_report_over, unix_millis,
};
use std::io::Write;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;

fn service(directory: &tempfile::TempDir) -> Service {
    Service::new(startup_config("instance", &directory.path().join("lease.cc"))).unwrap()
}

#[test]
fn report_verifies_and_carries_the_health() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let bundle = startup_config("instance", directory.path()).bundle;
    let anchor = anchor();
    let mut after_sequence = 0;
    for (health, detail) in [(Health::Warming, ""), (Health::Active, "7 entries"), (Health::Failed, "no disk")] {
        service.report(health, detail);
        let challenge = Challenge::new("warming", unix_millis()).unwrap();
        let response = service.answer(&request(&challenge.nonce, &ledger)).unwrap();
        let report = parse_response(&ledger, &challenge.nonce, &response).unwrap();
        let verifier = ReportVerifier {
            expected: &bundle.spec,
            activation: &bundle.certificate,
            anchor: &anchor,
            lease: None,
            challenge: Some(&challenge),
            after_sequence,
            now: unix_millis(),
            limits: Limits::default(),
        };
        assert_eq!(verifier.failed_checks(&report), []);
        assert_eq!((report.state, report.detail), (health, format!("{} {detail}", challenge.nonce).trim().to_owned()));
        after_sequence = report.sequence;
    }
}

#[test]
fn a_report_names_the_lease_that_the_service_holds() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let reported_lease =
        || parse_response(&ledger, "nonce", &service.answer(&request("nonce", &ledger)).unwrap()).unwrap().lease;
    assert_eq!(reported_lease(), None);
    let file = LeaseFile::new(directory.path().join("lease.cc"), ledger.clone(), None);
    file.grant(&lease()).unwrap();
    service.lease().changed(None, WAIT_TIMEOUT).unwrap();
    assert_eq!(reported_lease(), Some(lease().digest()));
    file.revoke().unwrap();
    assert_eq!(reported_lease(), None);
}

#[test]
fn long_detail_is_truncated_at_a_character_boundary() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    service.report(Health::Degraded, &"ü".repeat(1000));
    let report = parse_response(&ledger, "nonce", &service.answer(&request("nonce", &ledger)).unwrap()).unwrap();
    assert_eq!(report.detail.len(), 512);
}

#[test]
fn invalid_requests_are_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let error_for = |bytes: &[u8]| service.answer(bytes).unwrap_err();
    assert!(matches!(error_for(b""), RequestError::Malformed(_)));
    // 0x80 is an empty MessagePack map. Requests are limited to 16 KiB, and their IDs to 128 bytes.
    assert!(matches!(error_for(&[0x80]), RequestError::Malformed(_)));
    assert!(matches!(error_for(&vec![0; 17 << 10]), RequestError::TooLong));
    for id in ["", "two words", "line\n", &"x".repeat(129)] {
        assert!(matches!(error_for(&request(id, &ledger)), RequestError::MessageId), "{id:?}");
    }
    let other = service.answer(&request("nonce", &name("other"))).unwrap();
    assert!(matches!(parse_response(&name("other"), "nonce", &other), Err(ResponseError::Missing(_))));
    // `OtherQuestion` means that the response has a different nonce than the request.
    assert!(matches!(parse_response(&name("other"), "other-nonce", &other), Err(ResponseError::OtherQuestion)));
    // `Alone` means that the service runs without the daemon, and so has no report to give.
    assert!(matches!(Service::standalone().answer(&request("nonce", &ledger)), Err(RequestError::Standalone)));
}

#[test]
fn a_service_over_tcp_answers_in_frames() {
    let directory = tempfile::tempdir().unwrap();
    let service = service(&directory);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("tcp://{}", listener.local_addr().unwrap());
    let challenge = Challenge::new("route", unix_millis()).unwrap();
    std::thread::scope(|scope| {
        scope.spawn(|| service.answer_frames(&mut listener.accept().unwrap().0).unwrap());
        assert_eq!(
            request_health_report(&endpoint, &name("ledger"), &challenge, WAIT_TIMEOUT).unwrap().state,
            Health::Warming
        );
    });
}

#[test]
fn an_rudp_service_answers_a_probe() {
    let directory = tempfile::tempdir().unwrap();
    let service = service(&directory);
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("rudp://{}", socket.local_addr().unwrap());
    let mut server = cultmesh::Server::new(socket);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            while let Some(cultmesh::Event::Message(peer, request)) = server.poll(WAIT_TIMEOUT).unwrap() {
                server.send(peer, &service.answer(&request).unwrap()).unwrap();
            }
        });
        let challenge = Challenge::new("route", unix_millis()).unwrap();
        let report = request_health_report(&endpoint, &name("ledger"), &challenge, WAIT_TIMEOUT).unwrap();
        assert_eq!(report.state, Health::Warming);
    });
}

#[test]
fn udp_requests_are_retransmitted_and_never_amplified() {
    let directory = tempfile::tempdir().unwrap();
    let (service, socket) = (service(&directory), UdpSocket::bind("127.0.0.1:0").unwrap());
    let endpoint = format!("udp://{}", socket.local_addr().unwrap());
    assert_eq!(service.answer_datagram(b"application data"), None);
    assert_eq!(
        service.answer_datagram(&request("nonce", &name("ledger"))),
        None,
        "an unpadded request should get no response"
    );
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut datagram = vec![0; 1 << 16];
            let (_lost, _) = socket.recv_from(&mut datagram).unwrap();
            let (length, client) = socket.recv_from(&mut datagram).unwrap();
            socket.send_to(&service.answer_datagram(&datagram[..length]).unwrap(), client).unwrap();
        });
        let challenge = Challenge::new("route", unix_millis()).unwrap();
        assert_eq!(
            request_health_report(&endpoint, &name("ledger"), &challenge, WAIT_TIMEOUT).unwrap().state,
            Health::Warming
        );
    });
}

#[test]
fn worker_answers_probes_on_its_unix_socket() {
    let directory = tempfile::tempdir().unwrap();
    let (socket, base) =
        (directory.path().join("probe.sock"), startup_config("instance", &directory.path().join("lease.cc")));
    let spec = ProcessSpec { route: None, ..base.bundle.spec.clone() };
    let bundle = IdentityBundle { spec: spec.clone(), certificate: issue_certificate(&spec, "instance") };
    let service =
        Service::new(StartupConfig { bundle: bundle.clone(), address: None, socket: Some(socket.clone()), ..base })
            .unwrap();
    service.serve_probe_socket().unwrap();
    let challenge = Challenge::new("warming", unix_millis()).unwrap();
    let report =
        request_health_report_over(UnixStream::connect(&socket).unwrap(), &name("ledger"), &challenge, WAIT_TIMEOUT)
            .unwrap();
    let verifier = ReportVerifier {
        expected: &bundle.spec,
        activation: &bundle.certificate,
        anchor: &anchor(),
        lease: None,
        challenge: Some(&challenge),
        after_sequence: 0,
        now: unix_millis(),
        limits: Limits::default(),
    };
    assert_eq!((verifier.failed_checks(&report), report.bound_endpoint), (vec![], None));
}

#[test]
fn request_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let challenge = Challenge::new("route", unix_millis()).unwrap();
    let request_over = |scheme| {
        request_health_report(&format!("{scheme}://{address}"), &name("ledger"), &challenge, Duration::from_millis(50))
    };
    for scheme in ["http", "tcp"] {
        assert!(matches!(request_over(scheme), Err(ProbeError::Connection { .. })), "{scheme}");
    }
    // Probes do not support this scheme.
    assert!(matches!(request_over("sctp"), Err(ProbeError::Endpoint(_))));
    // A response that trickles in does not extend the deadline.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            // The first two connections are left over from the requests that timed out above.
            let (_first, _second, mut slow) =
                (listener.accept().unwrap(), listener.accept().unwrap(), listener.accept().unwrap().0);
            while slow.write_all(b"H").is_ok() {
                std::thread::yield_now();
            }
        });
        assert!(matches!(request_over("http"), Err(ProbeError::Connection { .. })));
    });
}

#[test]
fn inconsistent_configuration_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let valid = || startup_config("instance", directory.path());
    let error_for = |startup_config: StartupConfig| match Service::new(startup_config).unwrap_err() {
        ServiceError::Handover(StartupConfigError::Mismatch(message)) => message,
        other => panic!("{other:?}"),
    };
    // `activation_key` must be this process's own key, and `service_key` the one that the operator configured.
    assert!(error_for(StartupConfig { instance_key: service_key(), ..valid() }).contains("another instance"));
    assert!(error_for(StartupConfig { service_key: instance_key(), ..valid() }).contains("operator bound"));
    assert!(error_for(StartupConfig { address: None, ..valid() }).contains("address"));
    assert!(error_for(StartupConfig { write_lease: None, ..valid() }).contains("lease"));
    assert!(error_for(StartupConfig { socket: Some("/tmp/probe.sock".into()), ..valid() }).contains("socket"));
}
