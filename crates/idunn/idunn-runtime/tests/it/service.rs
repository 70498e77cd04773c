//! What a service answers about itself.

use crate::samples::{activate, activation_key, anchor, handover, lease, name, service_key};
use idunn_runtime::{
    AnswerError, Bundle, Challenge, Evidence, Expected, Handover, HandoverError, Health, LeaseFile, Limits,
    RequestError, Service, ServiceError, ask, ask_over, presence_of, request, unix_millis,
};
use std::io::Write;
use std::net::{TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::Duration;
use test_support::PATIENCE;

fn service(directory: &tempfile::TempDir) -> Service {
    Service::new(handover("instance", &directory.path().join("lease.cc"))).unwrap()
}

#[test]
fn an_answer_proves_the_service_and_says_how_it_is() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let bundle = handover("instance", directory.path()).bundle;
    let anchor = anchor();
    let mut after_sequence = 0;
    for (health, words) in [(Health::Warming, ""), (Health::Active, "7 entries"), (Health::Failed, "no disk")] {
        service.report(health, words);
        let challenge = Challenge::new("warming", unix_millis()).unwrap();
        let answer = service.answer(&request(&challenge.nonce, &ledger)).unwrap();
        let presence = presence_of(&ledger, &challenge.nonce, &answer).unwrap();
        let evidence = Evidence {
            expected: &bundle.expected,
            activation: &bundle.activation,
            anchor: &anchor,
            lease: None,
            challenge: Some(&challenge),
            after_sequence,
            now: unix_millis(),
            limits: Limits::default(),
        };
        assert_eq!(evidence.against(&presence), []);
        assert_eq!(
            (presence.state, presence.detail),
            (health, format!("{} {words}", challenge.nonce).trim().to_owned())
        );
        after_sequence = presence.sequence;
    }
}

#[test]
fn a_presence_names_the_lease_that_the_service_holds() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let shown = || presence_of(&ledger, "q", &service.answer(&request("q", &ledger)).unwrap()).unwrap().lease;
    assert_eq!(shown(), None);
    let file = LeaseFile::new(directory.path().join("lease.cc"), ledger.clone(), None);
    file.grant(&lease()).unwrap();
    service.lease().changed(None, PATIENCE).unwrap();
    assert_eq!(shown(), Some(lease().digest()));
    file.revoke().unwrap();
    assert_eq!(shown(), None);
}

#[test]
fn long_words_are_cut_where_a_character_ends() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    service.report(Health::Degraded, &"ü".repeat(1000));
    let presence = presence_of(&ledger, "q", &service.answer(&request("q", &ledger)).unwrap()).unwrap();
    assert_eq!(presence.detail.len(), 512);
}

#[test]
fn what_is_no_question_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let (service, ledger) = (service(&directory), name("ledger"));
    let refusal = |question: &[u8]| service.answer(question).unwrap_err();
    assert!(matches!(refusal(b""), RequestError::Malformed(_)));
    assert!(matches!(refusal(&[0x80]), RequestError::Malformed(_)));
    assert!(matches!(refusal(&vec![0; 17 << 10]), RequestError::TooLong));
    for id in ["", "two words", "line\n", &"x".repeat(129)] {
        assert!(matches!(refusal(&request(id, &ledger)), RequestError::MessageId), "{id:?}");
    }
    let other = service.answer(&request("q", &name("other"))).unwrap();
    assert!(matches!(presence_of(&name("other"), "q", &other), Err(AnswerError::Missing(_))));
    assert!(matches!(presence_of(&name("other"), "r", &other), Err(AnswerError::OtherQuestion)));
    assert!(matches!(Service::alone().answer(&request("q", &ledger)), Err(RequestError::Alone)));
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
        assert_eq!(ask(&endpoint, &name("ledger"), &challenge, PATIENCE).unwrap().state, Health::Warming);
    });
}

#[test]
fn a_service_over_udp_answers_questions_among_its_datagrams_and_never_with_more() {
    let directory = tempfile::tempdir().unwrap();
    let (service, socket) = (service(&directory), UdpSocket::bind("127.0.0.1:0").unwrap());
    let endpoint = format!("udp://{}", socket.local_addr().unwrap());
    assert_eq!(service.answer_datagram(b"a client's"), None);
    assert_eq!(service.answer_datagram(&request("q", &name("ledger"))), None, "a short question");
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut datagram = vec![0; 1 << 16];
            let (_lost, _) = socket.recv_from(&mut datagram).unwrap();
            let (count, client) = socket.recv_from(&mut datagram).unwrap();
            socket.send_to(&service.answer_datagram(&datagram[..count]).unwrap(), client).unwrap();
        });
        let challenge = Challenge::new("route", unix_millis()).unwrap();
        assert_eq!(ask(&endpoint, &name("ledger"), &challenge, PATIENCE).unwrap().state, Health::Warming);
    });
}

#[test]
fn a_worker_answers_at_its_socket_and_without_an_endpoint() {
    let directory = tempfile::tempdir().unwrap();
    let (socket, handed) =
        (directory.path().join("presence"), handover("instance", &directory.path().join("lease.cc")));
    let expected = Expected { route: None, ..handed.bundle.expected };
    let bundle = Bundle { activation: activate(&expected, "instance"), expected };
    let service =
        Service::new(Handover { bundle: bundle.clone(), address: None, socket: Some(socket.clone()), ..handed })
            .unwrap();
    service.attend().unwrap();
    let challenge = Challenge::new("warming", unix_millis()).unwrap();
    let presence = ask_over(UnixStream::connect(&socket).unwrap(), &name("ledger"), &challenge, PATIENCE).unwrap();
    let evidence = Evidence {
        expected: &bundle.expected,
        activation: &bundle.activation,
        anchor: &anchor(),
        lease: None,
        challenge: Some(&challenge),
        after_sequence: 0,
        now: unix_millis(),
        limits: Limits::default(),
    };
    assert_eq!((evidence.against(&presence), presence.bound_endpoint), (vec![], None));
}

#[test]
fn whoever_does_not_answer_in_time_is_not_waited_for() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let challenge = Challenge::new("route", unix_millis()).unwrap();
    let ask = |scheme| ask(&format!("{scheme}://{address}"), &name("ledger"), &challenge, Duration::from_millis(50));
    assert!(ask("http").is_err() && ask("tcp").is_err() && ask("rudp").is_err());
    // One byte after the other does not prolong it.
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let (_silent, _too, mut slow) =
                (listener.accept().unwrap(), listener.accept().unwrap(), listener.accept().unwrap().0);
            while slow.write_all(b"H").is_ok() {
                std::thread::yield_now();
            }
        });
        assert!(ask("http").is_err());
    });
}

#[test]
fn what_does_not_fit_together_is_refused_at_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let good = || handover("instance", directory.path());
    let refusal = |handover: Handover| match Service::new(handover).unwrap_err() {
        ServiceError::Handover(HandoverError::Mismatch(why)) => why,
        other => panic!("{other:?}"),
    };
    assert!(refusal(Handover { activation_key: service_key(), ..good() }).contains("another start's"));
    assert!(refusal(Handover { service_key: activation_key(), ..good() }).contains("operator bound"));
    assert!(refusal(Handover { address: None, ..good() }).contains("address"));
    assert!(refusal(Handover { write_lease: None, ..good() }).contains("lease"));
    assert!(refusal(Handover { socket: Some("/tmp/presence".into()), ..good() }).contains("socket"));
}
