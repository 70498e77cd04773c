//! The read-only HTTP endpoints of the daemon and of Odin: one request per connection, with bounded size and time.

use crate::util::parallel::parallel_map;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

const MAX_REQUEST_BYTES: u64 = 8 << 10;
/// The time to send a request, and again to receive the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// More than one, so that a slow catalogue does not delay a health check.
const THREADS: usize = 4;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Response {
    status: &'static str,
    json: bool,
    body: String,
}

impl Response {
    pub(crate) fn ok(body: impl Into<String>, json: bool) -> Self {
        Self { status: "200 OK", json, body: body.into() }
    }

    pub(crate) fn not_found(body: &str) -> Self {
        Self { status: "404 Not Found", json: false, body: body.to_owned() }
    }
}

/// Serves until the process exits. `handler` gets the request's path; its error becomes a 503.
pub(crate) fn serve(listener: &TcpListener, handler: impl Fn(&str) -> Result<Response> + Sync) {
    parallel_map(&[(); THREADS], THREADS, |()| {
        for client in listener.incoming() {
            if client.is_err() {
                std::thread::sleep(ACCEPT_BACKOFF);
            }
            if let Err(error) = client.and_then(|client| respond(&client, &handler)) {
                tracing::debug!("an HTTP request failed: {error}");
            }
        }
    });
}

fn respond(client: &TcpStream, handler: impl Fn(&str) -> Result<Response>) -> io::Result<()> {
    let mut head = BufReader::new(Bounded::new(client, CLIENT_TIMEOUT).take(MAX_REQUEST_BYTES));
    let mut request = String::new();
    head.read_line(&mut request)?;
    let mut line = String::new();
    while head.read_line(&mut line)? > 2 {
        line.clear();
    }
    let Response { status, json, body } =
        handler(request.split(' ').nth(1).unwrap_or_default()).unwrap_or_else(|error| Response {
            status: "503 Service Unavailable",
            json: false,
            body: runtime::error_chain(&*error) + "\n",
        });
    let length = body.len();
    let kind = if json { "application/json" } else { "text/plain; version=0.0.4" };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {kind}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    Bounded::new(client, CLIENT_TIMEOUT).write_all(response.as_bytes())
}

/// A connection with one deadline for all reads and writes.
pub(crate) struct Bounded<'a> {
    client: &'a TcpStream,
    deadline: Instant,
}

impl<'a> Bounded<'a> {
    pub(crate) fn new(client: &'a TcpStream, limit: Duration) -> Self {
        Self { client, deadline: Instant::now() + limit }
    }

    fn remaining(&self) -> io::Result<Option<Duration>> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(Some(remaining)) }
    }
}

impl Read for Bounded<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.client.set_read_timeout(self.remaining()?)?;
        self.client.read(buffer)
    }
}

impl Write for Bounded<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.client.set_write_timeout(self.remaining()?)?;
        self.client.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.client.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_client_cannot_extend_the_deadline() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut slow = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, _) = listener.accept().unwrap();
        let writer = std::thread::spawn(move || {
            while slow.write_all(b"a").is_ok() {
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let error = Bounded::new(&client, Duration::from_millis(100)).read_to_end(&mut Vec::new()).unwrap_err();
        assert!(matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock), "{error}");
        drop(client);
        writer.join().unwrap();
    }
}
