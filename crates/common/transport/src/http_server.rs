//! The configuration of every HTTP server: its limits, and the graceful shutdown of a connection.
//!
//! The defaults suit a public listener. The caller accepts the connections, limits their number and terminates TLS.
#![expect(clippy::disallowed_methods, reason = "the shared implementation")]

mod connection;
#[cfg(test)]
mod tests;

pub use connection::Connection;
pub use hyper_util::service::TowerToHyperService;

use crate::tcp::{Acceptor, Stream};
use hyper::body::{Body, Bytes, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::{Service, service_fn};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use runtime::{BoxError, Shutdown};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;

/// hyper's minimum for the buffers of an HTTP/1 connection.
const MIN_BUFFER_BYTES: usize = 8 << 10;
const LARGE_BUFFER_BYTES: usize = 408 << 10;

/// The limits and settings of a server's connections.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    header_timeout: Option<Duration>,
    max_header_bytes: u32,
    min_buffer_bytes: usize,
    half_close: bool,
    preserve_header_case: bool,
    date_header: bool,
    max_streams: u32,
    ping_interval: Option<Duration>,
    ping_timeout: Duration,
    stream_window_bytes: u32,
    connection_window_bytes: u32,
    limits_resets: bool,
}

impl Default for Config {
    fn default() -> Self {
        Self::new()
    }
}

/// Applies the HTTP/1 settings. hyper and hyper-util have builders with the same methods, but no common trait.
macro_rules! configure_http1 {
    ($config:expr, $builder:expr) => {
        $builder
            .timer(TokioTimer::new())
            .header_read_timeout($config.header_timeout)
            .max_buf_size($config.min_buffer_bytes.max($config.max_header_bytes as usize))
            .half_close($config.half_close)
            .preserve_header_case($config.preserve_header_case)
            .auto_date_header($config.date_header)
    };
}

/// Applies the HTTP/2 settings.
macro_rules! configure_http2 {
    ($config:expr, $builder:expr) => {
        $builder
            .timer(TokioTimer::new())
            .max_header_list_size($config.max_header_bytes)
            .max_concurrent_streams($config.max_streams)
            .keep_alive_interval($config.ping_interval)
            .keep_alive_timeout($config.ping_timeout)
            .initial_stream_window_size($config.stream_window_bytes)
            .initial_connection_window_size($config.connection_window_bytes);
        if !$config.limits_resets {
            $builder.max_pending_accept_reset_streams(usize::MAX).max_local_error_reset_streams(None);
        }
    };
}

impl Config {
    /// Allows 30 seconds and 64 KiB for the headers of a request, and 200 HTTP/2 streams with windows of 1 MiB.
    pub const fn new() -> Self {
        Self {
            header_timeout: Some(Duration::from_secs(30)),
            max_header_bytes: 64 << 10,
            min_buffer_bytes: MIN_BUFFER_BYTES,
            half_close: false,
            preserve_header_case: false,
            date_header: true,
            max_streams: 200,
            ping_interval: None,
            ping_timeout: Duration::from_secs(20),
            stream_window_bytes: 1 << 20,
            connection_window_bytes: 1 << 20,
            limits_resets: true,
        }
    }

    /// Limits the wait for the headers of each HTTP/1 request, which also closes an idle connection. With HTTP/2, it
    /// applies only to the first request of [`Self::serve_auto`].
    pub const fn header_timeout(self, timeout: Duration) -> Self {
        Self { header_timeout: Some(timeout), ..self }
    }

    /// Removes the header timeout. Use it if the peer is trusted, or if the caller closes silent connections.
    pub const fn without_header_timeout(self) -> Self {
        Self { header_timeout: None, ..self }
    }

    /// Limits the size of a request's headers. It is also the size of an HTTP/1 connection's buffers.
    pub const fn max_header_bytes(self, max_header_bytes: u32) -> Self {
        Self { max_header_bytes, ..self }
    }

    /// Lets the buffers of [`Self::serve_http1`] grow beyond the header limit, for the throughput of large bodies.
    pub const fn large_buffers(self) -> Self {
        Self { min_buffer_bytes: LARGE_BUFFER_BYTES, ..self }
    }

    /// Still responds to an HTTP/1 client that has closed its sending side.
    pub const fn half_close(self) -> Self {
        Self { half_close: true, ..self }
    }

    /// Keeps the case of HTTP/1 header names, for a proxy.
    pub const fn preserve_header_case(self) -> Self {
        Self { preserve_header_case: true, ..self }
    }

    /// Adds no `Date` header to HTTP/1 responses.
    pub const fn without_date_header(self) -> Self {
        Self { date_header: false, ..self }
    }

    /// Limits the concurrent requests of an HTTP/2 connection.
    pub const fn max_streams(self, max_streams: u32) -> Self {
        Self { max_streams, ..self }
    }

    /// Sends a ping when an HTTP/2 client has been silent for `interval`. By default, there are no pings.
    pub const fn ping_interval(self, interval: Duration) -> Self {
        Self { ping_interval: Some(interval), ..self }
    }

    /// Closes an HTTP/2 connection whose client does not respond to a ping in time. The default is 20 seconds.
    pub const fn ping_timeout(self, ping_timeout: Duration) -> Self {
        Self { ping_timeout, ..self }
    }

    /// Sets the HTTP/2 receive windows of each stream and of the connection.
    pub const fn windows(self, stream_window_bytes: u32, connection_window_bytes: u32) -> Self {
        Self { stream_window_bytes, connection_window_bytes, ..self }
    }

    /// Keeps an HTTP/2 connection open however many streams are reset. Use it only if the peer is trusted.
    pub const fn without_reset_limits(self) -> Self {
        Self { limits_resets: false, ..self }
    }

    /// Serves HTTP/1, with protocol upgrades.
    pub fn serve_http1<'a, S, B>(self, stream: impl Stream, service: S) -> Connection<'a>
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Send + 'a,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let mut builder = http1::Builder::new();
        configure_http1!(self, builder);
        builder.max_header_size(self.max_header_bytes as usize);
        // iroh's relay downcasts an upgraded connection to `TokioIo` of its own stream, so nothing else may wrap it.
        let serving = builder.serve_connection(TokioIo::new(stream), service).with_upgrades();
        Connection::new(serving, |serving| serving.graceful_shutdown())
    }

    /// Serves HTTP/2 to a known peer. The connection stays open without requests.
    pub fn serve_http2<'a, S, B>(self, stream: impl Stream, service: S) -> Connection<'a>
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Send + 'a,
        S::Future: Send + 'static,
        S::Error: Into<BoxError>,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let mut builder = http2::Builder::new(TokioExecutor::new());
        configure_http2!(self, builder);
        let serving = builder.serve_connection(TokioIo::new(stream), service);
        Connection::new(serving, |serving| serving.graceful_shutdown())
    }

    /// Serves HTTP/1 with protocol upgrades, or HTTP/2 if the client begins with its preface.
    pub fn serve_auto<'a, S, B>(self, stream: impl Stream, service: S) -> Connection<'a>
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Send + 'a,
        S::Future: Send + 'static,
        S::Error: Into<BoxError>,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let mut builder = auto::Builder::new(TokioExecutor::new());
        configure_http1!(self, builder.http1());
        configure_http2!(self, builder.http2());
        // hyper-util has no timeout while it detects the protocol, and hyper has none for HTTP/2.
        let has_request = Arc::new(AtomicBool::new(false));
        let service = service_fn({
            let has_request = has_request.clone();
            move |request: Request<Incoming>| {
                has_request.store(true, Ordering::Relaxed);
                service.call(request)
            }
        });
        let serving = builder.serve_connection_with_upgrades(TokioIo::new(stream), service).into_owned();
        let connection = Connection::new(serving, |serving| serving.graceful_shutdown());
        match self.header_timeout {
            Some(timeout) => connection.with_first_request_timeout(timeout, has_request),
            None => connection,
        }
    }

    /// Serves HTTP/1 on each connection of `listener`, in a task and with the service for the client's address. `name`
    /// identifies the server in the log. When the future is dropped, the connections finish their requests and close.
    pub fn serve_listener<S, B>(
        self,
        listener: TcpListener,
        name: &'static str,
        mut service_for: impl FnMut(SocketAddr) -> S + Send,
    ) -> impl Future<Output = Infallible> + Send
    where
        S: Service<Request<Incoming>, Response = Response<B>> + Send + 'static,
        S::Future: Send,
        S::Error: Into<BoxError>,
        B: Body<Data = Bytes> + Send + 'static,
        B::Error: Into<BoxError>,
    {
        let dropped = Shutdown::new();
        async move {
            let _guard = dropped.trigger_on_drop();
            loop {
                let (stream, peer) = Acceptor::new(&listener, name).accept().await;
                let connection = self.serve_http1(stream, service_for(peer));
                runtime::spawn(serve_until(connection, dropped.clone(), name));
            }
        }
    }
}

async fn serve_until(connection: Connection<'static>, shutdown: Shutdown, name: &'static str) {
    if let Err(error) = connection.with_graceful_shutdown(shutdown.triggered()).await {
        tracing::debug!(%error, "a connection to {name} failed");
    }
}
