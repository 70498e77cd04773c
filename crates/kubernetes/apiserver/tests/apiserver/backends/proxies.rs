//! The `proxy` subresources.

use super::fixture::{self, connect, header_values, start_echo_backend, upgrade_request};
use crate::support::{create_policy, get, send, send_with};
use apimachinery::auth::GROUP_MASTERS;
use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use std::io::ErrorKind;
use test_support::WAIT_TIMEOUT;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use transport::tcp::Acceptor;

const NAMESPACE_PATH: &str = "/api/v1/namespaces/default";

#[tokio::test]
async fn requests_are_forwarded_to_pods_services_and_nodes() {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let admin = env.admin("root").await;
    let port = start_echo_backend().await;
    fixture::create_objects(&admin, port).await;

    for target in ["services/web:http", "services/http:web:80", "pods/web", &format!("pods/web:{port}")] {
        let path = format!("{NAMESPACE_PATH}/{target}/proxy/a//b%2Fc/?watch=1&x=%20");
        let cookies = ("cookie", "__Host-socialweb-session-443=secret; own=1");
        let headers = [("authorization", "Bearer secret"), ("x-remote-user", "me"), ("x-own", "1"), cookies];
        // The client certificate takes precedence, so the invalid bearer token is ignored.
        let response = send_with(&admin, "PUT", &path, &headers, Bytes::from_static(b"apiVersion: v1")).await;
        assert_eq!(response.status, 200, "{target}: {}", response.text());
        assert!(response.headers.contains_key("x-backend"));
        assert!(!response.headers.contains_key("access-control-allow-origin"));
        let echoed = response.json();
        assert_eq!((&echoed["method"], &echoed["uri"]), (&"PUT".into(), &"/a//b%2Fc/?watch=1&x=%20".into()));
        assert_eq!(echoed["body"], "apiVersion: v1", "the body is forwarded unparsed");
        assert_eq!(header_values(&echoed, "x-own"), ["1"]);
        assert_eq!(header_values(&echoed, "cookie"), ["own=1"]);
        assert_eq!(header_values(&echoed, "x-forwarded-uri"), [format!("{NAMESPACE_PATH}/{target}/proxy/a//b%2Fc/")]);
        assert!(
            header_values(&echoed, "authorization").is_empty() && header_values(&echoed, "x-remote-user").is_empty()
        );
    }

    let root = get(&admin, &format!("{NAMESPACE_PATH}/services/web:http/proxy?a=b")).await;
    let location = format!("{NAMESPACE_PATH}/services/web:http/proxy/?a=b");
    assert_eq!((root.status, root.headers["location"].to_str().unwrap()), (301, &*location));
    let moved = get(&admin, &format!("/clusters/root{NAMESPACE_PATH}/services/web:http/proxy/moved")).await;
    let location = format!("/clusters/root{NAMESPACE_PATH}/services/web:http/proxy/here?a=b");
    assert_eq!((moved.status, moved.headers["location"].to_str().unwrap()), (302, &*location));

    let large_body = "x".repeat(4 << 20);
    let response = send_with(
        &admin,
        "POST",
        &format!("{NAMESPACE_PATH}/services/web:http/proxy/"),
        &[],
        large_body.clone().into(),
    )
    .await;
    assert_eq!((response.status, response.json()["body"].as_str().map(str::len)), (200, Some(large_body.len())));

    let health = get(&admin, "/api/v1/nodes/n/proxy/healthz?verbose").await;
    assert_eq!((health.status, &*health.text()), (200, "/kubelet/healthz?verbose"));
    assert_eq!(get(&admin, "/api/v1/nodes/https:n:10250/proxy/metrics").await.text(), "/kubelet/metrics");
    let response = get(&admin, &format!("/api/v1/nodes/n:{port}/proxy/x")).await;
    assert_eq!((response.status, &response.json()["uri"]), (200, &"/x".into()));
}

#[tokio::test]
async fn unreachable_backends_return_errors() {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let admin = env.admin("root").await;
    let (listener, port) = fixture::listen().await;
    drop(listener);
    fixture::create_objects(&admin, port).await;
    for (target, status, message) in [
        ("services/none", 404, "services \"none\" not found"),
        ("services/web", 503, "no endpoints available for service \"web\""),
        ("services/web:81", 503, "no service port 81 found for service \"web\""),
        ("services/a:b:c:d", 400, "invalid service request \"a:b:c:d\""),
        ("services/ftp:web:80", 400, "invalid service request \"ftp:web:80\""),
        ("pods/none", 404, "pods \"none\" not found"),
        ("pods/web:http", 503, "error trying to reach service: dial tcp: lookup tcp/http: unknown port"),
    ] {
        let response = get(&admin, &format!("{NAMESPACE_PATH}/{target}/proxy/")).await;
        assert_eq!((response.status, response.json()["message"].as_str()), (status, Some(message)), "{target}");
    }
    for target in ["none", "none:80"] {
        let response = get(&admin, &format!("/api/v1/nodes/{target}/proxy/")).await;
        assert_eq!(
            (response.status, response.json()["message"].as_str()),
            (404, Some("nodes \"none\" not found")),
            "{target}"
        );
    }
    assert_eq!(send(&admin, "POST", "/api/v1/nodes", json!({"metadata": {"name": "silent"}})).await.status, 201);
    let response = get(&admin, "/api/v1/nodes/silent/proxy/healthz").await;
    let error_text = "error dialing backend: node \"silent\" has no connection to its cluster";
    assert_eq!((response.status, response.json()["message"].as_str()), (503, Some(error_text)));
    let response = get(&admin, &format!("{NAMESPACE_PATH}/services/web:http/proxy/")).await;
    let error_text =
        format!("error trying to reach service: dial tcp {}:{port}: connect: connection refused", fixture::POD_IP);
    assert_eq!((response.status, response.json()["message"].as_str()), (503, Some(&*error_text)));

    let unprivileged = env.user("root", "eve", &[]).await;
    let response = get(&unprivileged, &format!("{NAMESPACE_PATH}/services/web:http/proxy/x")).await;
    assert_eq!(response.status, 403);
    let message = response.json()["message"].as_str().unwrap().to_owned();
    assert!(message.contains("cannot get resource \"services/proxy\""), "{message}");
    let response =
        send(&unprivileged, "OPTIONS", &format!("{NAMESPACE_PATH}/services/web:http/proxy/x"), Value::Null).await;
    assert_eq!(response.status, 403);
}

#[tokio::test]
async fn upgrades_pass_through_the_proxy() {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let port = start_echo_backend().await;
    fixture::create_objects(&env.admin("root").await, port).await;
    let credential = env.credential("root", "admin", &[GROUP_MASTERS]).await;
    let mut sender = connect(&env, &credential).await;
    let path = format!("{NAMESPACE_PATH}/services/web:http/proxy/socket");
    let response = sender.send_request(upgrade_request(&path, "websocket")).await.unwrap();
    assert_eq!((response.status().as_u16(), &response.headers()["upgrade"]), (101, &"websocket".parse().unwrap()));
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    let exchange = async {
        for text in ["hello", "again"] {
            socket.write_all(text.as_bytes()).await.unwrap();
            let mut received = vec![0; text.len()];
            socket.read_exact(&mut received).await.unwrap();
            assert_eq!(received, text.as_bytes());
        }
        socket.shutdown().await.unwrap();
        assert_eq!(socket.read(&mut [0; 1]).await.unwrap(), 0, "EOF propagates in both directions");
    };
    tokio::time::timeout(WAIT_TIMEOUT, exchange).await.unwrap();
}

#[tokio::test]
async fn a_reset_passes_through_the_proxy() {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let (listener, port) = fixture::listen().await;
    fixture::create_objects(&env.admin("root").await, port).await;
    let credential = env.credential("root", "admin", &[GROUP_MASTERS]).await;
    let exchange = async |pod_response: &str| {
        let mut sender = connect(&env, &credential).await;
        let request = upgrade_request(&format!("{NAMESPACE_PATH}/pods/web/proxy/data"), "bytes");
        let respond = async {
            let (mut pod, _) = Acceptor::new(&listener, "the Pod").accept().await;
            let mut head = Vec::new();
            while !head.ends_with(b"\r\n\r\n") {
                head.push(pod.read_u8().await.unwrap());
            }
            pod.write_all(pod_response.as_bytes()).await.unwrap();
            pod.set_zero_linger().unwrap();
            pod
        };
        let (response, pod) = tokio::join!(sender.send_request(request), respond);
        (response.unwrap(), pod)
    };
    let switching = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: bytes\r\n\r\n";
    let cases = async {
        let (response, pod) = exchange("HTTP/1.0 200 OK\r\n\r\nthe first half").await;
        drop(pod);
        assert!(response.into_body().collect().await.is_err(), "the download looks complete");

        let (response, pod) = exchange(switching).await;
        let mut client = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        drop(pod);
        assert_eq!(client.read_u8().await.unwrap_err().kind(), ErrorKind::ConnectionReset);

        // This client closes without `close_notify`, which is a normal end.
        let (response, mut pod) = exchange(switching).await;
        drop(hyper::upgrade::on(response).await.unwrap());
        assert_eq!(pod.read(&mut [0]).await.unwrap(), 0);
    };
    tokio::time::timeout(WAIT_TIMEOUT, cases).await.unwrap();
}

/// Proxy requests are `CONNECT` operations, which admission policies can deny.
#[tokio::test]
async fn proxies_are_subject_to_admission() {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let admin = env.admin("root").await;
    fixture::create_objects(&admin, start_echo_backend().await).await;
    let resources = ["nodes/proxy", "pods/proxy", "services/proxy"];
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CONNECT"], "resources": resources});
    let validation =
        json!({"expression": "!object.path.startsWith('/secret')", "messageExpression": "string(object.kind)"});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    create_policy(&admin, "paths", spec, &["Deny"]).await;
    for (path, kind) in [
        (format!("{NAMESPACE_PATH}/services/web:http"), "ServiceProxyOptions"),
        (format!("{NAMESPACE_PATH}/pods/web"), "PodProxyOptions"),
        ("/api/v1/nodes/n".to_owned(), "NodeProxyOptions"),
    ] {
        assert_eq!(get(&admin, &format!("{path}/proxy/open")).await.status, 200, "{path}");
        let rejected = get(&admin, &format!("{path}/proxy/secret/x")).await;
        let message = rejected.json()["message"].as_str().unwrap().to_owned();
        assert!(rejected.status == 422 && message.ends_with(&format!("denied request: {kind}")), "{path}: {message}");
    }
}
