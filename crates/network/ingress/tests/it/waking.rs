//! Tests requests to an application without a readiness probe, which refuses connections for a while after a wake.

use crate::fixture::{Proxy, backend, read_until};
use api::sleep::{CONDITION, SleepPhase, SleepStatus};
use api::suspension::LAST_WAKE_CONDITION;
use controller_runtime::DeleteOptions;
use ingress::Options;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::jiff::Timestamp;
use serde_json::json;
use std::time::{Duration, Instant};
use test_support::{WAIT_TIMEOUT, eventually};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

const GET: &str = "GET / HTTP/1.1\r\nHost: first.test\r\n\r\n";
const POST: &str = "POST /echo HTTP/1.1\r\nHost: first.test\r\nContent-Length: 5\r\n\r\norder";
const UPGRADE: &str = "GET /websocket HTTP/1.1\r\nHost: first.test\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";

/// Starts a proxy that gives a request to an awake cluster three attempts.
async fn start(node: &str, port: u16) -> Proxy {
    let wake_timeout = Duration::from_secs(3600);
    let proxy = Proxy::start(Options { endpoint_timeout: Duration::ZERO, wake_timeout, ..Options::default() }).await;
    proxy.create_service("first", "web", &[node]).await;
    proxy.create::<Ingress>("first", "web", json!({"spec": {"defaultBackend": backend("web", port)}})).await;
    proxy
}

fn end_wake(proxy: &Proxy, time: Timestamp) {
    proxy.edit_cluster("first", |cluster| {
        cluster.status.sleep = None;
        cluster.status.conditions = vec![conditions::new(LAST_WAKE_CONDITION, "True", "Started", "", time)];
    });
}

async fn wake_with(proxy: &Proxy, request: &str) -> TcpStream {
    proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));
    let socket = proxy.send(request).await;
    proxy.wait_for_open_requests(1).await;
    end_wake(proxy, Timestamp::now());
    socket
}

async fn wait_for_attempts(proxy: &Proxy, count: usize) {
    eventually("the connection attempts", || async {
        let attempts = proxy.backend_connection_count();
        if attempts >= count { Ok(()) } else { Err(attempts) }
    })
    .await;
}

#[tokio::test]
async fn the_request_that_wakes_a_cluster_waits_until_the_application_listens() {
    for (request, port, expected) in [(POST, 80, "order"), (POST, 81, "order"), (UPGRADE, 80, "101 Switching")] {
        let proxy = start("starting", port).await;
        let mut socket = wake_with(&proxy, request).await;
        wait_for_attempts(&proxy, 5).await;
        proxy.start_listening();
        read_until(&mut socket, expected).await;
    }
}

#[tokio::test]
async fn requests_just_after_a_wake_wait_while_one_of_them_retries() {
    let proxy = start("starting", 80).await;
    end_wake(&proxy, Timestamp::now());
    let started_at = Instant::now();
    let mut sockets = Vec::new();
    for _ in 0..20 {
        sockets.push(proxy.send(GET).await);
    }
    wait_for_attempts(&proxy, sockets.len() + 5).await;
    assert!(started_at.elapsed() >= Duration::from_secs(1), "several requests have retried");
    proxy.start_listening();
    for socket in &mut sockets {
        read_until(socket, "200 OK").await;
    }
}

#[tokio::test]
async fn a_request_long_after_a_wake_does_not_wait() {
    let proxy = start("refusing", 80).await;
    end_wake(&proxy, Timestamp::UNIX_EPOCH);
    proxy.expect("first.test", "/", "502 Bad Gateway").await;
    assert_eq!(proxy.backend_connection_count(), 3);
}

#[tokio::test]
async fn the_wait_for_the_application_ends_at_the_wake_timeout() {
    let wake_timeout = Duration::from_secs(1);
    let proxy = Proxy::start(Options { endpoint_timeout: Duration::ZERO, wake_timeout, ..Options::default() }).await;
    proxy.expose("first", &["refusing"]).await;
    end_wake(&proxy, Timestamp::now());
    let refused = || proxy.expect("first.test", "/", "did not respond: it accepts no connections");
    tokio::join!(refused(), refused());
}

#[tokio::test]
async fn the_request_that_wakes_a_cluster_reaches_the_application_once() {
    let proxy = start("crashing", 80).await;
    read_until(&mut wake_with(&proxy, GET).await, "502 Bad Gateway").await;
    assert_eq!(proxy.backend_connection_count(), 1);
}

#[tokio::test]
async fn a_failed_wake_names_the_site_and_nothing_in_the_cluster() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &[]).await;
    proxy.edit_cluster("first", |cluster| {
        let message = "waiting for Deployment default/web: a container is in the state CrashLoopBackOff";
        cluster.status.sleep = Some(SleepStatus { phase: SleepPhase::WakeFailed, ..SleepStatus::default() });
        cluster.status.conditions = vec![conditions::new(CONDITION, "False", "WakeFailed", message, Timestamp::now())];
    });
    for (accept, expected) in [
        ("text/html", "<p class=\"site\">first.test</p>\n<h1>This site failed to start</h1>"),
        ("*/*", "\r\n\r\nfirst.test: This site failed to start. Try again later."),
    ] {
        let mut socket =
            proxy.send(&format!("GET / HTTP/1.1\r\nHost: first.test:80\r\nAccept: {accept}\r\n\r\n")).await;
        let mut response = String::new();
        tokio::time::timeout(WAIT_TIMEOUT, socket.read_to_string(&mut response)).await.unwrap().unwrap();
        assert!(response.starts_with("HTTP/1.1 503") && response.contains(expected), "{response}");
        assert!(!response.contains("Deployment") && !response.contains("CrashLoop"), "{response}");
    }
}

#[tokio::test]
async fn the_wait_for_the_application_ends_when_its_pod_keeps_crashing() {
    let proxy = start("starting", 80).await;
    let mut socket = wake_with(&proxy, GET).await;
    wait_for_attempts(&proxy, 1).await;
    let container = json!({
        "name": "web", "image": "web", "imageID": "", "ready": false, "restartCount": 2,
        "state": {"waiting": {"reason": "CrashLoopBackOff"}},
    });
    proxy.create::<Pod>("first", "web-0", json!({"status": {"containerStatuses": [container]}})).await;
    proxy.client("first").delete::<EndpointSlice>("", "web", &DeleteOptions::default()).await.unwrap();
    read_until(&mut socket, "This site failed to start").await;
}
