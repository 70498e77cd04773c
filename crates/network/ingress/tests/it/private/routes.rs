//! Tests the private host names and Services of the public cluster `first`.

use super::*;
use crate::fixture::backend;
use api::access::{AUTH_ANNOTATION, AUTH_REQUIRED};
use controller_runtime::Patch;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::networking::v1::Ingress;

/// The Ingress `admin` is private, and so is the Service `search`. All other hosts go to `web`.
async fn start(recheck_interval: Duration) -> Scene {
    let scene = Scene::start("https://*.test", recheck_interval).await;
    scene.set_mode(AccessMode::Public);
    let proxy = &scene.proxy;
    proxy.create_service("first", "search", &["node"]).await;
    proxy.client("first").patch::<Service>("", "search", &private_patch()).await.expect("the Service exists");
    let rule = |host: &str, path: &str, service: &str| {
        let paths = json!([{"path": path, "pathType": "Prefix", "backend": backend(service, 80)}]);
        json!({"host": host, "http": {"paths": paths}})
    };
    let admin = json!({
        "metadata": {"annotations": {AUTH_ANNOTATION: "misspelled"}},
        "spec": {"rules": [rule("admin.first.test", "/panel", "web")]},
    });
    proxy.create::<Ingress>("first", "admin", admin).await;
    let rules = [rule("admin.first.test", "/other", "web"), rule("first.test", "/search", "search")];
    proxy.create::<Ingress>("first", "other", json!({"spec": {"rules": rules}})).await;
    eventually("the private Service", || async {
        let response = scene.request("GET /search", "").await;
        if response.contains(UNAUTHORIZED) { Ok(()) } else { Err(response) }
    })
    .await;
    scene
}

fn private_patch() -> Patch {
    Patch::Merge(json!({"metadata": {"annotations": {AUTH_ANNOTATION: AUTH_REQUIRED}}}))
}

#[tokio::test]
async fn every_route_of_a_private_host_or_service_needs_a_credential() {
    let scene = start(LONG_INTERVAL).await;
    scene.proxy.install_crds().await;
    scene.proxy.gateway("main", json!([{"name": "http", "protocol": "HTTP", "port": 80}])).await;
    let rule = |path: &str, backends: &[&str]| {
        let backends: Vec<_> = backends.iter().map(|name| json!({"name": name, "port": 80})).collect();
        json!({"matches": [{"path": {"value": path}}], "backendRefs": backends})
    };
    scene.proxy.route("web", json!({"rules": [rule("/route", &["web"]), rule("/mixed", &["web", "search"])]})).await;
    let secret = scene.secret_header(in_an_hour());
    for (host, path, is_private) in [
        ("first.test", "/", false),
        ("first.test", "/route", false),
        ("first.test", "/search", true),
        ("first.test", "/mixed", true),
        ("admin.first.test", "/panel", true),
        ("ADMIN.first.test:443", "/other", true),
        ("admin.first.test", "/route", true),
        ("admin.first.test", "/", true),
    ] {
        let line = format!("GET {path}");
        let wake_count = scene.proxy.wake_count();
        let response = scene.request_to(host, &line, "").await;
        assert!(response.contains(if is_private { UNAUTHORIZED } else { SERVED }), "{host}{path}: {response}");
        assert_eq!(scene.proxy.wake_count() == wake_count, is_private, "{host}{path}");
        let response = scene.request_to(host, &line, &secret).await;
        assert!(response.contains(SERVED) && !response.contains("socialweb-access"), "{host}{path}: {response}");
        assert_eq!(response.contains("cache-control: private"), is_private, "{host}{path}");
    }
    scene.expect("GET /search", &scene.link_cookie().await, SERVED).await;
    scene.expect("GET /search", &scene.member_cookie("first.test", SESSION), SERVED).await;
    scene.expect("GET /search", PAGE_LOAD, "https://gateway.example/authorize").await;
}

#[tokio::test]
async fn a_stream_ends_when_its_credential_does_or_its_route_becomes_private() {
    let scene = start(SHORT_INTERVAL).await;
    let open = async |host: &str, headers: &str| {
        let request = format!("GET /websocket HTTP/1.1\r\nHost: {host}\r\n{WEBSOCKET}{headers}\r\n");
        let mut socket = scene.proxy.send(&request).await;
        read_until(&mut socket, "101 Switching").await;
        socket
    };
    let public = open("first.test", "").await;
    let private = open("admin.first.test", &scene.secret_header(in_an_hour())).await;
    scene.edit_rules(|rules| rules.credentials.clear());
    wait_for_close(private).await;
    scene.proxy.wait_for_open_requests(1).await;
    scene.proxy.client("first").patch::<Ingress>("", "web", &private_patch()).await.unwrap();
    wait_for_close(public).await;
}

#[tokio::test]
async fn a_link_opens_the_private_routes_of_its_own_host_only() {
    let scene = start(LONG_INTERVAL).await;
    for mode in [AccessMode::Public, AccessMode::Private] {
        scene.set_mode(mode);
        for (link_host, host, path, expected) in [
            (Some("admin.first.test"), "admin.first.test", "/panel", SERVED),
            (Some("admin.first.test"), "first.test", "/search", UNAUTHORIZED),
            (Some("first.test"), "admin.first.test", "/panel", UNAUTHORIZED),
            (Some("first.test"), "api.first.test", "/", SERVED),
            (None, "api.first.test", "/", SERVED),
            (None, "admin.first.test", "/panel", UNAUTHORIZED),
        ] {
            let cookie = cookie_header(&scene.request_to(host, &scene.link_for(link_host), "").await);
            let line = format!("GET {path}");
            let response = scene.request_to(host, &line, &cookie).await;
            assert!(response.contains(expected), "{mode:?}, {link_host:?} at {host}{path}: {response}");
            let page = scene.request_to(host, &line, &format!("{cookie}{PAGE_LOAD}")).await;
            assert_eq!(page.contains("location: https://gateway.example/"), expected == UNAUTHORIZED, "{page}");
        }
        let page = scene.request(&scene.link_for(Some("first.test")), PAGE_LOAD).await;
        assert!(page.contains("set-cookie") && !page.contains("admin.first.test"), "{page}");
    }
}

#[tokio::test]
async fn the_stream_of_a_link_ends_when_another_host_becomes_private_by_itself() {
    let scene = start(SHORT_INTERVAL).await;
    scene.set_mode(AccessMode::Private);
    let cookie = cookie_header(&scene.request(&scene.link_for(Some("admin.first.test")), "").await);
    let request = format!("GET /websocket HTTP/1.1\r\nHost: first.test\r\n{WEBSOCKET}{cookie}\r\n");
    let mut socket = scene.proxy.send(&request).await;
    read_until(&mut socket, "101 Switching").await;
    scene.proxy.client("first").patch::<Ingress>("", "web", &private_patch()).await.unwrap();
    wait_for_close(socket).await;
}
