//! API aggregation: API groups served by an extension API server in a Pod.

use super::fixture::{self, header_values, listen};
use crate::support::{TestServer, get, post, send, send_with};
use base64::Engine as _;
use bytes::Bytes;
use controller_runtime::Transport;
use http::header::{ACCEPT, IF_NONE_MATCH};
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::sync::Arc;
use test_support::WAIT_TIMEOUT;
use transport::tcp::Acceptor;
use transport::{roots, tls};

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Starts an extension API server for `v1.example.com` that requires the front proxy's client certificate. Returns its
/// port and its serving certificate.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
async fn start_extension_server(admin: &impl Transport) -> (u16, String) {
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let auth_config = get(admin, path).await.json()["data"].take();
    assert!(auth_config["client-ca-file"].as_str().unwrap().starts_with("-----BEGIN CERTIFICATE"));
    let ca = auth_config["requestheader-client-ca-file"].as_str().unwrap();
    let roots = roots::from_pem(ca.as_bytes()).unwrap();
    let client_verifier = rustls::server::WebPkiClientVerifier::builder_with_provider(Arc::new(roots), tls::provider());
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::new(["web.default.svc".to_owned()]).unwrap().self_signed(&key).unwrap();
    let config = tls::server_builder()
        .with_client_cert_verifier(client_verifier.build().unwrap())
        .with_single_cert(
            vec![certificate.der().clone()],
            PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der())),
        )
        .unwrap();
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let (listener, port) = listen().await;
    tokio::spawn(async move {
        loop {
            let (connection, _) = Acceptor::new(&listener, "the test server").accept().await;
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(tls) = acceptor.accept(connection).await else { return };
                let server = hyper::server::conn::http1::Builder::new();
                let _ = server.serve_connection(TokioIo::new(tls), service_fn(handle)).await;
            });
        }
    });
    (port, certificate.pem())
}

async fn handle(request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (parts, body) = request.into_parts();
    let things = json!({
        "name": "things", "singularName": "thing", "namespaced": true, "kind": "Thing", "verbs": ["get", "list"],
    });
    let echoed = match parts.uri.path() {
        "/apis/example.com/v1" => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "example.com/v1", "resources": [things],
        }),
        "/openapi/v3" => {
            json!({"paths": {"apis/example.com/v1": {"serverRelativeURL": "/openapi/v3/apis/example.com/v1?hash=1"}}})
        }
        "/apis/example.com/v1/moved" => {
            let moved = Response::builder().status(302).header("location", "http://elsewhere/");
            return Ok(moved.body(Full::default()).unwrap());
        }
        _ => {
            let headers: Vec<_> =
                parts.headers.iter().map(|(n, v)| (n.to_string(), v.to_str().unwrap().to_owned())).collect();
            let body = String::from_utf8_lossy(&body.collect().await.unwrap().to_bytes()).into_owned();
            json!({"uri": parts.uri.to_string(), "headers": headers, "body": body})
        }
    };
    Ok(Response::new(Full::from(echoed.to_string())))
}

fn api_service(group: &str, bundle: &str) -> Value {
    let bundle = base64::engine::general_purpose::STANDARD.encode(bundle);
    json!({
        "metadata": {"name": format!("v1.{group}")},
        "spec": {
            "group": group, "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 10, "caBundle": bundle,
            "service": {"namespace": "default", "name": "web"},
        },
    })
}

async fn start() -> (TestServer, impl Transport) {
    let env = fixture::start().await;
    fixture::start_node(&env, "root").await;
    let admin = env.admin("root").await;
    (env, admin)
}

fn availability(service: &Value) -> (&str, &str) {
    let condition = &service["status"]["conditions"][0];
    (condition["status"].as_str().unwrap(), condition["reason"].as_str().unwrap())
}

#[tokio::test]
async fn requests_are_forwarded_with_the_user_identity() {
    let (env, admin) = start().await;
    let (port, certificate) = start_extension_server(&admin).await;
    let created = post(&admin, API_SERVICES, api_service("example.com", &certificate)).await;
    assert_eq!(created.status, 201, "{}", created.text());

    let things = "/apis/example.com/v1/namespaces/default/things";
    let missing = get(&admin, things).await;
    assert_eq!((missing.status, &*missing.text()), (503, "service unavailable\n"));
    let fetched = get(&admin, &format!("{API_SERVICES}/v1.example.com")).await.json();
    assert_eq!(availability(&fetched), ("False", "ServiceNotFound"));

    fixture::create_objects(&admin, port).await;
    let fetched = get(&admin, &format!("{API_SERVICES}/v1.example.com")).await.json();
    assert_eq!(availability(&fetched), ("True", "Passed"), "{fetched}");

    let headers = [("x-remote-user", "spoofed"), ("content-type", "application/yaml")];
    let path = format!("/clusters/root{things}/a/log/deep?x=1");
    let echoed = send_with(&admin, "POST", &path, &headers, Bytes::from_static(b"a: 1")).await;
    assert_eq!(echoed.status, 200, "{}", echoed.text());
    let echoed = echoed.json();
    assert_eq!((&echoed["uri"], &echoed["body"]), (&format!("{things}/a/log/deep?x=1").into(), &"a: 1".into()));
    assert_eq!(header_values(&echoed, "x-remote-user"), ["admin"]);
    assert_eq!(header_values(&echoed, "x-remote-group"), ["system:masters", "system:authenticated"]);
    assert_eq!(get(&admin, "/apis/example.com/v1/moved").await.status, 502);
    // The path that an autoscaler uses to query a Pod metric.
    let metric = "/apis/example.com/v1/namespaces/default/pods/*/requests?labelSelector=app%3Dweb";
    assert_eq!(get(&admin, metric).await.json()["uri"], metric);

    let unprivileged = env.user("root", "eve", &[]).await;
    let rejected = get(&unprivileged, things).await;
    assert_eq!(rejected.status, 403);
    let message = rejected.json()["message"].as_str().unwrap().to_owned();
    assert!(message.contains("cannot list resource \"things\" in API group \"example.com\""), "{message}");
    assert_eq!(get(&env.anonymous(), "/apis/example.com/v1").await.status, 403);

    // A backend whose certificate does not match `caBundle` is not trusted.
    let other = rcgen::KeyPair::generate().unwrap();
    let other = rcgen::CertificateParams::new(["other".to_owned()]).unwrap().self_signed(&other).unwrap().pem();
    let patch = json!({"spec": api_service("example.com", &other)["spec"]});
    assert_eq!(send(&admin, "PATCH", &format!("{API_SERVICES}/v1.example.com"), patch).await.status, 200);
    assert_eq!(get(&admin, things).await.status, 503);
    let fetched = get(&admin, &format!("{API_SERVICES}/v1.example.com")).await.json();
    assert_eq!(availability(&fetched), ("False", "FailedDiscoveryCheck"));
    let error_text = fetched["status"]["conditions"][0]["message"].as_str().unwrap();
    assert!(error_text.contains("error trying to reach service: tls: "), "{error_text}");
}

#[tokio::test]
async fn discovery_includes_aggregated_groups() {
    let (env, admin) = start().await;
    let local = get(&admin, "/apis").await;
    let (port, certificate) = start_extension_server(&admin).await;
    fixture::create_objects(&admin, port).await;
    for group in ["example.com", "silent.example.com"] {
        assert_eq!(post(&admin, API_SERVICES, api_service(group, &certificate)).await.status, 201);
    }
    let patch = json!({"spec": {"service": {"name": "none"}}});
    assert_eq!(send(&admin, "PATCH", &format!("{API_SERVICES}/v1.silent.example.com"), patch).await.status, 200);

    let groups = get(&admin, "/apis").await;
    assert_ne!(groups.headers["etag"], local.headers["etag"]);
    let conditional = [(IF_NONE_MATCH.as_str(), groups.headers["etag"].to_str().unwrap())];
    assert_eq!(send_with(&admin, "GET", "/apis", &conditional, Bytes::new()).await.status, 304);
    let group = get(&admin, "/apis/example.com").await.json();
    assert_eq!((&group["kind"], &group["versions"][0]["groupVersion"]), (&"APIGroup".into(), &"example.com/v1".into()));
    let names: Vec<Value> = groups.json()["groups"].as_array().unwrap().iter().map(|g| g["name"].clone()).collect();
    assert_eq!(names[names.len() - 2..], ["example.com", "silent.example.com"]);
    assert_eq!(get(&admin, "/apis/example.com/v1").await.json()["resources"][0]["name"], "things");

    let aggregated = send_with(&admin, "GET", "/apis", &[(ACCEPT.as_str(), AGGREGATED)], Bytes::new()).await;
    assert_eq!(aggregated.headers["content-type"], AGGREGATED);
    let aggregated = aggregated.json();
    let version = |group: &str| {
        let mut groups = aggregated["items"].as_array().unwrap().iter();
        groups.find(|item| item["metadata"]["name"] == group).unwrap()["versions"][0].clone()
    };
    let found = version("example.com");
    assert_eq!((&found["freshness"], &found["resources"][0]["resource"]), (&"Current".into(), &"things".into()));
    assert_eq!(version("silent.example.com"), json!({"version": "v1", "freshness": "Stale"}));
    assert_eq!(version("apps")["freshness"], "Current");

    let index = get(&admin, "/clusters/root/openapi/v3").await.json();
    let url = index["paths"]["apis/example.com/v1"]["serverRelativeURL"].as_str().unwrap().to_owned();
    assert_eq!(url, "/clusters/root/openapi/v3/apis/example.com/v1?hash=1");
    assert_eq!(get(&admin, &url).await.json()["uri"], "/openapi/v3/apis/example.com/v1?hash=1");
    assert_eq!(get(&env.anonymous(), "/apis").await.status, 403, "anonymous users cannot read discovery");
}

#[tokio::test]
async fn watch_reports_when_an_api_service_becomes_available() {
    let (_env, admin) = start().await;
    let (port, certificate) = start_extension_server(&admin).await;
    assert_eq!(post(&admin, API_SERVICES, api_service("example.com", &certificate)).await.status, 201);
    let path = format!("{API_SERVICES}?watch=1&fieldSelector=metadata.name%3Dv1.example.com");
    let mut events = admin.send(Request::get(path).body(Bytes::new()).unwrap()).await.unwrap().into_body();
    fixture::create_objects(&admin, port).await;
    let until_available = async {
        let mut seen = String::new();
        while !seen.contains("all checks passed") {
            let data = events.frame().await.unwrap().unwrap().into_data().unwrap();
            seen.push_str(&String::from_utf8_lossy(&data));
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, until_available).await.unwrap();
}

#[tokio::test]
async fn built_in_groups_cannot_be_overridden() {
    let (_env, admin) = start().await;
    let all = get(&admin, API_SERVICES).await.json();
    let names: Vec<&str> =
        all["items"].as_array().unwrap().iter().map(|item| item["metadata"]["name"].as_str().unwrap()).collect();
    assert!(names.contains(&"v1.") && names.contains(&"v1.apps") && names.contains(&"v2.autoscaling"), "{names:?}");
    let apps = get(&admin, &format!("{API_SERVICES}/v1.apps")).await.json();
    assert_eq!(availability(&apps), ("True", "Local"));
    assert_eq!(apps["status"]["conditions"][0]["lastTransitionTime"], apps["metadata"]["creationTimestamp"]);

    let patch = json!({"spec": {"service": {"namespace": "default", "name": "web"}, "insecureSkipTLSVerify": true}});
    assert_eq!(send(&admin, "PATCH", &format!("{API_SERVICES}/v1.apps"), patch).await.status, 200);
    assert_eq!(get(&admin, "/apis/apps/v1/deployments").await.json()["kind"], "DeploymentList");
}
