//! Tests the choice of a rule and a backend.

use super::{rule, service, start};
use crate::fixture::{backend, read_until, wait_for_close};
use api::ingress::COPY_ANNOTATION;
use api::sleep::SleepStatus;
use k8s_openapi::api::networking::v1::Ingress;
use serde_json::json;

#[tokio::test]
async fn path_method_headers_and_query_decide_in_this_order() {
    let proxy = start(&["root", "query", "header", "headers", "method", "prefix", "exact", "newer"]).await;
    let (tier, region) = (json!({"name": "Tier", "value": "gold"}), json!({"name": "region", "value": "eu"}));
    let rules = [
        ("root", json!({})),
        ("query", json!({"queryParams": [{"name": "q", "value": "a b"}]})),
        ("header", json!({"headers": [tier, {"name": "tier", "value": "ignored"}]})),
        ("headers", json!({"headers": [tier, region]})),
        ("method", json!({"method": "DELETE"})),
        ("prefix", json!({"path": {"type": "PathPrefix", "value": "/api/"}})),
        ("exact", json!({"path": {"type": "Exact", "value": "/api"}})),
        ("newer", json!({"headers": [{"name": "X-Forwarded-Proto", "value": "https"}]})),
    ];
    let rules = rules.map(|(name, entry)| json!({"matches": [entry], "backendRefs": [service(name)]}));
    proxy.route("a", json!({"rules": rules})).await;
    proxy.route("b", json!({"rules": [rule("/api", "newer"), rule("/api/v2", "newer")]})).await;
    let both = "Tier: gold\r\nRegion: eu\r\n";
    for (line, headers, expected) in [
        ("GET /apiary", "", "first/root."),
        ("GET /?q=a+b&q=c", "", "first/query."),
        ("GET /?q=c&q=a%20b", "", "first/root."),
        ("GET /?q=a+b", "TIER: gold\r\n", "first/header."),
        ("GET /", "Tier: Gold\r\n", "first/root."),
        ("GET /", both, "first/headers."),
        ("DELETE /", both, "first/method."),
        ("DELETE //%61pi/v1", both, "first/prefix."),
        ("GET /api?q=a+b", "", "first/exact."),
        ("GET /api/v2/", "", "first/newer."),
        ("GET /", "X-Forwarded-Proto: https\r\n", "first/root."),
    ] {
        proxy.exchange(line, headers, expected).await;
    }
    proxy.expect("second.test", "/", "404 Not Found").await;
}

#[tokio::test]
async fn the_more_specific_host_wins_also_against_an_ingress() {
    let proxy = start(&["any", "wide", "narrow", "exact", "ingress", "web"]).await;
    proxy.route("any", json!({"rules": [rule("/long/path", "any")]})).await;
    for (name, host) in [("wide", "*.first.test"), ("narrow", "*.eu.first.test"), ("exact", "a.eu.first.test")] {
        proxy.route(name, json!({"hostnames": [host], "rules": [rule("/long", name)]})).await;
    }
    let http = json!({"paths": [{"path": "/", "pathType": "Prefix", "backend": backend("ingress", 80)}]});
    let rules = json!([{"host": "shop.first.test", "http": http}, {"host": "*.eu.first.test", "http": http}]);
    let ingress = json!({"spec": {"rules": rules, "defaultBackend": backend("web", 80)}});
    proxy.create::<Ingress>("first", "ingress", ingress).await;
    for (host, path, expected) in [
        ("first.test", "/long/path", "first/any."),
        ("a.b.first.test", "/long/path", "first/wide."),
        ("a.b.eu.first.test", "/long/path", "first/narrow."),
        ("a.eu.first.test", "/long/path", "first/exact."),
        ("a.eu.first.test", "/other", "first/ingress."),
        ("b.eu.first.test", "/long/path", "first/ingress."),
        ("shop.first.test", "/long/path", "first/ingress."),
        ("first.test", "/other", "first/web."),
    ] {
        proxy.expect(host, path, expected).await;
    }
}

#[tokio::test]
async fn each_backend_gets_its_share_and_an_invalid_one_fails_only_that() {
    let proxy = start(&["stable", "drained"]).await;
    let backends = json!([service("stable"), service("missing"), {"name": "drained", "port": 80, "weight": 0}]);
    let rules = json!([{"backendRefs": backends}, {"matches": [{"path": {"value": "/closed"}}]}]);
    let conditions = proxy.route("web", json!({"rules": rules})).await;
    assert_eq!(conditions, "Accepted=True/Accepted ResolvedRefs=False/BackendNotFound");
    let mut failure_count = 0;
    for _ in 0..64 {
        let response = proxy.exchange("GET /", "", "\r\n\r\n").await;
        assert!(!response.contains("first/drained"), "{response}");
        failure_count += usize::from(response.contains("500 Internal Server Error"));
    }
    assert!((1..64).contains(&failure_count), "{failure_count} requests failed");
    proxy.expect("first.test", "/closed", "it has no backend").await;
    proxy.create_service("first", "missing", &["node"]).await;
    proxy.wait_for_route("web", "ResolvedRefs=True").await;
}

#[tokio::test]
async fn a_request_waits_for_the_wake_beyond_the_rules_timeout() {
    let proxy = start(&["web"]).await;
    proxy.create_service("first", "silent", &["silent"]).await;
    let mut rules = json!([rule("/", "web"), rule("/silent", "silent")]);
    rules[0]["timeouts"] = json!({"request": "1s"});
    rules[1]["timeouts"] = json!({"request": "0s", "backendRequest": "50ms"});
    proxy.route("web", json!({"rules": rules})).await;
    proxy.expect("first.test", "/silent", "504 Gateway Timeout").await;
    proxy.wait_for_open_requests(0).await;
    proxy.edit_cluster("first", |cluster| cluster.status.sleep = Some(SleepStatus::default()));
    tokio::join!(proxy.expect("first.test", "/", "first/web."), async {
        proxy.wait_for_open_requests(1).await;
        tokio::time::sleep(std::time::Duration::from_millis(1100)).await;
        proxy.edit_cluster("first", |cluster| cluster.status.sleep = None);
    });
}

#[tokio::test]
async fn the_timeouts_cover_the_wait_for_a_pod_and_the_response_body() {
    let proxy = start(&["web"]).await;
    proxy.create_service("first", "empty", &[]).await;
    proxy.create_service("first", "refusing", &["refusing"]).await;
    let mut rules = json!([rule("/empty", "empty"), rule("/refusing", "refusing"), rule("/echo", "web")]);
    rules[0]["timeouts"] = json!({"request": "50ms"});
    rules[1]["timeouts"] = json!({"request": "50ms"});
    rules[2]["timeouts"] = json!({"backendRequest": "2s"});
    proxy.route("web", json!({"rules": rules})).await;
    for path in ["/empty", "/refusing"] {
        proxy.expect("first.test", path, "504 Gateway Timeout").await;
    }
    // The request's body never ends, so neither does its echo.
    let mut socket = proxy.send("POST /echo HTTP/1.1\r\nHost: first.test\r\nContent-Length: 9\r\n\r\nstart").await;
    read_until(&mut socket, "start").await;
    wait_for_close(socket).await;
}

#[tokio::test]
async fn a_copy_serves_the_hosts_of_its_source_below_its_own_subdomain() {
    let proxy = start(&["blog", "custom", "own"]).await;
    let source_hosts = ["blog.dev-0123abcd.test", "mail.dev-0123abcd.test"];
    proxy.route("blog", json!({"hostnames": source_hosts, "rules": [rule("/", "blog")]})).await;
    proxy.route("own", json!({"hostnames": ["mail.first.test"], "rules": [rule("/", "own")]})).await;
    proxy.gateway("shop", json!([super::listener("http", "HTTP", 80, "*.example.com")])).await;
    proxy.route("custom", json!({"parentRefs": [{"name": "shop"}], "rules": [rule("/", "custom")]})).await;
    proxy.expect("blog.first.test", "/", "404 Not Found").await;
    let annotations = [(COPY_ANNOTATION.to_owned(), "true".to_owned())];
    proxy.edit_cluster("first", |cluster| cluster.metadata.annotations = Some(annotations.into()));
    for (host, expected) in [
        ("blog.first.test", "first/blog."),
        ("mail.first.test", "first/own."),
        ("shop.example.com.first.test", "first/custom."),
        ("shop.example.com", "404 Not Found"),
    ] {
        proxy.expect(host, "/", expected).await;
    }
}
