//! A minimal HTTP/1.1 server for the examples, with size limits, keep-alive and graceful shutdown.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const MAX_HEAD_BYTES: u64 = 32 << 10;
const MAX_BODY_BYTES: u64 = 64 << 10;
const MAX_CONNECTIONS: usize = 256;
/// Read and write timeout of a connection.
const IO_TIMEOUT: Duration = Duration::from_secs(60);
/// How long idle connections stay open during shutdown.
const IDLE_GRACE: Duration = Duration::from_secs(1);

/// An HTTP request.
pub(crate) struct Request {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) body: Vec<u8>,
}

/// An HTTP response.
pub(crate) struct Response {
    pub(crate) status: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) retry_after_seconds: Option<u32>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    /// Creates a plain text response.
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
    last_connection_id: u64,
    connections: HashMap<u64, TcpStream>,
    /// Set during shutdown: each connection closes after its next response.
    shutting_down: bool,
    /// Set once the accept queue has been drained.
    listener_closed: bool,
}

impl Server {
    /// Serves requests with `handler`, using one thread per connection.
    pub(crate) fn start<F>(listener: TcpListener, handler: F) -> io::Result<Self>
    where
        F: Fn(&Request) -> Response + Send + Sync + 'static,
    {
        let (address, shared, handler) = (listener.local_addr()?, Arc::new(Shared::default()), Arc::new(handler));
        let server = Self { address, shared: shared.clone() };
        std::thread::spawn(move || {
            accept(&listener, &shared, &handler);
            shared.state().listener_closed = true;
            shared.changed.notify_all();
        });
        Ok(server)
    }

    /// Returns the listening address.
    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Shuts down gracefully: stops accepting, serves one more request per open connection, and waits up to `timeout`.
    pub(crate) fn shutdown(self, timeout: Duration) {
        let start = Instant::now();
        self.shared.state().shutting_down = true;
        // Wake the accept thread.
        let _ = TcpStream::connect(self.address);
        self.shared.wait_until_idle(start + IDLE_GRACE.min(timeout), Shutdown::Read);
        self.shared.wait_until_idle(start + timeout, Shutdown::Both);
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for all connections to close, and shuts down those still open at the deadline.
    fn wait_until_idle(&self, deadline: Instant, how: Shutdown) {
        let mut state = self.state();
        while !(state.listener_closed && state.connections.is_empty()) {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                break;
            }
            state = self.changed.wait_timeout(state, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
        for connection in state.connections.values() {
            let _ = connection.shutdown(how);
        }
    }

    /// Waits until the server is below its connection limit, then registers the connection.
    fn register(&self, connection: &TcpStream) -> io::Result<u64> {
        let handle = connection.try_clone()?;
        let mut state = self.state();
        while state.connections.len() >= MAX_CONNECTIONS {
            state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
        }
        state.last_connection_id += 1;
        let id = state.last_connection_id;
        state.connections.insert(id, handle);
        Ok(id)
    }
}

fn accept<F>(listener: &TcpListener, shared: &Arc<Shared>, handler: &Arc<F>)
where
    F: Fn(&Request) -> Response + Send + Sync + 'static,
{
    loop {
        if shared.state().shutting_down && listener.set_nonblocking(true).is_err() {
            return;
        }
        match listener.accept() {
            Ok((connection, _)) => {
                let Ok(id) = shared.register(&connection) else { continue };
                let (shared, handler) = (shared.clone(), handler.clone());
                std::thread::spawn(move || {
                    // Client disconnects are expected.
                    let _ = serve_connection(&connection, &shared, &*handler);
                    shared.state().connections.remove(&id);
                    shared.changed.notify_all();
                });
            }
            // Shutting down, and the accept queue is empty.
            Err(error) if error.kind() == ErrorKind::WouldBlock => return,
            // A transient error, such as an aborted connection or too many open files.
            Err(_) => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

fn serve_connection(connection: &TcpStream, shared: &Shared, handler: &dyn Fn(&Request) -> Response) -> io::Result<()> {
    connection.set_nodelay(true)?;
    connection.set_read_timeout(Some(IO_TIMEOUT))?;
    connection.set_write_timeout(Some(IO_TIMEOUT))?;
    let mut input = BufReader::new(connection);
    loop {
        let (response, should_close) = match read_request(&mut input, connection) {
            Ok(None) => return Ok(()),
            Ok(Some((request, should_close))) => (handler(&request), should_close),
            Err(ReadError::Connection(error)) => return Err(error),
            Err(ReadError::Request(status)) => (Response::text(status, status), true),
        };
        let should_close = should_close || shared.state().shutting_down;
        write_response(connection, &response, should_close)?;
        if should_close {
            // Drain the input. Closing with unread data sends a reset, which can discard the response.
            connection.shutdown(Shutdown::Write)?;
            connection.set_read_timeout(Some(Duration::from_secs(1)))?;
            io::copy(&mut input.take(MAX_BODY_BYTES), &mut io::sink())?;
            return Ok(());
        }
    }
}

enum ReadError {
    Connection(io::Error),
    /// An invalid request, with the response status.
    Request(&'static str),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Connection(error)
    }
}

/// Reads the next request. The flag is `true` if the connection should close after the response.
fn read_request(
    input: &mut BufReader<&TcpStream>,
    mut output: &TcpStream,
) -> Result<Option<(Request, bool)>, ReadError> {
    const MALFORMED: ReadError = ReadError::Request("400 Bad Request");
    let mut head = input.by_ref().take(MAX_HEAD_BYTES);
    let mut read_line = || -> Result<Option<String>, ReadError> {
        let mut line = Vec::new();
        head.read_until(b'\n', &mut line)?;
        match line.strip_suffix(b"\n") {
            Some(line) => {
                let line = line.strip_suffix(b"\r").unwrap_or(line);
                String::from_utf8(line.to_vec()).map(Some).map_err(|_| MALFORMED)
            }
            None if head.limit() == 0 => Err(ReadError::Request("431 Request Header Fields Too Large")),
            None => Ok(None),
        }
    };
    let Some(request_line) = read_line()? else { return Ok(None) };
    let [method, path, version] = request_line.split(' ').collect::<Vec<_>>()[..] else { return Err(MALFORMED) };
    let mut should_close = match version {
        "HTTP/1.1" => false,
        "HTTP/1.0" => true,
        _ => return Err(ReadError::Request("505 HTTP Version Not Supported")),
    };
    let (mut length, mut expects_continue) = (None, false);
    loop {
        let Some(header) = read_line()? else { return Ok(None) };
        if header.is_empty() {
            break;
        }
        let (name, value) = header.split_once(':').ok_or(MALFORMED)?;
        let value = value.trim();
        match name.to_ascii_lowercase().as_str() {
            "content-length" if length.is_none() && value.bytes().all(|byte| byte.is_ascii_digit()) => {
                length = Some(value.parse::<u64>().map_err(|_| MALFORMED)?);
            }
            "content-length" => return Err(MALFORMED),
            "transfer-encoding" => return Err(ReadError::Request("411 Length Required")),
            "connection" => should_close |= value.split(',').any(|option| option.trim().eq_ignore_ascii_case("close")),
            "expect" => expects_continue = value.eq_ignore_ascii_case("100-continue"),
            _ => {}
        }
    }
    let length = length.unwrap_or(0);
    if length > MAX_BODY_BYTES {
        return Err(ReadError::Request("413 Content Too Large"));
    }
    if expects_continue {
        output.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let mut body = Vec::new();
    input.take(length).read_to_end(&mut body)?;
    if (body.len() as u64) < length {
        return Ok(None);
    }
    Ok(Some((Request { method: method.to_owned(), path: path.to_owned(), body }, should_close)))
}

fn write_response(mut connection: &TcpStream, response: &Response, should_close: bool) -> io::Result<()> {
    let Response { status, content_type, retry_after_seconds, body } = response;
    let mut head = format!("HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n", body.len());
    if let Some(seconds) = retry_after_seconds {
        head += &format!("Retry-After: {seconds}\r\n");
    }
    if should_close {
        head += "Connection: close\r\n";
    }
    // Use one write, so that a small response fits in one packet.
    connection.write_all(&[head.as_bytes(), b"\r\n", body].concat())
}
