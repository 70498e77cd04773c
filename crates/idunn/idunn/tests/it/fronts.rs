//! The L4 driver, with real processes that hold real ports.

use idunn::route::conformance::{self, Harness, free_address};
use idunn::route::front::{Fronts, Kind, Limits, Options};
use idunn::route::{Changed, Membership, Route};
use idunn_runtime::Digest;
use os_linux::process::{Process, find_by_argument};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;
use test_support::eventually_blocking;

const PROGRAM: &str = env!("CARGO_BIN_EXE_idunn-keeper");

struct Host(PathBuf, Kind);

impl Harness for Host {
    fn open(&self) -> Box<dyn Route> {
        Box::new(Fronts::open(Options::new(self.1, &self.0, PROGRAM)).unwrap())
    }

    fn takes_datagrams(&self) -> bool {
        self.1 == Kind::Datagrams
    }
}

#[test]
fn fronts_keep_every_promise_of_a_route_driver() {
    let directory = test_support::tempdir();
    conformance::run(&Host(directory.path().join("fronts"), Kind::Connections));
}

#[test]
fn fronts_keep_every_promise_of_a_route_driver_with_datagrams() {
    let directory = test_support::tempdir();
    conformance::run(&Host(directory.path().join("fronts"), Kind::Datagrams));
}

#[test]
fn a_connection_waits_for_an_instance_that_does_not_listen_yet() {
    let directory = test_support::tempdir();
    let driver = Host(directory.path().join("fronts"), Kind::Connections).open();
    let (stable, backend) = (free_address(), free_address());
    let route: idunn_runtime::Name = "waits".parse().unwrap();
    let membership = Membership { route: route.clone(), stable, instance: Digest::of("later"), backend };
    assert_eq!(driver.set(&membership).unwrap(), Changed::Yes);
    let mut client = TcpStream::connect(stable).unwrap();
    client.write_all(b"early").unwrap();
    let (mut instance, _) = TcpListener::bind(backend).unwrap().accept().unwrap();
    let mut word = [0; 5];
    instance.read_exact(&mut word).unwrap();
    assert_eq!(&word, b"early");
    driver.withdraw(&route).unwrap();
}

#[test]
fn a_silent_client_is_forgotten_while_others_talk() {
    let directory = test_support::tempdir();
    let limits = Limits { idle: Duration::from_secs(1), ..Limits::default() };
    let options = Options::new(Kind::Datagrams, directory.path().join("fronts"), PROGRAM);
    let driver = Fronts::open(Options { limits, ..options }).unwrap();
    let instance = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (stable, backend) = (free_address(), instance.local_addr().unwrap());
    let route: idunn_runtime::Name = "talks".parse().unwrap();
    driver.set(&Membership { route: route.clone(), stable, instance: Digest::of("one"), backend }).unwrap();
    let client = || {
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.connect(stable).unwrap();
        client
    };
    let (silent, talks) = (client(), client());
    silent.send(b"?").unwrap();
    let (_, its_socket) = instance.recv_from(&mut [0; 1]).unwrap();
    assert!(UdpSocket::bind(its_socket).is_err());
    eventually_blocking("the end of the silent client's socket", || {
        talks.send(b"?").unwrap();
        UdpSocket::bind(its_socket)
    });
    driver.withdraw(&route).unwrap();
}

#[test]
fn a_front_that_was_killed_is_known_to_be_gone_and_started_again() {
    let directory = test_support::tempdir();
    let driver = Host(directory.path().to_owned(), Kind::Connections).open();
    let route: idunn_runtime::Name = "killed".parse().unwrap();
    let (stable, backend) = (free_address(), free_address());
    let membership = Membership { route: route.clone(), stable, instance: Digest::of("one"), backend };
    driver.set(&membership).unwrap();
    let own = std::fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
    let fronts = find_by_argument(own.to_str().unwrap()).unwrap();
    assert_eq!(fronts.len(), 1);
    let front = Process::open(fronts[0]).unwrap().unwrap();
    front.kill().unwrap();
    assert!(front.wait_ended(test_support::PATIENCE).unwrap());
    assert_eq!(driver.observe(&route).unwrap(), None);
    assert_eq!(driver.routes().unwrap(), std::slice::from_ref(&route), "what is left is not forgotten");
    assert_eq!(driver.set(&membership).unwrap(), Changed::Yes);
    assert_eq!(driver.observe(&route).unwrap(), Some(membership));
    driver.withdraw(&route).unwrap();
}
