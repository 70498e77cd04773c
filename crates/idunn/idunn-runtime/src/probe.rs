//! The client side of health probes: sends a challenge (a nonce) to a service and reads its signed health report.
//!
//! `target` is the name under which Idunn, the deployment daemon, manages the service. The "recipe" in an error message
//! is the service's build and run configuration.

use crate::Name;
use crate::records::HealthReport;
use crate::verify::Challenge;
use crate::wire::{self, ResponseError};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};
use transport::blocking::{DeadlineStream, Request, Socket};

/// Maximum size of an HTTP response's status line and headers.
const MAX_HEAD_BYTES: u64 = 32 << 10;

/// Delay before a UDP request is resent.
const RETRANSMIT_INTERVAL: Duration = Duration::from_millis(500);

/// An error requesting a health report.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The endpoint is not `http://`, `tcp://`, `udp://` or `rudp://` followed by `<IP>:<port>`.
    #[error("invalid endpoint {0:?}: expected http://, tcp://, udp:// or rudp://, an IP address and a port")]
    Endpoint(String),
    /// The connection failed or timed out.
    #[error("no answer from {endpoint}")]
    Connection {
        /// The endpoint.
        endpoint: String,
        /// The underlying error.
        source: io::Error,
    },
    /// An HTTP service returned a status other than 200.
    #[error("{endpoint} answered the question with {status:?} (the request was `POST {path}`; \
         a program that does not implement it needs `[program]` in its recipe)", path = wire::PROBE_PATH)]
    Refused {
        /// The endpoint.
        endpoint: String,
        /// The first line of the response.
        status: String,
    },
    /// The response contains no valid health report.
    #[error(transparent)]
    Answer(#[from] ResponseError),
}

/// Requests the health report of `target` from `endpoint`. `timeout` covers the whole exchange.
///
/// The result is unverified. Check it with [`ReportVerifier::failed_checks`](crate::ReportVerifier::failed_checks).
///
/// # Errors
/// If no valid response arrives in time.
pub fn request_health_report(
    endpoint: &str,
    target: &Name,
    challenge: &Challenge,
    timeout: Duration,
) -> Result<HealthReport, ProbeError> {
    let invalid_endpoint = || ProbeError::Endpoint(endpoint.to_owned());
    let (scheme, address) = endpoint.split_once("://").ok_or_else(invalid_endpoint)?;
    let address: SocketAddr = address.trim_end_matches('/').parse().map_err(|_| invalid_endpoint())?;
    let connection_error = |source| ProbeError::Connection { endpoint: endpoint.to_owned(), source };
    let request = wire::request(&challenge.nonce, target);
    let deadline = Instant::now() + timeout;
    let connect = || DeadlineStream::connect(address, timeout);
    let response = match scheme {
        "http" => {
            let post = Request::post(address, wire::PROBE_PATH, wire::CONTENT_TYPE, &request);
            let mut response =
                connect().and_then(|stream| post.send(stream, MAX_HEAD_BYTES)).map_err(connection_error)?;
            let body = response.body(wire::MAX_RESPONSE_BYTES as u64).map_err(connection_error)?;
            let status = response.status_line;
            if status.split(' ').nth(1) != Some("200") {
                return Err(ProbeError::Refused { endpoint: endpoint.to_owned(), status });
            }
            body
        }
        "tcp" => connect().and_then(|stream| exchange_frames(stream, &request)).map_err(connection_error)?,
        "udp" => exchange_datagrams(address, request, deadline).map_err(connection_error)?,
        "rudp" => exchange_messages(address, &request, deadline).map_err(connection_error)?,
        _ => return Err(invalid_endpoint()),
    };
    Ok(wire::parse_response(target, &challenge.nonce, &response)?)
}

/// Sends a request in a new RUDP session, so that a route forwards it to its current backend.
fn exchange_messages(address: SocketAddr, request: &[u8], deadline: Instant) -> io::Result<Vec<u8>> {
    let remaining = || deadline.saturating_duration_since(Instant::now());
    let mut client = cultmesh::Client::connect(address, remaining())?;
    Ok(client.exchange(request, remaining())?)
}

/// Sends a UDP request, retransmitting until a response arrives or the deadline passes.
fn exchange_datagrams(address: SocketAddr, mut request: Vec<u8>, deadline: Instant) -> io::Result<Vec<u8>> {
    // Pad the request: to prevent amplification, a service never responds with more bytes than it received.
    request.resize(wire::MAX_REQUEST_BYTES, 0);
    let unspecified: IpAddr =
        if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((unspecified, 0))?;
    socket.connect(address)?;
    let mut response = vec![0; wire::MAX_REQUEST_BYTES];
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        socket.set_read_timeout(Some(remaining.min(RETRANSMIT_INTERVAL)))?;
        match socket.send(&request).and_then(|_| socket.recv(&mut response)) {
            Ok(length) => {
                response.truncate(length);
                return Ok(response);
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut) => {}
            Err(error) => return Err(error),
        }
    }
}

/// Like [`request_health_report`], but over the Unix socket of a service that has no network endpoint.
///
/// # Errors
/// If no valid response arrives in time.
pub fn request_health_report_over(
    connection: UnixStream,
    target: &Name,
    challenge: &Challenge,
    timeout: Duration,
) -> Result<HealthReport, ProbeError> {
    let connection_error = |source| ProbeError::Connection { endpoint: "its socket".to_owned(), source };
    let stream = DeadlineStream::new(connection, timeout);
    let response = exchange_frames(stream, &wire::request(&challenge.nonce, target)).map_err(connection_error)?;
    Ok(wire::parse_response(target, &challenge.nonce, &response)?)
}

fn exchange_frames(mut stream: DeadlineStream<impl Socket>, request: &[u8]) -> io::Result<Vec<u8>> {
    wire::write_frame(&mut stream, request)?;
    wire::read_frame(&mut stream, wire::MAX_RESPONSE_BYTES)?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
}
