//! The reverse tunnels that nodes open to the server, and requests to nodes through them.
//!
//! Nodes have no inbound port. A tunnel is a connection that a node keeps open, on which the server sends HTTP/2
//! requests.

mod handover;
mod heartbeats;
mod options;
mod suspension;
mod traffic;

pub(crate) use handover::TunnelSocket;
pub(crate) use heartbeats::is_heartbeat;
pub use options::StreamOptions;
pub use suspension::SuspendedClusters;

use crate::connect::ConnectHandler;
use crate::request::{ClusterScope, RequestContext};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::stream;
use http::{Request, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use node_api::heartbeat::{RARE_PING_INTERVAL, RARE_PINGS_HEADER};
use node_api::start_values::Digests;
use node_api::tunnel::{FRAMES_HEADER, MAX_URI_BYTES, PROTOCOL, QUERY_HEADER};
use parking_lot::{Mutex, RwLock};
use runtime::Shrink;
use serde_json::Value;
use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;
use tokio::time::Instant;
use transport::tcp::{FramedStream, Stream};

const NODE_USER_PREFIX: &str = "system:node:";
const MAX_STATUS_BYTES: usize = 64 * 1024;
const MAX_DIGESTS_BYTES: usize = 1 << 20;
/// The HTTP/2 receive window of one stream, which limits the data that is buffered for a slow client.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The sum of the windows of 4096 streams, so that slow clients cannot stall the other streams of a tunnel.
const CONNECTION_WINDOW_BYTES: u32 = 4096 * STREAM_WINDOW_BYTES;

type ClusterAndNode = (String, String);
type StreamObserver = Box<dyn Fn(&str) -> StreamGuard + Send + Sync>;
type ReadObserver = Box<dyn Fn(&str, &str) -> StreamGuard + Send + Sync>;

/// Marks a client's stream as open until it is dropped.
pub(crate) type StreamGuard = Box<dyn Send + Sync>;

/// A connection through a tunnel.
pub(crate) type Connection = TokioIo<hyper::upgrade::Upgraded>;

struct Tunnel {
    /// Distinguishes this tunnel from a newer one of the same node, which must stay registered when this one closes.
    id: u64,
    sender: http2::SendRequest<Body>,
    handover: handover::Method,
}

/// The tunnels of all nodes, by cluster name and node name.
pub struct TunnelHub {
    pub(crate) options: StreamOptions,
    tunnels: Mutex<HashMap<ClusterAndNode, Tunnel>>,
    /// Notified when a node connects.
    connected: Notify,
    reconnect_deadline: Mutex<Instant>,
    next_id: AtomicU64,
    stream_observer: RwLock<Option<StreamObserver>>,
    read_observer: RwLock<Option<ReadObserver>>,
    suspended_clusters: RwLock<Option<Arc<dyn SuspendedClusters>>>,
    traffic: traffic::Counters,
}

impl std::fmt::Debug for TunnelHub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TunnelHub").field("options", &self.options).finish_non_exhaustive()
    }
}

impl TunnelHub {
    /// Creates an empty hub.
    pub fn new(options: StreamOptions) -> Arc<Self> {
        Arc::new(Self {
            options,
            tunnels: Mutex::default(),
            connected: Notify::new(),
            reconnect_deadline: Mutex::new(Instant::now()),
            next_id: AtomicU64::new(0),
            stream_observer: RwLock::default(),
            read_observer: RwLock::default(),
            suspended_clusters: RwLock::default(),
            traffic: traffic::Counters::default(),
        })
    }

    /// Calls `observer` with the cluster's name whenever a client starts an exec, attach, port-forward, proxy or
    /// followed log stream to a Pod. Proxied requests and logs that a Pod of the cluster reads are not reported. The
    /// returned value is dropped when the stream ends. It replaces any earlier observer.
    pub fn observe_streams(&self, observer: impl Fn(&str) -> Box<dyn Send + Sync> + Send + Sync + 'static) {
        *self.stream_observer.write() = Some(Box::new(observer));
    }

    pub(crate) fn begin_stream(&self, cluster: &str) -> Option<StreamGuard> {
        self.stream_observer.read().as_ref().map(|observer| observer(cluster))
    }

    /// Calls `observer` with the names of the cluster and the node whenever a client starts to read output that can
    /// outlast its Pod: a log, exec or attach. The returned value is dropped when the stream ends. It replaces any
    /// earlier observer.
    pub fn observe_reads(&self, observer: impl Fn(&str, &str) -> Box<dyn Send + Sync> + Send + Sync + 'static) {
        *self.read_observer.write() = Some(Box::new(observer));
    }

    pub(crate) fn begin_read(&self, cluster: &str, node: &str) -> Option<StreamGuard> {
        self.read_observer.read().as_ref().map(|observer| observer(cluster, node))
    }

    fn tunnels(&self) -> parking_lot::MutexGuard<'_, HashMap<ClusterAndNode, Tunnel>> {
        self.tunnels.lock()
    }

    pub(crate) fn is_connected(&self, cluster: &str, node: &str) -> bool {
        self.tunnels().get(&(cluster.to_owned(), node.to_owned())).is_some_and(|tunnel| !tunnel.sender.is_closed())
    }

    async fn wait_for_sender(&self, key: &ClusterAndNode) -> Option<http2::SendRequest<Body>> {
        let wait = async {
            loop {
                let connected = self.connected.notified();
                if let Some(sender) = self.tunnels().get(key).map(|tunnel| tunnel.sender.clone())
                    && !sender.is_closed()
                {
                    return sender;
                }
                connected.await;
            }
        };
        let mut wait = std::pin::pin!(wait);
        let mut deadline = Instant::now() + self.options.tunnel_wait;
        loop {
            if let Ok(sender) = tokio::time::timeout_at(deadline, &mut wait).await {
                return Some(sender);
            }
            // A server that is starting may have extended the period during the wait.
            let reconnect_deadline = *self.reconnect_deadline.lock();
            if reconnect_deadline <= deadline {
                return None;
            }
            deadline = reconnect_deadline;
        }
    }

    /// Sends a request to a node. The response body may still be streaming.
    ///
    /// # Errors
    /// If the node is suspended, has no tunnel, times out, or responds with an error status.
    pub(crate) async fn send(
        &self,
        cluster: &str,
        node: &str,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, ApiError> {
        self.refuse_if_suspended(cluster)?;
        self.send_to_agent(cluster, node, request).await
    }

    /// Like [`Self::send`], for a request that the agent answers even if the node's Pods are frozen.
    async fn send_to_agent(
        &self,
        cluster: &str,
        node: &str,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, ApiError> {
        let key = (cluster.to_owned(), node.to_owned());
        let dial_error = |message: &str| ApiError::internal(format!("error dialing backend: node {node:?}: {message}"));
        let mut sender = self.wait_for_sender(&key).await.ok_or_else(|| {
            ApiError::unavailable(format!("error dialing backend: node {node:?} has no connection to its cluster"))
        })?;
        let result = tokio::time::timeout(self.options.answer_timeout, sender.send_request(request)).await;
        let response = match result {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return Err(dial_error(&runtime::error_chain(&error))),
            Err(_) => return Err(dial_error("it did not answer in time")),
        };
        if response.status().is_success() {
            return Ok(response);
        }
        let status = response.status();
        let body = Limited::new(response.into_body(), MAX_STATUS_BYTES).collect().await;
        let body = body.map_err(|error| dial_error(&error.to_string()))?.to_bytes();
        let reported = serde_json::from_slice::<Value>(&body).ok().and_then(|value| ApiError::from_status(&value));
        Err(reported.unwrap_or_else(|| dial_error(&format!("{status}: {}", String::from_utf8_lossy(&body)))))
    }

    /// Opens a bidirectional byte stream to a node: posts the data from `input` to `path`, and returns the response body.
    pub(crate) async fn open_stream(
        &self,
        cluster: &str,
        node: &str,
        path: &str,
        input: tokio::sync::mpsc::Receiver<Bytes>,
    ) -> Result<Incoming, ApiError> {
        self.open_stream_with_reset(cluster, node, path, input, || false).await
    }

    /// Like [`Self::open_stream`], but resets the stream if `is_reset` returns `true` at the end of `input`.
    pub(crate) async fn open_stream_with_reset(
        &self,
        cluster: &str,
        node: &str,
        path: &str,
        mut input: tokio::sync::mpsc::Receiver<Bytes>,
        is_reset: impl Fn() -> bool + Send + 'static,
    ) -> Result<Incoming, ApiError> {
        let frames = stream::poll_fn(move |context| {
            input.poll_recv(context).map(|data| match data {
                Some(data) => Some(Ok(Frame::data(data))),
                None if is_reset() => Some(Err(BoxError::from("the client has reset the stream"))),
                None => None,
            })
        });
        let request = match path.split_once('?') {
            Some((route, query)) if path.len() > MAX_URI_BYTES => Request::post(route).header(QUERY_HEADER, query),
            _ => Request::post(path),
        };
        let request = request.body(StreamBody::new(frames).boxed_unsync()).map_err(ApiError::internal)?;
        Ok(self.send(cluster, node, request).await?.into_body())
    }

    /// Makes a node write the cached data of its persistent volumes to their disks.
    pub async fn flush_volumes(&self, cluster: &str, node: &str) -> Result<(), ApiError> {
        self.command(cluster, node, "flush").await.map(drop)
    }

    /// Makes the connected nodes of a cluster compare their file systems with the sizes of their volumes. It does not wait
    /// for them.
    pub fn request_size_checks(&self, cluster: &str) {
        for (_, tunnel) in self.tunnels().iter().filter(|((owner, _), _)| owner == cluster) {
            let request = Request::post("http://node/check-sizes").body(empty()).expect("the URL is valid");
            let mut sender = tunnel.sender.clone();
            let limit = self.options.answer_timeout;
            runtime::spawn(async move { drop(tokio::time::timeout(limit, sender.send_request(request)).await) });
        }
    }

    /// Asks a node with which values the containers of a Pod have started. `pod_path` is `namespace/name/uid`. Returns
    /// `None` if the node does not have the Pod.
    ///
    /// # Errors
    /// If the node has no tunnel, does not respond, or sends an invalid response.
    pub async fn read_start_digests(
        &self,
        cluster: &str,
        node: &str,
        pod_path: &str,
    ) -> Result<Option<Digests>, ApiError> {
        let request = Request::get(format!("http://node/start-digests/{pod_path}"));
        let request = request.body(empty()).map_err(ApiError::internal)?;
        let response = match self.send_to_agent(cluster, node, request).await {
            Err(error) if error.code == 404 => return Ok(None),
            result => result?,
        };
        let invalid = || ApiError::internal(format!("node {node:?} has sent an incomplete or invalid response"));
        let read = Limited::new(response.into_body(), MAX_DIGESTS_BYTES).collect();
        let Ok(Ok(body)) = tokio::time::timeout(self.options.answer_timeout, read).await else { return Err(invalid()) };
        serde_json::from_slice(&body.to_bytes()).map(Some).map_err(|_| invalid())
    }

    async fn command(&self, cluster: &str, node: &str, name: &str) -> Result<Response<Incoming>, ApiError> {
        let request = Request::post(format!("http://node/{name}")).body(empty()).map_err(ApiError::internal)?;
        self.send_to_agent(cluster, node, request).await
    }

    /// Opens a TCP connection from a node to `address`.
    ///
    /// # Errors
    /// If the node has no tunnel, times out, or cannot connect.
    pub async fn connect(&self, cluster: &str, node: &str, address: SocketAddr) -> Result<Connection, ApiError> {
        let request = Request::connect(address.to_string()).body(empty()).map_err(ApiError::internal)?;
        let response = self.send(cluster, node, request).await?;
        Ok(TokioIo::new(hyper::upgrade::on(response).await.map_err(ApiError::internal)?))
    }

    /// Like [`Self::connect`], for a proxy. Reading fails if the peer resets the connection, and dropping the stream
    /// without a shutdown resets it. An agent that does not confirm [`FRAMES_HEADER`] turns both into a normal end.
    pub async fn connect_with_resets(
        &self,
        cluster: &str,
        node: &str,
        address: SocketAddr,
    ) -> Result<Box<dyn Stream>, ApiError> {
        let request = Request::connect(address.to_string()).header(FRAMES_HEADER, "1");
        let request = request.body(empty()).map_err(ApiError::internal)?;
        let response = self.send(cluster, node, request).await?;
        let is_framed = response.headers().contains_key(FRAMES_HEADER);
        let connection = TokioIo::new(hyper::upgrade::on(response).await.map_err(ApiError::internal)?);
        if is_framed {
            return Ok(Box::new(FramedStream::new(connection)));
        }
        Ok(Box::new(connection))
    }

    async fn serve(
        self: Arc<Self>,
        key: ClusterAndNode,
        upgrade: hyper::upgrade::OnUpgrade,
        handover: handover::Method,
        has_rare_pings: bool,
    ) -> Result<(), BoxError> {
        let ping_interval = if has_rare_pings { RARE_PING_INTERVAL } else { self.options.keep_alive_interval };
        let connection = TokioIo::new(self.traffic.count(&key.0, TokioIo::new(upgrade.await?)));
        let (sender, connection) = http2::Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .keep_alive_interval(ping_interval)
            .keep_alive_timeout(self.options.keep_alive_timeout)
            .keep_alive_while_idle(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            // Cancelled requests reset their streams, which must never close the tunnel.
            .max_local_error_reset_streams(None)
            .handshake::<_, Body>(connection)
            .await?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        self.tunnels().insert(key.clone(), Tunnel { id, sender, handover });
        self.connected.notify_waiters();
        tracing::debug!(cluster = key.0, node = key.1, "tunnel opened");
        let result = connection.await;
        let mut tunnels = self.tunnels();
        if tunnels.get(&key).is_some_and(|tunnel| tunnel.id == id) {
            tunnels.remove(&key);
            tunnels.shrink_if_sparse();
        }
        drop(tunnels);
        tracing::debug!(cluster = key.0, node = key.1, "tunnel closed");
        Ok(result?)
    }
}

/// A node opens its tunnel with an HTTP/1.1 upgrade. The server then acts as the HTTP/2 client on that connection.
#[async_trait]
impl ConnectHandler for Arc<TunnelHub> {
    async fn connect(
        &self,
        context: &RequestContext,
        _object: Value,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else {
            return Err(ApiError::bad_request("a tunnel belongs to one cluster"));
        };
        let node =
            context.user.name.strip_prefix(NODE_USER_PREFIX).ok_or_else(|| {
                ApiError::forbidden("", "nodes", &context.user.name, "only a node may open its tunnel")
            })?;
        let protocol = request.headers().get(header::UPGRADE).and_then(|value| value.to_str().ok());
        if !protocol.is_some_and(|protocol| protocol.eq_ignore_ascii_case(PROTOCOL)) {
            return Err(ApiError::bad_request(format!("expected an upgrade to {PROTOCOL}")));
        }
        let key = (cluster.clone(), node.to_owned());
        {
            let tunnels = self.tunnels();
            if tunnels.len() >= self.options.max_tunnels && !tunnels.contains_key(&key) {
                return Err(ApiError::unavailable("too many nodes are connected"));
            }
        }
        let has_rare_pings = self.accepts_rare_pings(request.headers());
        let upgrade = hyper::upgrade::on(&mut request);
        let (hub, handover) = (self.clone(), handover::Method::of(&request));
        runtime::spawn(async move {
            let (cluster, node) = key.clone();
            if let Err(error) = hub.serve(key, upgrade, handover, has_rare_pings).await {
                tracing::info!(cluster, node, error = runtime::error_chain(&*error), "the tunnel of a node ended");
            }
        });
        let mut response = switching_protocols(PROTOCOL, &[]);
        if has_rare_pings {
            response.headers_mut().insert(RARE_PINGS_HEADER, header::HeaderValue::from_static("1"));
        }
        Ok(response)
    }
}

/// Builds a `101 Switching Protocols` response with the additional `headers`.
pub(crate) fn switching_protocols(protocol: &str, headers: &[(header::HeaderName, &str)]) -> Response<Body> {
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(header::CONNECTION, "Upgrade")
        .header(header::UPGRADE, protocol);
    for (name, value) in headers {
        response = response.header(name, *value);
    }
    response.body(empty()).expect("the header names and values are valid")
}

/// An empty body.
pub(crate) fn empty() -> Body {
    Empty::<Bytes>::new().map_err(|never| match never {}).boxed_unsync()
}
