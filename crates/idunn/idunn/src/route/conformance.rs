//! What every route driver must do, as a reusable suite.
//!
//! A driver's tests implement [`Harness`] and call [`run`], which panics at the first broken promise, naming it. The
//! instances are threads that speak HTTP/1.0, so that all drivers for connections can lead to them, or answer datagrams.

use super::{Changed, Error, Membership, Route};
use idunn_runtime::{Digest, Name};
use std::any::Any;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(10);
const SWITCHES: usize = 100;

/// How the suite gets at a driver.
pub trait Harness: Sync {
    /// The driver as a daemon finds it that was just started: always of the same proxy.
    fn open(&self) -> Box<dyn Route>;

    /// Whether its routes take datagrams, not connections.
    fn takes_datagrams(&self) -> bool {
        false
    }
}

/// A promise in words, and what checks it.
type Promise = (&'static str, fn(&Stage<'_>));

/// Checks every promise.
///
/// # Panics
/// At the first promise that is broken.
pub fn run(harness: &dyn Harness) {
    let promises: [Promise; 5] = [
        ("a route is set once, known after a restart, and withdrawn", life),
        ("a preflight changes nothing and finds an endpoint that is taken", preflight),
        ("no request fails while the route is switched again and again", switches),
        ("a client stays with the instance that it began with", drain),
        ("routes do not touch each other", neighbours),
    ];
    for (promise, check) in promises {
        eprintln!("route: {promise}");
        let wire = if harness.takes_datagrams() { Wire::Datagrams } else { Wire::Http };
        let instances = [Instance::start(wire, "old"), Instance::start(wire, "new")];
        check(&Stage { driver: harness.open(), harness, wire, instances, stable: free_address() });
    }
    let left = must("the list", harness.open().routes());
    assert!(left.is_empty(), "routes are left: {left:?}");
}

struct Stage<'a> {
    driver: Box<dyn Route>,
    harness: &'a dyn Harness,
    wire: Wire,
    instances: [Instance; 2],
    stable: SocketAddr,
}

impl Stage<'_> {
    fn membership(&self, route: &str, index: usize) -> Membership {
        let Instance { name, address, .. } = &self.instances[index];
        let route = route.parse().expect("a name");
        Membership { route, stable: self.stable, instance: Digest::of(name), backend: *address }
    }
}

fn must<T, E: std::fmt::Debug>(what: &str, result: Result<T, E>) -> T {
    result.unwrap_or_else(|error| panic!("{what} failed: {error:?}"))
}

/// An address at which nobody listens: out of the ports that the kernel gives to nobody by itself, and seldom twice.
///
/// # Panics
/// When there is none.
#[must_use]
pub fn free_address() -> SocketAddr {
    static ASKED: AtomicU32 = AtomicU32::new(0);
    (0..10_000)
        .map(|_| {
            let number = ASKED.fetch_add(1, Ordering::Relaxed).wrapping_add(std::process::id().wrapping_mul(37));
            SocketAddr::from((Ipv4Addr::LOCALHOST, 20_000 + u16::try_from(number % 12_000).expect("it is small")))
        })
        .find(|address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok())
        .expect("some port is free")
}

/// What is observed, once it is known.
fn observed(driver: &dyn Route, route: &Name) -> Option<Membership> {
    let start = Instant::now();
    loop {
        match driver.observe(route) {
            Err(Error::Unsettled(..)) if start.elapsed() < PATIENCE => std::thread::sleep(PAUSE),
            result => return must("an observation", result),
        }
    }
}

/// A server that answers with its name; `/slow` only when it is told to.
struct Instance {
    name: &'static str,
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    slow: AtomicUsize,
    release: AtomicBool,
    stop: AtomicBool,
}

impl Instance {
    fn start(wire: Wire, name: &'static str) -> Self {
        if wire == Wire::Datagrams {
            return Self::answer_datagrams(name);
        }
        let listener = must("a port", TcpListener::bind((Ipv4Addr::LOCALHOST, 0)));
        let (address, shared) = (must("its address", listener.local_addr()), Arc::new(Shared::default()));
        let of_thread = Arc::clone(&shared);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let shared = Arc::clone(&of_thread);
                if shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                std::thread::spawn(move || serve(stream, name, &shared));
            }
        });
        Self { name, address, shared }
    }

    fn answer_datagrams(name: &'static str) -> Self {
        let socket = must("a port", UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)));
        let (address, shared) = (must("its address", socket.local_addr()), Arc::new(Shared::default()));
        let of_thread = Arc::clone(&shared);
        std::thread::spawn(move || {
            let mut datagram = [0; 16];
            while let Ok((_, client)) = socket.recv_from(&mut datagram) {
                if of_thread.stop.load(Ordering::SeqCst) {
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
        self.shared.release.store(true, Ordering::SeqCst);
        // Wakes its thread, whichever it is.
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
            count => request.extend_from_slice(&buffer[..count]),
        }
    }
    write!(stream, "HTTP/1.0 200 OK\r\nConnection: close\r\nContent-Length: {}\r\n\r\n", name.len())?;
    if request.starts_with(b"GET /slow ") {
        shared.slow.fetch_add(1, Ordering::SeqCst);
        while !shared.release.load(Ordering::SeqCst) {
            std::thread::sleep(PAUSE);
        }
    }
    stream.write_all(name.as_bytes())
}

/// What instances and their clients speak.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wire {
    Http,
    Datagrams,
}

impl Wire {
    /// One request of a new client.
    fn ask(self, stable: SocketAddr) -> io::Result<String> {
        match self {
            Self::Http => ask(stable, "/"),
            Self::Datagrams => ask_again(&client(stable)?),
        }
    }

    /// Takes an endpoint as somebody else on the host might.
    fn take(self, stable: SocketAddr) -> io::Result<Box<dyn Any>> {
        Ok(match self {
            Self::Http => Box::new(TcpListener::bind(stable)?),
            Self::Datagrams => Box::new(UdpSocket::bind(stable)?),
        })
    }
}

/// A client that nobody was before: by its address, since ports come again.
fn client(stable: SocketAddr) -> io::Result<UdpSocket> {
    static MADE: AtomicU32 = AtomicU32::new(0);
    let own =
        Ipv4Addr::from_bits(Ipv4Addr::new(127, 1, 0, 0).to_bits() + MADE.fetch_add(1, Ordering::Relaxed) % (1 << 23));
    let client = UdpSocket::bind((own, 0))?;
    client.connect(stable)?;
    client.set_read_timeout(Some(PATIENCE))?;
    Ok(client)
}

/// A datagram of a client that may have sent others, and the answer.
fn ask_again(client: &UdpSocket) -> io::Result<String> {
    let mut answer = [0; 16];
    client.send(b"?")?;
    let count = client.recv(&mut answer)?;
    Ok(String::from_utf8_lossy(&answer[..count]).into_owned())
}

/// One request on a connection of its own.
fn ask(stable: SocketAddr, path: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(stable)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: conformance\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") && !body.is_empty() => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("{answer:?}"))),
    }
}

fn life(stage: &Stage<'_>) {
    let (driver, first, second) = (&*stage.driver, stage.membership("life", 0), stage.membership("life", 1));
    let ask = |stable| stage.wire.ask(stable);
    let route = &first.route;
    assert_eq!(observed(driver, route), None);
    assert_eq!(must("a withdrawal of nothing", driver.withdraw(route)), Changed::No);
    assert_eq!(must("a first instance", driver.set(&first)), Changed::Yes);
    assert_eq!(must("the same again", driver.set(&first)), Changed::No);
    assert_eq!(must("a request", ask(stage.stable)), "old");
    assert_eq!(must("a switch", driver.set(&second)), Changed::Yes);
    assert_eq!(must("a request", ask(stage.stable)), "new");

    let driver = &*stage.harness.open();
    assert_eq!(observed(driver, route).as_ref(), Some(&second), "the route is forgotten after a restart");
    assert_eq!(must("the same after a restart", driver.set(&second)), Changed::No);
    assert_eq!(must("the list", driver.routes()), std::slice::from_ref(route));

    let moved = Membership { stable: free_address(), ..second.clone() };
    assert_eq!(must("another endpoint", driver.set(&moved)), Changed::Yes);
    assert_eq!(must("a request", ask(moved.stable)), "new");
    assert!(ask(stage.stable).is_err(), "the endpoint that was left still answers");

    assert_eq!(must("a withdrawal", driver.withdraw(route)), Changed::Yes);
    assert_eq!(observed(driver, route), None);
    assert!(ask(moved.stable).is_err(), "a withdrawn endpoint still answers");
    assert_eq!(must("a second withdrawal", driver.withdraw(route)), Changed::No);
}

fn preflight(stage: &Stage<'_>) {
    let (driver, membership) = (&*stage.driver, stage.membership("preflight", 0));
    must("a preflight", driver.preflight(&membership));
    assert_eq!(observed(driver, &membership.route), None);
    assert!(must("the list", driver.routes()).is_empty(), "a preflight left something");

    let taken = must("a port", stage.wire.take(stage.stable));
    let refused = driver.preflight(&membership);
    let address = stage.stable.to_string();
    assert!(matches!(&refused, Err(Error::Refused(text)) if text.contains(&address)), "{refused:?}");
    drop(taken);

    must("an instance", driver.set(&membership));
    let next = stage.membership("preflight", 1);
    must("a preflight of a switch", driver.preflight(&next));
    assert_eq!(observed(driver, &membership.route), Some(membership), "a preflight changed the route");
    must("a withdrawal", driver.withdraw(&next.route));
}

fn switches(stage: &Stage<'_>) {
    let (driver, stable) = (&*stage.driver, stage.stable);
    must("a first instance", driver.set(&stage.membership("switches", 0)));
    let stop = AtomicBool::new(false);
    let asked = std::thread::scope(|scope| {
        let clients: Vec<_> = (0..2)
            .map(|_| {
                scope.spawn(|| {
                    let mut asked = 0;
                    while !stop.load(Ordering::SeqCst) {
                        must(&format!("request {asked}"), stage.wire.ask(stable));
                        asked += 1;
                    }
                    asked
                })
            })
            .collect();
        // The clients must end also when a switch fails.
        let switched = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            for switch in 1..=SWITCHES {
                let membership = stage.membership("switches", switch % 2);
                assert_eq!(must("a switch", driver.set(&membership)), Changed::Yes);
                let answer = must("a request", stage.wire.ask(stable));
                assert_eq!(answer, stage.instances[switch % 2].name, "it is not adopted");
            }
        }));
        stop.store(true, Ordering::SeqCst);
        let asked: usize = clients.into_iter().map(|client| must("a client", client.join())).sum();
        if let Err(panic) = switched {
            std::panic::resume_unwind(panic);
        }
        asked
    });
    eprintln!("route: {asked} requests during {SWITCHES} switches, none failed");
    assert!(asked > SWITCHES, "too few requests to show anything: {asked}");
    must("a withdrawal", driver.withdraw(&stage.membership("switches", 0).route));
}

fn drain(stage: &Stage<'_>) {
    let (driver, stable) = (&*stage.driver, stage.stable);
    must("an instance", driver.set(&stage.membership("drain", 0)));
    if stage.wire == Wire::Datagrams {
        let client = must("a client", client(stable));
        assert_eq!(must("a request", ask_again(&client)), "old");
        must("a switch", driver.set(&stage.membership("drain", 1)));
        assert_eq!(must("a request of the same client", ask_again(&client)), "old");
        assert_eq!(must("a request of another client", stage.wire.ask(stable)), "new");
        must("a withdrawal", driver.withdraw(&stage.membership("drain", 0).route));
        return;
    }
    let slow = std::thread::spawn(move || ask(stable, "/slow"));
    let (old, start) = (&stage.instances[0].shared, Instant::now());
    while old.slow.load(Ordering::SeqCst) == 0 {
        assert!(start.elapsed() < PATIENCE, "the slow request never came");
        std::thread::sleep(PAUSE);
    }
    must("a switch", driver.set(&stage.membership("drain", 1)));
    assert_eq!(must("a request", ask(stable, "/")), "new");
    old.release.store(true, Ordering::SeqCst);
    assert_eq!(must("the slow request", must("its thread", slow.join())), "old");
    must("a withdrawal", driver.withdraw(&stage.membership("drain", 0).route));
}

fn neighbours(stage: &Stage<'_>) {
    let (driver, first) = (&*stage.driver, stage.membership("first", 0));
    let second = Membership { stable: free_address(), ..stage.membership("second", 1) };
    must("one route", driver.set(&first));
    must("another route", driver.set(&second));
    assert_eq!(must("the list", driver.routes()), [first.route.clone(), second.route.clone()]);
    must("a withdrawal", driver.withdraw(&first.route));
    assert_eq!(must("a request", stage.wire.ask(second.stable)), "new");
    assert_eq!(observed(driver, &second.route).as_ref(), Some(&second));
    must("a withdrawal", driver.withdraw(&second.route));
}
