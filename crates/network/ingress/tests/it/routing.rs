//! Tests the choice of a Service and an endpoint, retries, and requests to a sleeping cluster.
//!
//! The host `first.test` belongs to the cluster `first`. A Service has one endpoint per listed node, which responds
//! with `CLUSTER/NODE.`. The node `refusing` refuses connections, and `crashing` closes them without a response.

use crate::fixture::{Proxy, backend, read_until};
use api::sleep::SleepStatus;
use ingress::Options;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use serde_json::json;
use std::time::Duration;

#[tokio::test]
async fn the_most_specific_host_and_path_win() {
    let proxy = Proxy::start(Options::default()).await;
    for (name, host, path_type, path) in [
        ("root", "shop.first.test", "Prefix", "/"),
        ("prefix", "shop.first.test", "Prefix", "/api/"),
        ("exact", "shop.first.test", "Exact", "/api"),
        ("wildcard", "*.first.test", "ImplementationSpecific", "/api"),
        ("any-host", "", "Prefix", "/public"),
    ] {
        proxy.create_service("first", name, &[name]).await;
        let paths = json!([{"path": path, "pathType": path_type, "backend": backend(name, 80)}]);
        let ingress = json!({"spec": {"rules": [{"host": host, "http": {"paths": paths}}]}});
        proxy.create::<Ingress>("first", name, ingress).await;
    }
    for (host, path, expected) in [
        ("SHOP.first.test.:8080", "/apiary", "first/root."),
        ("shop.first.test", "/api?page=2", "first/exact."),
        ("shop.first.test", "/api/", "first/prefix."),
        ("shop.first.test", "//%61pi/orders", "first/prefix."),
        ("blog.first.test", "/api/posts", "first/wildcard."),
        ("two.labels.first.test", "/api", "404 Not Found"),
        ("first.test", "/public/a%2Fb?c=..", " /public/a%2Fb?c=.. "),
        ("first.test", "/public/%2e%2e/admin", "400 Bad Request"),
        ("first.test\r\nHost: second.test", "/public", "400 Bad Request"),
        ("second.test", "/public", "404 Not Found"),
    ] {
        proxy.expect(host, path, expected).await;
    }
}

#[tokio::test]
async fn another_class_is_served_only_if_it_names_this_controller() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.create_service("first", "web", &["node"]).await;
    let ingress = json!({"spec": {"ingressClassName": "nginx", "defaultBackend": backend("web", 80)}});
    proxy.create::<Ingress>("first", "web", ingress).await;
    proxy.expect("first.test", "/", "404 Not Found").await;
    proxy.create::<IngressClass>("first", "nginx", ingress::default_class()).await;
    proxy.expect("first.test", "/", "200 OK").await;
}

#[tokio::test]
async fn requests_avoid_failing_endpoints() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["refusing", "crashing", "healthy"]).await;
    proxy.expose("second", &["refusing", "healthy"]).await;
    for _ in 0..20 {
        proxy.expect("first.test", "/", "first/healthy.").await;
        let post = "POST /echo HTTP/1.1\r\nHost: second.test\r\nContent-Length: 5\r\n\r\norder";
        read_until(&mut proxy.send(post).await, "order").await;
    }
}

#[tokio::test]
async fn a_post_that_reached_a_pod_is_never_repeated() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["crashing", "crashing"]).await;
    read_until(&mut proxy.send("POST / HTTP/1.1\r\nHost: first.test\r\n\r\n").await, "502 Bad Gateway").await;
    assert_eq!(proxy.backend_connection_count(), 1);
}

#[tokio::test]
async fn a_request_waits_until_the_cluster_is_awake() {
    let proxy = Proxy::start(Options::default()).await;
    proxy.expose("first", &["node"]).await;
    proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));
    tokio::join!(proxy.expect("first.test", "/", "200 OK"), async {
        proxy.wait_for_open_requests(1).await;
        assert_eq!(proxy.backend_connection_count(), 0);
        proxy.edit_cluster("first", |cluster| cluster.status.sleep = None);
    });
    proxy.wait_for_open_requests(0).await;
}

#[tokio::test]
async fn every_wait_ends_with_the_reason() {
    let timeout = Duration::from_millis(100);
    let proxy = Proxy::start(Options { wake_timeout: timeout, endpoint_timeout: timeout, ..Options::default() }).await;
    proxy.expose("second", &["refusing"]).await;
    proxy.expect("second.test", "/", "did not respond: it accepts no connections").await;
    proxy.expose("first", &[]).await;
    proxy.expect("first.test", "/", "the application is not ready").await;
    proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));
    proxy.expect("first.test", "/", "first.test: This site failed to start").await;
    proxy.edit_cluster("first", |cluster| cluster.spec.running = Some(false));
    proxy.expect("first.test", "/", "the cluster is stopped").await;
}

/// The rules of such an Ingress are searched on a blocking thread.
#[tokio::test]
async fn a_large_ingress_of_an_account_is_served() {
    let (proxy, cluster) = (Proxy::start(Options::default()).await, "shop-00000000000000a1");
    proxy.create_cluster(cluster).await;
    proxy.create_service(cluster, "web", &["node"]).await;
    let path = |number: u32| json!({"path": format!("/{number}"), "pathType": "Prefix", "backend": backend("web", 80)});
    let paths: Vec<_> = (0..1000).map(path).collect();
    proxy.create::<Ingress>(cluster, "web", json!({"spec": {"rules": [{"http": {"paths": paths}}]}})).await;
    proxy.expect(&format!("{cluster}.test"), "/999", "/node.").await;
    proxy.expect(&format!("{cluster}.test"), "/1000", "404 Not Found").await;
}
