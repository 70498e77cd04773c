//! Accepts connections to the gateway (the public API and web console) and serves HTTP/1.1 on them. Another replica
//! forwards the requests of its clients over HTTP/2.

use crate::limits::{Lease, Leases, address_key};
use crate::service::Gateway;
use crate::{ErrorKind, dispatch, foreign_cookies, forwarding, socket};
use axum::body::Body;
use axum::response::IntoResponse as _;
use http::{HeaderValue, StatusCode, header};
use hyper::body::Incoming;
use runtime::{BoxError, TaskSet};
use rustls::ServerConfig;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::{TcpStream, UnixListener, UnixStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;
use transport::certificates::{self, Holder};
use transport::drain::{self, Drain, HeldBody, Hold};
use transport::http_server::Config;
use transport::owners::{Forwarded, Handler, Upstreams};
use transport::tcp::{Listener, Stream};
use transport::tls::{self, ReloadingConfig};

const MAX_HEADER_BYTES: usize = 32 << 10;
/// HTTP/2 counts 32 additional bytes for each header.
const MAX_HTTP2_HEADER_BYTES: u32 = 64 << 10;
/// The kernel closes a connection whose peer accepts no data for this long.
const WRITE_TIMEOUT_MILLIS: u32 = 60_000;
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Counts a connection against the limits. It is a request extension, so that a WebSocket can hold it after the upgrade.
pub(crate) struct ConnectionPermit {
    /// `None` if another replica has accepted the client's connection and counts it, and on the Unix socket.
    _limits: Option<(OwnedSemaphorePermit, Lease<IpAddr>)>,
    /// Set by a protocol upgrade.
    stream: OnceLock<Hold>,
}

/// The state that the requests of one connection share.
#[derive(Clone)]
struct Connection {
    gateway: Arc<Gateway>,
    peer: IpAddr,
    permit: Arc<ConnectionPermit>,
    drain: Drain,
    tracked: drain::Connection,
    /// Set if the server has replicas.
    upstreams: Option<Arc<Upstreams<Body>>>,
}

/// Accepts connections until it is cancelled. A connection above a limit is closed immediately.
pub(crate) async fn serve(gateway: Arc<Gateway>, listener: Listener, tls: Option<Arc<ReloadingConfig>>) {
    let options = &gateway.options;
    let (total, per_address) = (Arc::new(Semaphore::new(options.limits.connections)), Leases::new());
    loop {
        let (stream, peer) = listener.acceptor("the gateway").accept().await;
        let peer = peer.ip().to_canonical();
        let limit =
            if options.trusted_proxies.contains(&peer) { usize::MAX } else { options.limits.connections_per_address };
        let (Ok(total_permit), Ok(address_permit)) =
            (total.clone().try_acquire_owned(), per_address.try_acquire(&address_key(peer), limit, "connections"))
        else {
            tracing::debug!(%peer, "closing a connection above the gateway's limit");
            continue;
        };
        let connection = Connection::new(gateway.clone(), peer, Some((total_permit, address_permit)), listener.drain());
        let tls = tls.as_deref().map(ReloadingConfig::current);
        runtime::spawn(connection.clone().run(Box::pin(serve_client(connection, stream, tls))));
    }
}

/// Accepts the operator's connections until it is cancelled, or until `drain` closes. Later ones wait for the next process.
pub(crate) async fn serve_socket(gateway: Arc<Gateway>, listener: Arc<UnixListener>, drain: Drain) {
    loop {
        let accepted = tokio::select! {
            biased;
            () = drain.closed() => std::future::pending().await,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, _)) if socket::is_operator(&stream) => {
                let connection = Connection::new(gateway.clone(), socket::CLIENT_ADDRESS, None, &drain);
                runtime::spawn(connection.clone().run(Box::pin(serve_operator(connection, stream))));
            }
            Ok(_) => tracing::debug!("closing another user's connection to the gateway's socket"),
            Err(error) => {
                tracing::warn!(%error, "the gateway's socket cannot accept a connection");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
}

/// Serves the connections of the other replicas, if there are any.
pub(crate) fn serve_replicas(gateway: &Arc<Gateway>, drain: Drain, tasks: &TaskSet) {
    let Some(owners) = &gateway.options.owners else { return };
    let gateway = gateway.clone();
    let handler: Handler = Box::new(move |stream, peer| {
        let connection = Connection::new(gateway.clone(), peer, None, &drain);
        Box::pin(connection.clone().run(serve_replica(connection, stream)))
    });
    owners.serve(forwarding::SERVICE, tasks, handler);
}

impl Connection {
    fn new(
        gateway: Arc<Gateway>,
        peer: IpAddr,
        limits: Option<(OwnedSemaphorePermit, Lease<IpAddr>)>,
        drain: &Drain,
    ) -> Self {
        let upstreams = gateway.options.owners.clone().map(|owners| Upstreams::new(owners, forwarding::SERVICE, peer));
        Self {
            gateway,
            peer,
            permit: Arc::new(ConnectionPermit { _limits: limits, stream: OnceLock::new() }),
            drain: drain.clone(),
            tracked: drain.connection(),
            upstreams: upstreams.map(Arc::new),
        }
    }

    /// Runs the future that serves the connection, until the gateway stops.
    async fn run(self, serving: impl Future<Output = Result<(), BoxError>>) {
        if let Some(Err(error)) = self.drain.unless_stopped(&self.gateway.shutdown, self.tracked.run(serving)).await {
            tracing::debug!(peer = %self.peer, %error, "a gateway connection failed");
        }
    }

    /// Starts to serve a request. With `is_last`, the response ends an HTTP/1.1 connection.
    fn respond(
        &self,
        mut request: http::Request<Incoming>,
        is_last: bool,
    ) -> impl Future<Output = Result<http::Response<HeldBody<Body>>, Infallible>> + Send + use<> {
        let Self { gateway, peer, permit, drain, tracked, upstreams } = self.clone();
        request.extensions_mut().insert(permit.clone());
        let hold = drain.request();
        tracked.begin_request(request.version());
        let response = Box::pin(dispatch::handle(gateway, peer, upstreams, request.map(Body::new)));
        async move {
            let mut response = drain.unless_handed_over(response).await.unwrap_or_else(restarting);
            if response.status() == StatusCode::SWITCHING_PROTOCOLS {
                permit.stream.get_or_init(|| drain.stream());
            } else if is_last {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            tracked.finish_response(&mut response);
            // A followed log never ends, so the body counts only as an exchange.
            let response = response.map(|body| HeldBody::new(body, Some(drain.exchange())));
            drop(hold);
            Ok(response)
        }
    }
}

async fn serve_client(
    connection: Connection,
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
) -> Result<(), BoxError> {
    let gateway = &connection.gateway;
    let read_timeout = gateway.options.limits.read_timeout;
    rustix::net::sockopt::set_tcp_user_timeout(&stream, WRITE_TIMEOUT_MILLIS)?;
    let tls = match tls {
        Some(from_files) => Some(from_files),
        None => timeout(read_timeout, automatic_tls(gateway)).await??,
    };
    let socket = tls::accept(tls, stream, read_timeout).await?;
    let own_cookies = gateway.site.cookie_names();
    let filtering = foreign_cookies::remove(socket, &own_cookies, MAX_HEADER_BYTES);
    let (socket, foreign_cookie_bytes) = timeout(read_timeout, filtering).await??;
    // Only the first request is filtered, so a second one with the same cookies could exceed the limit.
    let serves_one_request = foreign_cookie_bytes > MAX_HEADER_BYTES / 2;
    let service = hyper::service::service_fn(|request| connection.respond(request, serves_one_request));
    let config = Config::new().header_timeout(read_timeout).max_header_bytes(MAX_HEADER_BYTES as u32);
    config.serve_http1(socket, service).with_graceful_shutdown(connection.tracked.closing()).await
}

async fn serve_operator(connection: Connection, stream: UnixStream) -> Result<(), BoxError> {
    let service = hyper::service::service_fn(|mut request: http::Request<Incoming>| {
        socket::mark(request.extensions_mut());
        connection.respond(request, false)
    });
    let read_timeout = connection.gateway.options.limits.read_timeout;
    let config = Config::new().header_timeout(read_timeout).max_header_bytes(MAX_HEADER_BYTES as u32);
    config.serve_http1(stream, service).with_graceful_shutdown(connection.tracked.closing()).await
}

/// The other replica has applied the limits and timeouts, and closes the connection with that of its client.
async fn serve_replica(connection: Connection, stream: Box<dyn Stream>) -> Result<(), BoxError> {
    let (tracked, ping_interval) = (connection.tracked.clone(), connection.gateway.options.limits.read_timeout);
    let service = hyper::service::service_fn(move |mut request: http::Request<Incoming>| {
        Forwarded::receive(&mut request);
        if request.extensions().get::<Forwarded>().map(Forwarded::note) == Some(socket::FORWARDING_NOTE) {
            socket::mark(request.extensions_mut());
        }
        connection.respond(request, false)
    });
    let config =
        Config::new().without_header_timeout().max_header_bytes(MAX_HTTP2_HEADER_BYTES).ping_interval(ping_interval);
    config.serve_auto(stream, service).with_graceful_shutdown(tracked.closing()).await
}

/// The response to a request that has outlasted the drain.
fn restarting() -> http::Response<Body> {
    ErrorKind::ClusterUnavailable.with("the server is restarting; try again").into_response()
}

/// Returns the configuration with the certificate from [`Options::certificates`](crate::Options::certificates).
async fn automatic_tls(gateway: &Gateway) -> Result<Option<Arc<ServerConfig>>, BoxError> {
    let Some(source) = &gateway.options.certificates else { return Ok(None) };
    let host = gateway.options.public_url.host_str().unwrap_or_default();
    Ok(Some(Arc::new(certificates::server_config(source.certificate(host, Holder::Operator).await?))))
}
