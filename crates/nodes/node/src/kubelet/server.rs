//! The kubelet port: serves the metrics and stats over HTTPS, to clients in the cluster's network that have a token.
//!
//! The certificate is self-signed, as a kubelet's is by default. A node is untrusted, and so gets no serving certificate
//! from a CA that clients trust.

use super::access::{AccessControl, Decision};
use super::{Endpoint, Kubelet};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use ipnet::Ipv4Net;
use node_api::stats::KUBELET_PORT;
use runtime::{BoxError, KeyedRefs, RefCounts, error_chain};
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use std::convert::Infallible;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use transport::http_server::Config;
use transport::tcp::Acceptor;
use transport::tls;

/// Further connections are closed immediately.
const MAX_CONNECTIONS: usize = 128;
pub(super) const MAX_CONNECTIONS_PER_CLIENT: usize = 16;
const MAX_HEADER_BYTES: u32 = 32 << 10;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a connection may wait for the headers of its next request. It exceeds the usual scrape intervals.
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// A connection is closed after this time, so that a client that stops reading does not hold a response for ever.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(600);
/// How long the last response of such a connection may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the response body of an endpoint.
pub(super) type Render = Box<dyn Fn(Endpoint) -> BoxFuture<'static, Result<String, BoxError>> + Send + Sync>;

/// The server of the kubelet port.
pub(super) struct Server {
    pub(super) node_name: String,
    /// The addresses from which connections are accepted.
    pub(super) clients: Ipv4Net,
    pub(super) access: AccessControl,
    pub(super) render: Render,
}

/// Serves the kubelet port until cancelled. A failure is logged, because Pods run without the port.
pub(crate) async fn run(kubelet: Arc<Kubelet>, node_ip: Ipv4Addr, cluster_cidr: Ipv4Net) {
    let node_name = kubelet.context.node_name.clone();
    let access = AccessControl::new(kubelet.context.client.clone(), node_name.clone());
    let render: Render = Box::new(move |endpoint| kubelet.clone().render(endpoint).boxed());
    let server = Arc::new(Server { node_name, clients: cluster_cidr, access, render });
    let serve = async { server.serve(TcpListener::bind((node_ip, KUBELET_PORT)).await?).await };
    let Err(error) = serve.await;
    tracing::error!(error = error_chain(&*error), "cannot serve the kubelet port");
    std::future::pending().await
}

impl Server {
    pub(super) async fn serve(self: Arc<Self>, listener: TcpListener) -> Result<Infallible, BoxError> {
        let connections = KeyedRefs::<IpAddr>::default();
        let has_capacity = |open: RefCounts| open.total < MAX_CONNECTIONS && open.of_key < MAX_CONNECTIONS_PER_CLIENT;
        let mut tls_config = None;
        loop {
            let (stream, peer) = Acceptor::new(&listener, "the kubelet port").accept().await;
            // Linux accepts packets for the node's address on every interface, including the uplink.
            let is_in_cluster = matches!(peer.ip(), IpAddr::V4(address) if self.clients.contains(&address));
            let Some(permit) = is_in_cluster.then(|| connections.try_acquire(peer.ip(), has_capacity)).flatten() else {
                continue;
            };
            // The first connection generates the key, so that it does not delay the node's first Pod.
            if tls_config.is_none() {
                tls_config = Some(Arc::new(self_signed_config(&self.node_name, listener.local_addr()?.ip())?));
            }
            let connection = self.clone().serve_connection(stream, peer.ip(), tls_config.clone());
            runtime::spawn(connection.map(move |()| drop(permit)));
        }
    }

    async fn serve_connection(self: Arc<Self>, stream: TcpStream, peer: IpAddr, tls_config: Option<Arc<ServerConfig>>) {
        let Ok(stream) = tls::accept(tls_config, stream, HANDSHAKE_TIMEOUT).await else { return };
        let service = hyper::service::service_fn(move |request: Request<hyper::body::Incoming>| {
            self.clone().handle(peer, request.map(drop)).map(Ok::<_, Infallible>).boxed()
        });
        let config = Config::new().header_timeout(IDLE_TIMEOUT).max_header_bytes(MAX_HEADER_BYTES);
        let mut connection = config.serve_http1(stream, service);
        if tokio::time::timeout(MAX_CONNECTION_AGE, &mut connection).await.is_err() {
            connection.graceful_shutdown();
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, connection).await;
        }
    }

    async fn handle(self: Arc<Self>, peer: IpAddr, request: Request<()>) -> Response<Full<Bytes>> {
        let Some(token) = bearer_token(&request) else { return text(StatusCode::UNAUTHORIZED, "Unauthorized") };
        let Some(endpoint) = Endpoint::from_path(request.uri().path()) else {
            return text(StatusCode::NOT_FOUND, "this port serves only the kubelet's metrics and /stats/summary");
        };
        if !matches!(*request.method(), Method::GET | Method::HEAD) {
            return text(StatusCode::METHOD_NOT_ALLOWED, "this port accepts only GET and HEAD");
        }
        let subresource = endpoint.subresource();
        match self.access.check(peer, token, subresource).await {
            Ok(Decision::Allowed) => match (self.render)(endpoint).await {
                Ok(body) => response(StatusCode::OK, endpoint.content_type(), body),
                Err(error) => text(StatusCode::INTERNAL_SERVER_ERROR, &error_chain(&*error)),
            },
            Ok(Decision::Unauthenticated) => text(StatusCode::UNAUTHORIZED, "Unauthorized"),
            Ok(Decision::Forbidden { user }) => {
                let message = format!("Forbidden (user={user}, verb=get, resource=nodes, subresource={subresource})");
                text(StatusCode::FORBIDDEN, &message)
            }
            Ok(Decision::RateLimited) => text(StatusCode::TOO_MANY_REQUESTS, "too many different tokens; retry later"),
            Err(error) => {
                tracing::warn!(error = error_chain(&error), "cannot review a client of the kubelet port");
                text(StatusCode::SERVICE_UNAVAILABLE, "the API server did not review the token; retry later")
            }
        }
    }
}

fn self_signed_config(node_name: &str, address: IpAddr) -> Result<ServerConfig, BoxError> {
    let key_pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
    let certificate =
        rcgen::CertificateParams::new([node_name.to_owned(), address.to_string()])?.self_signed(&key_pair)?;
    let key = PrivateKeyDer::Pkcs8(key_pair.serialize_der().into());
    Ok(tls::server(vec![certificate.der().clone()], key)?)
}

fn bearer_token(request: &Request<()>) -> Option<&str> {
    let (scheme, token) = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

fn text(status: StatusCode, message: &str) -> Response<Full<Bytes>> {
    response(status, "text/plain; charset=utf-8", format!("{message}\n"))
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
