//! Connections: both protocols, limits, shutdown.

use crate::support::{self, PATIENCE, get, post, send_with, start, start_with};
use apimachinery::auth::GROUP_MASTERS;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::Options;
use apiserver::connect::ConnectHandler;
use apiserver::registry;
use apiserver::request::RequestContext;
use bytes::Bytes;
use controller_runtime::{Body, Transport as _};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::{Value, json};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;

#[tokio::test]
async fn http2_and_names_in_the_certificate() {
    let running = start().await;
    let admin = running.admin("root").await;
    for path in ["/api/v1/namespaces", "/clusters/root/api/v1/namespaces"] {
        let answer = get(&admin, path).await;
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert_eq!(answer.json()["kind"], "NamespaceList");
        assert!(answer.headers.contains_key("audit-id"));
    }
}

#[tokio::test]
async fn http1_with_a_client_certificate() {
    let running = start().await;
    let credential = running.credential("root", "admin", &[GROUP_MASTERS]).await;
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(running.authority().as_bytes()).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(credential.certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(credential.key.as_bytes()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tcp = tokio::net::TcpStream::connect(running.address).await.unwrap();
    let name = ServerName::try_from("kubernetes.default.svc").unwrap();
    let tls = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap();
    assert_eq!(tls.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(tls)).await.unwrap();
    tokio::spawn(connection);
    for _ in 0..2 {
        let request = http::Request::get("/api/v1/nodes").header("host", "kubernetes").body(Full::new(Bytes::new()));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        assert_eq!((response.status().as_u16(), response.version()), (200, http::Version::HTTP_11));
        response.into_body().collect().await.unwrap();
    }
}

#[tokio::test]
async fn an_unknown_authority_is_not_trusted_by_clients() {
    let (running, other) = (start().await, start().await);
    let options = controller_runtime::HttpOptions::new(format!("https://{}", running.address), other.authority());
    let client = controller_runtime::HttpTransport::new(options).unwrap();
    let request = http::Request::get("/healthz").body(Bytes::new()).unwrap();
    assert!(client.send(request).await.is_err());
}

#[tokio::test]
async fn bodies_over_the_limit() {
    let running = start_with(support::builder(Options { max_body_bytes: 1000, ..Options::default() }).await).await;
    let admin = running.admin("root").await;
    let map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": "x".repeat(2000)}});
    let answer = post(&admin, "/api/v1/namespaces/default/configmaps", map).await;
    assert_eq!(answer.status, 413);
    assert_eq!(answer.json()["reason"], "RequestEntityTooLarge");
    assert_eq!(answer.json()["message"], "Request entity too large: limit is 1000");
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/configmaps", map).await.status, 201);
}

#[tokio::test]
async fn too_many_requests() {
    let options = Options { max_long_running: 0, max_requests_in_flight: 1, ..Options::default() };
    let running = start_with(support::builder(options).await).await;
    let admin = running.admin("root").await;
    let refused = get(&admin, "/api/v1/pods?watch=true").await;
    assert_eq!((refused.status, refused.json()["reason"].as_str()), (429, Some("TooManyRequests")));
    assert_eq!(refused.headers["retry-after"], "1");
    assert_eq!(get(&admin, "/api/v1/pods").await.status, 200);
}

#[tokio::test]
async fn large_answers_are_compressed_on_request() {
    let running = start_with(support::builder(Options { gzip_threshold: 2000, ..Options::default() }).await).await;
    let admin = running.admin("root").await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let plain = get(&admin, path).await;
    assert!(plain.bytes.len() > 2000 && !plain.headers.contains_key("content-encoding"));
    let packed = send_with(&admin, "GET", path, &[("accept-encoding", "gzip")], Bytes::new()).await;
    assert_eq!(packed.headers["content-encoding"], "gzip");
    assert!(packed.bytes.len() < plain.bytes.len());
    let mut unpacked = Vec::new();
    flate2::read::GzDecoder::new(&packed.bytes[..]).read_to_end(&mut unpacked).unwrap();
    assert_eq!(unpacked, plain.bytes);
    let small = send_with(&admin, "GET", "/version", &[("accept-encoding", "gzip")], Bytes::new()).await;
    assert!(!small.headers.contains_key("content-encoding"));
}

#[tokio::test]
async fn a_long_list_is_sent_while_it_is_read() {
    // One request at a time: a list holds its seat until all of it is read, and no longer.
    let options = Options { max_requests_in_flight: 1, ..Options::default() };
    let parts = registry::Options { page_entries: 8, ..registry::Options::default() };
    let running = start_with(support::builder_with(options, parts).await).await;
    running.create_cluster("a").await;
    let admin = running.admin("a").await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let whole = get(&admin, &format!("{path}?limit=1000")).await;
    assert!(whole.json()["items"].as_array().unwrap().len() > 16);
    for _ in 0..3 {
        let parts = get(&admin, path).await;
        assert_eq!(parts.json(), whole.json());
        let packed = send_with(&admin, "GET", path, &[("accept-encoding", "gzip")], Bytes::new()).await;
        assert_eq!(packed.headers["content-encoding"], "gzip");
        let mut unpacked = Vec::new();
        flate2::read::GzDecoder::new(&packed.bytes[..]).read_to_end(&mut unpacked).unwrap();
        assert_eq!(unpacked, parts.bytes);
    }
}

#[tokio::test]
async fn shutdown_ends_watches_and_the_listener() {
    let mut running = start_with(
        support::builder(Options { shutdown_grace: Duration::from_millis(200), ..Options::default() }).await,
    )
    .await;
    let admin = running.admin("root").await;
    let request = http::Request::get("/api/v1/pods?watch=true").body(Bytes::new()).unwrap();
    let watch = admin.send(request).await.unwrap();
    assert_eq!(watch.status(), 200);
    running.shutdown.trigger();
    tokio::time::timeout(PATIENCE, &mut running.ended).await.unwrap().unwrap();
    let ended = tokio::time::timeout(PATIENCE, watch.into_body().collect()).await.unwrap();
    assert!(ended.is_ok(), "a watch ends in order: {ended:?}");
    assert!(tokio::net::TcpStream::connect(running.address).await.is_err());
}

#[tokio::test]
async fn who_sends_too_much_reads_why_it_is_refused() {
    let running = start().await;
    let admin = running.admin("root").await;
    let large = Bytes::from(vec![b' '; 12 << 20]);
    let json = [("content-type", "application/json")];
    for _ in 0..3 {
        let refused = send_with(&admin, "POST", "/api/v1/namespaces/default/configmaps", &json, large.clone()).await;
        assert_eq!((refused.status, refused.json()["code"].as_u64()), (413, Some(413)));
        let refused = send_with(&running.anonymous(), "POST", "/api/v1/namespaces", &json, large.clone()).await;
        assert_eq!(refused.status, 403);
    }
}

#[tokio::test]
async fn a_client_may_set_its_own_deadline() {
    let running = start().await;
    let admin = running.admin("root").await;
    assert_eq!(get(&admin, "/api/v1/pods?timeout=soon").await.status, 400);
    assert_eq!(get(&admin, "/api/v1/pods?timeout=10s").await.status, 200);
}

/// Answers nothing, ever.
struct Stalled;

#[async_trait::async_trait]
impl ConnectHandler for Stalled {
    async fn connect(
        &self,
        _: &RequestContext,
        _: Value,
        _: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError> {
        std::future::pending().await
    }
}

#[tokio::test]
async fn a_cluster_that_floods_leaves_room_for_others() {
    let options = Options { max_requests_in_flight: 3, max_requests_waiting: 3, ..Options::default() };
    let accounts = GroupResource { group: String::new(), resource: "serviceaccounts".into() };
    let builder = support::builder(options).await.connect(accounts, "token", Arc::new(Stalled));
    let running = start_with(builder).await;
    running.create_cluster("a").await;
    running.create_cluster("b").await;
    let (flood, quiet) = (running.admin("a").await, running.admin("b").await);
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token?timeout=3s";
    let mut answers: FuturesUnordered<_> = (0..8).map(|_| post(&flood, path, json!({}))).collect();
    // One is being answered and one waits; there is no place for more.
    for _ in 0..6 {
        assert_eq!(answers.next().await.unwrap().status, 429);
    }
    assert_eq!(get(&quiet, "/api/v1/pods").await.status, 200);
    assert_eq!(get(&running.anonymous(), "/clusters/a/version").await.status, 200);
    while let Some(answer) = answers.next().await {
        assert_eq!((answer.status, answer.json()["reason"].as_str()), (504, Some("Timeout")));
        assert_eq!(answer.json()["message"], "Timeout: request did not complete within the allotted timeout");
    }
    assert_eq!(get(&flood, "/api/v1/pods").await.status, 200);
}

#[tokio::test]
async fn connections_that_never_ask_make_room_for_others() {
    let options = Options { max_unknown_connections: 2, ..Options::default() };
    let running = start_with(support::builder(options).await).await;
    running.create_cluster("a").await;
    let known = running.admin("a").await;
    assert_eq!(get(&known, "/api/v1/pods").await.status, 200);
    let mut silent = Vec::new();
    for _ in 0..5 {
        silent.push(tokio::net::TcpStream::connect(running.address).await.unwrap());
        assert_eq!(get(&running.anonymous(), "/version").await.status, 200);
    }
    let mut nothing = [0; 1];
    let closed = tokio::time::timeout(PATIENCE, silent[0].read(&mut nothing)).await.unwrap();
    assert!(matches!(closed, Ok(0) | Err(_)), "the first to come is the first to go");
    assert_eq!(get(&known, "/api/v1/pods").await.status, 200);
}
