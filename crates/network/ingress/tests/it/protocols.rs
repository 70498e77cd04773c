//! Tests forwarded headers, streaming, WebSockets, HTTP/2 and TLS.
//!
//! `proxy.expose("first", ..)` routes `first.test` to a test application. It echoes at `/echo` and `/websocket`, and
//! otherwise responds with the request's headers. Service port 81 uses HTTP/2.

use crate::fixture::{Proxy, backend, read_until};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{HeaderMap, Request};
use http_body_util::{BodyExt, Full};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ingress::{DefaultCertificate, Options};
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;
use std::net::Ipv4Addr;
use std::process::Command;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn only_a_trusted_proxy_can_name_the_client() {
    let request = "GET / HTTP/1.1\r\nHost: first.test\r\nX-Forwarded-For: 192.0.2.1\r\n\
                   Connection: upgrade, x-hop\r\nX-Hop: 1\r\nUpgrade: h2c\r\n\r\n";
    for (trusted_proxies, clients) in
        [(vec![], "127.0.0.1"), (vec![Ipv4Addr::LOCALHOST.into()], "192.0.2.1, 127.0.0.1")]
    {
        let proxy = Proxy::start(Options { trusted_proxies, ..Options::default() }).await;
        proxy.expose("first", &["node"]).await;
        let response = read_until(&mut proxy.send(request).await, "served by").await;
        assert!(response.contains(&format!(r#""x-forwarded-for": "{clients}""#)), "{response}");
        assert!(!response.contains("x-hop") && !response.contains("h2c"), "{response}");
    }
}

#[tokio::test]
async fn bodies_stream_in_both_directions() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["node"]).await;
    let mut socket = proxy.send("POST /echo HTTP/1.1\r\nHost: first.test\r\nTransfer-Encoding: chunked\r\n\r\n").await;
    for chunk in ["4\r\nping\r\n", "4\r\npong\r\n", "0\r\n\r\n"] {
        proxy.wait_for_open_requests(1).await;
        socket.write_all(chunk.as_bytes()).await.unwrap();
        read_until(&mut socket, chunk).await;
    }
    proxy.wait_for_open_requests(0).await;
}

#[tokio::test]
async fn a_websocket_keeps_the_cluster_awake_until_it_closes() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["node"]).await;
    let connection = proxy.send("").await;
    let (mut websocket, _) = tokio_tungstenite::client_async("ws://first.test/websocket", connection).await.unwrap();
    let message = "x".repeat(100_000);
    websocket.send(message.as_str().into()).await.unwrap();
    assert_eq!(websocket.next().await.unwrap().unwrap().to_text().unwrap(), message);
    proxy.wait_for_open_requests(1).await;
    drop(websocket);
    proxy.wait_for_open_requests(0).await;
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a test's client")]
async fn an_http2_backend_exchanges_trailers_as_grpc_requires() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.create_service("first", "grpc", &["node"]).await;
    proxy.create::<Ingress>("first", "grpc", json!({"spec": {"defaultBackend": backend("grpc", 81)}})).await;
    proxy.expect("first.test", "/", "HTTP/2.0 http://first.test/").await;

    let socket = TokioIo::new(proxy.send("").await);
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), socket).await.unwrap();
    runtime::spawn(connection);
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", 0.into());
    let body = Full::<Bytes>::from("message").with_trailers(std::future::ready(Some(Ok(trailers.clone()))));
    let response = sender.send_request(Request::post("http://first.test/echo").body(body).unwrap()).await.unwrap();
    let echoed = response.into_body().collect().await.unwrap();
    assert_eq!(echoed.trailers(), Some(&trailers));
    assert_eq!(echoed.to_bytes(), "message");
}

#[tokio::test]
#[expect(clippy::disallowed_methods, reason = "a test's client")]
async fn a_tls_connection_serves_only_the_cluster_that_it_named() {
    let (directory, issued) =
        (test_support::tempdir(), rcgen::generate_simple_self_signed(["first.test".into()]).unwrap());
    let [certificate, key] = ["tls.crt", "tls.key"].map(|name| directory.path().join(name));
    std::fs::write(&certificate, issued.cert.pem()).unwrap();
    std::fs::write(&key, rcgen::KeyPair::generate().unwrap().serialize_pem()).unwrap();
    let load = || DefaultCertificate::load(certificate.clone(), key.clone());
    assert!(load().unwrap_err().to_string().contains("does not match the certificate"));
    std::fs::write(&key, issued.signing_key.serialize_pem()).unwrap();

    let proxy = Proxy::start(Options { default_certificate: load().ok().map(Into::into), ..Options::default() }).await;
    proxy.expose("first", &["node"]).await;
    for (header, expected) in [
        ("Host: first.test", r#""x-forwarded-proto": "https""#),
        ("Cookie: b=2", r#""cookie": "a=1; b=2""#),
        ("Host: second.test", "HTTP/2 421"),
        ("Host: unowned.example", "HTTP/2 421"),
    ] {
        let mut curl = Command::new("curl");
        curl.args(["--include", "--max-time", "120", "--noproxy", "*", "--cacert"]).arg(&certificate);
        curl.args(["--connect-to", &format!("::{}", proxy.address), "https://first.test/"]);
        curl.args(["--header", "Cookie: a=1", "--header", header]);
        let output = runtime::spawn_blocking(move || curl.output()).await.unwrap().unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
    }
}
