//! Tests of the L4 route driver, with real proxy processes.
//!
//! A `RouteEntry` tells the driver to forward a client-facing address to a backend, and `withdraw` removes
//! that route. The proxies are run by the helper executable `idunn-keeper`.

use idunn::route::conformance::{self, Harness, free_address};
use idunn::route::l4::{Kind, L4ProxyDriver, Limits, Options};
use idunn::route::{Changed, Route, RouteEntry, Serving};
use idunn_runtime::Digest;
use os_linux::process::{Process, find_by_argument};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::time::Duration;
use test_support::eventually_blocking;

const KEEPER_PATH: &str = env!("CARGO_BIN_EXE_idunn-keeper");

struct ProxyHarness {
    directory: PathBuf,
    protocol: Kind,
}

impl Harness for ProxyHarness {
    fn open(&self) -> Box<dyn Route> {
        Box::new(L4ProxyDriver::open(Options::new(self.protocol, &self.directory, KEEPER_PATH)).unwrap())
    }

    fn takes_datagrams(&self) -> bool {
        self.protocol == Kind::Udp
    }
}

#[test]
fn tcp_proxy_passes_the_conformance_suite() {
    let directory = test_support::tempdir();
    conformance::run(&ProxyHarness { directory: directory.path().join("proxies"), protocol: Kind::Tcp });
}

#[test]
fn udp_proxy_passes_the_conformance_suite() {
    let directory = test_support::tempdir();
    conformance::run(&ProxyHarness { directory: directory.path().join("proxies"), protocol: Kind::Udp });
}

#[test]
fn a_connection_waits_for_an_instance_that_does_not_listen_yet() {
    let directory = test_support::tempdir();
    let driver = ProxyHarness { directory: directory.path().join("proxies"), protocol: Kind::Tcp }.open();
    let (stable, backend) = (free_address(), free_address());
    let route: idunn_runtime::Name = "waits".parse().unwrap();
    let route_entry =
        RouteEntry { route: route.clone(), listen_address: stable, instance: Digest::of("later"), backend };
    assert_eq!(driver.set(&route_entry, &Serving::default()).unwrap(), Changed::Yes);
    let mut client = TcpStream::connect(stable).unwrap();
    client.write_all(b"early").unwrap();
    let (mut instance, _) = TcpListener::bind(backend).unwrap().accept().unwrap();
    let mut received = [0; 5];
    instance.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"early");
    driver.withdraw(&route).unwrap();
}

#[test]
fn idle_udp_flows_expire_under_traffic() {
    let directory = test_support::tempdir();
    let limits = Limits { idle: Duration::from_secs(1), ..Limits::default() };
    let options = Options::new(Kind::Udp, directory.path().join("proxies"), KEEPER_PATH);
    let driver = L4ProxyDriver::open(Options { limits, ..options }).unwrap();
    let instance = UdpSocket::bind("127.0.0.1:0").unwrap();
    let (stable, backend) = (free_address(), instance.local_addr().unwrap());
    let route: idunn_runtime::Name = "talks".parse().unwrap();
    driver
        .set(
            &RouteEntry { route: route.clone(), listen_address: stable, instance: Digest::of("one"), backend },
            &Serving::default(),
        )
        .unwrap();
    let client = || {
        let client = UdpSocket::bind("127.0.0.1:0").unwrap();
        client.connect(stable).unwrap();
        client
    };
    let (idle_client, active_client) = (client(), client());
    idle_client.send(b"?").unwrap();
    let (_, flow_address) = instance.recv_from(&mut [0; 1]).unwrap();
    assert_eq!(UdpSocket::bind(flow_address).unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
    eventually_blocking("the idle flow's socket to close", || {
        active_client.send(b"?").unwrap();
        UdpSocket::bind(flow_address)
    });
    driver.withdraw(&route).unwrap();
}

#[test]
fn a_killed_proxy_is_detected_and_restarted() {
    let directory = test_support::tempdir();
    let driver = ProxyHarness { directory: directory.path().to_owned(), protocol: Kind::Tcp }.open();
    let route: idunn_runtime::Name = "killed".parse().unwrap();
    let (stable, backend) = (free_address(), free_address());
    let route_entry = RouteEntry { route: route.clone(), listen_address: stable, instance: Digest::of("one"), backend };
    driver.set(&route_entry, &Serving::default()).unwrap();
    let proxy_directory = std::fs::read_dir(directory.path()).unwrap().next().unwrap().unwrap().path();
    let proxies = find_by_argument(proxy_directory.to_str().unwrap()).unwrap();
    assert_eq!(proxies.len(), 1);
    let proxy = Process::open(proxies[0]).unwrap().unwrap();
    proxy.kill().unwrap();
    assert!(proxy.wait_ended(test_support::WAIT_TIMEOUT).unwrap());
    assert_eq!(driver.observe(&route).unwrap(), None);
    assert_eq!(driver.routes().unwrap(), std::slice::from_ref(&route), "the dead proxy's route should still be listed");
    assert_eq!(driver.set(&route_entry, &Serving::default()).unwrap(), Changed::Yes);
    assert_eq!(driver.observe(&route).unwrap(), Some(route_entry));
    driver.withdraw(&route).unwrap();
}
