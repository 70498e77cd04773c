//! Test fixture: an API server, a fake node that forwards connections, and an echo backend.
//!
//! The server reaches Pods through a *tunnel*: a connection that the node opens, on which the server sends HTTP/2
//! requests.

use crate::support::{self, TestServer, post, send};
use apimachinery::auth::GROUP_NODES;
use apiserver::registry;
use apiserver::streams::{StreamOptions, TunnelHub};
use bytes::Bytes;
use controller_runtime::{ClientCredential, Transport};
use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Empty, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use node_api::tunnel::FRAMES_HEADER;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use transport::tcp::{Acceptor, FramedStream, ResettingSocket, copy_with_resets};
use transport::{http1, roots, tls};

/// The Pod's IP in the API objects. The fake node forwards every address to localhost.
pub(super) const POD_IP: &str = "10.1.0.7";
const NODE: &str = "n";

/// Starts a server that accepts node tunnels.
pub(super) async fn start() -> TestServer {
    let hub = TunnelHub::new(StreamOptions::default());
    let registry = registry::Options { nodes: Some(hub.clone()), ..registry::Options::default() };
    let builder = support::builder_with(apiserver::Options::default(), registry).await;
    support::start_with(builder.node_tunnel(Arc::new(hub))).await
}

/// Opens an HTTP/1.1 connection to the server.
pub(crate) async fn connect(
    env: &TestServer,
    credential: &ClientCredential,
) -> hyper::client::conn::http1::SendRequest<Empty<Bytes>> {
    let roots = roots::from_pem(env.ca_pem().as_bytes()).unwrap();
    let config =
        tls::client_with_certificate(roots, credential.certificate.as_bytes(), credential.key.as_bytes()).unwrap();
    let tcp = TcpStream::connect(env.address).await.unwrap();
    http1::handshake(tls::connect(config, "localhost", tcp).await.unwrap()).await.unwrap()
}

/// Builds a protocol upgrade request.
pub(crate) fn upgrade_request(path: &str, protocol: &str) -> Request<Empty<Bytes>> {
    let request = Request::get(path).header(header::HOST, "localhost").header(header::CONNECTION, "Upgrade");
    request.header(header::UPGRADE, protocol).body(Empty::new()).unwrap()
}

/// Opens a node's tunnel, which forwards connections for as long as the server lives.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
pub(super) async fn start_node(env: &TestServer, cluster: &str) {
    let credential = env.credential(cluster, &format!("system:node:{NODE}"), &[GROUP_NODES]).await;
    let mut sender = connect(env, &credential).await;
    let path = node_api::tunnel_path(cluster, NODE);
    let response = sender.send_request(upgrade_request(&path, node_api::tunnel::PROTOCOL)).await.unwrap();
    assert_eq!(response.status(), StatusCode::SWITCHING_PROTOCOLS);
    let tunnel = hyper::upgrade::on(response).await.unwrap();
    let service = service_fn(|mut request: Request<Incoming>| async move {
        if request.method() != Method::CONNECT {
            return Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(request.uri().to_string()))));
        }
        let port = request.uri().port_u16().unwrap();
        let Ok(backend) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await else {
            let error_text = format!("dial tcp {}: connect: connection refused", request.uri());
            let status = apimachinery::status::ApiError::unavailable(error_text).to_status().to_string();
            let mut response = Response::new(Full::new(Bytes::from(status)));
            *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
            return Ok(response);
        };
        let upgrade = hyper::upgrade::on(&mut request);
        let is_framed = request.headers().contains_key(FRAMES_HEADER);
        tokio::spawn(async move {
            let (tunnel, backend) = (TokioIo::new(upgrade.await.unwrap()), ResettingSocket::new(backend));
            if is_framed {
                copy_with_resets(FramedStream::new(tunnel), backend, Duration::MAX).await
            } else {
                copy_with_resets(tunnel, backend, Duration::MAX).await
            }
        });
        let mut response = Response::new(Full::default());
        if is_framed {
            response.headers_mut().insert(FRAMES_HEADER, header::HeaderValue::from_static("1"));
        }
        Ok(response)
    });
    tokio::spawn(hyper::server::conn::http2::Builder::new(TokioExecutor::new()).serve_connection(tunnel, service));
}

/// A listener for a backend, and its port.
pub(super) async fn listen() -> (TcpListener, u16) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
    let port = listener.local_addr().unwrap().port();
    (listener, port)
}

/// Starts a backend that echoes each request as JSON. Returns its port.
pub(super) async fn start_echo_backend() -> u16 {
    let (listener, port) = listen().await;
    tokio::spawn(async move {
        loop {
            let (connection, _) = Acceptor::new(&listener, "the test server").accept().await;
            tokio::spawn(serve(connection));
        }
    });
    port
}

/// Serves the echo backend on one connection.
#[expect(clippy::disallowed_methods, reason = "a peer of the code under test")]
pub(super) async fn serve(connection: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    let server = hyper::server::conn::http1::Builder::new();
    let _ = server.serve_connection(TokioIo::new(connection), service_fn(handle_echo)).with_upgrades().await;
}

async fn handle_echo(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    let response = Response::builder().header("x-backend", "yes").header(header::ACCESS_CONTROL_ALLOW_ORIGIN, "*");
    if let Some(protocol) = request.headers().get(header::UPGRADE).cloned() {
        let upgrade = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let (mut from, mut to) = tokio::io::split(TokioIo::new(upgrade.await.unwrap()));
            let _ = tokio::io::copy(&mut from, &mut to).await;
        });
        let response = response.status(StatusCode::SWITCHING_PROTOCOLS).header(header::CONNECTION, "Upgrade");
        return Ok(response.header(header::UPGRADE, protocol).body(Full::default()).unwrap());
    }
    if request.uri().path() == "/moved" {
        return Ok(response.status(302).header(header::LOCATION, "/here?a=b").body(Full::default()).unwrap());
    }
    let (parts, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let text = |value: &header::HeaderValue| value.to_str().unwrap().to_owned();
    let headers: Vec<_> = parts.headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
    let echoed = json!({
        "method": parts.method.as_str(), "uri": parts.uri.to_string(), "headers": headers,
        "body": String::from_utf8_lossy(&body),
    });
    Ok(response.header(header::CONTENT_TYPE, "application/json").body(Full::from(echoed.to_string())).unwrap())
}

/// Returns the values of a header in an echoed request.
pub(super) fn header_values<'a>(echoed: &'a Value, name: &str) -> Vec<&'a str> {
    let headers = echoed["headers"].as_array().unwrap().iter();
    headers.filter(|header| header[0] == name).map(|header| header[1].as_str().unwrap()).collect()
}

/// Creates the node, a Pod `web`, and a Service `web` whose ports target `port` on that Pod.
pub(super) async fn create_objects(admin: &impl Transport, port: u16) {
    let namespace_path = "/api/v1/namespaces/default";
    let create = async |path: &str, object: Value| {
        let response = post(admin, path, object).await;
        assert_eq!(response.status, 201, "{}", response.text());
    };
    create("/api/v1/nodes", json!({"metadata": {"name": NODE}})).await;
    let addresses = json!({"status": {"addresses": [{"type": "InternalIP", "address": "10.0.2.15"}]}});
    assert_eq!(send(admin, "PATCH", &format!("/api/v1/nodes/{NODE}/status"), addresses).await.status, 200);
    let container = json!({"name": "c", "image": "i", "ports": [{"containerPort": port}]});
    let pod = json!({"metadata": {"name": "web"}, "spec": {"nodeName": NODE, "containers": [container]}});
    create(&format!("{namespace_path}/pods"), pod).await;
    let status = json!({"status": {"phase": "Running", "podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}});
    assert_eq!(send(admin, "PATCH", &format!("{namespace_path}/pods/web/status"), status).await.status, 200);
    let ports = json!([{"name": "http", "port": 80, "targetPort": port}, {"name": "https", "port": 443}]);
    create(&format!("{namespace_path}/services"), json!({"metadata": {"name": "web"}, "spec": {"ports": ports}})).await;
    let target = json!({"kind": "Pod", "namespace": "default", "name": "web"});
    let slice = json!({
        "metadata": {"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": port}, {"name": "https", "port": port}],
        "endpoints": [{"addresses": [POD_IP], "conditions": {"ready": true}, "targetRef": target}],
    });
    create("/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", slice).await;
}
