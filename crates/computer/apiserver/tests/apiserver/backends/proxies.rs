//! The `proxy` subresources.

use super::stage::{self, connect, echo, sent, upgrade};
use crate::support::{PATIENCE, enforce, get, send, send_with};
use apimachinery::auth::GROUP_MASTERS;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const CORE: &str = "/api/v1/namespaces/default";

#[tokio::test]
async fn requests_reach_pods_as_they_are() {
    let running = stage::start().await;
    stage::node(&running, "root").await;
    let admin = running.admin("root").await;
    let port = echo().await;
    stage::objects(&admin, port).await;

    for id in ["services/web:http", "services/http:web:80", "pods/web", &format!("pods/web:{port}")] {
        let path = format!("{CORE}/{id}/proxy/a//b%2Fc/?watch=1&x=%20");
        let headers = [("authorization", "Bearer secret"), ("x-remote-user", "me"), ("x-own", "1")];
        // A bearer token is only looked at where there is no certificate.
        let answer = send_with(&admin, "PUT", &path, &headers, Bytes::from_static(b"apiVersion: v1")).await;
        assert_eq!(answer.status, 200, "{id}: {}", answer.text());
        assert!(answer.headers.contains_key("x-backend"));
        assert!(!answer.headers.contains_key("access-control-allow-origin"));
        let told = answer.json();
        assert_eq!((&told["method"], &told["uri"]), (&"PUT".into(), &"/a//b%2Fc/?watch=1&x=%20".into()));
        assert_eq!(told["body"], "apiVersion: v1", "bodies are not read");
        assert_eq!(sent(&told, "x-own"), ["1"]);
        assert_eq!(sent(&told, "x-forwarded-uri"), [format!("{CORE}/{id}/proxy/a//b%2Fc/")]);
        assert!(sent(&told, "authorization").is_empty() && sent(&told, "x-remote-user").is_empty());
    }

    let root = get(&admin, &format!("{CORE}/services/web:http/proxy?a=b")).await;
    let location = format!("{CORE}/services/web:http/proxy/?a=b");
    assert_eq!((root.status, root.headers["location"].to_str().unwrap()), (301, &*location));
    let moved = get(&admin, &format!("/clusters/root{CORE}/services/web:http/proxy/moved")).await;
    let location = format!("/clusters/root{CORE}/services/web:http/proxy/here?a=b");
    assert_eq!((moved.status, moved.headers["location"].to_str().unwrap()), (302, &*location));

    let large = "x".repeat(4 << 20);
    let answer =
        send_with(&admin, "POST", &format!("{CORE}/services/web:http/proxy/"), &[], large.clone().into()).await;
    assert_eq!((answer.status, answer.json()["body"].as_str().map(str::len)), (200, Some(large.len())));

    let health = get(&admin, "/api/v1/nodes/n/proxy/healthz?verbose").await;
    assert_eq!((health.status, &*health.text()), (200, "/kubelet/healthz?verbose"));
    let answer = get(&admin, &format!("/api/v1/nodes/n:{port}/proxy/x")).await;
    assert_eq!((answer.status, &answer.json()["uri"]), (200, &"/x".into()));
}

#[tokio::test]
async fn what_cannot_be_reached_says_so() {
    let running = stage::start().await;
    stage::node(&running, "root").await;
    let admin = running.admin("root").await;
    let (listener, port) = stage::listen().await;
    drop(listener);
    stage::objects(&admin, port).await;
    for (id, status, message) in [
        ("services/none", 404, "services \"none\" not found"),
        ("services/web", 503, "no endpoints available for service \"web\""),
        ("services/web:81", 503, "no service port 81 found for service \"web\""),
        ("services/a:b:c:d", 400, "invalid service request \"a:b:c:d\""),
        ("services/ftp:web:80", 400, "invalid service request \"ftp:web:80\""),
        ("pods/none", 404, "pods \"none\" not found"),
        ("pods/web:http", 503, "error trying to reach service: dial tcp: lookup tcp/http: unknown port"),
    ] {
        let answer = get(&admin, &format!("{CORE}/{id}/proxy/")).await;
        assert_eq!((answer.status, answer.json()["message"].as_str()), (status, Some(message)), "{id}");
    }
    for id in ["none", "none:80"] {
        let answer = get(&admin, &format!("/api/v1/nodes/{id}/proxy/")).await;
        assert_eq!((answer.status, answer.json()["message"].as_str()), (404, Some("nodes \"none\" not found")), "{id}");
    }
    assert_eq!(send(&admin, "POST", "/api/v1/nodes", json!({"metadata": {"name": "silent"}})).await.status, 201);
    let answer = get(&admin, "/api/v1/nodes/silent/proxy/healthz").await;
    let why = "error dialing backend: node \"silent\" has no connection to its cluster";
    assert_eq!((answer.status, answer.json()["message"].as_str()), (503, Some(why)));
    let answer = get(&admin, &format!("{CORE}/services/web:http/proxy/")).await;
    let why = format!("error trying to reach service: dial tcp {}:{port}: connect: connection refused", stage::POD);
    assert_eq!((answer.status, answer.json()["message"].as_str()), (503, Some(&*why)));

    let nobody = running.user("root", "nobody", &[]).await;
    let answer = get(&nobody, &format!("{CORE}/services/web:http/proxy/x")).await;
    assert_eq!(answer.status, 403);
    let message = answer.json()["message"].as_str().unwrap().to_owned();
    assert!(message.contains("cannot get resource \"services/proxy\""), "{message}");
    let answer = send(&nobody, "OPTIONS", &format!("{CORE}/services/web:http/proxy/x"), Value::Null).await;
    assert_eq!(answer.status, 403);
}

#[tokio::test]
async fn protocols_are_switched_through_the_proxy() {
    let running = stage::start().await;
    stage::node(&running, "root").await;
    let port = echo().await;
    stage::objects(&running.admin("root").await, port).await;
    let credential = running.credential("root", "admin", &[GROUP_MASTERS]).await;
    let mut sender = connect(&running, &credential).await;
    let path = format!("{CORE}/services/web:http/proxy/socket");
    let response = sender.send_request(upgrade(&path, "websocket")).await.unwrap();
    assert_eq!((response.status().as_u16(), &response.headers()["upgrade"]), (101, &"websocket".parse().unwrap()));
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    let talk = async {
        for text in ["hello", "again"] {
            socket.write_all(text.as_bytes()).await.unwrap();
            let mut heard = vec![0; text.len()];
            socket.read_exact(&mut heard).await.unwrap();
            assert_eq!(heard, text.as_bytes());
        }
        socket.shutdown().await.unwrap();
        assert_eq!(socket.read(&mut [0; 1]).await.unwrap(), 0, "the end goes both ways");
    };
    tokio::time::timeout(PATIENCE, talk).await.unwrap();
}

/// Proxies are connections, which policies may refuse.
#[tokio::test]
async fn proxies_are_subject_to_admission() {
    let running = stage::start().await;
    stage::node(&running, "root").await;
    let admin = running.admin("root").await;
    stage::objects(&admin, echo().await).await;
    let resources = ["nodes/proxy", "pods/proxy", "services/proxy"];
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CONNECT"], "resources": resources});
    let validation =
        json!({"expression": "!object.path.startsWith('/secret')", "messageExpression": "string(object.kind)"});
    let spec = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    enforce(&admin, "paths", spec, &["Deny"]).await;
    for (place, kind) in [
        (format!("{CORE}/services/web:http"), "ServiceProxyOptions"),
        (format!("{CORE}/pods/web"), "PodProxyOptions"),
        ("/api/v1/nodes/n".to_owned(), "NodeProxyOptions"),
    ] {
        assert_eq!(get(&admin, &format!("{place}/proxy/open")).await.status, 200, "{place}");
        let refused = get(&admin, &format!("{place}/proxy/secret/x")).await;
        let message = refused.json()["message"].as_str().unwrap().to_owned();
        assert!(refused.status == 422 && message.ends_with(&format!("denied request: {kind}")), "{place}: {message}");
    }
}
