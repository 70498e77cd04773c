//! Tests that routes forward RUDP sessions, and move their clients to a new backend.

use cultmesh::{Catalog, Client, Document, DocumentServer, Error, Peer, Request};
use idunn::route::conformance::free_address;
use idunn::route::l4::{Kind, L4ProxyDriver, Options};
use idunn::route::{Route, RouteEntry, Serving};
use idunn_runtime::Digest;
use std::net::{SocketAddr, UdpSocket};
use std::sync::mpsc::{self, TryRecvError};
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually_blocking};

/// Serves one document of several fragments, whose key is the backend's name.
struct Backend(&'static str);

impl Catalog for Backend {
    fn snapshot(&mut self, _: Peer, _: &Request) -> Result<Vec<Document>, String> {
        Ok(vec![Document::new("name.v1".to_owned(), self.0.to_owned(), jiff::Timestamp::UNIX_EPOCH, vec![0; 50_000])])
    }

    fn put(&mut self, _: Peer, _: Document) -> Result<(), String> {
        Err("the catalog is read-only".to_owned())
    }
}

/// Starts a backend, which runs until the returned sender is dropped.
fn start_backend(name: &'static str) -> (SocketAddr, mpsc::Sender<()>) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let (stop_tx, stop_rx) = mpsc::channel();
    std::thread::spawn(move || {
        let mut server = DocumentServer::new(socket);
        while stop_rx.try_recv() == Err(TryRecvError::Empty) {
            server.poll(&mut Backend(name), Duration::from_millis(50)).unwrap();
        }
    });
    (address, stop_tx)
}

fn route_entry(stable: SocketAddr, backend: SocketAddr) -> RouteEntry {
    RouteEntry {
        route: "mesh".parse().unwrap(),
        listen_address: stable,
        instance: Digest::of(backend.to_string()),
        backend,
    }
}

fn subscribe(stable: SocketAddr, expected_backend: &str) -> Client {
    let mut client = Client::connect(stable, WAIT_TIMEOUT).unwrap();
    let documents = client.subscribe(&Request::new("all".to_owned()), WAIT_TIMEOUT).unwrap();
    assert_eq!(documents[0].record_key, expected_backend);
    client
}

fn check_route_change(driver: &dyn Route) {
    let stable = free_address();
    let set = |backend| {
        let entry = route_entry(stable, backend);
        driver.preflight(&entry, &Serving::default()).unwrap();
        driver.set(&entry, &Serving::default()).unwrap();
    };
    let (old, _old_guard) = start_backend("old");
    let (new, _new_guard) = start_backend("new");
    set(old);
    let mut subscriber = subscribe(stable, "old");
    set(new);
    let result = subscriber.next_change(WAIT_TIMEOUT);
    assert!(matches!(result, Err(Error::Closed)), "{result:?}");
    subscribe(stable, "new");
    driver.withdraw(&route_entry(stable, new).route).unwrap();
}

fn open_l4(directory: &tempfile::TempDir) -> L4ProxyDriver {
    let options = Options::new(Kind::Udp, directory.path().join("proxies"), env!("CARGO_BIN_EXE_idunn-keeper"));
    L4ProxyDriver::open(options).unwrap()
}

#[test]
fn l4_disconnects_the_subscribers_of_the_old_backend() {
    let directory = test_support::tempdir();
    check_route_change(&open_l4(&directory));
}

#[test]
fn l4_moves_a_plain_udp_client_when_the_old_backend_exits() {
    let directory = test_support::tempdir();
    let driver = open_l4(&directory);
    let stable = free_address();
    let [old, new, client] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
    old.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    new.set_nonblocking(true).unwrap();
    driver.set(&route_entry(stable, old.local_addr().unwrap()), &Serving::default()).unwrap();
    client.send_to(b"?", stable).unwrap();
    old.recv_from(&mut [0; 1]).unwrap();
    let entry = route_entry(stable, new.local_addr().unwrap());
    driver.set(&entry, &Serving::default()).unwrap();
    drop(old);
    eventually_blocking("a datagram at the new backend", || {
        client.send_to(b"?", stable).unwrap();
        new.recv_from(&mut [0; 1])
    });
    driver.withdraw(&entry.route).unwrap();
}
