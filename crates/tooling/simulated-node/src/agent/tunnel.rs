//! Keeps the node's [tunnel](node_api::tunnel) open.

use super::identity::NodeTransport;
use super::{Node, requests};
use crate::power::State;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use node_api::{tunnel, tunnel_path};
use runtime::{Backoff, BoxError, Shutdown, error_chain};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use transport::http_server::Config;
use transport::{http1, roots, tls};

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// The interval and the timeout of HTTP/2 pings.
const PING_INTERVAL: Duration = Duration::from_secs(15);
const MAX_STREAMS: u32 = 4096;
const HTTPS_PORT: u16 = 443;
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Much larger than one stream's window, so that a slow Pod does not stall the other streams.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

pub(super) async fn run(node: &Arc<Node>, transport: &NodeTransport, is_rented: bool) -> Infallible {
    let power = &node.guest.power;
    loop {
        power.until_not(State::Suspended).await;
        power.unless_suspended(serve_and_reconnect(node, transport, is_rented)).await;
    }
}

async fn serve_and_reconnect(node: &Arc<Node>, transport: &NodeTransport, is_rented: bool) -> Infallible {
    let mut backoff = Backoff::new(super::backoff());
    // The current tunnel, and those on which earlier server processes are finishing their streams.
    let mut tunnels = JoinSet::new();
    loop {
        while tunnels.try_join_next().is_some() {}
        let permit = node.guest.host.handshakes.acquire().await;
        let opened = tokio::time::timeout(OPEN_TIMEOUT, open(transport, is_rented)).await;
        drop(permit);
        match opened.unwrap_or_else(|timeout| Err(timeout.into())) {
            Ok(connection) => {
                backoff.reset();
                node.volumes.request_size_check();
                let handed_over = Shutdown::new();
                let closed = Shutdown::new();
                tunnels.spawn(serve(connection, node.clone(), handed_over.clone(), closed.clone()));
                if handed_over.unless_triggered(closed.triggered()).await.is_none() {
                    continue;
                }
            }
            Err(error) => tracing::debug!(error = error_chain(&*error), "a simulated node cannot open its tunnel"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

async fn open(transport: &NodeTransport, is_rented: bool) -> Result<Upgraded, BoxError> {
    let config = &transport.config;
    let uri: http::Uri = config.server.parse()?;
    let authority = uri.authority().ok_or("the server's URL has no host")?;
    let (certificate, key) = transport.credential();
    let roots = roots::from_pem(config.certificate_authority.as_bytes())?;
    let tls = tls::client_with_certificate(roots, certificate.as_bytes(), key.as_bytes())?;
    let host = authority.host().trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, authority.port_u16().unwrap_or(HTTPS_PORT))).await?;
    stream.set_nodelay(true)?;
    let stream = tls::connect(tls, host, stream).await?;
    let handover_header = if is_rented { tunnel::LINK_HANDOVER_HEADER } else { tunnel::HANDOVER_HEADER };
    let request = Request::get(tunnel_path(&config.cluster, &config.node_name))
        .header(header::HOST, authority.as_str())
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, tunnel::PROTOCOL)
        .header(handover_header, "1")
        .body(Empty::<Bytes>::new())?;
    let response = http1::send(stream, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    Ok(hyper::upgrade::on(response).await?)
}

async fn serve(connection: Upgraded, node: Arc<Node>, handed_over: Shutdown, closed: Shutdown) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        if request.uri().path() == tunnel::HANDOVER_PATH {
            handed_over.trigger();
        }
        let node = node.clone();
        async move { Ok::<_, Infallible>(requests::handle(&node, request).await) }
    });
    let config = Config::new()
        .ping_interval(PING_INTERVAL)
        .ping_timeout(PING_INTERVAL)
        .max_streams(MAX_STREAMS)
        .max_header_bytes(tunnel::MAX_HEADER_BYTES)
        .windows(STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES)
        // Cancelled requests reset their streams, which must never close the tunnel.
        .without_reset_limits();
    if let Err(error) = config.serve_http2(TokioIo::new(connection), service).await {
        tracing::debug!(error = error_chain(&*error), "the tunnel of a simulated node has ended");
    }
    closed.trigger();
}
