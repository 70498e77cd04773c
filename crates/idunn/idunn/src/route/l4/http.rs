//! Forwards one HTTP/1 connection, and adds the client's address to each request.
//!
//! The client keeps one backend connection, and each closes with the other, as if the bytes were copied.

use hyper::body::Incoming;
use hyper::header::{HeaderMap, HeaderValue};
use hyper::{Request, StatusCode, client, upgrade};
use hyper_util::rt::TokioIo;
use runtime::BoxError;
use std::net::IpAddr;
use std::pin::pin;
use std::time::Duration;
use tokio::net::TcpStream;
use transport::http_server::Config;
use transport::tcp::ResettingSocket;

const FORWARDED_FOR: &str = "x-forwarded-for";
const FORWARDED_PROTO: &str = "x-forwarded-proto";

/// Closes a connection that sends no request header for this long.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// The first bytes that an HTTP/2 client sends.
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// How often, and at which interval, a client's first bytes are inspected while they are only a part of the preface.
const PREFACE_ATTEMPTS: u32 = 100;
const PREFACE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for the first bytes of a connection without consuming them. Returns false if the client begins with HTTP/2's
/// preface, or if the backend sends first, as an HTTP/2 server may.
pub(super) async fn is_http1(client: &TcpStream, backend: &TcpStream) -> bool {
    let client_sends_preface = async {
        let mut start = [0; HTTP2_PREFACE.len()];
        for _ in 0..PREFACE_ATTEMPTS {
            match client.peek(&mut start).await {
                Ok(length) if length == start.len() => return start == HTTP2_PREFACE,
                Ok(length) if length > 0 && HTTP2_PREFACE.starts_with(&start[..length]) => {
                    tokio::time::sleep(PREFACE_POLL_INTERVAL).await;
                }
                _ => break,
            }
        }
        false
    };
    let mut backend_start = [0];
    tokio::select! {
        biased;
        is_http2 = client_sends_preface => !is_http2,
        // After the backend has closed, `forward` closes the client's connection without waiting for the client.
        received = backend.peek(&mut backend_start) => !matches!(received, Ok(1..)),
    }
}

/// Returns when either side has closed its connection.
#[expect(clippy::disallowed_methods, reason = "the connection must end with this future, so it gets no task")]
pub(super) async fn forward(client: TcpStream, client_ip: IpAddr, backend: TcpStream) -> Result<(), BoxError> {
    let (client, client_reset) = ResettingSocket::with_switch(client);
    let (backend, backend_reset) = ResettingSocket::with_switch(backend);
    let (client_reset, backend_reset) = (&client_reset, &backend_reset);
    let (sender, backend) =
        client::conn::http1::Builder::new().preserve_header_case(true).handshake(TokioIo::new(backend)).await?;
    // The sender is locked while a request waits for its response.
    let (sender, upgrades) = (&tokio::sync::Mutex::new(sender), &parking_lot::Mutex::new(None));
    let service = hyper::service::service_fn(move |mut request: Request<Incoming>| async move {
        add_client(request.headers_mut(), client_ip);
        let (version, client_upgrade) = (request.version(), upgrade::on(&mut request));
        let mut sender = sender.lock().await;
        sender.ready().await?;
        let mut response = sender.send_request(request).await?;
        client_reset.enable_for(version, &response);
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            backend_reset.enable();
            *upgrades.lock() = Some((client_upgrade, upgrade::on(&mut response)));
        }
        Ok::<_, hyper::Error>(response)
    });
    let config = Config::new()
        .header_timeout(IDLE_TIMEOUT)
        .large_buffers()
        .preserve_header_case()
        .without_date_header()
        .half_close();
    let mut client = config.serve_http1(client, service);
    let backend_finished = async {
        // A request in flight sees the error too.
        let _ = backend.with_upgrades().await;
        drop(sender.lock().await);
    };
    let mut backend_finished = pin!(backend_finished);
    let is_upgraded = || upgrades.lock().is_some();
    tokio::select! {
        result = &mut client => {
            result?;
            if is_upgraded() {
                backend_finished.await;
            }
        }
        () = &mut backend_finished => {
            if !is_upgraded() {
                client.graceful_shutdown();
            }
            client.await?;
        }
    }
    let Some((client, backend)) = upgrades.lock().take() else { return Ok(()) };
    transport::proxy::copy_upgraded_with_resets(client, backend, Duration::MAX).await
}

/// Appends the client to `X-Forwarded-For`. Only a client on this host, such as a TLS proxy, may name the scheme.
fn add_client(headers: &mut HeaderMap, client_ip: IpAddr) {
    let address = client_ip.to_string();
    let mut hops: Vec<&[u8]> = headers.get_all(FORWARDED_FOR).iter().map(HeaderValue::as_bytes).collect();
    hops.push(address.as_bytes());
    let hops =
        HeaderValue::from_bytes(&hops.join(&b", "[..])).expect("header values and an address form a header value");
    headers.insert(FORWARDED_FOR, hops);
    if !client_ip.is_loopback() || !headers.contains_key(FORWARDED_PROTO) {
        headers.insert(FORWARDED_PROTO, HeaderValue::from_static("http"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_local_client_can_claim_https() {
        for (client_ip, scheme) in [("192.0.2.7", "http"), ("127.0.0.1", "https")] {
            let mut headers = HeaderMap::new();
            headers.append(FORWARDED_FOR, HeaderValue::from_static("a"));
            headers.append(FORWARDED_FOR, HeaderValue::from_static("b"));
            headers.insert(FORWARDED_PROTO, HeaderValue::from_static("https"));
            add_client(&mut headers, client_ip.parse().unwrap());
            assert_eq!(headers[FORWARDED_FOR], format!("a, b, {client_ip}"));
            assert_eq!(headers[FORWARDED_PROTO], scheme);
        }
    }
}
