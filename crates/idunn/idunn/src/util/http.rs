//! A minimal HTTP server for Idunn's health, metrics and status endpoints. It serves one request per connection, with
//! limits on size and time.

use crate::util::parallel::parallel_map;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use transport::blocking::DeadlineStream;

const MAX_REQUEST_BYTES: u64 = 8 << 10;
/// The time to send a request, and again to receive the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Several threads serve requests, so that a slow request does not delay a health check.
const WORKER_THREADS: usize = 4;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Response {
    status: &'static str,
    is_json: bool,
    body: String,
}

impl Response {
    pub(crate) fn ok(body: impl Into<String>, is_json: bool) -> Self {
        Self { status: "200 OK", is_json, body: body.into() }
    }

    pub(crate) fn text(body: impl Into<String>) -> Self {
        Self::ok(body, false)
    }

    pub(crate) fn not_found(body: &str) -> Self {
        Self { status: "404 Not Found", is_json: false, body: body.to_owned() }
    }
}

/// Serves until the process exits. `handler` gets the request's path; its error becomes a 503.
pub(crate) fn serve(listener: &TcpListener, handler: impl Fn(&str) -> Result<Response> + Sync) {
    parallel_map(&[(); WORKER_THREADS], WORKER_THREADS, |()| {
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
    let mut head = BufReader::new(DeadlineStream::new(client, CLIENT_TIMEOUT).take(MAX_REQUEST_BYTES));
    let mut request_line = String::new();
    head.read_line(&mut request_line)?;
    let mut line = String::new();
    // Skip the headers, which end with a line that contains only CRLF.
    while head.read_line(&mut line)? > 2 {
        line.clear();
    }
    let Response { status, is_json, body } = handler(request_line.split(' ').nth(1).unwrap_or_default())
        .unwrap_or_else(|error| Response {
            status: "503 Service Unavailable",
            is_json: false,
            body: runtime::error_chain(&*error) + "\n",
        });
    let length = body.len();
    let content_type = if is_json { "application/json" } else { "text/plain; version=0.0.4" };
    let response = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
    );
    DeadlineStream::new(client, CLIENT_TIMEOUT).write_all(response.as_bytes())
}
