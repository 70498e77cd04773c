//! The way in: who asks, whether it is their turn, and what is written down of it.

use super::{Caller, Service, admit, is_long_running};
use crate::audit::{self, Arrived, Findings, Notes, Record};
use crate::authentication::{Peer, impersonation};
use crate::authorization::node;
use crate::bodies;
use crate::flow::{self, Party, deadline};
use crate::nodes::Joiner;
use crate::paths::DEFAULT_CLUSTER;
use crate::registry::Encoding;
use crate::request::{ClusterScope, NodePath, Parsed, RequestContext, RequestInfo, parse};
use crate::respond::growing::Growing;
use crate::respond::{self, Holding};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use serde_json::Value;

impl Service {
    /// Answers a request; errors are `Status` responses.
    pub(crate) async fn answer(&self, caller: Caller<'_>, request: Request<Body>) -> Response<Body> {
        let accepts = request.headers().get(header::ACCEPT_ENCODING).cloned();
        let network = matches!(caller, Caller::Network(_));
        let head = request.method() == http::Method::HEAD;
        let encoding = Encoding::of(request.headers());
        let id = if network || self.auditor.is_some() { audit::id(request.headers()) } else { String::new() };
        let response = match self.handle(caller, &id, request).await {
            Ok(response) => response,
            Err(error) => respond::status_error_in(encoding, &error),
        };
        if !network {
            return response;
        }
        let mut headers = HeaderMap::new();
        if let Some(accepts) = accepts {
            headers.insert(header::ACCEPT_ENCODING, accepts);
        }
        let mut response = respond::compress(&headers, response, self.options.gzip_threshold).await;
        if let Ok(id) = HeaderValue::try_from(id) {
            response.headers_mut().insert("audit-id", id);
        }
        if head { respond::head(response) } else { response }
    }

    async fn handle(&self, caller: Caller<'_>, id: &str, request: Request<Body>) -> Result<Response<Body>, ApiError> {
        let parsed = parse(request.method(), request.uri())?;
        let (user, info, peer) = match caller {
            Caller::Local(user) => (Ok(user.clone()), parsed.resolve(DEFAULT_CLUSTER), None),
            Caller::Network(peer) => {
                if let (Some(path), Some(ClusterScope::One(cluster))) = (&parsed.node, &parsed.cluster) {
                    let (path, cluster) = (path.clone(), cluster.clone());
                    return self.node(peer, &cluster, &path, parsed, request).await;
                }
                let (user, info) = self.identify(peer, parsed, request.headers()).await;
                (user, info, Some(peer))
            }
        };
        let record = match &self.auditor {
            Some(auditor) => {
                let nobody = UserInfo::default();
                let arrived = Arrived {
                    id,
                    uri: request.uri(),
                    headers: request.headers(),
                    address: peer.and_then(Peer::address),
                    info: &info,
                    user: user.as_ref().unwrap_or(&nobody),
                };
                auditor.begin(&arrived).await
            }
            None => None,
        };
        let mut findings = Findings::default();
        let Some(mut record) = record else {
            return self.proceed(peer, user?, info, request, &mut findings).await;
        };
        findings.notes = record.notes();
        let stopping = is_long_running(&info).then_some(&self.stopping);
        let result = async {
            let user = user?;
            let request = self.recorded(&mut record, &info, request).await?;
            self.proceed(peer, user, info, request, &mut findings).await
        };
        let result = result.await;
        record.complete(findings, result, stopping).await
    }

    /// The sender of a request from the network, and what is asked of which cluster.
    async fn identify(
        &self,
        peer: &Peer,
        parsed: Parsed,
        headers: &HeaderMap,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let cluster = match &parsed.cluster {
            Some(ClusterScope::One(cluster)) => cluster.clone(),
            _ => DEFAULT_CLUSTER.to_owned(),
        };
        match self.authenticator.identify(peer, headers, &cluster).await {
            Ok(identity) => {
                let home = identity.as_ref().map_or(DEFAULT_CLUSTER, |identity| &identity.cluster).to_owned();
                let info = parsed.resolve(&home);
                (admit(identity, &info), info)
            }
            Err(error) => (Err(error), parsed.resolve(DEFAULT_CLUSTER)),
        }
    }

    /// A request whose object is written down, if that is wanted.
    async fn recorded(
        &self,
        record: &mut Record,
        info: &RequestInfo,
        request: Request<Body>,
    ) -> Result<Request<Body>, ApiError> {
        let writes = matches!(info.verb.as_str(), "create" | "update" | "patch" | "delete" | "deletecollection");
        if !writes || is_long_running(info) || !record.wants_request() {
            return Ok(request);
        }
        let request = if bodies::is_foreign(request.headers()) { self.as_json(request).await? } else { request };
        let (parts, body) = request.into_parts();
        let body = self.body(Request::from_parts(parts.clone(), body)).await?;
        record.received(&body);
        Ok(Request::from_parts(parts, respond::whole(body)))
    }

    /// Answers a request whose sender is known.
    async fn proceed(
        &self,
        peer: Option<&Peer>,
        user: UserInfo,
        info: RequestInfo,
        request: Request<Body>,
        findings: &mut Findings,
    ) -> Result<Response<Body>, ApiError> {
        let notes = findings.notes.clone();
        let mut context = RequestContext { info, user, create_refusal: None, signer: None, notes };
        if peer.is_some() {
            if let Some(other) = self.acting_as(&context, request.headers()).await? {
                findings.acting_as = Some(other.clone());
                context.user = other;
            }
            return self.in_turn(context, request, findings).await;
        }
        let long = is_long_running(&context.info);
        let work = self.route(context, request, findings);
        if long { work.await } else { deadline::within(self.options.request_timeout, work).await }
    }

    /// The user on whose behalf a request is, if not on its sender's.
    async fn acting_as(&self, context: &RequestContext, headers: &HeaderMap) -> Result<Option<UserInfo>, ApiError> {
        let (Some(wanted), ClusterScope::One(cluster)) = (impersonation::requested(headers)?, &context.info.cluster)
        else {
            return Ok(None);
        };
        for need in &wanted.needs {
            self.authorizer.check(cluster, &context.user, need, None).await?;
        }
        tracing::debug!(user = context.user.name, acting_as = wanted.user.name, cluster, "impersonation");
        Ok(Some(wanted.user))
    }

    /// Answers a request from the network when it is its sender's turn.
    async fn in_turn(
        &self,
        context: RequestContext,
        request: Request<Body>,
        findings: &mut Findings,
    ) -> Result<Response<Body>, ApiError> {
        let party = Party::of(&context.info, &context.user);
        let exempt = flow::is_exempt(&context.info, &context.user);
        let long_running = is_long_running(&context.info);
        // A watch needs a seat while it starts; other streams need none.
        let needs_seat = !exempt && (!long_running || context.info.verb == "watch");
        let timeout = deadline::of(&context.info, self.options.request_timeout);
        let work = async {
            let routed = self.route(context, request, findings);
            if !needs_seat {
                return routed.await;
            }
            let (response, seat) = flow::run_seated(&self.requests, &self.blocked, party.clone(), routed).await?;
            if let Some(growing) = response.extensions().get::<Growing>() {
                growing.hold(seat);
            }
            Ok(response)
        };
        if !long_running {
            return deadline::within(timeout?, work).await;
        }
        let stream = self.streams.enter(party.clone()).await?;
        let response = work.await?;
        Ok(response.map(|body| Holding::wrap(body, stream, &self.stopping)))
    }

    /// A request of a node outside the Kubernetes API.
    async fn node(
        &self,
        peer: &Peer,
        cluster: &str,
        path: &NodePath,
        parsed: Parsed,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        match path.endpoint.as_str() {
            "join" if request.method() == http::Method::POST => {
                let headers = request.headers().clone();
                let work = async {
                    // All unauthenticated clients share this seat, so it must not be held while the body arrives.
                    let seat = self.requests.enter(Party::stranger()).await?;
                    let joiner = Joiner::authenticate(&self.authenticator, cluster, &path.node, peer, &headers).await?;
                    drop(seat);
                    let join = Box::pin(async { self.joins.join(cluster, joiner, &self.body(request).await?).await });
                    Ok(flow::run_seated(&self.requests, &self.blocked, Party::cluster(cluster), join).await?.0)
                };
                deadline::within(self.options.request_timeout, work).await
            }
            "tunnel" => self.tunnel(peer, cluster, &path.node, parsed.resolve(DEFAULT_CLUSTER), request).await,
            service if request.method() == http::Method::POST => {
                let handler = self.node_requests.as_ref().ok_or_else(ApiError::no_such_path)?;
                let user = self.authenticate_node(peer, cluster, &path.node).await?;
                // These requests may wait for a registry or a disk, so they count as long-running.
                let _permit = self.streams.enter(Party::of(&parsed.resolve(DEFAULT_CLUSTER), &user)).await?;
                let work = async {
                    let response = handler.handle(cluster, &path.node, service, self.body(request).await?).await?;
                    Ok(respond::typed(http::StatusCode::OK, "application/json", response))
                };
                deadline::within(self.options.request_timeout, work).await
            }
            _ => Err(ApiError::no_such_path()),
        }
    }

    /// Verifies that the peer has the client certificate of this node.
    async fn authenticate_node(&self, peer: &Peer, cluster: &str, node: &str) -> Result<UserInfo, ApiError> {
        let identity = self.authenticator.certificate(peer).await?.ok_or_else(ApiError::unauthorized)?;
        if identity.cluster != cluster || node::node_of(&identity.user) != Some(node) {
            return Err(ApiError::unauthorized());
        }
        Ok(identity.user)
    }

    async fn tunnel(
        &self,
        peer: &Peer,
        cluster: &str,
        node: &str,
        info: RequestInfo,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let handler = self.tunnel.as_ref().ok_or_else(ApiError::no_such_path)?;
        let user = self.authenticate_node(peer, cluster, node).await?;
        let stream = self.streams.enter(Party::of(&info, &user)).await?;
        let notes = Notes::default();
        let context = RequestContext { info, user, create_refusal: None, signer: None, notes };
        let response = handler.connect(&context, Value::Null, request).await?;
        Ok(response.map(|body| Holding::wrap(body, stream, &self.stopping)))
    }
}
