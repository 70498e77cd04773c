//! The HTTP server of Idunn's health, metrics and status endpoints, whose handlers block. Each of its threads serves one
//! request at a time, with limits on size and time.

use crate::util::parallel::parallel_map;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, HeaderValue};
use hyper::service::service_fn;
use hyper::{HeaderMap, StatusCode};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout_at};
use transport::http_server::Config;

const TEXT: &str = "text/plain; version=0.0.4";
const MAX_HEADER_BYTES: u32 = 8 << 10;
/// The default limit on the body of a request.
const MAX_BODY_BYTES: usize = 8 << 10;
/// The time to send a request, and again to receive the response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example for lack of file descriptors.
pub(crate) const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// Several threads serve requests, so that a slow request does not delay a health check.
const WORKER_THREADS: usize = 4;

pub(crate) type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(crate) struct Request {
    pub(crate) path: String,
    headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Request {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        std::str::from_utf8(self.headers.get(name)?.as_bytes()).ok()
    }
}

pub(crate) struct Response {
    status: StatusCode,
    content_type: &'static str,
    body: Vec<u8>,
}

impl Response {
    pub(crate) fn ok(body: impl Into<String>, is_json: bool) -> Self {
        Self::bytes(body.into().into_bytes(), if is_json { "application/json" } else { TEXT })
    }

    pub(crate) fn bytes(body: Vec<u8>, content_type: &'static str) -> Self {
        Self { status: StatusCode::OK, content_type, body }
    }

    pub(crate) fn bad_request(body: &str) -> Self {
        Self { status: StatusCode::BAD_REQUEST, ..Self::text(body) }
    }

    pub(crate) fn forbidden(body: &str) -> Self {
        Self { status: StatusCode::FORBIDDEN, ..Self::text(body) }
    }

    pub(crate) fn text(body: impl Into<String>) -> Self {
        Self::ok(body, false)
    }

    pub(crate) fn not_found(body: &str) -> Self {
        Self { status: StatusCode::NOT_FOUND, ..Self::text(body) }
    }

    fn into_http(self) -> hyper::Response<Full<Bytes>> {
        let mut response = hyper::Response::new(Full::from(self.body));
        *response.status_mut() = self.status;
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        response
    }
}

/// Serves until the process exits. An error of `handler` becomes a 503. `max_body_bytes` may give a path another limit
/// than the default.
pub(crate) fn serve(
    listener: &TcpListener,
    max_body_bytes: fn(&str) -> Option<usize>,
    handler: impl Fn(&Request) -> Result<Response> + Sync,
) {
    parallel_map(&[(); WORKER_THREADS], WORKER_THREADS, |()| {
        for client in listener.incoming() {
            let Ok(client) = client else {
                std::thread::sleep(ACCEPT_BACKOFF);
                continue;
            };
            if let Err(error) = serve_connection(client, max_body_bytes, &handler) {
                tracing::debug!("an HTTP request failed: {error}");
            }
        }
    });
}

fn serve_connection(
    client: TcpStream,
    max_body_bytes: fn(&str) -> Option<usize>,
    handler: &(dyn Fn(&Request) -> Result<Response> + Sync),
) -> Result<()> {
    let request_deadline = Instant::now() + CLIENT_TIMEOUT;
    let response_is_ready = &Notify::new();
    let service = service_fn(|request| async move {
        let response = timeout_at(request_deadline, respond(request, max_body_bytes, handler)).await??;
        response_is_ready.notify_one();
        Result::Ok(response.into_http())
    });
    let response_timeout = async {
        response_is_ready.notified().await;
        sleep(CLIENT_TIMEOUT).await;
    };
    client.set_nonblocking(true)?;
    let config = Config::new().header_timeout(CLIENT_TIMEOUT).max_header_bytes(MAX_HEADER_BYTES).half_close();
    // The connection has a runtime of its own, so that the handler blocks no other.
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        tokio::select! {
            result = config.serve_http1(tokio::net::TcpStream::from_std(client)?, service) => result,
            () = response_timeout => Err("the client did not receive the response in time".into()),
        }
    })
}

/// Reads the body and calls the handler. A timeout can interrupt only the reading.
async fn respond(
    request: hyper::Request<Incoming>,
    max_body_bytes: fn(&str) -> Option<usize>,
    handler: &(dyn Fn(&Request) -> Result<Response> + Sync),
) -> Result<Response> {
    let (head, body) = request.into_parts();
    let path = head.uri.path_and_query().map_or("", |path| path.as_str()).to_owned();
    let limit = max_body_bytes(&path).unwrap_or(MAX_BODY_BYTES);
    let body = match Limited::new(body, limit).collect().await {
        Ok(body) => body.to_bytes(),
        Err(error) if error.is::<LengthLimitError>() => {
            let text = format!("the body may have {limit} bytes\n");
            return Ok(Response { status: StatusCode::PAYLOAD_TOO_LARGE, ..Response::text(text) });
        }
        Err(error) => return Err(error),
    };
    let request = Request { path, headers: head.headers, body };
    // A call to systemd blocks on a runtime of its own, which panics on a thread that already runs one.
    let outcome = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || handler(&request))?;
        thread.join().unwrap_or_else(|_| Err("the handler has panicked".into()))
    });
    Ok(outcome.unwrap_or_else(|error| Response {
        status: StatusCode::SERVICE_UNAVAILABLE,
        ..Response::text(runtime::error_chain(&*error) + "\n")
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use test_support::http_listeners::{self, HttpListener};

    #[test]
    fn slow_and_large_headers_are_refused() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let listener = HttpListener::new("the status server", socket.local_addr().unwrap());
        let listeners = [listener.limits(CLIENT_TIMEOUT.as_secs(), MAX_HEADER_BYTES as usize)];
        std::thread::spawn(move || serve(&socket, |_| None, |_| Ok(Response::text("ok\n"))));
        http_listeners::check_large_headers(&listeners);
        http_listeners::check_slow_headers(&listeners);
    }

    #[test]
    fn the_handler_may_block_on_another_runtime() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let mut client = TcpStream::connect(socket.local_addr().unwrap()).unwrap();
        let handler = |_: &Request| {
            let runtime = tokio::runtime::Builder::new_current_thread().build()?;
            Ok(runtime.block_on(async { Response::text("ok\n") }))
        };
        std::thread::spawn(move || serve(&socket, |_| None, handler));
        client.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
        std::io::Write::write_all(&mut client, b"GET / HTTP/1.0\r\n\r\n").unwrap();
        assert!(std::io::read_to_string(client).unwrap().ends_with("\r\n\r\nok\n"));
    }

    #[test]
    fn the_body_is_limited_and_the_handler_may_be_slow() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        std::thread::spawn(move || {
            serve(
                &socket,
                |_| Some(4),
                |_| {
                    std::thread::sleep(CLIENT_TIMEOUT + Duration::from_millis(100));
                    Ok(Response::text("ok\n"))
                },
            )
        });
        let post = |length: usize, body: &str| {
            let mut client = TcpStream::connect(address).unwrap();
            client.set_read_timeout(Some(test_support::WAIT_TIMEOUT)).unwrap();
            let request = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\r\n{body}");
            std::io::Write::write_all(&mut client, request.as_bytes()).unwrap();
            std::io::read_to_string(client).unwrap()
        };
        assert!(post(4, "four").ends_with("\r\n\r\nok\n"));
        assert!(post(5, "large").starts_with("HTTP/1.1 413"));
        assert_eq!(post(4, "cut"), "");
    }
}
