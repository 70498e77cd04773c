//! The conformance suite for route drivers.
//!
//! A driver's tests implement [`Harness`] and call [`run`]. The backends are threads that answer datagrams or HTTP/1.0,
//! which both TCP and HTTP proxies can forward.
//!
//! A route forwards a fixed address (`stable`) to one backend, and a `RouteEntry` is that assignment. `preflight` is a
//! dry run of `set`, and `withdraw` removes the route.

use super::{Changed, Error, Route, RouteEntry, Serving};
use idunn_runtime::{Digest, Name};
use parking_lot::Mutex;
use std::any::Any;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr as UnixSocketAddr, UnixDatagram};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const SWITCH_COUNT: usize = 100;

// Indexes of the two backends, which respond with "old" and "new".
const OLD: usize = 0;
const NEW: usize = 1;

/// Provides the driver under test.
pub trait Harness: Sync {
    /// Opens a new driver for the same proxy, as a restarted daemon would.
    fn open(&self) -> Box<dyn Route>;

    /// Whether the driver forwards UDP instead of TCP.
    fn takes_datagrams(&self) -> bool {
        false
    }
}

/// A description and a test function.
type TestCase = (&'static str, fn(&Fixture<'_>));

/// Runs every test case.
///
/// # Panics
/// Panics at the first failure.
pub fn run(harness: &dyn Harness) {
    let cases: [TestCase; 5] = [
        ("a route can be set, survives a restart, and can be withdrawn", test_lifecycle),
        ("preflight changes nothing and detects an address in use", test_preflight),
        ("no request fails during repeated switches", test_repeated_switches),
        ("existing clients stay on their instance", test_draining),
        ("routes are independent", test_independent_routes),
    ];
    for (description, check) in cases {
        eprintln!("route: {description}");
        let protocol = if harness.takes_datagrams() { Protocol::Udp } else { Protocol::Http };
        let instances = [Instance::start(protocol, "old"), Instance::start(protocol, "new")];
        check(&Fixture { driver: harness.open(), harness, protocol, instances, listen_address: free_address() });
    }
    let remaining = expect_ok("list", harness.open().routes());
    assert!(remaining.is_empty(), "routes are left: {remaining:?}");
}

struct Fixture<'a> {
    driver: Box<dyn Route>,
    harness: &'a dyn Harness,
    protocol: Protocol,
    instances: [Instance; 2],
    listen_address: SocketAddr,
}

impl Fixture<'_> {
    /// Returns an assignment of `route` to the backend [`OLD`] or [`NEW`].
    fn route_entry(&self, route: &str, index: usize) -> RouteEntry {
        let Instance { name, address, .. } = &self.instances[index];
        let route = route.parse().expect("the name is valid");
        RouteEntry { route, listen_address: self.listen_address, instance: Digest::of(name), backend: *address }
    }
}

fn expect_ok<T, E: std::fmt::Debug>(operation: &str, result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{operation} failed: {error:?}"))
}

/// Returns an unused loopback address below the ephemeral port range. The port is reserved until this process exits.
///
/// # Panics
/// Panics if no port is free.
pub fn free_address() -> SocketAddr {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    (0..10_000)
        .map(|_| {
            // Offset by the PID, so that concurrent test processes start at different ports in 20000..32000.
            let number = COUNTER.fetch_add(1, Ordering::Relaxed).wrapping_add(std::process::id().wrapping_mul(37));
            SocketAddr::from((
                Ipv4Addr::LOCALHOST,
                20_000 + u16::try_from(number % 12_000).expect("the offset fits in a u16"),
            ))
        })
        .find(|address| {
            reserve_port(address.port()).is_ok()
                && TcpListener::bind(address).is_ok()
                && UdpSocket::bind(address).is_ok()
        })
        .expect("some port is free")
}

/// Reserves a port among concurrent tests by binding an abstract socket.
///
/// The name must match the one in `test_support::reserve_ports`, which a library cannot depend on.
fn reserve_port(port: u16) -> io::Result<()> {
    static RESERVATIONS: Mutex<Vec<UnixDatagram>> = Mutex::new(Vec::new());
    let name = UnixSocketAddr::from_abstract_name(format!("socialweb-test-port-{port}"))?;
    let reservation = UnixDatagram::bind_addr(&name)?;
    RESERVATIONS.lock().push(reservation);
    Ok(())
}

/// Observes a route, retrying while the proxy is in transition.
fn observe_settled(driver: &dyn Route, route: &Name) -> Option<RouteEntry> {
    let start = Instant::now();
    loop {
        match driver.observe(route) {
            Err(Error::Unsettled(..)) if start.elapsed() < TIMEOUT => std::thread::sleep(POLL_INTERVAL),
            result => return expect_ok("an observation", result),
        }
    }
}

/// A backend that responds with its name. `/slow` blocks until `unblock_slow` is set.
struct Instance {
    name: &'static str,
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    slow_requests: AtomicUsize,
    unblock_slow: AtomicBool,
    stop: AtomicBool,
}

impl Instance {
    fn start(protocol: Protocol, name: &'static str) -> Self {
        if protocol == Protocol::Udp {
            return Self::start_udp(name);
        }
        let listener = expect_ok("bind", TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let (address, shared) = (expect_ok("local_addr", listener.local_addr()), Arc::new(Shared::default()));
        let thread_shared = Arc::clone(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&thread_shared);
                if shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                std::thread::spawn(move || serve(stream, name, &shared));
            }
        });
        Self { name, address, shared }
    }

    fn start_udp(name: &'static str) -> Self {
        let socket = expect_ok("bind", UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
        let (address, shared) = (expect_ok("local_addr", socket.local_addr()), Arc::new(Shared::default()));
        let thread_shared = Arc::clone(&shared);
        std::thread::spawn(move || {
            let mut datagram = [0; 16];
            while let Ok((_, client)) = socket.recv_from(&mut datagram) {
                if thread_shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                let _ = socket.send_to(name.as_bytes(), client);
            }
        });
        Self { name, address, shared }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        self.shared.unblock_slow.store(true, Ordering::SeqCst);
        // Wake the server thread, which may use TCP or UDP.
        let _ = TcpStream::connect(self.address);
        let _ = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.send_to(b"end", self.address));
    }
}

fn serve(mut stream: TcpStream, name: &str, shared: &Shared) -> io::Result<()> {
    let mut request = Vec::new();
    let mut buffer = [0; 1024];
    while !request.windows(4).any(|window| window == b"\r\n\r\n") {
        match stream.read(&mut buffer)? {
            0 => return Ok(()),
            length => request.extend_from_slice(&buffer[..length]),
        }
    }
    write!(stream, "HTTP/1.0 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", name.len())?;
    if request.starts_with(b"GET /slow ") {
        shared.slow_requests.fetch_add(1, Ordering::SeqCst);
        while !shared.unblock_slow.load(Ordering::SeqCst) {
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    stream.write_all(name.as_bytes())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Protocol {
    Http,
    Udp,
}

impl Protocol {
    /// Sends one request as a new client.
    fn send_request(self, listen_address: SocketAddr) -> io::Result<String> {
        match self {
            Self::Http => send_request(listen_address, "/"),
            Self::Udp => exchange_datagram(&udp_client(listen_address)?),
        }
    }

    /// Binds the endpoint, as an unrelated process might.
    fn occupy(self, listen_address: SocketAddr) -> io::Result<Box<dyn Any>> {
        Ok(match self {
            Self::Http => Box::new(TcpListener::bind(listen_address)?),
            Self::Udp => Box::new(UdpSocket::bind(listen_address)?),
        })
    }
}

/// Creates a UDP client with a unique source IP address, because source ports get reused.
fn udp_client(listen_address: SocketAddr) -> io::Result<UdpSocket> {
    static COUNTER: AtomicU32 = AtomicU32::new(0);
    let source_ip = Ipv4Addr::from_bits(
        Ipv4Addr::new(127, 1, 0, 0).to_bits() + COUNTER.fetch_add(1, Ordering::Relaxed) % (1 << 23),
    );
    let client = UdpSocket::bind((source_ip, 0))?;
    client.connect(listen_address)?;
    client.set_read_timeout(Some(TIMEOUT))?;
    Ok(client)
}

/// Sends a datagram and returns the reply.
fn exchange_datagram(client: &UdpSocket) -> io::Result<String> {
    let mut response = [0; 16];
    client.send(b"?")?;
    let length = client.recv(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..length]).into_owned())
}

/// Sends an HTTP request on a new connection.
fn send_request(listen_address: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(listen_address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: conformance\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") && !body.is_empty() => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("{response:?}"))),
    }
}

#[track_caller]
fn assert_refused(response: io::Result<String>) {
    assert_eq!(response.map_err(|error| error.kind()), Err(io::ErrorKind::ConnectionRefused));
}

fn test_lifecycle(fixture: &Fixture<'_>) {
    let (driver, first, second) =
        (&*fixture.driver, fixture.route_entry("life", OLD), fixture.route_entry("life", NEW));
    let send_request = |listen_address| fixture.protocol.send_request(listen_address);
    let route = &first.route;
    assert_eq!(observe_settled(driver, route), None);
    assert_eq!(expect_ok("a withdrawal of nothing", driver.withdraw(route)), Changed::No);
    assert_eq!(expect_ok("set", driver.set(&first, &Serving::default())), Changed::Yes);
    assert_eq!(expect_ok("the same again", driver.set(&first, &Serving::default())), Changed::No);
    assert_eq!(expect_ok("request", send_request(fixture.listen_address)), "old");
    assert_eq!(expect_ok("switch", driver.set(&second, &Serving::default())), Changed::Yes);
    assert_eq!(expect_ok("request", send_request(fixture.listen_address)), "new");

    let driver = &*fixture.harness.open();
    assert_eq!(observe_settled(driver, route).as_ref(), Some(&second), "the route should survive a restart");
    assert_eq!(expect_ok("the same after a restart", driver.set(&second, &Serving::default())), Changed::No);
    assert_eq!(expect_ok("list", driver.routes()), std::slice::from_ref(route));

    let moved = RouteEntry { listen_address: free_address(), ..second.clone() };
    assert_eq!(expect_ok("another endpoint", driver.set(&moved, &Serving::default())), Changed::Yes);
    assert_eq!(expect_ok("request", send_request(moved.listen_address)), "new");
    assert_refused(send_request(fixture.listen_address));

    assert_eq!(expect_ok("withdraw", driver.withdraw(route)), Changed::Yes);
    assert_eq!(observe_settled(driver, route), None);
    assert_refused(send_request(moved.listen_address));
    assert_eq!(expect_ok("a second withdrawal", driver.withdraw(route)), Changed::No);
}

fn test_preflight(fixture: &Fixture<'_>) {
    let (driver, route_entry) = (&*fixture.driver, fixture.route_entry("preflight", OLD));
    expect_ok("a preflight", driver.preflight(&route_entry, &Serving::default()));
    assert_eq!(observe_settled(driver, &route_entry.route), None);
    assert!(expect_ok("list", driver.routes()).is_empty(), "a preflight should create no route");

    let occupant = expect_ok("bind", fixture.protocol.occupy(fixture.listen_address));
    let refused = driver.preflight(&route_entry, &Serving::default());
    let address = fixture.listen_address.to_string();
    assert!(matches!(&refused, Err(Error::Refused(text)) if text.contains(&address)), "{refused:?}");
    drop(occupant);

    expect_ok("set", driver.set(&route_entry, &Serving::default()));
    let next = fixture.route_entry("preflight", NEW);
    expect_ok("a preflight of a switch", driver.preflight(&next, &Serving::default()));
    assert_eq!(
        observe_settled(driver, &route_entry.route),
        Some(route_entry),
        "a preflight should not change the route"
    );
    expect_ok("withdraw", driver.withdraw(&next.route));
}

fn test_repeated_switches(fixture: &Fixture<'_>) {
    let (driver, listen_address) = (&*fixture.driver, fixture.listen_address);
    expect_ok("set", driver.set(&fixture.route_entry("switches", OLD), &Serving::default()));
    let stop = AtomicBool::new(false);
    let request_count = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut request_count = 0;
                    while !stop.load(Ordering::SeqCst) {
                        expect_ok(&format!("request {request_count}"), fixture.protocol.send_request(listen_address));
                        request_count += 1;
                    }
                    request_count
                })
            })
            .collect();
        // Stop the clients even if a switch panics.
        let switched = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for switch in 1..=SWITCH_COUNT {
                let route_entry = fixture.route_entry("switches", switch % 2);
                assert_eq!(expect_ok("switch", driver.set(&route_entry, &Serving::default())), Changed::Yes);
                let response = expect_ok("request", fixture.protocol.send_request(listen_address));
                assert_eq!(response, fixture.instances[switch % 2].name, "the new backend should respond");
            }
        }));
        stop.store(true, Ordering::SeqCst);
        let request_count: usize = clients.into_iter().map(|client| expect_ok("a client", client.join())).sum();
        if let Err(panic) = switched {
            std::panic::resume_unwind(panic);
        }
        request_count
    });
    eprintln!("route: {request_count} requests during {SWITCH_COUNT} switches, none failed");
    assert!(request_count > SWITCH_COUNT, "too few requests to show anything: {request_count}");
    expect_ok("withdraw", driver.withdraw(&fixture.route_entry("switches", OLD).route));
}

fn test_draining(fixture: &Fixture<'_>) {
    let (driver, listen_address) = (&*fixture.driver, fixture.listen_address);
    expect_ok("set", driver.set(&fixture.route_entry("drain", OLD), &Serving::default()));
    if fixture.protocol == Protocol::Udp {
        let client = expect_ok("a client", udp_client(listen_address));
        assert_eq!(expect_ok("request", exchange_datagram(&client)), "old");
        expect_ok("switch", driver.set(&fixture.route_entry("drain", NEW), &Serving::default()));
        assert_eq!(expect_ok("a request of the same client", exchange_datagram(&client)), "old");
        assert_eq!(expect_ok("a request of another client", fixture.protocol.send_request(listen_address)), "new");
        expect_ok("withdraw", driver.withdraw(&fixture.route_entry("drain", OLD).route));
        return;
    }
    let slow_request = std::thread::spawn(move || send_request(listen_address, "/slow"));
    let (old, start) = (&fixture.instances[OLD].shared, Instant::now());
    while old.slow_requests.load(Ordering::SeqCst) == 0 {
        assert!(start.elapsed() < TIMEOUT, "the slow request never came");
        std::thread::sleep(POLL_INTERVAL);
    }
    expect_ok("switch", driver.set(&fixture.route_entry("drain", NEW), &Serving::default()));
    assert_eq!(expect_ok("request", send_request(listen_address, "/")), "new");
    old.unblock_slow.store(true, Ordering::SeqCst);
    assert_eq!(expect_ok("the slow request", expect_ok("its thread", slow_request.join())), "old");
    expect_ok("withdraw", driver.withdraw(&fixture.route_entry("drain", OLD).route));
}

fn test_independent_routes(fixture: &Fixture<'_>) {
    let (driver, first) = (&*fixture.driver, fixture.route_entry("first", OLD));
    let second = RouteEntry { listen_address: free_address(), ..fixture.route_entry("second", NEW) };
    expect_ok("one route", driver.set(&first, &Serving::default()));
    expect_ok("another route", driver.set(&second, &Serving::default()));
    assert_eq!(expect_ok("list", driver.routes()), [first.route.clone(), second.route.clone()]);
    expect_ok("withdraw", driver.withdraw(&first.route));
    assert_eq!(expect_ok("request", fixture.protocol.send_request(second.listen_address)), "new");
    assert_eq!(observe_settled(driver, &second.route).as_ref(), Some(&second));
    expect_ok("withdraw", driver.withdraw(&second.route));
}
