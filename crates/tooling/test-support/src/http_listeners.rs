//! The conformance suite of HTTP listeners: slow headers, large headers and a drain.
//!
//! The client speaks HTTP/1.1 and sends `HEAD /`, so a response has no body. Its status may be any but 431. Each check
//! tries all listeners concurrently, and panics if one fails.

use crate::{WAIT_TIMEOUT, eventually_blocking};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

/// The interval between the bytes of a slow client.
const BYTE_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between the requests of a client during a drain.
const REQUEST_INTERVAL: Duration = Duration::from_millis(20);
/// How late a server on a busy host may close a connection.
const TIMEOUT_TOLERANCE: Duration = Duration::from_secs(25);
/// The room for the headers that a proxy adds.
const PROXY_HEADER_BYTES: usize = 1024;
const TOO_LARGE: &str = "http/1.1 431";

/// A client's connection, with or without TLS.
pub trait Socket: Read + Write + Send {}

impl<T: Read + Write + Send> Socket for T {}

/// Starts TLS with a host name.
pub type StartTls = fn(&str, TcpStream) -> io::Result<Box<dyn Socket>>;

/// A listener, and the limits that it must apply.
#[derive(Clone, Debug)]
pub struct HttpListener {
    name: &'static str,
    address: SocketAddr,
    host: String,
    start_tls: Option<StartTls>,
    header_timeout: Duration,
    max_header_bytes: usize,
}

impl HttpListener {
    /// Describes a plain listener with the default limits of 30 seconds and 64 KiB.
    pub fn new(name: &'static str, address: SocketAddr) -> Self {
        let header_timeout = Duration::from_secs(30);
        Self {
            name,
            address,
            host: "localhost".to_owned(),
            start_tls: None,
            header_timeout,
            max_header_bytes: 64 << 10,
        }
    }

    /// Replaces the limits.
    pub fn limits(self, header_timeout_seconds: u64, max_header_bytes: usize) -> Self {
        Self { header_timeout: Duration::from_secs(header_timeout_seconds), max_header_bytes, ..self }
    }

    /// Connects with TLS, and names `host` in the handshake and in the requests.
    pub fn tls(self, host: &str, start_tls: StartTls) -> Self {
        Self { host: host.to_owned(), start_tls: Some(start_tls), ..self }
    }

    /// Waits until the listener responds and keeps the connection open.
    pub fn wait_until_ready(&self) {
        eventually_blocking(self.name, || {
            let response = self.connect(WAIT_TIMEOUT).and_then(|mut socket| exchange(&mut *socket, &self.request(0)));
            match response {
                Ok(head) if !is_last(&head) => Ok(()),
                other => Err(other),
            }
        });
    }

    fn connect(&self, read_timeout: Duration) -> io::Result<Box<dyn Socket>> {
        let stream = TcpStream::connect(self.address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.set_write_timeout(Some(WAIT_TIMEOUT))?;
        let duplicate = stream.try_clone()?;
        let mut socket: Box<dyn Socket> = match self.start_tls {
            Some(start_tls) => start_tls(&self.host, stream)?,
            None => Box::new(stream),
        };
        // This completes the TLS handshake.
        socket.flush()?;
        duplicate.set_read_timeout(Some(read_timeout))?;
        Ok(socket)
    }

    /// Returns the start of a request, which has at least `length` bytes and ends within the value of a header.
    fn incomplete_request(&self, length: usize) -> String {
        let start = format!("HEAD / HTTP/1.1\r\nhost: {}:{}\r\npadding: x", self.host, self.address.port());
        let padding = "x".repeat(length.saturating_sub(start.len()));
        start + &padding
    }

    fn request(&self, length: usize) -> String {
        self.incomplete_request(length) + "\r\n\r\n"
    }

    fn require<T>(&self, action: &str, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| panic!("{}: {action} failed: {error}", self.name))
    }

    /// Sends `start` and then `repeated` again and again, and requires that the header timeout closes the connection.
    fn check_timeout(&self, start: &str, repeated: &str) {
        let started = Instant::now();
        let mut socket = self.require("connecting", self.connect(BYTE_INTERVAL));
        self.require("the first write", send(&mut *socket, start));
        while is_open(&mut *socket) && send(&mut *socket, repeated).is_ok() {
            let elapsed = started.elapsed();
            let is_in_time = elapsed < self.header_timeout + TIMEOUT_TOLERANCE;
            assert!(is_in_time, "{}: the connection is open {elapsed:?} after {start:?}", self.name);
        }
        let elapsed = started.elapsed();
        assert!(elapsed + BYTE_INTERVAL >= self.header_timeout, "{}: closed {elapsed:?} after {start:?}", self.name);
    }

    fn check_size(&self) {
        let respond_to = |request: &str| {
            let mut socket = self.require("connecting", self.connect(WAIT_TIMEOUT));
            self.require("a large request", exchange(&mut *socket, request))
        };
        let accepted = respond_to(&self.request(self.max_header_bytes - PROXY_HEADER_BYTES));
        assert!(!accepted.starts_with(TOO_LARGE), "{}: {accepted}", self.name);
        // With further bytes, the server could reset the connection while the client is still writing.
        let refused = respond_to(&self.incomplete_request(self.max_header_bytes + 1));
        assert!(refused.starts_with(TOO_LARGE), "{}: {refused}", self.name);
    }

    fn request_until_last_response(&self, socket: &mut dyn Socket) {
        let started = Instant::now();
        while !is_last(&self.require("a request during the drain", exchange(socket, &self.request(0)))) {
            assert!(started.elapsed() < WAIT_TIMEOUT, "{}: the drain has not ended the connection", self.name);
            thread::sleep(REQUEST_INTERVAL);
        }
    }
}

/// Requires that a silent client, and one that never finishes its headers, are disconnected at the header timeout.
pub fn check_slow_headers(listeners: &[HttpListener]) {
    thread::scope(|scope| {
        for listener in listeners {
            scope.spawn(move || listener.check_timeout("", ""));
            scope.spawn(move || listener.check_timeout(&listener.incomplete_request(0), "x"));
        }
    });
}

/// Requires that headers below the limit are accepted, and that larger ones get 431.
pub fn check_large_headers(listeners: &[HttpListener]) {
    thread::scope(|scope| {
        for listener in listeners {
            scope.spawn(move || listener.check_size());
        }
    });
}

/// Calls `stop` while a client sends requests on one connection to each listener. Every request must get a response,
/// until one of them has `Connection: close`.
pub fn check_drain<T>(listeners: &[HttpListener], stop: impl FnOnce() -> T) -> T {
    let mut sockets = Vec::new();
    for listener in listeners {
        let mut socket = listener.require("connecting", listener.connect(WAIT_TIMEOUT));
        let head = listener.require("the first request", exchange(&mut *socket, &listener.request(0)));
        assert!(!is_last(&head), "{}: the connection ends before the drain: {head}", listener.name);
        sockets.push(socket);
    }
    thread::scope(|scope| {
        for (listener, mut socket) in listeners.iter().zip(sockets) {
            scope.spawn(move || listener.request_until_last_response(&mut *socket));
        }
        stop()
    })
}

fn send(socket: &mut dyn Socket, text: &str) -> io::Result<()> {
    socket.write_all(text.as_bytes())?;
    socket.flush()
}

/// Sends a request, and returns the head of the response in lower case.
fn exchange(socket: &mut dyn Socket, request: &str) -> io::Result<String> {
    send(socket, request)?;
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte)?;
        head.push(byte[0]);
    }
    Ok(String::from_utf8_lossy(&head).to_ascii_lowercase())
}

fn is_last(head: &str) -> bool {
    head.contains("\r\nconnection: close\r\n")
}

/// Waits for data, which it discards, or for the read timeout.
fn is_open(socket: &mut dyn Socket) -> bool {
    match socket.read(&mut [0; 1024]) {
        Ok(length) => length > 0,
        Err(error) => matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted),
    }
}
