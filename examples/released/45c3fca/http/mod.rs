//! HTTP/1.1, as much of it as the example services need: bounded, with keep-alive, and with an end that loses no request.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MOST_HEAD_BYTES: u64 = 32 << 10;
const MOST_BODY_BYTES: u64 = 64 << 10;
const MOST_CONNECTIONS: usize = 256;
/// How long a client may send nothing, or take nothing.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long a client that asks nothing may keep its connection when the server ends.
const IDLE_GRACE: Duration = Duration::from_secs(1);

/// What a client asks.
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) body: Vec<u8>,
}

/// What it gets.
pub(crate) struct Response {
    pub(crate) status: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) retry_after_seconds: Option<u32>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// An answer in words.
    pub(crate) fn text(status: &'static str, body: impl Into<String>) -> Self {
        let body = body.into().into_bytes();
        Self { status, content_type: "text/plain; charset=utf-8", retry_after_seconds: None, body }
    }
}

/// A running server.
pub(crate) struct Server {
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    next: u64,
    connections: HashMap<u64, TcpStream>,
    /// No new connections, and no second request on the old ones.
    ending: bool,
    /// Nobody is left who waited to be accepted.
    closed: bool,
}

impl Server {
    /// Answers every request by `answer`, each connection in a thread of its own.
    pub(crate) fn start<F>(listener: TcpListener, answer: F) -> io::Result<Self>
    where
        F: Fn(&Request) -> Response + Send + Sync + 'static,
    {
        let (address, shared, answer) = (listener.local_addr()?, Arc::new(Shared::default()), Arc::new(answer));
        let server = Self { address, shared: shared.clone() };
        std::thread::spawn(move || {
            accept(&listener, &shared, &answer);
            shared.state().closed = true;
            shared.changed.notify_all();
        });
        Ok(server)
    }

    /// Where it listens.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Takes no new connections, answers one more request on those that are open, and returns when all are closed, at
    /// the latest after `limit`.
    pub(crate) fn end(self, limit: Duration) {
        let start = Instant::now();
        self.shared.state().ending = true;
        // Wakes the thread that accepts.
        let _ = TcpStream::connect(self.address);
        self.shared.wait_until_idle(start + IDLE_GRACE.min(limit), Shutdown::Read);
        self.shared.wait_until_idle(start + limit, Shutdown::Both);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until all connections are closed, and at `end` shuts those down that are left.
    fn wait_until_idle(&self, end: Instant, how: Shutdown) {
        let mut state = self.state();
        while !(state.closed && state.connections.is_empty()) {
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        for connection in state.connections.values() {
            let _ = connection.shutdown(how);
        }
    }

    /// Waits for room and remembers the connection.
    fn admit(&self, connection: &TcpStream) -> io::Result<u64> {
        let second = connection.try_clone()?;
        let mut state = self.state();
        while state.connections.len() >= MOST_CONNECTIONS {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.next += 1;
        let id = state.next;
        state.connections.insert(id, second);
        Ok(id)
    }
}

fn accept<F>(listener: &TcpListener, shared: &Arc<Shared>, answer: &Arc<F>)
where
    F: Fn(&Request) -> Response + Send + Sync + 'static,
{
    loop {
        if shared.state().ending && listener.set_nonblocking(true).is_err() {
            return;
        }
        match listener.accept() {
            Ok((connection, _)) => {
                let Ok(id) = shared.admit(&connection) else { continue };
                let (shared, answer) = (shared.clone(), answer.clone());
                std::thread::spawn(move || {
                    // A client that breaks off is nobody's failure.
                    let _ = converse(&connection, &shared, &*answer);
                    shared.state().connections.remove(&id);
                    shared.changed.notify_all();
                });
            }
            // Everybody who was waiting when the end began has been accepted.
            Err(error) if error.kind() == ErrorKind::WouldBlock => return,
            // A client that is gone already, or too many open files: others will be accepted.
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

fn converse(connection: &TcpStream, shared: &Shared, answer: &dyn Fn(&Request) -> Response) -> io::Result<()> {
    connection.set_nodelay(true)?;
    connection.set_read_timeout(Some(PATIENCE))?;
    connection.set_write_timeout(Some(PATIENCE))?;
    let mut input = BufReader::new(connection);
    loop {
        let (response, last) = match read(&mut input, connection) {
            Ok(None) => return Ok(()),
            Ok(Some((request, last))) => (answer(&request), last),
            Err(Broken::Connection(error)) => return Err(error),
            Err(Broken::Request(status)) => (Response::text(status, status), true),
        };
        let last = last || shared.state().ending;
        write(connection, &response, last)?;
        if last {
            // Whoever closes with unread bytes resets the connection, and the client may lose the answer.
            connection.shutdown(Shutdown::Write)?;
            connection.set_read_timeout(Some(Duration::from_secs(1)))?;
            io::copy(&mut input.take(MOST_BODY_BYTES), &mut io::sink())?;
            return Ok(());
        }
    }
}

enum Broken {
    Connection(io::Error),
    /// With the status that tells the client.
    Request(&'static str),
}

impl From<io::Error> for Broken {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

/// The next request, and whether the client wants no other answer on this connection.
fn read(input: &mut BufReader<&TcpStream>, mut output: &TcpStream) -> Result<Option<(Request, bool)>, Broken> {
    const MALFORMED: Broken = Broken::Request("400 Bad Request");
    let mut head = input.by_ref().take(MOST_HEAD_BYTES);
    let mut line = || -> Result<Option<String>, Broken> {
        let mut line = Vec::new();
        head.read_until(b'\n', &mut line)?;
        match line.strip_suffix(b"\n") {
            Some(line) => {
                let line = line.strip_suffix(b"\r").unwrap_or(line);
                String::from_utf8(line.to_vec()).map(Some).map_err(|_| MALFORMED)
            }
            None if head.limit() == 0 => Err(Broken::Request("431 Request Header Fields Too Large")),
            None => Ok(None),
        }
    };
    let Some(first) = line()? else { return Ok(None) };
    let [method, path, version] = first.split(' ').collect::<Vec<_>>()[..] else { return Err(MALFORMED) };
    let mut last = match version {
        "HTTP/1.1" => false,
        "HTTP/1.0" => true,
        _ => return Err(Broken::Request("505 HTTP Version Not Supported")),
    };
    let (mut length, mut waits) = (None, false);
    loop {
        let Some(field) = line()? else { return Ok(None) };
        if field.is_empty() {
            break;
        }
        let (name, value) = field.split_once(':').ok_or(MALFORMED)?;
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "content-length" if length.is_none() && value.bytes().all(|byte| byte.is_ascii_digit()) => {
                length = Some(value.parse::<u64>().map_err(|_| MALFORMED)?);
            }
            "content-length" => return Err(MALFORMED),
            "transfer-encoding" => return Err(Broken::Request("411 Length Required")),
            "connection" => last |= value.split(',').any(|option| option.trim().eq_ignore_ascii_case("close")),
            "expect" => waits = value.eq_ignore_ascii_case("100-continue"),
            _ => {}
        }
    }
    let length = length.unwrap_or(0);
    if length > MOST_BODY_BYTES {
        return Err(Broken::Request("413 Content Too Large"));
    }
    if waits {
        output.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut body = Vec::new();
    input.take(length).read_to_end(&mut body)?;
    if (body.len() as u64) < length {
        return Ok(None);
    }
    Ok(Some((Request { method: method.to_owned(), path: path.to_owned(), body }, last)))
}

fn write(mut connection: &TcpStream, response: &Response, last: bool) -> io::Result<()> {
    let Response { status, content_type, retry_after_seconds, body } = response;
    let mut bytes = format!("HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n", body.len());
    if let Some(seconds) = retry_after_seconds {
        bytes += &format!("Retry-After: {seconds}\r\n");
    }
    if last {
        bytes += "Connection: close\r\n";
    }
    // One write, so that small answers are one packet.
    connection.write_all(&[bytes.as_bytes(), b"\r\n", body].concat())
}
