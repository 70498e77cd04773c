//! Keeps the node's [tunnel](node_api::tunnel) open.

use super::identity::NodeTransport;
use super::{Node, heartbeat, requests};
use crate::power::State;
use bytes::Bytes;
use http::{Request, StatusCode, header};
use http_body_util::Empty;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use node_api::heartbeat::{RARE_PING_INTERVAL, RARE_PINGS_HEADER};
use node_api::{tunnel, tunnel_path};
use runtime::{Backoff, BoxError, Shutdown, error_chain};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use transport::http_server::Config;
use transport::{http1, roots, tls};

const OPEN_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of HTTP/2 pings, and their interval unless the heartbeats replace them.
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
            Ok(opened) => {
                backoff.reset();
                heartbeat::request_renewal(&node.guest);
                let has_rare_pings = opened.has_rare_pings;
                let opened_at = Instant::now();
                node.volumes.request_size_check();
                let handed_over = Shutdown::new();
                let closed = Shutdown::new();
                tunnels.spawn(serve(opened, node.clone(), handed_over.clone(), closed.clone()));
                let lost = heartbeat::wait_for(&node.guest, move |schedule| schedule.has_lost_tunnel(opened_at));
                let is_replaced = tokio::select! {
                    closed = handed_over.unless_triggered(closed.triggered()) => closed.is_none(),
                    () = lost, if has_rare_pings => true,
                };
                if is_replaced {
                    continue;
                }
                heartbeat::request_renewal(&node.guest);
            }
            Err(error) => tracing::debug!(error = error_chain(&*error), "a simulated node cannot open its tunnel"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

struct Opened {
    connection: Upgraded,
    /// Whether the server has accepted [`RARE_PINGS_HEADER`].
    has_rare_pings: bool,
}

async fn open(transport: &NodeTransport, is_rented: bool) -> Result<Opened, BoxError> {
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
        .header(RARE_PINGS_HEADER, "1")
        .body(Empty::<Bytes>::new())?;
    let response = http1::send(stream, request).await?;
    if response.status() != StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("the server responded with {}", response.status()).into());
    }
    let has_rare_pings = response.headers().contains_key(RARE_PINGS_HEADER);
    Ok(Opened { connection: hyper::upgrade::on(response).await?, has_rare_pings })
}

async fn serve(opened: Opened, node: Arc<Node>, handed_over: Shutdown, closed: Shutdown) {
    let service = hyper::service::service_fn(move |request: Request<Incoming>| {
        if request.uri().path() == tunnel::HANDOVER_PATH {
            handed_over.trigger();
        }
        let node = node.clone();
        async move { Ok::<_, Infallible>(requests::handle(&node, request).await) }
    });
    let ping_interval = if opened.has_rare_pings { RARE_PING_INTERVAL } else { PING_INTERVAL };
    let config = Config::new()
        .ping_interval(ping_interval)
        .ping_timeout(PING_INTERVAL)
        .max_streams(MAX_STREAMS)
        .max_header_bytes(tunnel::MAX_HEADER_BYTES)
        .windows(STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES)
        // Cancelled requests reset their streams, which must never close the tunnel.
        .without_reset_limits();
    if let Err(error) = config.serve_http2(TokioIo::new(opened.connection), service).await {
        tracing::debug!(error = error_chain(&*error), "the tunnel of a simulated node has ended");
    }
    closed.trigger();
}
