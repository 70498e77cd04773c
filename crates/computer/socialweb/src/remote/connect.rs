//! Builds the HTTP clients for streams, and repeats a request whose connection has failed before it was sent.

use super::Login;
use anyhow::Result;
use bytes::Bytes;
use futures_util::stream::{self, Stream, StreamExt};
use gateway_protocol::proof::{self, Challenge};
use http::header;
use parking_lot::Mutex;
use reqwest::{Body, ClientBuilder, Request, RequestBuilder, Response};
use runtime::{Attempts, BackoffOptions};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use transport::{roots, tls};

pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(15);
/// The only address of `localhost` without TLS, as a [`Challenge`] requires.
pub(super) const LOCALHOST_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
/// Detects a peer that has disappeared while the client waits for a response.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const CONNECT_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_millis(100), max: Duration::from_millis(500), factor: 2.0, jitter: 0.2 };
/// Covers the restart of a proxy or a full backlog, and still reports a wrong URL promptly.
const CONNECT_RETRY_PERIOD: Duration = Duration::from_secs(2);

/// Starts a client whose requests have no time limit. It follows no redirects and uses no proxy.
pub fn streaming_client(tls: rustls::ClientConfig) -> ClientBuilder {
    transport::http_client::builder(tls)
        .user_agent(transport::http_client::USER_AGENT)
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_keepalive(KEEPALIVE_INTERVAL)
}

/// Creates a [`streaming_client`] for the gateway of a login.
pub(crate) fn http_client(login: &Login) -> Result<reqwest::Client> {
    let is_https = login.gateway.as_url().scheme() == "https";
    let mut trusted = if is_https { roots::public() } else { rustls::RootCertStore::empty() };
    let ca_pem = login.certificate_authority.as_deref().unwrap_or_default();
    trusted.add_parsable_certificates(tls::certificates(ca_pem.as_bytes())?);
    let mut builder = streaming_client(tls::client(trusted));
    if !is_https {
        builder = builder.resolve("localhost", LOCALHOST_ADDRESS);
    }
    #[cfg(unix)]
    if let Some(socket) = &login.socket {
        return Ok(builder.unix_socket(socket.path.clone()).build()?);
    }
    Ok(builder.build()?)
}

/// Repeats `attempt` for a short time, while its error shows that the server has received no request.
pub(crate) async fn retry_connect<T, E, F: Future<Output = Result<T, E>>>(
    attempt: impl FnMut() -> F,
    is_unsent: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let should_retry = |error: &E, attempts: Attempts| is_unsent(error) && attempts.elapsed < CONNECT_RETRY_PERIOD;
    runtime::retry(CONNECT_BACKOFF, attempt, should_retry).await
}

/// Sends a request whose body is in memory.
pub(crate) async fn send(request: RequestBuilder) -> Result<Response> {
    send_with(request, |request| request).await
}

/// Sends a request with `chunks` as its body.
pub(crate) async fn send_stream(
    request: RequestBuilder,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Result<Response> {
    // Only an attempt that has connected reads its body, and so takes the stream.
    let unread = Arc::new(Mutex::new(Some(chunks)));
    let add_body = |request: RequestBuilder| {
        let unread = unread.clone();
        let body = stream::once(async move { stream::iter(unread.lock().take()).flatten() }).flatten();
        request.body(Body::wrap_stream(body))
    };
    send_with(request, add_body).await
}

async fn send_with(request: RequestBuilder, complete: impl Fn(RequestBuilder) -> RequestBuilder) -> Result<Response> {
    let (client, request) = request.build_split();
    let request = request?;
    let attempt = || async {
        if let Some(challenge) = challenge_for(&request) {
            let response = client.get(challenge.url.clone()).send().await?;
            if !response.status().is_success() {
                return Ok(response);
            }
            challenge.verify(response.headers().get(proof::HEADER).and_then(|value| value.to_str().ok()))?;
        }
        let copy = request.try_clone().expect("only `send_stream` adds a body that cannot be copied");
        anyhow::Ok(complete(RequestBuilder::from_parts(client.clone(), copy)).send().await?)
    };
    let is_unsent = |error: &anyhow::Error| error.downcast_ref().is_some_and(reqwest::Error::is_connect);
    retry_connect(attempt, is_unsent).await
}

/// Returns the challenge that a gateway without TLS must answer before it gets the token of `request`.
fn challenge_for(request: &Request) -> Option<Challenge> {
    let authorization = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    Challenge::new(request.url(), authorization.strip_prefix("Bearer ")?)
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use super::*;
    use crate::remote::Session;
    use atproto::xrpc::Call;
    use std::io::{Read, Write};
    use std::os::unix::net::UnixListener;
    use std::path::Path;
    use std::thread::{self, JoinHandle};

    const RESPONSE: &str = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";

    /// Starts to listen after the client's first attempt, and answers one request that ends in `end`.
    fn serve_late(login: &Login, end: &'static str, response: &'static str) -> JoinHandle<UnixListener> {
        let path = login.socket.as_ref().unwrap().path.clone();
        thread::spawn(move || {
            thread::sleep(CONNECT_BACKOFF.initial);
            let listener = UnixListener::bind(path).unwrap();
            let (mut connection, _) = listener.accept().unwrap();
            let mut request = Vec::new();
            while !request.ends_with(end.as_bytes()) {
                let mut byte = [0];
                connection.read_exact(&mut byte).unwrap();
                request.extend(byte);
            }
            connection.write_all(response.as_bytes()).unwrap();
            listener
        })
    }

    fn login_in(directory: &Path) -> Login {
        Login::local(directory.to_owned(), directory.join("socket"))
    }

    #[tokio::test]
    async fn a_write_is_repeated_only_while_it_has_not_been_sent() {
        for (response, is_answered) in [(RESPONSE, true), ("", false)] {
            let directory = tempfile::tempdir().unwrap();
            let login = login_in(directory.path());
            let server = serve_late(&login, "input", response);
            let call = Call::procedure("test.write").bytes("text/plain", "input");
            let result = Session::new(login).unwrap().call::<serde_json::Value>(&call).await;
            assert_eq!(result.is_ok(), is_answered, "{result:?}");
            let listener = server.join().unwrap();
            listener.set_nonblocking(true).unwrap();
            assert_eq!(listener.accept().unwrap_err().kind(), io::ErrorKind::WouldBlock);
        }
    }

    #[tokio::test]
    async fn an_upload_is_complete_after_a_failed_attempt() {
        let directory = tempfile::tempdir().unwrap();
        let login = login_in(directory.path());
        let server = serve_late(&login, "firstsecond", RESPONSE);
        let request = http_client(&login).unwrap().post("http://localhost").header("content-length", 11);
        let chunks = stream::iter(["first", "second"].map(|text| Ok(Bytes::from(text))));
        assert_eq!(send_stream(request, chunks).await.unwrap().status(), 200);
        server.join().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn the_attempts_end_after_a_short_time() {
        let started = tokio::time::Instant::now();
        assert_eq!(retry_connect(|| async { Err::<(), _>("refused") }, |_| true).await, Err("refused"));
        assert!(started.elapsed() <= CONNECT_RETRY_PERIOD + CONNECT_BACKOFF.max);
    }
}
