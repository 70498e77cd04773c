//! A pool of idle HTTP connections to Pods. It is keyed by cluster, because all clusters use the same Pod addresses.

use crate::Stream;
use crate::backend::Endpoint;
use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{Either, Empty};
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Shorter than the five seconds after which many servers close an idle connection, which could lose a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_IDLE_PER_CLUSTER: usize = 256;
/// Limits the response headers, and the response data that is buffered for one request.
const MAX_BUFFER_BYTES: u32 = 128 << 10;

/// The client's body, or no body for a repeated request.
type RequestBody = Either<Incoming, Empty<Bytes>>;

/// The sending half of a connection. The connection closes when this is dropped and its responses are complete.
pub(super) enum Sender {
    Http1(http1::SendRequest<RequestBody>),
    Http2(http2::SendRequest<RequestBody>),
}

impl Sender {
    pub(super) async fn handshake(stream: Box<dyn Stream>, endpoint: &Endpoint) -> hyper::Result<Self> {
        if endpoint.uses_http2 {
            let mut builder = http2::Builder::new(TokioExecutor::new());
            let (sender, connection) =
                builder.initial_stream_window_size(MAX_BUFFER_BYTES).handshake(TokioIo::new(stream)).await?;
            runtime::spawn(connection);
            return Ok(Self::Http2(sender));
        }
        let mut builder = http1::Builder::new();
        builder.max_buf_size(MAX_BUFFER_BYTES as usize).title_case_headers(true);
        Ok(Self::Http1(transport::http1::handshake_with(&builder, stream).await?))
    }

    /// Sends a request. The error contains the request if none of it was written.
    #[expect(clippy::result_large_err, reason = "hyper returns the request in its error")]
    pub(super) async fn send(
        &mut self,
        request: Request<RequestBody>,
    ) -> Result<Response<Incoming>, TrySendError<Request<RequestBody>>> {
        match self {
            Self::Http1(sender) => sender.try_send_request(request).await,
            Self::Http2(sender) => sender.try_send_request(request).await,
        }
    }

    fn is_ready(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_ready(),
            Self::Http2(sender) => sender.is_ready(),
        }
    }
}

struct IdleConnection {
    endpoint: Endpoint,
    sender: Sender,
    idle_since: Instant,
}

impl IdleConnection {
    fn is_usable(&self) -> bool {
        self.idle_since.elapsed() < IDLE_TIMEOUT && self.sender.is_ready()
    }
}

#[derive(Default)]
pub(crate) struct Pool(Mutex<BTreeMap<Arc<str>, Vec<IdleConnection>>>);

impl Pool {
    /// Takes the most recently used connection to an endpoint, unless its last use was before `used_since`.
    pub(super) fn take(&self, cluster: &str, endpoint: &Endpoint, used_since: Option<Instant>) -> Option<Sender> {
        let mut by_cluster = self.lock();
        let connections = by_cluster.get_mut(cluster)?;
        let index = connections.iter().rposition(|idle| idle.endpoint == *endpoint && idle.is_usable())?;
        if used_since.is_some_and(|time| connections[index].idle_since < time) {
            return None;
        }
        Some(connections.remove(index).sender)
    }

    /// Adds a connection to the pool as soon as it can take another request.
    pub(super) fn put_when_ready(self: &Arc<Self>, cluster: Arc<str>, endpoint: Endpoint, sender: Sender) {
        match sender {
            Sender::Http1(mut sender) if !sender.is_ready() => {
                let pool = self.clone();
                runtime::spawn(async move {
                    if sender.ready().await.is_ok() {
                        pool.put(cluster, endpoint, Sender::Http1(sender));
                    }
                });
            }
            sender => self.put(cluster, endpoint, sender),
        }
    }

    fn put(&self, cluster: Arc<str>, endpoint: Endpoint, sender: Sender) {
        let mut by_cluster = self.lock();
        let connections = by_cluster.entry(cluster).or_default();
        if connections.len() >= MAX_IDLE_PER_CLUSTER {
            connections.remove(0);
        }
        connections.push(IdleConnection { endpoint, sender, idle_since: Instant::now() });
    }

    /// Closes all idle connections to an endpoint.
    pub(super) fn remove(&self, cluster: &str, endpoint: &Endpoint) {
        if let Some(connections) = self.lock().get_mut(cluster) {
            connections.retain(|idle| idle.endpoint != *endpoint);
        }
    }

    /// Runs until it is cancelled.
    pub(crate) async fn close_expired_connections(&self) {
        loop {
            tokio::time::sleep(IDLE_TIMEOUT).await;
            self.lock().retain(|_, connections| {
                connections.retain(IdleConnection::is_usable);
                !connections.is_empty()
            });
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Arc<str>, Vec<IdleConnection>>> {
        self.0.lock()
    }
}
