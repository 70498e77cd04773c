//! Tests that clusters are isolated from each other: host names, pooled connections and connection limits.
//!
//! The cluster `first` owns the subdomain `first.test`, and its Pod responds with `first/node.`. A *grant* is an
//! annotation with which the operator gives a cluster further host names.

use crate::fixture::{Proxy, backend, read_until, wait_for_close};
use api::ingress::HOSTS_ANNOTATION;
use ingress::Options;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

#[tokio::test]
async fn connections_are_reused_but_not_across_clusters_with_the_same_pod_address() {
    let proxy = Proxy::start(Options::default()).await;
    for cluster in ["first", "second"] {
        proxy.expose(cluster, &["node"]).await;
    }
    for _ in 0..10 {
        proxy.expect("first.test", "/", "first/node.").await;
        proxy.expect("second.test", "/", "second/node.").await;
    }
    assert!(proxy.backend_connection_count() < 10, "{} connections", proxy.backend_connection_count());
}

#[tokio::test]
async fn grants_never_override_subdomains_or_reserved_hosts() {
    let proxy = Proxy::start(Options { reserved_hosts: vec!["console.example".into()], ..Options::default() }).await;
    for (name, hosts) in [("first", "*.example, second.test, both.example"), ("second", "shop.example,both.example")] {
        proxy.expose(name, &["node"]).await;
        let annotations = [(HOSTS_ANNOTATION.to_owned(), hosts.to_owned())];
        proxy.edit_cluster(name, |cluster| cluster.metadata.annotations = Some(annotations.into()));
    }
    for (host, expected) in [
        ("blog.example", "first/node."),
        ("shop.example", "second/node."),
        ("second.test", "second/node."),
        ("both.example", "404 Not Found"),
        ("console.example", "404 Not Found"),
    ] {
        proxy.expect(host, "/", expected).await;
    }
}

#[tokio::test]
async fn the_oldest_silent_connection_makes_room_for_a_new_client() {
    let never = Duration::from_secs(3600);
    let proxy = Proxy::start(Options {
        max_unassigned_connections: 2,
        first_request_timeout: never,
        keep_alive_timeout: never,
        ..Options::default()
    })
    .await;
    proxy.expose("first", &["node"]).await;
    let (oldest, _newer) = (proxy.send("GET").await, proxy.send("").await);
    proxy.expect("first.test", "/", "200 OK").await;
    wait_for_close(oldest).await;
}

#[tokio::test]
async fn a_shared_connection_counts_against_the_tenant_of_its_latest_request() {
    let trusted_proxies = vec![std::net::Ipv4Addr::LOCALHOST.into()];
    let proxy = Proxy::start(Options { max_connections_per_tenant: 2, trusted_proxies, ..Options::default() }).await;
    for cluster in ["first", "second"] {
        proxy.expose(cluster, &["node"]).await;
    }
    let mut pool = Vec::new();
    for _ in 0..2 {
        let mut socket = proxy.expect("first.test", "/", "first/node.").await;
        socket.write_all(b"GET / HTTP/1.1\r\nHost: second.test\r\n\r\n").await.unwrap();
        read_until(&mut socket, "second/node.").await;
        pool.push(socket);
    }
    proxy.expect("first.test", "/", "first/node.").await;
    proxy.expect("second.test", "/", "for this site").await;
}

#[tokio::test]
async fn unused_connections_time_out() {
    let proxy = Proxy::start(Options { keep_alive_timeout: Duration::from_secs(1), ..Options::default() }).await;
    proxy.expose("first", &["node"]).await;
    wait_for_close(proxy.expect("first.test", "/", "200 OK").await).await;
}

#[tokio::test]
async fn a_stalled_request_times_out_and_lets_the_cluster_sleep() {
    let proxy = Proxy::start(Options { idle_timeout: Duration::from_secs(1), ..Options::default() }).await;
    proxy.expose("first", &["node"]).await;
    wait_for_close(proxy.send("PUT /echo HTTP/1.1\r\nHost: first.test\r\nContent-Length: 9\r\n\r\npart").await).await;
    proxy.wait_for_open_requests(0).await;
}

/// A request that no rule matches would get 404 after routing.
#[tokio::test]
async fn a_request_is_counted_before_it_is_routed() {
    let trusted_proxies = vec![std::net::Ipv4Addr::LOCALHOST.into()];
    let proxy = Proxy::start(Options { max_connections_per_tenant: 1, trusted_proxies, ..Options::default() }).await;
    proxy.create_service("first", "web", &["silent"]).await;
    let paths = json!([{"path": "/slow", "pathType": "Prefix", "backend": backend("web", 80)}]);
    proxy.create::<Ingress>("first", "web", json!({"spec": {"rules": [{"http": {"paths": paths}}]}})).await;
    let _open = proxy.send("GET /slow HTTP/1.1\r\nHost: first.test\r\n\r\n").await;
    proxy.wait_for_open_requests(1).await;
    proxy.expect("first.test", "/other", "for this site").await;
}
