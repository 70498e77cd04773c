//! The filters that a request passes before it reaches its endpoint.
//!
//! They run in this order: load shedding, authentication, audit, access, impersonation, budget, flow control with the request
//! deadline, and authorization. Requests from in-process controllers pass only audit and authorization.
//!
//! The access filter refuses revoked certificates, suspended user accounts and stopped clusters. If the server has
//! replicas, a request for another replica's cluster is forwarded after authentication.

mod access;
pub mod audit;
mod authentication;
mod authorization;
mod budget;
mod deadline;
mod flow_control;
pub(crate) mod forwarding;
mod impersonation;
mod nodes;
pub(crate) mod request_labels;
mod shedding;
mod workspaces;

use crate::auth::authentication::{Authenticator, Identity, Peer};
use crate::auth::authorization::Authorizer;
use crate::concurrency::limiter::ConcurrencyLimiter;
use crate::concurrency::offload::Task;
use crate::endpoints::Endpoints;
use crate::http_util::{bodies, delivery, pretty, respond};
use crate::options::Options;
use crate::request::{ClusterScope, ParsedRequest, ROOT_CLUSTER, RequestContext, RequestInfo, parse, query};
use crate::storage::{Reader, Storage};
use apimachinery::auth::{USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use audit::{AuditDetails, AuditRecord, AuditRequest, Auditor};
use controller_runtime::Body;
use flow_control::is_long_running;
use forwarding::Endpoint;
use http::{HeaderMap, HeaderValue, Request, Response, header};
use metrics::{ClusterRequestTimer, RequestTimer};
use request_labels::RequestLabels;
use runtime::Shutdown;
use std::pin::pin;
use std::sync::Arc;
use transport::drain::Drain;
use workspaces::WorkspaceRoute;

/// The origin of a request.
#[derive(Clone, Copy)]
pub(crate) enum Caller<'a> {
    /// A trusted in-process client, such as a controller.
    Local(&'a UserInfo),
    /// An in-process client that acts for the user who owns a cluster. It is restricted like a network client.
    Owner(&'a Identity),
    Network(&'a Peer),
}

impl<'a> Caller<'a> {
    fn peer(self) -> Option<&'a Peer> {
        if let Self::Network(peer) = self { Some(peer) } else { None }
    }
}

/// The entry point for all requests.
pub(crate) struct FilterChain {
    pub(crate) endpoints: Endpoints,
    pub(crate) reader: Reader,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) auditor: Option<Auditor>,
    /// Set if the server has replicas.
    pub(crate) forwarder: Option<forwarding::Forwarder>,
    pub(crate) options: Options,
    pub(crate) request_labels: RequestLabels,
    /// Limits the requests in flight. A watch counts only while it starts.
    pub(crate) request_limiter: ConcurrencyLimiter,
    /// Limits the open watches and streams.
    pub(crate) stream_limiter: ConcurrencyLimiter,
    /// Limits the requests that wait for something outside the server's control, such as a webhook. While they wait,
    /// they do not count toward `request_limiter`.
    pub(crate) blocked_limiter: ConcurrencyLimiter,
    /// Ends watches and streams when the server shuts down.
    pub(crate) stopping: Shutdown,
    pub(crate) drain: Drain,
}

impl FilterChain {
    pub(crate) fn storage(&self) -> &Storage {
        self.endpoints.registry.storage()
    }

    /// Serves a request. Errors become `Status` responses.
    pub(crate) async fn serve(&self, caller: Caller<'_>, request: Request<Body>) -> Response<Body> {
        let accept_encoding = request.headers().get(header::ACCEPT_ENCODING).cloned();
        let is_network = matches!(caller, Caller::Network(_));
        let is_head = request.method() == http::Method::HEAD;
        let is_pretty = is_network && wants_indentation(request.method(), request.uri());
        let encoding = respond::accepted_encoding(request.headers());
        let needs_id = is_network || self.auditor_of(caller).is_some();
        let id = if needs_id { audit::id(request.headers()) } else { String::new() };
        let (mut timer, mut cluster_timer) = (None, None);
        let mut response = match self.handle(caller, &id, request, &mut timer, &mut cluster_timer).await {
            Ok(response) => response,
            Err(error) => respond::status_error_in(encoding, &error),
        };
        if let Some(timer) = timer {
            timer.finish(response.status().as_u16());
        }
        if let Some(open_watch) = cluster_timer.and_then(|timer| timer.finish(response.status().as_u16())) {
            response = response.map(|body| respond::GuardedBody::wrap(body, open_watch, &self.stopping));
        }
        let stall_timeout = self.options.request_timeout / 2;
        if !is_network {
            return delivery::track(response, None, stall_timeout);
        }
        let mut headers = HeaderMap::new();
        if let Some(accept_encoding) = accept_encoding {
            headers.insert(header::ACCEPT_ENCODING, accept_encoding);
        }
        // Compressing the indented text would let a client cause much work without receiving much data.
        let response = if is_pretty {
            pretty::indent(response)
        } else {
            respond::compress(&headers, response, self.options.gzip_threshold).await
        };
        let socket = caller.peer().and_then(Peer::sessions).and_then(|connection| connection.socket.get());
        let mut response = delivery::track(response, socket, stall_timeout);
        if let Ok(id) = HeaderValue::try_from(id) {
            response.headers_mut().insert("audit-id", id);
        }
        if is_head { respond::without_body(response) } else { response }
    }

    /// Parses the request line and starts `timer`. This is not async, so its locals do not enlarge the request's future.
    fn parse_and_start_timer<'a>(
        &'a self,
        caller: Caller<'_>,
        request: &Request<Body>,
        timer: &mut Option<RequestTimer<'a>>,
    ) -> Result<ParsedRequest, ApiError> {
        let parsed = parse(request.method(), request.uri());
        let (verb, resource) = match &parsed {
            Ok(parsed) => self.request_labels.get(&parsed.verb, parsed.resource.as_ref()),
            Err(_) => self.request_labels.get("", None),
        };
        let origin = if matches!(caller, Caller::Local(_)) { "internal" } else { "client" };
        *timer = Some(self.storage().metrics().requests.start(origin, verb, resource));
        parsed
    }

    async fn handle<'a>(
        &'a self,
        caller: Caller<'_>,
        id: &str,
        mut request: Request<Body>,
        timer: &mut Option<RequestTimer<'a>>,
        cluster_timer: &mut Option<ClusterRequestTimer>,
    ) -> Result<Response<Body>, ApiError> {
        let mut parsed = self.parse_and_start_timer(caller, &request, timer)?;
        let mut route = parsed.initializer.take().map(|path| WorkspaceRoute::Initializer(*path));
        if let Some(forwarder) = &self.forwarder {
            forwarder.check_lease(caller, &parsed)?;
        }
        let _admitted = self.shed_load(caller, &parsed)?;
        let (user, info) = match caller {
            Caller::Local(user) => {
                let (user, info) = self.resolve_local(user, parsed).await?;
                (Ok(user), info)
            }
            Caller::Owner(identity) => self.resolve_cluster(Some(identity.clone()), parsed, &mut route).await,
            Caller::Network(peer) => {
                if let (Some(path), Some(ClusterScope::One(cluster))) = (&parsed.node, &parsed.cluster) {
                    let (path, cluster) = (path.clone(), cluster.clone());
                    if let Some(forwarder) = &self.forwarder {
                        // This keeps the connection from being evicted as unauthenticated.
                        Box::pin(self.authenticator.authenticate_certificate(peer)).await?;
                        let info = parsed.clone().resolve(ROOT_CLUSTER);
                        let forwarding = Box::pin(forwarder.forward(caller, id, &info, Endpoint::Node, &mut request));
                        if let Some(response) = forwarding.await? {
                            return Ok(response);
                        }
                    }
                    return Box::pin(self.serve_node(peer, &cluster, &path, parsed, request)).await;
                }
                self.authenticate(peer, parsed, request.headers(), &mut route).await
            }
        };
        if let (Some(forwarder), Ok(_)) = (&self.forwarder, &user) {
            let destination = route.as_ref().and_then(|route| route.destination(&info)).map(Box::new);
            let destination = destination.as_deref().unwrap_or(&info);
            let forwarding = Box::pin(forwarder.forward(caller, id, destination, Endpoint::Api, &mut request));
            if let Some(response) = forwarding.await? {
                return Ok(response);
            }
        }
        // An anonymous client can name any cluster, and must not keep its metrics in memory.
        if !matches!(caller, Caller::Local(_)) && user.as_ref().is_ok_and(|user| user.name != USER_ANONYMOUS) {
            *cluster_timer = self.endpoints.cluster_metrics.start(&info, self.storage().budgets());
        }
        if let Some(route) = route {
            request.extensions_mut().insert(route);
        }
        let audit_record = match self.auditor_of(caller) {
            Some(auditor) => {
                let unknown_user = UserInfo::default();
                let audit_request = AuditRequest {
                    id,
                    uri: request.uri(),
                    headers: request.headers(),
                    address: caller.peer().and_then(Peer::address),
                    info: &info,
                    user: user.as_ref().unwrap_or(&unknown_user),
                };
                auditor.begin(&audit_request).await
            }
            None => None,
        };
        let mut audit_details = AuditDetails::default();
        let Some(mut audit_record) = audit_record else {
            return self.serve_authenticated(caller, user?, info, request, &mut audit_details).await;
        };
        audit_details.annotations = audit_record.annotations();
        let stopping = is_long_running(&info).then_some(&self.stopping);
        // Boxed, so that the futures of requests without an audit event stay small.
        let result = Box::pin(async {
            let user = user?;
            let request = self.audit_request_body(&mut audit_record, &info, request).await?;
            self.serve_authenticated(caller, user, info, request, &mut audit_details).await
        });
        let result = result.await;
        audit_record.complete(audit_details, result, stopping).await
    }

    /// The auditor, if it records this caller's requests.
    fn auditor_of(&self, caller: Caller<'_>) -> Option<&Auditor> {
        self.auditor.as_ref().filter(|auditor| !matches!(caller, Caller::Local(_)) || auditor.includes_controllers())
    }

    /// Copies the request body to the audit event if the audit level includes it.
    async fn audit_request_body(
        &self,
        audit_record: &mut AuditRecord,
        info: &RequestInfo,
        request: Request<Body>,
    ) -> Result<Request<Body>, ApiError> {
        let is_write = matches!(info.verb.as_str(), "create" | "update" | "patch" | "delete" | "deletecollection");
        if !is_write || is_long_running(info) || !audit_record.wants_request() {
            return Ok(request);
        }
        let request = if bodies::needs_conversion(request.headers()) {
            self.endpoints.convert_body_to_json(request).await?
        } else {
            request
        };
        let (parts, body) = request.into_parts();
        let body = self.endpoints.read_body(Request::from_parts(parts.clone(), body)).await?;
        audit_record.record_request(&body);
        Ok(Request::from_parts(parts, respond::full_body(body)))
    }

    /// Runs the filters that follow authentication and audit.
    async fn serve_authenticated(
        &self,
        caller: Caller<'_>,
        user: UserInfo,
        info: RequestInfo,
        request: Request<Body>,
        audit_details: &mut AuditDetails,
    ) -> Result<Response<Body>, ApiError> {
        let audit_annotations = audit_details.annotations.clone();
        let mut context = RequestContext { info, user, create_refusal: None, signer: None, notes: audit_annotations };
        if !matches!(caller, Caller::Local(_)) {
            let connection = caller.peer().and_then(Peer::sessions);
            // This is the access filter. If access is revoked later, the session ends and cancels the request.
            let session = self.session(connection, &context).await?;
            if let Some(other) = self.impersonated_user(&context, request.headers()).await? {
                audit_details.impersonated_user = Some(other.clone());
                context.user = other;
                if let ClusterScope::One(cluster) = &context.info.cluster
                    && api::account::is_workspace(cluster)
                {
                    Box::pin(self.check_entry(&context.user, cluster, request.extensions().get())).await?;
                }
            }
            let encoding = respond::accepted_encoding(request.headers());
            let payer = self.payer(&context.info, encoding, request.extensions().get().cloned()).await?;
            let work = pin!(self.with_flow_control(context, request, audit_details));
            let work = budget::run(payer, work);
            let response = session.ended.unless_triggered(work).await.ok_or_else(access::interrupted)??;
            return Ok(access::end_with_session(connection, &session, response));
        }
        // An informer has its own timeout, which grows until its list succeeds.
        let is_wildcard_list = context.info.cluster == ClusterScope::Every && context.info.verb == "list";
        let is_unlimited = is_wildcard_list || is_long_running(&context.info);
        let work = pin!(self.serve_offloadable(Task::Shared, context, request, audit_details));
        if is_unlimited { work.await } else { deadline::with_timeout(self.options.request_timeout, work).await }
    }
}

/// Whether a request has the parameter `pretty`. It does not apply to watches, streams and proxied requests.
fn wants_indentation(method: &http::Method, uri: &http::Uri) -> bool {
    // Most requests need not be parsed twice.
    if !uri.query().is_some_and(|text| text.contains("pretty")) {
        return false;
    }
    let Ok(parsed) = parse(method, uri) else { return false };
    let info = parsed.resolve(ROOT_CLUSTER);
    query::flag(&info, "pretty") && !is_long_running(&info)
}
