//! Deadlines and a minimal HTTP client for programs without an async runtime.

use std::io::{self, BufRead as _, BufReader, Read, Take, Write};
use std::net::{SocketAddr, TcpStream};
#[cfg(unix)]
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// A blocking socket.
pub trait Socket: Read + Write {
    /// Sets the timeout of the next read.
    fn apply_read_timeout(&self, timeout: Duration) -> io::Result<()>;
    /// Sets the timeout of the next write.
    fn apply_write_timeout(&self, timeout: Duration) -> io::Result<()>;
}

macro_rules! impl_socket {
    ($($socket:ty),*) => { $(
        impl Socket for $socket {
            fn apply_read_timeout(&self, timeout: Duration) -> io::Result<()> {
                self.set_read_timeout(Some(timeout))
            }

            fn apply_write_timeout(&self, timeout: Duration) -> io::Result<()> {
                self.set_write_timeout(Some(timeout))
            }
        }
    )* };
}

impl_socket!(TcpStream, &TcpStream);
#[cfg(unix)]
impl_socket!(UnixStream);

/// A socket with one deadline for all reads and writes. They then fail with `TimedOut` or `WouldBlock`.
#[derive(Debug)]
pub struct DeadlineStream<S> {
    socket: S,
    deadline: Instant,
}

impl<S> DeadlineStream<S> {
    /// Sets the deadline to `timeout` from now.
    pub fn new(socket: S, timeout: Duration) -> Self {
        Self { socket, deadline: Instant::now() + timeout }
    }

    fn remaining(&self) -> io::Result<Duration> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(remaining) }
    }
}

impl DeadlineStream<TcpStream> {
    /// Connects to `address`. `timeout` covers the connection attempt and all reads and writes.
    pub fn connect(address: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let deadline = Instant::now() + timeout;
        Ok(Self { socket: TcpStream::connect_timeout(&address, timeout)?, deadline })
    }
}

impl<S: Socket> Read for DeadlineStream<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.socket.apply_read_timeout(self.remaining()?)?;
        self.socket.read(buffer)
    }
}

impl<S: Socket> Write for DeadlineStream<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.socket.apply_write_timeout(self.remaining()?)?;
        self.socket.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }
}

/// An HTTP request. It uses HTTP/1.0 by default, which rules out chunked encoding and keep-alive.
#[derive(Debug)]
pub struct Request<'a> {
    method: &'static str,
    path: &'a str,
    version: &'static str,
    headers: String,
    body: &'a [u8],
}

impl<'a> Request<'a> {
    /// Creates a GET request. The caller must have validated `path`.
    pub fn get(host: impl std::fmt::Display, path: &'a str) -> Self {
        Self { method: "GET", path, version: "1.0", headers: String::new(), body: &[] }.header("Host", host)
    }

    /// Creates a POST request. The caller must have validated `path`.
    pub fn post(host: impl std::fmt::Display, path: &'a str, content_type: &str, body: &'a [u8]) -> Self {
        let request = Self { method: "POST", body, ..Self::get(host, path) };
        request.header("Content-Type", content_type).header("Content-Length", body.len())
    }

    /// Adds a header.
    pub fn header(mut self, name: &str, value: impl std::fmt::Display) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    /// Uses HTTP/1.1. [`Response::body`] does not decode chunks, so this suits callers that need only the status.
    pub fn http_1_1(self) -> Self {
        Self { version: "1.1", ..self }
    }

    /// Sends the request and reads the status line. `max_head_bytes` limits that line and the headers together.
    pub fn send<S: Read + Write>(self, mut stream: S, max_head_bytes: u64) -> io::Result<Response<S>> {
        let Self { method, path, version, headers, body } = self;
        stream.write_all(&[format!("{method} {path} HTTP/{version}\r\n{headers}\r\n").as_bytes(), body].concat())?;
        let (mut input, mut line) = (BufReader::new(stream).take(max_head_bytes), Vec::new());
        input.read_until(b'\n', &mut line)?;
        Ok(Response { status_line: String::from_utf8_lossy(&line).trim_end().to_owned(), input })
    }
}

/// A response of which only the first line has been read.
#[derive(Debug)]
pub struct Response<S> {
    /// The first line, which is empty or incomplete if the server has closed the connection.
    pub status_line: String,
    input: Take<BufReader<S>>,
}

impl<S: Read> Response<S> {
    /// Returns the status code, or `None` if the response is not HTTP.
    pub fn status(&self) -> Option<u16> {
        self.status_line.strip_prefix("HTTP/")?.split_whitespace().nth(1)?.parse().ok()
    }

    /// Reads the headers and up to `max_bytes` of the body. Fails with `InvalidData` if the headers are incomplete.
    pub fn body(&mut self, max_bytes: u64) -> io::Result<Vec<u8>> {
        let mut length = max_bytes;
        loop {
            let mut line = String::new();
            self.input.read_line(&mut line)?;
            if !line.ends_with('\n') {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let Some((name, value)) = line.split_once(':') else { break };
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse::<u64>().map_or(length, |declared| declared.min(length));
            }
        }
        let mut body = Vec::new();
        self.input.set_limit(length);
        self.input.read_to_end(&mut body)?;
        Ok(body)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::{Shutdown, TcpListener};

    #[test]
    fn a_slow_client_cannot_extend_the_deadline() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut slow_client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (client, _) = listener.accept().unwrap();
        let writer = std::thread::spawn(move || {
            while slow_client.write_all(b"a").is_ok() {
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let error = DeadlineStream::new(&client, Duration::from_millis(100)).read_to_end(&mut Vec::new()).unwrap_err();
        assert!(matches!(error.kind(), io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock), "{error}");
        drop(client);
        writer.join().unwrap();
    }

    #[test]
    fn a_response_is_read_within_its_limits() {
        let long_head = format!("HTTP/1.1 200 OK\r\nX: {}\r\n\r\n", "x".repeat(64));
        for (text, status, body) in [
            ("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nabc", Some(200), Ok("ab")),
            ("HTTP/1.0 404 Not Found\r\n\r\nabcdef", Some(404), Ok("abcd")),
            (&long_head, Some(200), Err(io::ErrorKind::InvalidData)),
            ("SSH-2.0 200", None, Err(io::ErrorKind::InvalidData)),
        ] {
            let (client, mut server) = UnixStream::pair().unwrap();
            server.write_all(text.as_bytes()).unwrap();
            server.shutdown(Shutdown::Write).unwrap();
            let mut response = Request::get("a.test", "/").send(client, 64).unwrap();
            assert_eq!(response.status(), status, "{text}");
            assert_eq!(response.body(4).map_err(|error| error.kind()), body.map(Vec::from), "{text}");
        }
    }
}
