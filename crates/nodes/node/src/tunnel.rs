//! The reverse tunnel to the API server. The node opens the connection, then serves HTTP/2 on it.

mod dial;
mod frames;
mod port_forward;
mod reply;
mod route;
mod service;

#[cfg(test)]
mod tests;

pub(crate) use service::TunnelHandler;

use crate::identity::NodeTransport;
use crate::node_object::heartbeat;
use http::header;
use http_body_util::Empty;
use hyper_util::rt::TokioIo;
use node_api::heartbeat::{RARE_PING_INTERVAL, RARE_PINGS_HEADER};
use node_api::{BootConfig, tunnel, tunnel_path};
use runtime::{Backoff, BackoffOptions, BoxError, Shutdown};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use transport::http_server::Config;
use transport::{http1, tls};

/// The HTTP/2 receive window of one stream, which limits the data that is buffered for a slow Pod.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// Much larger than one stream's window, so that a slow Pod does not stall the other streams.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;

/// Limits and timeouts of the tunnel.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TunnelOptions {
    /// Backoff between connection attempts.
    pub(crate) backoff: BackoffOptions,
    pub(crate) open_timeout: Duration,
    /// The timeout of HTTP/2 pings, and their interval unless the heartbeats replace them.
    pub(crate) ping_interval: Duration,
    /// Maximum number of concurrent requests. Each Ingress or LoadBalancer connection to a Pod is one.
    pub(crate) max_streams: u32,
}

impl Default for TunnelOptions {
    fn default() -> Self {
        Self {
            backoff: BackoffOptions {
                initial: Duration::from_millis(200),
                max: Duration::from_secs(10),
                ..BackoffOptions::default()
            },
            open_timeout: Duration::from_secs(15),
            ping_interval: Duration::from_secs(15),
            max_streams: 4096,
        }
    }
}

/// Serves the tunnel and reconnects whenever it closes or the node has been suspended.
pub(crate) async fn run(
    config: BootConfig,
    transport: Arc<NodeTransport>,
    handler: TunnelHandler,
    options: TunnelOptions,
) {
    loop {
        tokio::select! {
            () = serve_and_reconnect(&config, &transport, &handler, options) => {}
            () = crate::suspension::next_resume() => {}
        }
    }
}

async fn serve_and_reconnect(
    config: &BootConfig,
    transport: &NodeTransport,
    handler: &TunnelHandler,
    options: TunnelOptions,
) {
    let mut backoff = Backoff::new(options.backoff);
    // The current tunnel, and those on which earlier server processes are finishing their streams.
    let mut tunnels = JoinSet::new();
    loop {
        while tunnels.try_join_next().is_some() {}
        match tokio::time::timeout(options.open_timeout, open(config, transport)).await {
            Ok(Ok(opened)) => {
                backoff.reset();
                heartbeat::request_renewal();
                let has_rare_pings = opened.has_rare_pings;
                crate::pod::persistent::request_size_check();
                let (handed_over, (closed_sender, closed)) = (Shutdown::new(), tokio::sync::oneshot::channel::<()>());
                let serving = serve(opened, handler.clone(), options, handed_over.clone());
                tunnels.spawn(async move {
                    if let Err(error) = serving.await {
                        tracing::info!(error = runtime::error_chain(&*error), "the tunnel ended");
                    }
                    drop(closed_sender);
                });
                let is_replaced = tokio::select! {
                    closed = handed_over.unless_triggered(closed) => closed.is_none(),
                    () = heartbeat::tunnel_lost(Instant::now()), if has_rare_pings => true,
                };
                if is_replaced {
                    continue;
                }
                heartbeat::request_renewal();
            }
            Ok(Err(error)) => {
                tracing::warn!(error = runtime::error_chain(&*error), "cannot open the tunnel");
            }
            Err(_) => tracing::warn!("the tunnel did not open in time"),
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

struct Opened {
    io: hyper::upgrade::Upgraded,
    /// Whether the server has accepted [`RARE_PINGS_HEADER`].
    has_rare_pings: bool,
}

async fn open(config: &BootConfig, transport: &NodeTransport) -> Result<Opened, BoxError> {
    let uri: http::Uri = config.server.parse()?;
    let host = uri.host().ok_or("the server's address has no host")?.trim_matches(['[', ']']).to_owned();
    let port = uri.port_u16().unwrap_or(443);
    let stream = TcpStream::connect((host.as_str(), port)).await?;
    stream.set_nodelay(true)?;
    let stream = tls::connect(transport.tunnel_tls(), &host, stream).await?;
    let handover_header = if crate::link::is_rented() { tunnel::LINK_HANDOVER_HEADER } else { tunnel::HANDOVER_HEADER };
    let request = http::Request::get(tunnel_path(&config.cluster, &config.node_name))
        .header(header::HOST, uri.authority().map_or("", |authority| authority.as_str()))
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, tunnel::PROTOCOL)
        .header(handover_header, "1")
        .header(RARE_PINGS_HEADER, "1")
        .body(Empty::<bytes::Bytes>::new())?;
    let response = http1::send(stream, request).await?;
    if response.status() != http::StatusCode::SWITCHING_PROTOCOLS {
        return Err(format!("the API server answered {}", response.status()).into());
    }
    let has_rare_pings = response.headers().contains_key(RARE_PINGS_HEADER);
    Ok(Opened { io: hyper::upgrade::on(response).await?, has_rare_pings })
}

/// Serves the API server's requests until the connection closes. Triggers `handed_over` when the server asks for
/// another tunnel.
async fn serve(
    opened: Opened,
    handler: TunnelHandler,
    options: TunnelOptions,
    handed_over: Shutdown,
) -> Result<(), BoxError> {
    let ping_interval = if opened.has_rare_pings { RARE_PING_INTERVAL } else { options.ping_interval };
    let config = Config::new()
        .ping_interval(ping_interval)
        .ping_timeout(options.ping_interval)
        .max_streams(options.max_streams)
        .max_header_bytes(tunnel::MAX_HEADER_BYTES)
        .windows(STREAM_WINDOW_BYTES, CONNECTION_WINDOW_BYTES)
        // Cancelled requests reset their streams, which must never close the tunnel.
        .without_reset_limits();
    let service = hyper::service::service_fn(move |request: http::Request<hyper::body::Incoming>| {
        if request.uri().path() == tunnel::HANDOVER_PATH {
            handed_over.trigger();
        }
        let handler = handler.clone();
        async move { Ok::<_, std::convert::Infallible>(handler.handle(request).await) }
    });
    config.serve_http2(TokioIo::new(opened.io), service).await
}
