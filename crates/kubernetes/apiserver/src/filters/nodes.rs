//! Authentication and flow control for `/clusters/<cluster>/nodes/<node>/...`, which is outside the Kubernetes API.
//!
//! Node agents call these endpoints. `join` exchanges a single-use token, or the node's current certificate, for a new
//! client certificate. `tunnel` opens the connection through which the server reaches the node. `pod-peers` streams
//! the addresses of Pods. All other paths go to a handler that the embedding program registers.
//! `check_access` refuses stopped clusters and suspended accounts. The release of a node closes its tunnel and streams.

use super::audit::AuditAnnotations;
use super::{FilterChain, access, deadline};
use crate::auth::authentication::Peer;
use crate::auth::authorization::node;
use crate::backends::tunnel::TunnelSocket;
use crate::concurrency::budget::request::RequestBudget;
use crate::concurrency::limiter::{self, FlowKey};
use crate::endpoints::nodes::JoiningNode;
use crate::endpoints::pod_peers;
use crate::http_util::long_running::LongRunning;
use crate::http_util::respond::{self, GuardedBody};
use crate::request::{NodePath, ParsedRequest, ROOT_CLUSTER, RequestContext, RequestInfo};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Request, Response};
use serde_json::Value;

impl FilterChain {
    /// Serves a request to a node endpoint.
    pub(super) async fn serve_node(
        &self,
        peer: &Peer,
        cluster: &str,
        path: &NodePath,
        parsed: ParsedRequest,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        match path.endpoint.as_str() {
            "join" if request.method() == http::Method::POST => {
                let headers = request.headers().clone();
                let work = async {
                    // All unauthenticated clients share one quota of seats (concurrent requests). Release the seat
                    // before reading the body, so that a slow upload cannot block the others.
                    let seat = self.request_limiter.acquire(FlowKey::anonymous()).await?;
                    let joining_node =
                        JoiningNode::authenticate(&self.authenticator, cluster, &path.node, peer, &headers).await?;
                    self.storage().check_access(cluster, None).await?;
                    drop(seat);
                    let join = Box::pin(async {
                        self.endpoints
                            .join_handler
                            .join(cluster, joining_node, &self.endpoints.read_body(request).await?)
                            .await
                    });
                    Ok(limiter::run_seated(
                        &self.request_limiter,
                        &self.blocked_limiter,
                        FlowKey::cluster(cluster),
                        join,
                    )
                    .await?
                    .0)
                };
                deadline::with_timeout(self.options.request_timeout, work).await
            }
            "tunnel" => self.open_tunnel(peer, cluster, &path.node, parsed.resolve(ROOT_CLUSTER), request).await,
            node_api::peers::ENDPOINT if request.method() == http::Method::GET => {
                let user = self.authenticate_node(peer, cluster, &path.node).await?;
                self.storage().check_access(cluster, None).await?;
                let permit =
                    self.stream_limiter.acquire(FlowKey::from_request(&parsed.resolve(ROOT_CLUSTER), &user)).await?;
                let session = self.node_session(peer.sessions(), cluster, &user).await?;
                let events = pod_peers::stream(&self.endpoints.registry, cluster).await?;
                let response = Response::new(GuardedBody::wrap(events, permit, &self.stopping));
                let response = LongRunning::Watch { route_ended: None }.mark(response);
                Ok(access::end_with_session(peer.sessions(), &session, response))
            }
            service if request.method() == http::Method::POST => {
                let handler = self.endpoints.node_requests.as_ref().ok_or_else(ApiError::no_such_path)?;
                let user = self.authenticate_node(peer, cluster, &path.node).await?;
                self.storage().check_node_access(cluster, &path.node).await?;
                // These requests may wait for an image registry or a disk, so they count as long-running.
                let _permit =
                    self.stream_limiter.acquire(FlowKey::from_request(&parsed.resolve(ROOT_CLUSTER), &user)).await?;
                let work = async {
                    let budget = self.storage().budget(cluster).await?.map(|budget| RequestBudget::new(budget, false));
                    let read = Box::pin(self.endpoints.read_body(request));
                    // Only the read is in the scope, because a handler's own API requests must not add to the charge.
                    let body = match &budget {
                        Some(budget) => budget.clone().scope(read).await?,
                        None => read.await?,
                    };
                    let response = handler.handle(cluster, &path.node, service, body).await?;
                    Ok(respond::with_content_type(http::StatusCode::OK, "application/json", response))
                };
                deadline::with_timeout(self.options.request_timeout, work).await
            }
            _ => Err(ApiError::no_such_path()),
        }
    }

    /// Verifies that the peer has the client certificate of this node.
    async fn authenticate_node(&self, peer: &Peer, cluster: &str, node: &str) -> Result<UserInfo, ApiError> {
        let identity = self.authenticator.authenticate_certificate(peer).await?.ok_or_else(ApiError::unauthorized)?;
        if identity.cluster != cluster || node::node_name(&identity.user) != Some(node) {
            return Err(ApiError::unauthorized());
        }
        Ok(identity.user)
    }

    async fn open_tunnel(
        &self,
        peer: &Peer,
        cluster: &str,
        node: &str,
        info: RequestInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let handler = self.endpoints.tunnel.as_ref().ok_or_else(ApiError::no_such_path)?;
        let user = self.authenticate_node(peer, cluster, node).await?;
        // Nodes that have joined skip the access check. After their cluster is stopped, the server still needs the
        // tunnel to make them flush their volumes before they are removed.
        if !self.storage().joined_nodes(cluster).await?.names.contains(node) {
            self.storage().check_access(cluster, None).await?;
        }
        let stream_permit = self.stream_limiter.acquire(FlowKey::from_request(&info, &user)).await?;
        let session = self.node_session(peer.sessions(), cluster, &user).await?;
        let audit_annotations = AuditAnnotations::default();
        let context = RequestContext { info, user, create_refusal: None, signer: None, notes: audit_annotations };
        if let Some(socket) = peer.sessions().and_then(|sessions| sessions.socket.get()) {
            request.extensions_mut().insert(TunnelSocket { socket: socket.clone(), is_direct: peer.routes.hops == 0 });
        }
        let response = handler.connect(&context, Value::Null, request).await?;
        let response = response.map(|body| GuardedBody::wrap(body, stream_permit, &self.stopping));
        Ok(access::end_with_session(peer.sessions(), &session, response))
    }
}
