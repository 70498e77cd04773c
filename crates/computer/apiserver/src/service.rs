//! The path of a request: parse, authenticate, authorize, route.

mod entry;

use crate::GROUP_CONTROLLERS;
use crate::audit::{Auditor, Findings, Notes};
use crate::authentication::{Authenticator, Identity, Peer};
use crate::authorization::attributes::field_selector;
use crate::authorization::{Attributes, Authorizer, escalation, node, refuse, signers};
use crate::backends::aggregation::{Aggregator, Remote};
use crate::backends::proxy;
use crate::bodies;
use crate::connect::{ConnectHandler, NodeRequestHandler};
use crate::discovery::Catalog;
use crate::flow::{Gate, wait_on_tenant};
use crate::keyed_mutex::KeyedMutex;
use crate::metrics;
use crate::nodes::Joins;
use crate::options::Options;
use crate::paths::{self, DEFAULT_CLUSTER, Health};
use crate::registry::{Encoding, LogicalClusterKind, LogicalClusterRecord, Registry, apply, update};
use crate::request::{ClusterScope, RequestContext, RequestInfo, ResourceRequest, media_type, proxied};
use crate::respond::{self, Holding};
use crate::reviews::{self, Asker};
use apimachinery::auth::{USER_ANONYMOUS, UserInfo};
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::Body;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use runtime::Shutdown;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// Subresources whose answers last as long as the client wants.
const STREAMS: [&str; 5] = ["log", "exec", "attach", "portforward", "proxy"];
/// Subresources that a client enters with GET and that nevertheless change something.
const ENTERED: [&str; 3] = ["exec", "attach", "portforward"];

/// Who sends a request: somebody in this process, or a connection.
pub(crate) enum Caller<'a> {
    Local(&'a UserInfo),
    Network(&'a Peer),
}

/// Everything that answers requests.
pub(crate) struct Service {
    pub(crate) registry: Registry,
    pub(crate) authenticator: Authenticator,
    pub(crate) authorizer: Authorizer,
    pub(crate) catalog: Arc<Catalog>,
    pub(crate) aggregator: Aggregator,
    pub(crate) handlers: HashMap<(GroupResource, String), Arc<dyn ConnectHandler>>,
    pub(crate) tunnel: Option<Arc<dyn ConnectHandler>>,
    pub(crate) node_requests: Option<Arc<dyn NodeRequestHandler>>,
    pub(crate) joins: Joins,
    pub(crate) auditor: Option<Auditor>,
    pub(crate) options: Options,
    /// Requests that are being answered; watches only while they start.
    pub(crate) requests: Gate,
    /// Watches and streams.
    pub(crate) streams: Gate,
    /// Requests that are blocked on their tenant and have given up their seat in `requests`.
    pub(crate) blocked: Gate,
    /// Serializes the escalation check and the write of roles and bindings, per cluster.
    pub(crate) grants: KeyedMutex,
    /// Given when the server stops, for `/readyz`.
    pub(crate) stopping: Shutdown,
}

impl Service {
    /// Reads a whole request body.
    async fn body(&self, request: Request<Body>) -> Result<Bytes, ApiError> {
        let limit = self.options.max_body_bytes;
        let declared =
            request.headers().get(header::CONTENT_LENGTH).and_then(|v| v.to_str().ok()?.parse::<usize>().ok());
        if declared.is_some_and(|declared| declared > limit) {
            return Err(ApiError::too_large(limit));
        }
        let body = respond::limited(request.into_body(), limit);
        Ok(wait_on_tenant(body.collect()).await.map_err(respond::body_error)?.to_bytes())
    }

    /// Answers a request whose turn it is. Boxed, so that what it can be does not make every future around it large.
    fn route<'a>(
        &'a self,
        context: RequestContext,
        request: Request<Body>,
        findings: &'a mut Findings,
    ) -> BoxFuture<'a, Result<Response<Body>, ApiError>> {
        self.serve(context, request, findings).boxed()
    }

    async fn serve(
        &self,
        context: RequestContext,
        request: Request<Body>,
        findings: &mut Findings,
    ) -> Result<Response<Body>, ApiError> {
        let ClusterScope::One(cluster) = context.info.cluster.clone() else {
            return self.every_cluster(&context, request).await;
        };
        let asked = Attributes::of(&context.info);
        let allowed = self.authorize(&cluster, &context, &asked).await;
        findings.verdict = match &allowed {
            Ok(reason) => Some((true, reason.clone())),
            Err(error) => (error.code == 403).then(|| (false, String::new())),
        };
        allowed?;
        let record = self.registry.logical_cluster(&cluster).await;
        if asked.path.is_some() {
            let store = record.as_ref().map(|_| ()).map_err(Clone::clone);
            let health = Health { store, stopping: self.stopping.is_triggered() };
            if let Some(response) = health.answer(&context.info) {
                return Ok(response);
            }
        }
        let record = record?.ok_or_else(ApiError::no_such_path)?;
        if let Some(remote) = self.elsewhere(&context, &record).await? {
            if context.user.name == USER_ANONYMOUS {
                return Err(refuse(&context.user, &asked));
            }
            return wait_on_tenant(self.aggregator.pass_on(&record, &remote, &context.user, request).boxed()).await;
        }
        let Some(resource) = context.info.resource.clone() else {
            if context.info.path == "/metrics" && context.info.verb == "get" && cluster == DEFAULT_CLUSTER {
                return Ok(respond::typed(StatusCode::OK, metrics::MEDIA_TYPE, metrics::text()));
            }
            let prefix = paths::prefix(request.uri());
            if let Some(response) = self.authenticator.describe(&cluster, &prefix, &context.info, &request) {
                return Ok(response);
            }
            let served = self.catalog.served(&self.registry, &record).await?;
            if context.info.verb != "get" {
                return paths::answer(&served, &prefix, &context.info, request.headers()).await;
            }
            return self.aggregator.describe(&record, &served, &prefix, &context.info, request.headers()).await;
        };
        if resource.subresource.as_deref() == Some(proxy::SUBRESOURCE) {
            let path = proxied(request.uri().path()).map_or("", |(_, path)| path);
            self.registry.review_stream(&context, &record, &resource, path).await?;
            return proxy::answer(&self.registry, &record, &resource, request).await;
        }
        let looks =
            resource.group == "apiregistration.k8s.io" && matches!(asked.verb.as_str(), "get" | "list" | "watch");
        if looks {
            self.aggregator.look(&record).await?;
        }
        let response = self.resource(context, &record, &resource, &asked, request).await?;
        if looks && asked.verb == "watch" {
            let looking = self.aggregator.keep_looking(record);
            return Ok(response.map(|body| Holding::wrap(body, looking, &self.stopping)));
        }
        Ok(response)
    }

    /// Who serves a request that is for a version of a group that this server does not serve.
    async fn elsewhere(
        &self,
        context: &RequestContext,
        record: &LogicalClusterRecord,
    ) -> Result<Option<Remote>, ApiError> {
        let workspace = record.kind == LogicalClusterKind::Workspace;
        let path = &context.info.path;
        if !path.contains("/apis/") || self.catalog.built_in(workspace).serves(path) {
            return Ok(None);
        }
        self.aggregator.serving(record, path).await
    }

    /// Why the user may do what is asked.
    async fn authorize(&self, cluster: &str, context: &RequestContext, asked: &Attributes) -> Result<String, ApiError> {
        if asked.path.as_deref().is_some_and(paths::is_public) {
            return Ok(String::new());
        }
        let selector = field_selector(&context.info, "spec.nodeName");
        let reason = self.permit(cluster, &context.user, asked, selector.as_deref()).await?;
        if asked.verb == "get" && ENTERED.contains(&asked.subresource.as_str()) {
            let entering = Attributes { verb: "create".into(), ..asked.clone() };
            self.permit(cluster, &context.user, &entering, None).await?;
        }
        Ok(reason)
    }

    /// Why roles let the user do what is asked. Strangers learn nothing else, not even which clusters there are.
    async fn permit(
        &self,
        cluster: &str,
        user: &UserInfo,
        asked: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<String, ApiError> {
        if user.name != USER_ANONYMOUS {
            return self.authorizer.check(cluster, user, asked, node_selector).await;
        }
        let known = self.registry.has_logical_cluster(cluster).await.unwrap_or_default();
        let reason = if known { self.authorizer.reason(cluster, user, asked, None).await.ok().flatten() } else { None };
        reason.ok_or_else(|| refuse(user, asked))
    }

    /// A request with the JSON that its body stands for.
    async fn as_json(&self, request: Request<Body>) -> Result<Request<Body>, ApiError> {
        let (mut parts, body) = request.into_parts();
        let body = self.body(Request::from_parts(parts.clone(), body)).await?;
        let body = bodies::to_json(&mut parts.headers, body).await?;
        Ok(Request::from_parts(parts, respond::whole(body)))
    }

    /// A list or watch of every cluster at once: for controllers in this process.
    async fn every_cluster(
        &self,
        context: &RequestContext,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let asked = Attributes::of(&context.info);
        let reads = matches!(context.info.verb.as_str(), "list" | "watch") && asked.path.is_none();
        if !context.user.in_group(GROUP_CONTROLLERS) || !reads {
            return Err(refuse(&context.user, &asked));
        }
        let headers = request.headers().clone();
        self.registry.serve(context, &headers, Bytes::new()).await
    }

    async fn resource(
        &self,
        context: RequestContext,
        record: &LogicalClusterRecord,
        resource: &ResourceRequest,
        asked: &Attributes,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let cluster = &record.name;
        if bodies::is_foreign(request.headers()) {
            request = self.as_json(request).await?;
        }
        let served = self.catalog.built_in(record.kind == LogicalClusterKind::Workspace);
        let Some(definition) = served.definition(&resource.group, &resource.version, &resource.resource) else {
            // A kind of the cluster's own, or none.
            return self.store(context, cluster, asked, request).await;
        };
        if reviews::is_review(definition) {
            if asked.verb != "create" || resource.subresource.is_some() || resource.name.is_some() {
                return Err(ApiError::method_not_supported(&resource.group, &resource.resource, &asked.verb));
            }
            let encoding = Encoding::of(request.headers());
            let body = self.body(request).await?;
            let asker = Asker {
                authenticator: &self.authenticator,
                authorizer: &self.authorizer,
                cluster,
                user: &context.user,
                namespace: resource.namespace.as_deref(),
                encoding,
            };
            return asker.answer(definition, &body).await;
        }
        if let Some(subresource) = &resource.subresource
            && !serves(definition, subresource)
        {
            return Err(ApiError::no_such_path());
        }
        if let Some(subresource) = &resource.subresource
            && let Some(handler) = self.handlers.get(&(resource.group_resource(), subresource.clone()))
        {
            let mut known = definition.subresources.connect.iter();
            if !known.any(|connect| connect.name == *subresource && connect.verbs.contains(&asked.verb)) {
                return Err(ApiError::method_not_supported(&resource.group, &resource.resource, &asked.verb));
            }
            let name = resource.name.as_deref().unwrap_or_default();
            let kind = resource.group_resource();
            let object = self.registry.get(cluster, &kind, resource.namespace.as_deref(), name).await?;
            let object = object.ok_or_else(|| ApiError::not_found(&resource.group, &resource.resource, name))?;
            self.registry.review_stream(&context, record, resource, "").await?;
            let limit = self.options.max_body_bytes;
            request = request.map(|body| respond::limited(body, limit));
            return handler.connect(&context, object, request).await;
        }
        self.store(context, cluster, asked, request).await
    }

    /// A request for the registry.
    async fn store(
        &self,
        mut context: RequestContext,
        cluster: &str,
        asked: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let headers = request.headers().clone();
        let writes = !matches!(asked.verb.as_str(), "get" | "list" | "watch");
        let body = if writes { self.body(request).await? } else { Bytes::new() };
        if let Some(node) = node::node_of(&context.user) {
            node::check_body(node, asked, &body)?;
        }
        let may_create = match asked.verb.as_str() {
            "patch" => media_type(&headers) == apply::MEDIA_TYPE,
            "update" => update::creates(&asked.group, &asked.resource),
            _ => false,
        };
        if may_create {
            let creating = Attributes { verb: "create".into(), ..asked.clone() };
            context.create_refusal = self.authorizer.check(cluster, &context.user, &creating, None).await.err();
        }
        context.signer = signers::allowed(&self.authorizer, &self.registry, cluster, &context.user, asked).await?;
        if escalation::applies(&context.user, asked) {
            let _one = wait_on_tenant(self.grants.lock(cluster.as_bytes())).await;
            self.check_grant(&context, cluster, asked, &headers, &body).await?;
            return self.registry.serve(&context, &headers, body).await;
        }
        self.registry.serve(&context, &headers, body).await
    }

    /// Checks a role or binding as it would be after the write, which is tried without effect.
    async fn check_grant(
        &self,
        context: &RequestContext,
        cluster: &str,
        asked: &Attributes,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<(), ApiError> {
        let mut trial = context.clone();
        trial.notes = Notes::default();
        trial.info.query.retain(|(name, _)| name != "dryRun");
        trial.info.query.push(("dryRun".into(), "All".into()));
        let mut headers = headers.clone();
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let response = self.registry.serve(&trial, &headers, body.clone()).await?;
        let bytes = response.into_body().collect().await.map_err(ApiError::internal)?.to_bytes();
        let object: Value = serde_json::from_slice(&bytes).map_err(ApiError::internal)?;
        escalation::check(&self.authorizer, &self.registry, cluster, &context.user, asked, &object).await
    }
}

/// The user of a request from the network, if its credential is valid where the request goes.
fn admit(identity: Option<Identity>, info: &RequestInfo) -> Result<UserInfo, ApiError> {
    match (identity, &info.cluster) {
        (None, ClusterScope::One(_)) => Ok(UserInfo::anonymous()),
        (Some(identity), ClusterScope::One(cluster)) if identity.cluster == *cluster => Ok(identity.user),
        (Some(identity), ClusterScope::Every) => Err(refuse(&identity.user, &Attributes::of(info))),
        (None, ClusterScope::Every) | (Some(_), ClusterScope::One(_)) => Err(ApiError::unauthorized()),
    }
}

/// Whether a subresource of a kind is served by anybody.
fn serves(definition: &ResourceDefinition, subresource: &str) -> bool {
    let known = &definition.subresources;
    match subresource {
        "status" => known.status,
        "scale" => known.scale.is_some(),
        other => known.connect.iter().any(|connect| connect.name == other),
    }
}

/// Whether a request ends when the client wants and not when it is answered.
fn is_long_running(info: &RequestInfo) -> bool {
    info.verb == "watch"
        || info
            .resource
            .as_ref()
            .and_then(|resource| resource.subresource.as_deref())
            .is_some_and(|s| STREAMS.contains(&s))
}
