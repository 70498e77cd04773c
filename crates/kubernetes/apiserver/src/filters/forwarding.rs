//! Forwards a request to the replica that owns its logical cluster (one of the isolated Kubernetes APIs).
//!
//! This filter runs after authentication, which determines the cluster if the path names none. The owner receives the
//! client's certificate and address, and runs all filters itself, so the request is audited once.
//!
//! While the owner is unknown or unreachable, the request waits. A request that has been sent is never sent again,
//! because it may have taken effect.
//!
//! When a cluster moves, its requests in flight finish and its watches end. The connections of its nodes and its upgraded
//! connections are closed, so that they reach the new owner.

use super::Caller;
use super::flow_control::is_long_running;
use crate::backends::replica;
use crate::concurrency::socket::CloseHandle;
use crate::endpoints::paths::is_health;
use crate::http_util::headers;
use crate::http_util::long_running::LongRunning;
use crate::http_util::respond::GuardedBody;
use crate::pki::ServerKeys;
use crate::request::{ClusterScope, ExportPath, ParsedRequest, ROOT_CLUSTER, RequestInfo};
use crate::routing::{ClusterOwner, Hello, Route, Router};
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError};
use http::{HeaderValue, Method, Request, Response};
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use runtime::{Shutdown, error_chain};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use transport::drain::Drain;

/// How long a request waits for an owner. It covers a failover with the default lease duration.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// After a handover, two replicas name each other as the owner until the new one has read the table, which it does every
/// second. Each then waits briefly and returns the request to the other.
const MAX_HOPS: u8 = 16;
/// More than the number of routes that exist at one time.
const MAX_ROUTES_PER_CONNECTION: usize = 256;
/// How long the previous owner of a cluster may take to respond, once the cluster has its next owner. Until then, it holds
/// the requests that arrived after it released the cluster. It needs up to 1.4 s to read the table and pass them on, before
/// the next owner begins to serve them.
const PREVIOUS_OWNER_TIMEOUT: Duration = Duration::from_secs(5);
/// The minimum time between two warnings about an unreachable owner.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// The sockets to close when a route ends, by the route's ID and whether they wait for the cluster's next owner.
type SocketsByRoute = HashMap<(u64, bool), Vec<CloseHandle>>;

/// The part of the server that a request addresses.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Endpoint {
    Api,
    /// The endpoints for node agents.
    Node,
}

/// An extension of a long-running request that this replica serves. It is triggered when the cluster moves.
#[derive(Clone)]
pub(super) struct RouteEnded(pub(super) Shutdown);

pub(crate) struct Forwarder {
    pub(crate) router: Arc<dyn Router>,
    keys: Arc<ServerKeys>,
    stopping: Shutdown,
    drain: Drain,
    sockets: Arc<Mutex<SocketsByRoute>>,
    last_warning: Mutex<Option<Instant>>,
}

enum Upstream {
    Shared(SendRequest<Body>),
    Dedicated(Box<replica::Connection>),
}

impl Forwarder {
    pub(crate) fn new(router: Arc<dyn Router>, keys: Arc<ServerKeys>, stopping: Shutdown, drain: Drain) -> Self {
        Self { router, keys, stopping, drain, sockets: Arc::default(), last_warning: Mutex::default() }
    }

    /// Refuses requests while this replica has no lease, so that clients and load balancers try another one.
    pub(super) fn check_lease(&self, caller: Caller<'_>, parsed: &ParsedRequest) -> Result<(), ApiError> {
        if matches!(caller, Caller::Local(_))
            || self.router.route(ROOT_CLUSTER).is_some()
            || parsed.clone().resolve(ROOT_CLUSTER).path.starts_with("/livez")
        {
            return Ok(());
        }
        Err(retry_later("this replica cannot reach the store; try another replica".to_owned()))
    }

    /// Takes the request and returns the owner's response, or returns `None` if this replica must serve it.
    pub(super) async fn forward(
        &self,
        caller: Caller<'_>,
        audit_id: &str,
        info: &RequestInfo,
        endpoint: Endpoint,
        request: &mut Request<Body>,
    ) -> Result<Option<Response<Body>>, ApiError> {
        let ClusterScope::One(cluster) = &info.cluster else { return Ok(None) };
        // A provider's request for one of its consumers needs that cluster's webhooks and limits.
        let cluster = ExportPath::of(info).and_then(|path| path.consumer).unwrap_or(cluster);
        if matches!(caller, Caller::Local(_)) || is_health(&info.path) {
            return Ok(None);
        }
        let is_upgrade = headers::upgrade_protocol(request.headers()).is_some();
        let is_node_stream = endpoint == Endpoint::Node && request.method() == Method::GET;
        let deadline = Instant::now() + OWNER_TIMEOUT;
        let (response, route) = loop {
            let (route, upstream) = self.find_owner(caller, cluster, is_upgrade, deadline).await?;
            let Some(upstream) = upstream else {
                if is_upgrade || endpoint == Endpoint::Node {
                    self.bind_client(caller, &route);
                } else if let Some(lease_route) = self.router.route(ROOT_CLUSTER) {
                    self.bind_client(caller, &lease_route);
                }
                if is_long_running(info) {
                    request.extensions_mut().insert(RouteEnded(route.ended));
                }
                return Ok(None);
            };
            if let (false, Ok(audit_id)) = (audit_id.is_empty(), HeaderValue::try_from(audit_id)) {
                request.headers_mut().insert("audit-id", audit_id);
            }
            let result = match upstream {
                Upstream::Shared(sender) => replica::send(sender, request).await,
                Upstream::Dedicated(connection) => {
                    replica::send_once(*connection, std::mem::take(request)).await.map(Some)
                }
            };
            let response = result.map_err(|error| {
                tracing::debug!(cluster, error = error_chain(&*error), "a forwarded request failed");
                ApiError::unavailable(
                    "the replica that owns the cluster did not respond; the request may have been applied",
                )
            })?;
            match response {
                Some(response) => break (response, route),
                None if Instant::now() >= deadline => return Err(unreachable(cluster)),
                // The owner is restarting, and has closed the connection in order.
                None => {}
            }
        };
        let response = if is_node_stream {
            LongRunning::Watch { route_ended: Some(route.ended) }.mark(response)
        } else if is_long_running(info) {
            LongRunning::of_verb(&info.verb, Some(route.ended)).mark(response)
        } else {
            return Ok(Some(response));
        };
        Ok(Some(response.map(|body| GuardedBody::wrap(body, (), &self.stopping))))
    }

    /// Waits until the cluster is local, or there is a connection to its owner.
    async fn find_owner(
        &self,
        caller: Caller<'_>,
        cluster: &str,
        is_upgrade: bool,
        deadline: Instant,
    ) -> Result<(Route, Option<Upstream>), ApiError> {
        let hops = caller.peer().map_or(0, |peer| peer.routes.hops);
        if hops > 0 && self.router.route(cluster).is_some_and(|route| route.remote.is_some()) {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        loop {
            let route = self.router.route(cluster);
            if let Some(route) = route.clone() {
                let Some(address) = &route.remote else { return Ok((route, None)) };
                if hops < MAX_HOPS {
                    let connect = self.connect(caller, cluster, &route, address, is_upgrade);
                    match route.ended.unless_triggered(tokio::time::timeout_at(deadline, connect)).await {
                        Some(Ok(Ok(upstream))) => return Ok((route.clone(), Some(upstream))),
                        Some(Ok(Err(error))) => {
                            tracing::debug!(%address, error = error_chain(&*error), "cannot connect to a replica");
                        }
                        Some(Err(_)) | None => {}
                    }
                }
            }
            if self.stopping.is_triggered() {
                return Err(unreachable(cluster));
            }
            if Instant::now() >= deadline {
                if let Some(address) = route.and_then(|route| route.remote) {
                    self.warn_unreachable(&address);
                }
                return Err(unreachable(cluster));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    fn warn_unreachable(&self, address: &str) {
        let mut last_warning = self.last_warning.lock();
        if last_warning.is_none_or(|warned_at| warned_at.elapsed() >= WARNING_INTERVAL) {
            *last_warning = Some(Instant::now());
            tracing::warn!("cannot reach the replica at {address}; check the network and its --replica-address");
        }
    }

    async fn connect(
        &self,
        caller: Caller<'_>,
        cluster: &str,
        route: &Route,
        address: &str,
        is_upgrade: bool,
    ) -> Result<Upstream, BoxError> {
        let open = || async {
            let (hello, ca_pem) = (self.hello(caller), self.keys.certificate_authority());
            let (connection, socket) = replica::connect(address, &ca_pem, &hello).await?;
            self.close_when_ended(route, socket, (!is_upgrade).then_some(cluster));
            Ok::<_, BoxError>(connection)
        };
        let Some(peer) = caller.peer().filter(|_| !is_upgrade) else {
            return Ok(Upstream::Dedicated(Box::new(open().await?)));
        };
        let mut upstreams = peer.routes.upstreams.lock().await;
        upstreams.retain(|_, sender| !sender.is_closed());
        if let Some(sender) = upstreams.get(&route.id) {
            return Ok(Upstream::Shared(sender.clone()));
        }
        let sender = replica::multiplex(open().await?).await?;
        upstreams.insert(route.id, sender.clone());
        Ok(Upstream::Shared(sender))
    }

    fn hello(&self, caller: Caller<'_>) -> Hello {
        let peer = caller.peer();
        let owner = match caller {
            Caller::Owner(identity) => Some(ClusterOwner {
                cluster: identity.cluster.clone(),
                user: identity.user.name.clone(),
                groups: identity.user.groups.clone(),
            }),
            _ => peer.and_then(|peer| peer.routes.owner.clone()),
        };
        Hello {
            secret: self.router.secret().to_owned(),
            hops: peer.map_or(0, |peer| peer.routes.hops) + 1,
            address: peer.and_then(|peer| peer.address()),
            certificate: peer.and_then(|peer| peer.certificate()).map(Hello::encode_certificate),
            owner,
            service: None,
        }
    }

    /// Closes the client's connection when a local route ends.
    fn bind_client(&self, caller: Caller<'_>, route: &Route) {
        let Some(peer) = caller.peer() else { return };
        let mut used = peer.routes.local.lock();
        if !used.contains(&route.id)
            && let Some(socket) = peer.sessions().and_then(|sessions| sessions.socket.get())
        {
            if used.len() < MAX_ROUTES_PER_CONNECTION {
                used.push(route.id);
            }
            self.close_when_ended(route, socket.clone(), None);
        }
    }

    /// Closes a socket when its route ends. If it carries requests for `forwarded_cluster`, they get time to finish.
    fn close_when_ended(&self, route: &Route, socket: CloseHandle, forwarded_cluster: Option<&str>) {
        let key = (route.id, forwarded_cluster.is_some());
        let mut all_sockets = self.sockets.lock();
        let sockets = all_sockets.entry(key).or_insert_with(|| {
            let (all_sockets, route, drain) = (Arc::clone(&self.sockets), route.clone(), self.drain.clone());
            let (router, forwarded_cluster) = (Arc::clone(&self.router), forwarded_cluster.map(str::to_owned));
            runtime::spawn(async move {
                // All routes end when the next process takes this one's lease, and its streams must continue.
                drain.stopped(&route.ended).await;
                if let Some(cluster) = forwarded_cluster {
                    wait_for_owner(&*router, &cluster).await;
                    tokio::time::sleep(PREVIOUS_OWNER_TIMEOUT).await;
                }
                let sockets = all_sockets.lock().remove(&key);
                sockets.iter().flatten().for_each(CloseHandle::close);
            });
            Vec::new()
        });
        if sockets.len() == sockets.capacity() {
            sockets.retain(CloseHandle::is_alive);
        }
        sockets.push(socket);
    }
}

/// Waits until the cluster has a route, for at most [`OWNER_TIMEOUT`].
async fn wait_for_owner(router: &dyn Router, cluster: &str) {
    let deadline = Instant::now() + OWNER_TIMEOUT;
    while router.route(cluster).is_none() && Instant::now() < deadline {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn unreachable(cluster: &str) -> ApiError {
    retry_later(format!("the replica that owns the cluster {cluster:?} cannot be reached"))
}

/// The error for a request that has had no effect. Kubernetes clients retry it.
fn retry_later(message: String) -> ApiError {
    ApiError::unavailable(message).with_details(json!({"retryAfterSeconds": 1}))
}
