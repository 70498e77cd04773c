//! Asks a service for its presence, as Idunn does before it trusts it.

use crate::Name;
use crate::proof::Challenge;
use crate::records::Presence;
use crate::wire::{self, AnswerError};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

/// The longest head of an HTTP response.
const MOST_HEAD_BYTES: u64 = 32 << 10;

/// After this, a datagram is taken for lost.
const AGAIN: Duration = Duration::from_millis(500);

/// Why a service showed no presence.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// Questions go to `http://`, `tcp://` and `udp://`, with `<IP>:<port>`.
    #[error("cannot ask at {0:?}: expected http://, tcp:// or udp://, an IP address and a port")]
    Endpoint(String),
    /// Nobody answers there in time.
    #[error("no answer from {endpoint}")]
    Connection {
        /// Where.
        endpoint: String,
        /// What went wrong.
        source: io::Error,
    },
    /// An HTTP service refused the question.
    #[error("{endpoint} answered the question with {status:?} (the request was `POST {path}`; \
         a program that does not implement it needs `[program]` in its recipe)", path = wire::PATH)]
    Refused {
        /// Where.
        endpoint: String,
        /// The first line of the response.
        status: String,
    },
    /// The answer shows no presence.
    #[error(transparent)]
    Answer(#[from] AnswerError),
}

/// Asks whoever listens at `endpoint` for the presence of `target`, and waits at most `limit` for all of the answer.
///
/// The presence proves nothing before [`Evidence::against`](crate::Evidence::against) has looked at it.
///
/// # Errors
/// When there is no presence in time.
pub fn ask(endpoint: &str, target: &Name, challenge: &Challenge, limit: Duration) -> Result<Presence, AskError> {
    let unknown = || AskError::Endpoint(endpoint.to_owned());
    let (scheme, address) = endpoint.split_once("://").ok_or_else(unknown)?;
    let address: SocketAddr = address.trim_end_matches('/').parse().map_err(|_| unknown())?;
    let failed = |source| AskError::Connection { endpoint: endpoint.to_owned(), source };
    let question = wire::request(&challenge.nonce, target);
    let end = Instant::now() + limit;
    let connect = || TcpStream::connect_timeout(&address, limit).map(|stream| Bounded { stream, end });
    let answer = match scheme {
        "http" => {
            let (status, body) = connect().and_then(|stream| post(stream, address, &question)).map_err(failed)?;
            if status.split(' ').nth(1) != Some("200") {
                return Err(AskError::Refused { endpoint: endpoint.to_owned(), status });
            }
            body
        }
        "tcp" => connect().and_then(|stream| exchange(stream, &question)).map_err(failed)?,
        "udp" => send(address, question, end).map_err(failed)?,
        _ => return Err(unknown()),
    };
    Ok(wire::presence_of(target, &challenge.nonce, &answer)?)
}

/// Sends a question until there is an answer: datagrams may be lost.
fn send(address: SocketAddr, mut question: Vec<u8>, end: Instant) -> io::Result<Vec<u8>> {
    // Nobody gets more bytes than were sent, so it is as long as the answer may be.
    question.resize(wire::MOST_REQUEST_BYTES, 0);
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(address)?;
    let mut answer = vec![0; wire::MOST_REQUEST_BYTES];
    loop {
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket.set_read_timeout(Some(left.min(AGAIN)))?;
        match socket.send(&question).and_then(|_| socket.recv(&mut answer)) {
            Ok(count) => {
                answer.truncate(count);
                return Ok(answer);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Err(error) => return Err(error),
        }
    }
}

/// As [`ask`], over a connection to the socket of a service that takes no traffic.
///
/// # Errors
/// When there is no presence in time.
pub fn ask_over(
    connection: UnixStream,
    target: &Name,
    challenge: &Challenge,
    limit: Duration,
) -> Result<Presence, AskError> {
    let failed = |source| AskError::Connection { endpoint: "its socket".to_owned(), source };
    let stream = Bounded { stream: connection, end: Instant::now() + limit };
    let answer = exchange(stream, &wire::request(&challenge.nonce, target)).map_err(failed)?;
    Ok(wire::presence_of(target, &challenge.nonce, &answer)?)
}

fn exchange(mut stream: Bounded<impl Stream>, question: &[u8]) -> io::Result<Vec<u8>> {
    wire::write_frame(&mut stream, question)?;
    wire::read_frame(&mut stream, wire::MOST_ANSWER_BYTES)?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}

/// Returns the first line of the response and its body.
fn post(mut stream: Bounded<TcpStream>, host: SocketAddr, body: &[u8]) -> io::Result<(String, Vec<u8>)> {
    // In version 1.0 there are no chunks, and the connection ends with the answer.
    let head = format!(
        "POST {} HTTP/1.0\r\nHost: {host}\r\nContent-Type: {}\r\nContent-Length: {}\r\n\r\n",
        wire::PATH,
        wire::CONTENT_TYPE,
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat())?;
    let mut input = BufReader::new(stream);
    let mut head = input.by_ref().take(MOST_HEAD_BYTES);
    let mut line = || {
        let mut line = String::new();
        head.read_line(&mut line)?;
        if line.ends_with('\n') {
            Ok(line.trim_end().to_owned())
        } else {
            Err(io::Error::from(io::ErrorKind::InvalidData))
        }
    };
    let status = line()?;
    let mut length = wire::MOST_ANSWER_BYTES as u64;
    loop {
        let field = line()?;
        let Some((name, value)) = field.split_once(':') else { break };
        if name.eq_ignore_ascii_case("content-length") {
            length = value.trim().parse::<u64>().map_or(length, |told| told.min(length));
        }
    }
    let mut body = Vec::new();
    input.take(length).read_to_end(&mut body)?;
    Ok((status, body))
}

/// A connection whose next read or write can be given a time.
trait Stream: Read + Write {
    fn limit_read(&self, limit: Option<Duration>) -> io::Result<()>;
    fn limit_write(&self, limit: Option<Duration>) -> io::Result<()>;
}

macro_rules! streams {
    ($($stream:ty),*) => { $(
        impl Stream for $stream {
            fn limit_read(&self, limit: Option<Duration>) -> io::Result<()> {
                self.set_read_timeout(limit)
            }

            fn limit_write(&self, limit: Option<Duration>) -> io::Result<()> {
                self.set_write_timeout(limit)
            }
        }
    )* };
}

streams!(TcpStream, UnixStream);

/// A connection on which everything together takes no longer than until `end`.
struct Bounded<S> {
    stream: S,
    end: Instant,
}

impl<S> Bounded<S> {
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.end.saturating_duration_since(Instant::now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
    }
}

impl<S: Stream> Read for Bounded<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.limit_read(self.left()?)?;
        self.stream.read(buffer)
    }
}

impl<S: Stream> Write for Bounded<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.limit_write(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.stream.flush()
    }
}
