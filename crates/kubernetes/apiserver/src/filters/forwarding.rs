//! Forwards a request to the replica that owns its logical cluster (one of the isolated Kubernetes APIs).
//!
//! This filter runs after authentication, which determines the cluster if the path names none. The owner receives the
//! client's certificate and address, and runs all filters itself, so the request is audited once.
//!
//! While the owner is unknown or unreachable, the request waits. A request that has been sent is never sent again,
//! because it may have taken effect.

use super::Caller;
use super::flow_control::is_long_running;
use crate::backends::replica;
use crate::concurrency::socket::CloseHandle;
use crate::endpoints::paths::is_health;
use crate::http_util::headers;
use crate::http_util::respond::GuardedBody;
use crate::pki::ServerKeys;
use crate::request::{ClusterScope, ExportPath, ParsedRequest, ROOT_CLUSTER, RequestInfo};
use crate::routing::{ClusterOwner, Hello, Route, Router};
use apimachinery::status::ApiError;
use controller_runtime::{Body, BoxError};
use http::{HeaderValue, Request, Response};
use hyper::client::conn::http2::SendRequest;
use parking_lot::Mutex;
use runtime::{Shutdown, error_chain};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for an owner. It covers a failover with the default lease duration.
const OWNER_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A replica that has just handed over a cluster passes on the requests that still reach it.
const MAX_HOPS: u8 = 2;
/// More than the number of routes that exist at one time.
const MAX_ROUTES_PER_CONNECTION: usize = 256;

pub(crate) struct Forwarder {
    pub(crate) router: Arc<dyn Router>,
    keys: Arc<ServerKeys>,
    stopping: Shutdown,
    /// The sockets to close when a route ends, by route ID.
    sockets: Arc<Mutex<HashMap<u64, Vec<CloseHandle>>>>,
}

enum Upstream {
    Shared(SendRequest<Body>),
    Dedicated(Box<replica::Connection>),
}

impl Forwarder {
    pub(crate) fn new(router: Arc<dyn Router>, keys: Arc<ServerKeys>, stopping: Shutdown) -> Self {
        Self { router, keys, stopping, sockets: Arc::default() }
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
        request: &mut Request<Body>,
    ) -> Result<Option<Response<Body>>, ApiError> {
        let ClusterScope::One(cluster) = &info.cluster else { return Ok(None) };
        // A provider's request for one of its consumers needs that cluster's webhooks and limits.
        let cluster = ExportPath::of(info).and_then(|path| path.consumer).unwrap_or(cluster);
        if matches!(caller, Caller::Local(_)) || is_health(&info.path) {
            return Ok(None);
        }
        let is_upgrade = headers::upgrade_protocol(request.headers()).is_some();
        let Some(upstream) = self.find_owner(caller, cluster, is_upgrade).await? else { return Ok(None) };
        let mut request = std::mem::take(request);
        if let (false, Ok(audit_id)) = (audit_id.is_empty(), HeaderValue::try_from(audit_id)) {
            request.headers_mut().insert("audit-id", audit_id);
        }
        let result = match upstream {
            Upstream::Shared(sender) => replica::send(sender, request).await,
            Upstream::Dedicated(connection) => replica::send_once(*connection, request).await,
        };
        let response = result.map_err(|error| {
            tracing::debug!(cluster, error = error_chain(&*error), "a forwarded request failed");
            ApiError::unavailable(
                "the replica that owns the cluster did not respond; the request may have been applied",
            )
        })?;
        if is_long_running(info) {
            return Ok(Some(response.map(|body| GuardedBody::wrap(body, (), &self.stopping))));
        }
        Ok(Some(response))
    }

    /// Waits until the cluster is local, or there is a connection to its owner.
    async fn find_owner(
        &self,
        caller: Caller<'_>,
        cluster: &str,
        is_upgrade: bool,
    ) -> Result<Option<Upstream>, ApiError> {
        let deadline = Instant::now() + OWNER_TIMEOUT;
        let hops = caller.peer().map_or(0, |peer| peer.routes.hops);
        loop {
            if let Some(route) = self.router.route(cluster) {
                let Some(address) = &route.remote else {
                    self.bind_client(caller, &route);
                    return Ok(None);
                };
                if hops < MAX_HOPS {
                    let connect = tokio::time::timeout_at(deadline, self.connect(caller, &route, address, is_upgrade));
                    match route.ended.unless_triggered(connect).await {
                        Some(Ok(Ok(upstream))) => return Ok(Some(upstream)),
                        Some(Ok(Err(error))) => {
                            tracing::debug!(%address, error = error_chain(&*error), "cannot connect to a replica");
                        }
                        Some(Err(_)) | None => {}
                    }
                }
            }
            if Instant::now() >= deadline || self.stopping.is_triggered() {
                return Err(retry_later(format!("the replica that owns the cluster {cluster:?} cannot be reached")));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    async fn connect(
        &self,
        caller: Caller<'_>,
        route: &Route,
        address: &str,
        is_upgrade: bool,
    ) -> Result<Upstream, BoxError> {
        let open = || async {
            let (hello, ca_pem) = (self.hello(caller), self.keys.certificate_authority());
            let (connection, socket) = replica::connect(address, &ca_pem, &hello).await?;
            self.close_when_ended(route, socket);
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
        }
    }

    /// Closes the client's connection when a local route ends. Its watches and its node tunnel then reconnect, and
    /// reach the new owner.
    fn bind_client(&self, caller: Caller<'_>, route: &Route) {
        let Some(peer) = caller.peer() else { return };
        let mut used = peer.routes.local.lock();
        if !used.contains(&route.id)
            && let Some(socket) = peer.sessions().and_then(|sessions| sessions.socket.get())
        {
            if used.len() < MAX_ROUTES_PER_CONNECTION {
                used.push(route.id);
            }
            self.close_when_ended(route, socket.clone());
        }
    }

    fn close_when_ended(&self, route: &Route, socket: CloseHandle) {
        let mut all_sockets = self.sockets.lock();
        let sockets = all_sockets.entry(route.id).or_insert_with(|| {
            let (all_sockets, route) = (Arc::clone(&self.sockets), route.clone());
            runtime::spawn(async move {
                route.ended.triggered().await;
                let sockets = all_sockets.lock().remove(&route.id);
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

/// The error for a request that has had no effect. Kubernetes clients retry it.
fn retry_later(message: String) -> ApiError {
    ApiError::unavailable(message).with_details(json!({"retryAfterSeconds": 1}))
}
