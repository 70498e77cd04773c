//! A minimal HTTP server for Idunn's health, metrics and status endpoints. It serves one request per connection, with
//! limits on size and time.

use crate::util::parallel::parallel_map;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use transport::blocking::DeadlineStream;

const TEXT: &str = "text/plain; version=0.0.4";
/// The default limit on a request, including its body.
const MAX_REQUEST_BYTES: u64 = 8 << 10;
/// The time to send a request, and again to receive the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Several threads serve requests, so that a slow request does not delay a health check.
const WORKER_THREADS: usize = 4;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Request {
    pub(crate) path: String,
    /// The names are in lower case.
    headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

pub(crate) struct Response {
    status: &'static str,
    content_type: &'static str,
    body: Vec<u8>,
}

impl Response {
    pub(crate) fn ok(body: impl Into<String>, is_json: bool) -> Self {
        Self::bytes(body.into().into_bytes(), if is_json { "application/json" } else { TEXT })
    }

    pub(crate) fn bytes(body: Vec<u8>, content_type: &'static str) -> Self {
        Self { status: "200 OK", content_type, body }
    }

    pub(crate) fn bad_request(body: &str) -> Self {
        Self { status: "400 Bad Request", ..Self::text(body) }
    }

    pub(crate) fn forbidden(body: &str) -> Self {
        Self { status: "403 Forbidden", ..Self::text(body) }
    }

    pub(crate) fn text(body: impl Into<String>) -> Self {
        Self::ok(body, false)
    }

    pub(crate) fn not_found(body: &str) -> Self {
        Self { status: "404 Not Found", ..Self::text(body) }
    }
}

/// Serves until the process exits. `handler` gets the request's path and body; its error becomes a 503.
pub(crate) fn serve(listener: &TcpListener, handler: impl Fn(&str, &[u8]) -> Result<Response> + Sync) {
    serve_requests(listener, |_| None, |request| handler(&request.path, &request.body));
}

/// Like [`serve`], with the request's headers. `max_bytes` may give a path another limit than the default.
pub(crate) fn serve_requests(
    listener: &TcpListener,
    max_bytes: fn(&str) -> Option<u64>,
    handler: impl Fn(&Request) -> Result<Response> + Sync,
) {
    parallel_map(&[(); WORKER_THREADS], WORKER_THREADS, |()| {
        for client in listener.incoming() {
            if client.is_err() {
                std::thread::sleep(ACCEPT_BACKOFF);
            }
            if let Err(error) = client.and_then(|client| respond(&client, max_bytes, &handler)) {
                tracing::debug!("an HTTP request failed: {error}");
            }
        }
    });
}

fn respond(
    client: &TcpStream,
    max_bytes: fn(&str) -> Option<u64>,
    handler: impl Fn(&Request) -> Result<Response>,
) -> io::Result<()> {
    let mut head = BufReader::new(DeadlineStream::new(client, CLIENT_TIMEOUT)).take(MAX_REQUEST_BYTES);
    let mut line = String::new();
    head.read_line(&mut line)?;
    let mut request =
        Request { path: line.split(' ').nth(1).unwrap_or_default().to_owned(), headers: Vec::new(), body: Vec::new() };
    line.clear();
    // The headers end with a line that contains only CRLF.
    while head.read_line(&mut line)? > 2 {
        request
            .headers
            .extend(line.split_once(':').map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned())));
        line.clear();
    }
    let has_large_headers = head.limit() == 0 && !line.ends_with('\n');
    let body_length = request.header("content-length").and_then(|value| value.parse().ok()).unwrap_or(0);
    let max_body_length = max_bytes(&request.path).unwrap_or(head.limit());
    head.set_limit(max_body_length.min(body_length));
    head.read_to_end(&mut request.body)?;
    let unavailable = |error: Box<dyn std::error::Error + Send + Sync>| Response {
        status: "503 Service Unavailable",
        ..Response::text(runtime::error_chain(&*error) + "\n")
    };
    let Response { status, content_type, body } = if has_large_headers {
        Response {
            status: "431 Request Header Fields Too Large",
            ..Response::text(format!("the headers may have {MAX_REQUEST_BYTES} bytes\n"))
        }
    } else if body_length > max_body_length {
        Response {
            status: "413 Content Too Large",
            ..Response::text(format!("the body may have {max_body_length} bytes\n"))
        }
    } else {
        handler(&request).unwrap_or_else(unavailable)
    };
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n"
    );
    DeadlineStream::new(client, CLIENT_TIMEOUT).write_all(&[head.into_bytes(), body].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::http_listeners::{self, HttpListener};

    #[test]
    fn slow_and_large_headers_are_refused() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = HttpListener::new("the status server", socket.local_addr().unwrap());
        let listeners = [listener.limits(CLIENT_TIMEOUT.as_secs(), MAX_REQUEST_BYTES as usize)];
        std::thread::spawn(move || serve(&socket, |_, _| Ok(Response::text("ok\n"))));
        http_listeners::check_large_headers(&listeners);
        http_listeners::check_slow_headers(&listeners);
    }
}
