//! Tests of the limits and of the drain. The connections are in memory, so that the clock can be paused.

use super::*;
use crate::drain::Drain;
use http_body_util::Full;
use hyper::client::conn::http2::{SendRequest, handshake};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::time::{Instant, sleep, timeout};

const PIPE_BYTES: usize = 1 << 20;
const HANDLER_DELAY: Duration = Duration::from_secs(3);
const DAY: Duration = Duration::from_secs(86_400);
const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";

#[derive(Clone, Copy, Debug)]
enum Protocol {
    Http1,
    Http2,
    Auto,
}

async fn respond(_: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    sleep(HANDLER_DELAY).await;
    Ok(Response::new(Full::from("done")))
}

/// Serves one connection in a task, and returns the client's end.
fn connect(config: Config, protocol: Protocol) -> DuplexStream {
    let (client, server) = duplex(PIPE_BYTES);
    let connection = match protocol {
        Protocol::Http1 => config.serve_http1(server, service_fn(respond)),
        Protocol::Http2 => config.serve_http2(server, service_fn(respond)),
        Protocol::Auto => config.serve_auto(server, service_fn(respond)),
    };
    runtime::spawn(connection);
    client
}

async fn connect_http2(protocol: Protocol) -> SendRequest<Full<Bytes>> {
    let stream = TokioIo::new(connect(Config::new(), protocol));
    let (sender, connection) = handshake::<_, _, Full<Bytes>>(TokioExecutor::new(), stream).await.unwrap();
    runtime::spawn(connection);
    sender
}

async fn succeeds(sender: &mut SendRequest<Full<Bytes>>, header_bytes: usize) -> bool {
    let request = Request::get("http://a/").header("padding", "x".repeat(header_bytes));
    let response = sender.send_request(request.body(Full::default()).unwrap()).await;
    response.is_ok_and(|response| response.status().is_success())
}

/// Sends `data`, and returns all that the server sends until it closes the connection.
async fn exchange(mut client: DuplexStream, data: &[u8]) -> String {
    client.write_all(data).await.unwrap();
    let mut received = Vec::new();
    timeout(DAY, client.read_to_end(&mut received)).await.expect("the connection is still open").unwrap();
    String::from_utf8_lossy(&received).into_owned()
}

#[tokio::test(start_paused = true)]
async fn a_client_without_a_complete_request_is_disconnected() {
    for (protocol, data) in [
        (Protocol::Http1, ""),
        (Protocol::Http1, "GET / HTTP/1.1\r\nhost"),
        (Protocol::Auto, ""),
        (Protocol::Auto, "GET / HTTP/1.1\r\nhost"),
        (Protocol::Auto, "PRI * HTTP"),
        (Protocol::Auto, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    ] {
        let started = Instant::now();
        exchange(connect(Config::new(), protocol), data.as_bytes()).await;
        assert_eq!(started.elapsed().as_secs(), 30, "{protocol:?}, {data:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_header_timeout_limits_idleness_but_not_a_response() {
    let header_timeout = Duration::from_secs(1);
    for protocol in [Protocol::Http1, Protocol::Auto] {
        let started = Instant::now();
        let response = exchange(connect(Config::new().header_timeout(header_timeout), protocol), REQUEST).await;
        assert!(response.ends_with("done"), "{protocol:?}: {response}");
        assert_eq!(started.elapsed().as_secs(), (HANDLER_DELAY + header_timeout).as_secs(), "{protocol:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn long_lived_connections_have_no_idle_timeout() {
    let mut tunnel = connect_http2(Protocol::Http2).await;
    let mut used = connect_http2(Protocol::Auto).await;
    let mut internal = connect(Config::new().without_header_timeout(), Protocol::Auto);
    assert!(succeeds(&mut used, 1).await);
    assert!(timeout(DAY, internal.read_u8()).await.is_err());
    assert!(succeeds(&mut tunnel, 1).await);
    assert!(succeeds(&mut used, 1).await);
}

#[tokio::test(start_paused = true)]
async fn large_headers_are_refused() {
    let limit = 64 << 10;
    let head_of = |length: usize| {
        let start = "GET / HTTP/1.1\r\npadding: ";
        format!("{start}{}\r\n\r\n", "x".repeat(length - start.len() - 4))
    };
    for (config, protocol, length, status_line) in [
        (Config::new(), Protocol::Http1, limit, "HTTP/1.1 200"),
        (Config::new(), Protocol::Http1, limit + 1, "HTTP/1.1 431"),
        (Config::new().large_buffers(), Protocol::Http1, limit + 1, "HTTP/1.1 431"),
        (Config::new().max_header_bytes(100), Protocol::Http1, 101, "HTTP/1.1 431"),
        (Config::new(), Protocol::Auto, limit, "HTTP/1.1 200"),
        (Config::new(), Protocol::Auto, 4 * limit, "HTTP/1.1 431"),
    ] {
        let response = exchange(connect(config, protocol), head_of(length).as_bytes()).await;
        assert!(response.starts_with(status_line), "{protocol:?}, {length}: {response}");
    }
    for protocol in [Protocol::Http2, Protocol::Auto] {
        let mut sender = connect_http2(protocol).await;
        assert!(succeeds(&mut sender, limit - 1024).await, "{protocol:?}");
        assert!(!succeeds(&mut sender, limit).await, "{protocol:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_drain_waits_for_a_request_and_closes_a_silent_connection() {
    let drain = Drain::default();
    let connect_in_drain = || {
        let (client, server) = duplex(PIPE_BYTES);
        let tracked = drain.connection();
        runtime::spawn(async move {
            let service =
                service_fn(|request: Request<Incoming>| tracked.exchange(request.version(), respond(request)));
            let connection = Config::new().serve_http1(server, service);
            tracked.run(connection.with_graceful_shutdown(tracked.closing())).await.unwrap();
        });
        client
    };
    let started = Instant::now();
    let complete = async {
        drain.complete().await;
        started.elapsed().as_secs()
    };
    let (response, silence, drain_seconds) =
        tokio::join!(exchange(connect_in_drain(), REQUEST), exchange(connect_in_drain(), b""), complete);
    assert!(response.contains("connection: close") && response.ends_with("done"), "{response}");
    assert_eq!(silence, "");
    assert_eq!(drain_seconds, HANDLER_DELAY.as_secs());
}
