//! Connection handling: HTTP/1.1 and HTTP/2, limits, compression and shutdown.

use crate::support::{self, get, post, send_with, start, start_with};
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
use serde_json::{Value, json};
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::io::AsyncReadExt as _;
use transport::{http1, roots, tls};

#[tokio::test]
async fn serves_http2_with_and_without_a_cluster_prefix() {
    let env = start().await;
    let admin = env.admin("root").await;
    for path in ["/api/v1/namespaces", "/clusters/root/api/v1/namespaces"] {
        let response = get(&admin, path).await;
        assert_eq!(response.status, 200, "{}", response.text());
        assert_eq!(response.json()["kind"], "NamespaceList");
        assert!(response.headers.contains_key("audit-id"));
    }
}

#[tokio::test]
async fn serves_http1_with_a_client_certificate() {
    let env = start().await;
    let credential = env.credential("root", "admin", &[GROUP_MASTERS]).await;
    let roots = roots::from_pem(env.ca_pem().as_bytes()).unwrap();
    let mut config =
        tls::client_with_certificate(roots, credential.certificate.as_bytes(), credential.key.as_bytes()).unwrap();
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let tcp = tokio::net::TcpStream::connect(env.address).await.unwrap();
    let tls = tls::connect(config, "kubernetes.default.svc", tcp).await.unwrap();
    assert_eq!(tls.get_ref().1.alpn_protocol(), Some(&b"http/1.1"[..]));
    let mut sender = http1::handshake(tls).await.unwrap();
    for _ in 0..2 {
        let request = http::Request::get("/api/v1/nodes").header("host", "kubernetes").body(Full::new(Bytes::new()));
        let response = sender.send_request(request.unwrap()).await.unwrap();
        assert_eq!((response.status().as_u16(), response.version()), (200, http::Version::HTTP_11));
        response.into_body().collect().await.unwrap();
    }
}

#[tokio::test]
async fn client_rejects_an_unknown_ca() {
    let (env, other) = (start().await, start().await);
    let options = controller_runtime::HttpOptions::new(format!("https://{}", env.address), other.ca_pem());
    let client = controller_runtime::HttpTransport::new(options).unwrap();
    let request = http::Request::get("/healthz").body(Bytes::new()).unwrap();
    let error = format!("{:?}", client.send(request).await.map(drop).unwrap_err());
    assert!(error.to_lowercase().contains("certificate"), "{error}");
}

#[tokio::test]
async fn oversized_bodies_get_413() {
    let env = start_with(support::builder(Options { max_body_bytes: 1000, ..Options::default() }).await).await;
    let admin = env.admin("root").await;
    let config_map =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": {"k": "x".repeat(2000)}});
    let response = post(&admin, "/api/v1/namespaces/default/configmaps", config_map).await;
    assert_eq!(response.status, 413);
    assert_eq!(response.json()["reason"], "RequestEntityTooLarge");
    assert_eq!(response.json()["message"], "Request entity too large: limit is 1000");
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}});
    assert_eq!(post(&admin, "/api/v1/namespaces/default/configmaps", config_map).await.status, 201);
}

#[tokio::test]
async fn watches_over_the_limit_get_429() {
    let options = Options { max_long_running: 0, max_requests_in_flight: 1, ..Options::default() };
    let env = start_with(support::builder(options).await).await;
    let admin = env.admin("root").await;
    let rejected = get(&admin, "/api/v1/pods?watch=true").await;
    assert_eq!((rejected.status, rejected.json()["reason"].as_str()), (429, Some("TooManyRequests")));
    assert_eq!(rejected.headers["retry-after"], "1");
    assert_eq!(get(&admin, "/api/v1/pods").await.status, 200);
}

#[tokio::test]
async fn large_responses_are_compressed_on_request() {
    let env = start_with(support::builder(Options { gzip_threshold: 2000, ..Options::default() }).await).await;
    let admin = env.admin("root").await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let uncompressed = get(&admin, path).await;
    assert!(uncompressed.bytes.len() > 2000 && !uncompressed.headers.contains_key("content-encoding"));
    let compressed = send_with(&admin, "GET", path, &[("accept-encoding", "gzip")], Bytes::new()).await;
    assert_eq!(compressed.headers["content-encoding"], "gzip");
    assert!(compressed.bytes.len() < uncompressed.bytes.len());
    let mut decompressed = Vec::new();
    flate2::read::GzDecoder::new(&compressed.bytes[..]).read_to_end(&mut decompressed).unwrap();
    assert_eq!(decompressed, uncompressed.bytes);
    let small = send_with(&admin, "GET", "/version", &[("accept-encoding", "gzip")], Bytes::new()).await;
    assert!(!small.headers.contains_key("content-encoding"));
}

#[tokio::test]
async fn long_list_is_streamed() {
    // Only one request can run at a time, so each list must free that slot when its response is complete.
    let options = Options { max_requests_in_flight: 1, ..Options::default() };
    let paged = registry::Options { page_entries: 8, ..registry::Options::default() };
    let env = start_with(support::builder_with(options, paged).await).await;
    env.create_cluster("a").await;
    let admin = env.admin("a").await;
    let path = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let single_page = get(&admin, &format!("{path}?limit=1000")).await;
    assert!(single_page.json()["items"].as_array().unwrap().len() > 16);
    for _ in 0..3 {
        let paged = get(&admin, path).await;
        assert_eq!(paged.json(), single_page.json());
        let compressed = send_with(&admin, "GET", path, &[("accept-encoding", "gzip")], Bytes::new()).await;
        assert_eq!(compressed.headers["content-encoding"], "gzip");
        let mut decompressed = Vec::new();
        flate2::read::GzDecoder::new(&compressed.bytes[..]).read_to_end(&mut decompressed).unwrap();
        assert_eq!(decompressed, paged.bytes);
    }
}

#[tokio::test]
async fn shutdown_ends_watches_and_the_listener() {
    let mut env = start_with(
        support::builder(Options { shutdown_grace: Duration::from_millis(200), ..Options::default() }).await,
    )
    .await;
    let admin = env.admin("root").await;
    let request = http::Request::get("/api/v1/pods?watch=true").body(Bytes::new()).unwrap();
    let watch = admin.send(request).await.unwrap();
    assert_eq!(watch.status(), 200);
    env.shutdown.trigger();
    tokio::time::timeout(WAIT_TIMEOUT, &mut env.task).await.unwrap().unwrap();
    let ended = tokio::time::timeout(WAIT_TIMEOUT, watch.into_body().collect()).await.unwrap();
    assert!(ended.is_ok(), "a watch ends cleanly: {ended:?}");
    let error = tokio::net::TcpStream::connect(env.address).await.unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn client_receives_the_error_for_an_oversized_body() {
    let env = start().await;
    let admin = env.admin("root").await;
    let large = Bytes::from(vec![b' '; 12 << 20]);
    let json = [("content-type", "application/json")];
    for _ in 0..3 {
        let rejected = send_with(&admin, "POST", "/api/v1/namespaces/default/configmaps", &json, large.clone()).await;
        assert_eq!((rejected.status, rejected.json()["code"].as_u64()), (413, Some(413)));
        let rejected = send_with(&env.anonymous(), "POST", "/api/v1/namespaces", &json, large.clone()).await;
        assert_eq!(rejected.status, 403);
    }
}

#[tokio::test]
async fn a_client_may_set_its_own_deadline() {
    let env = start().await;
    let admin = env.admin("root").await;
    assert_eq!(get(&admin, "/api/v1/pods?timeout=soon").await.status, 400);
    assert_eq!(get(&admin, "/api/v1/pods?timeout=10s").await.status, 200);
}

/// A handler that never responds.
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
async fn flooding_cluster_does_not_starve_others() {
    let options = Options { max_requests_in_flight: 3, max_requests_waiting: 3, ..Options::default() };
    let service_accounts = GroupResource { group: String::new(), resource: "serviceaccounts".into() };
    let builder = support::builder(options).await.connect(service_accounts, "token", Arc::new(Stalled));
    let env = start_with(builder).await;
    env.create_cluster("a").await;
    env.create_cluster("b").await;
    let (flooding_client, quiet_client) = (env.admin("a").await, env.admin("b").await);
    let path = "/api/v1/namespaces/default/serviceaccounts/default/token?timeout=3s";
    let mut responses: FuturesUnordered<_> = (0..8).map(|_| post(&flooding_client, path, json!({}))).collect();
    // One request executes and one is queued. The other six are rejected.
    for _ in 0..6 {
        assert_eq!(responses.next().await.unwrap().status, 429);
    }
    assert_eq!(get(&quiet_client, "/api/v1/pods").await.status, 200);
    assert_eq!(get(&env.anonymous(), "/clusters/a/version").await.status, 200);
    while let Some(response) = responses.next().await {
        assert_eq!((response.status, response.json()["reason"].as_str()), (504, Some("Timeout")));
        assert_eq!(response.json()["message"], "Timeout: request did not complete within the allotted timeout");
    }
    assert_eq!(get(&flooding_client, "/api/v1/pods").await.status, 200);
}

#[tokio::test]
async fn unauthenticated_connections_are_evicted() {
    let options = Options { max_unknown_connections: 2, handshake_timeout: 2 * WAIT_TIMEOUT, ..Options::default() };
    let env = start_with(support::builder(options).await).await;
    env.create_cluster("a").await;
    let authenticated = env.admin("a").await;
    assert_eq!(get(&authenticated, "/api/v1/pods").await.status, 200);
    let mut idle = Vec::new();
    for _ in 0..5 {
        idle.push(tokio::net::TcpStream::connect(env.address).await.unwrap());
        assert_eq!(get(&env.anonymous(), "/version").await.status, 200);
    }
    let mut buffer = [0; 1];
    let closed = tokio::time::timeout(WAIT_TIMEOUT, idle[0].read(&mut buffer)).await.unwrap();
    assert!(matches!(closed, Ok(0) | Err(_)), "the oldest connection is closed first");
    assert_eq!(get(&authenticated, "/api/v1/pods").await.status, 200);
}
