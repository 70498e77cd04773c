//! Routes authorized requests to their HTTP handlers.
//!
//! [`resources`] serves the standard verbs of every stored kind. The other modules serve discovery, reviews, streams,
//! proxies and aggregated APIs.
//!
//! The server hosts many isolated *logical clusters*. Each is either a tenant's Kubernetes cluster or a *workspace*, which
//! serves additional kinds for managing an account's clusters. A request holds a *seat*, a slot of the concurrency limiter,
//! and releases it while it waits for the client or a backend.

pub(crate) mod aggregation;
pub(crate) mod cluster_metrics;
pub(crate) mod discovery;
mod health;
mod metrics;
pub(crate) mod nodes;
mod openid;
pub(crate) mod paths;
pub(crate) mod pod_peers;
pub(crate) mod proxy;
mod resource_metrics;
mod resources;
mod reviews;
pub(crate) mod rotation;
mod sleep;
pub mod streams;
pub(crate) mod token_request;
mod usage;
pub(crate) mod virtual_workspace;
mod workspaces;

use crate::auth::authentication::Authenticator;
use crate::auth::authorization::{Attributes, Authorizer, escalation, forbidden, node, signers};
use crate::backends::tunnel::is_heartbeat;
use crate::concurrency::limiter::release_seat_during;
use crate::concurrency::offload;
use crate::connect::{ConnectHandler, NodeRequestHandler};
use crate::http_util::bodies;
use crate::http_util::respond::{self, GuardedBody};
use crate::pki::ServerKeys;
use crate::registry::{Registry, conventions};
use crate::request::AuditAnnotations;
use crate::request::{ROOT_CLUSTER, RequestContext, ResourceRequest, media_type, split_proxy_path};
use crate::storage::{LogicalClusterKind, LogicalClusterRecord};
use aggregation::{Aggregator, ExtensionServer};
use apimachinery::auth::USER_ANONYMOUS;
use apimachinery::definition::{GroupResource, ResourceDefinition};
use apimachinery::status::ApiError;
use bytes::Bytes;
use cluster_metrics::ClusterMetrics;
use controller_runtime::Body;
use discovery::Catalog;
use futures_util::FutureExt as _;
use health::Health;
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode, header};
use http_body_util::BodyExt as _;
use nodes::NodeJoinHandler;
use reviews::ReviewContext;
use rotation::Rotation;
use runtime::KeyedMutex;
use runtime::Shutdown;
use serde_json::Value;
use std::collections::HashMap;
use std::sync::Arc;

/// The HTTP handlers and their shared state.
pub(crate) struct Endpoints {
    pub(crate) registry: Registry,
    pub(crate) keys: Arc<ServerKeys>,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(crate) authorizer: Arc<Authorizer>,
    pub(crate) catalog: Catalog,
    pub(crate) aggregator: Aggregator,
    pub(crate) cluster_metrics: ClusterMetrics,
    /// Connect handlers, by resource and subresource.
    pub(crate) handlers: HashMap<(GroupResource, String), Arc<dyn ConnectHandler>>,
    /// Accepts the connections that nodes keep open so that the server can reach them.
    pub(crate) tunnel: Option<Arc<dyn ConnectHandler>>,
    /// Serves the forks, exports, imports and backups of the operator.
    pub(crate) transfers: std::sync::OnceLock<Arc<dyn ConnectHandler>>,
    /// The handler of `GET /doctor` in the root workspace.
    pub(crate) doctor: std::sync::OnceLock<Arc<dyn ConnectHandler>>,
    /// The handler of `GET /cloud` in the root workspace.
    pub(crate) cloud: std::sync::OnceLock<Arc<dyn ConnectHandler>>,
    /// Serves the other requests that nodes send outside the Kubernetes API.
    pub(crate) node_requests: Option<Arc<dyn NodeRequestHandler>>,
    pub(crate) join_handler: NodeJoinHandler,
    pub(crate) rotation: Rotation,
    pub(crate) max_body_bytes: usize,
    /// Serializes the escalation check and the write of roles and bindings, per cluster.
    pub(crate) rbac_write_locks: KeyedMutex<String>,
    /// Makes `/readyz` fail once the server is shutting down.
    pub(crate) stopping: Shutdown,
    pub(crate) drain: transport::drain::Drain,
}

impl Endpoints {
    /// Reads the entire request body, subject to the size limit.
    pub(crate) async fn read_body(&self, request: Request<Body>) -> Result<Bytes, ApiError> {
        let body = bodies::read(request, self.max_body_bytes).await?;
        offload::expect_input(body.len()).await?;
        Ok(body)
    }

    /// Serves a list or watch across all logical clusters.
    pub(crate) async fn serve_all_clusters(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
    ) -> Result<Response<Body>, ApiError> {
        self.registry.serve(context, headers, Bytes::new()).await
    }

    /// Serves a request to one logical cluster.
    pub(crate) async fn serve(
        &self,
        cluster: &str,
        context: RequestContext,
        attributes: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let cluster_record = self.registry.logical_cluster(cluster).await;
        if attributes.path.is_some() {
            let health = Health {
                is_store_readable: cluster_record.is_ok(),
                stopping: self.stopping.is_triggered() || self.drain.is_withdrawn(),
            };
            if let Some(response) = health.serve(&context.info) {
                return Ok(response);
            }
        }
        let cluster_record = cluster_record?.ok_or_else(ApiError::no_such_path)?;
        if let Some(backend) = self.aggregated_backend(&context, &cluster_record).await? {
            if context.user.name == USER_ANONYMOUS {
                return Err(forbidden(&context.user, attributes));
            }
            if backend.is_built_in {
                return resource_metrics::serve(&self.registry, &cluster_record, &context, request.headers())
                    .boxed()
                    .await;
            }
            return release_seat_during(
                self.aggregator.proxy(&cluster_record, &backend, &context.user, request).boxed(),
            )
            .await;
        }
        let Some(resource) = context.info.resource.clone() else {
            if context.info.path == "/metrics"
                && context.info.verb == "get"
                && let Some(text) = self.render_metrics(&cluster_record)
            {
                return Ok(respond::with_content_type(StatusCode::OK, metrics::MEDIA_TYPE, text));
            }
            if context.info.path.starts_with(rotation::PATH_PREFIX) && cluster == ROOT_CLUSTER {
                return self.rotation.serve(&context.info).boxed().await;
            }
            if context.info.path == api::account::USAGE_PATH && context.info.verb == "get" && cluster == ROOT_CLUSTER {
                let query = request.uri().query().unwrap_or_default().to_owned();
                return usage::serve(&self.registry, &query).boxed().await;
            }
            let is_root_read = context.info.verb == "get" && cluster == ROOT_CLUSTER;
            if is_root_read {
                let report_handler = match context.info.path.as_str() {
                    "/doctor" => self.doctor.get(),
                    "/cloud" => self.cloud.get(),
                    _ => None,
                };
                if let Some(handler) = report_handler {
                    return handler.connect(&context, Value::Null, request).await;
                }
            }
            if context.info.is_transfer() {
                let handler = self.transfers.get().ok_or_else(|| ApiError::unavailable("the server is starting"))?;
                return handler.connect(&context, Value::Null, request).await;
            }
            let prefix = paths::cluster_prefix(request.uri());
            if let Some(response) = openid::serve(&self.keys, cluster, &prefix, &context.info, &request) {
                return Ok(response);
            }
            let documents = self.catalog.documents_for(&self.registry, &cluster_record).await?;
            documents.reserve_for(&self.registry, cluster, &context.info.path).await?;
            if context.info.verb != "get" {
                return paths::serve(&documents, &prefix, &context.info, request.headers()).await;
            }
            return self
                .aggregator
                .serve_discovery(&cluster_record, &documents, &prefix, &context.info, request.headers())
                .await;
        };
        if resource.subresource.as_deref() == Some(proxy::SUBRESOURCE) {
            let path = split_proxy_path(request.uri().path()).map_or("", |(_, path)| path);
            Box::pin(self.registry.admission().admit_connect(&context, &cluster_record, &resource, path)).await?;
            return Box::pin(proxy::serve(&self.registry, &cluster_record, &resource, &context.user, request)).await;
        }
        let reads_api_services =
            resource.group == "apiregistration.k8s.io" && matches!(attributes.verb.as_str(), "get" | "list" | "watch");
        if reads_api_services {
            Box::pin(self.aggregator.probe_all(&cluster_record)).await?;
        }
        let is_heartbeat = is_heartbeat(&context, &resource);
        let mut response = self.serve_resource(context, &cluster_record, &resource, attributes, request).await?;
        if is_heartbeat && let Some(tunnels) = &self.registry.options().nodes {
            tunnels.reply_to_heartbeat(&cluster_record, &attributes.name, response.headers_mut());
        }
        if reads_api_services && attributes.verb == "watch" {
            let prober = self.aggregator.probe_periodically(cluster_record);
            return Ok(response.map(|body| GuardedBody::wrap(body, prober, &self.stopping)));
        }
        Ok(response)
    }

    /// Renders `/metrics`: those of the process in `root`, and a cluster's own in a cluster. Other workspaces have none.
    fn render_metrics(&self, cluster_record: &LogicalClusterRecord) -> Option<String> {
        if cluster_record.name == ROOT_CLUSTER {
            return Some(metrics::render(self.registry.storage(), &self.keys));
        }
        (cluster_record.kind == LogicalClusterKind::Cluster).then(|| self.cluster_metrics.render(&cluster_record.name))
    }

    /// Finds the extension API server for a request whose group version is not served locally.
    async fn aggregated_backend(
        &self,
        context: &RequestContext,
        cluster_record: &LogicalClusterRecord,
    ) -> Result<Option<ExtensionServer>, ApiError> {
        let is_workspace = cluster_record.kind == LogicalClusterKind::Workspace;
        let path = &context.info.path;
        if !path.contains("/apis/")
            || self.catalog.built_in(is_workspace).serves(path) && !aggregation::is_replaceable(path)
        {
            return Ok(None);
        }
        self.aggregator.backend_for(cluster_record, path).await
    }

    /// Converts a YAML or protobuf request body to JSON.
    pub(crate) async fn convert_body_to_json(&self, request: Request<Body>) -> Result<Request<Body>, ApiError> {
        let (mut parts, body) = request.into_parts();
        let body = self.read_body(Request::from_parts(parts.clone(), body)).await?;
        let body = bodies::to_json(&mut parts.headers, body).await?;
        Ok(Request::from_parts(parts, respond::full_body(body)))
    }

    async fn serve_resource(
        &self,
        context: RequestContext,
        cluster_record: &LogicalClusterRecord,
        resource: &ResourceRequest,
        attributes: &Attributes,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let cluster = &cluster_record.name;
        if bodies::needs_conversion(request.headers()) {
            request = self.convert_body_to_json(request).await?;
        }
        let documents = self.catalog.built_in(cluster_record.kind == LogicalClusterKind::Workspace);
        // The cluster may have its own CRD for a kind of `apis.kcp.io`, with other subresources.
        let definition = documents.definition(&resource.group, &resource.version, &resource.resource);
        let Some(definition) = definition.filter(|_| resource.group != api::kcp::apis::GROUP) else {
            // A custom resource or an unknown path.
            if self.registry.dialer().is_asleep(cluster) {
                return Box::pin(self.serve_custom_in_sleep(context, cluster, attributes, request)).await;
            }
            return self.serve_stored(context, cluster, attributes, request).await;
        };
        if reviews::is_review(definition) {
            if attributes.verb != "create" || resource.subresource.is_some() || resource.name.is_some() {
                return Err(ApiError::method_not_supported(&resource.group, &resource.resource, &attributes.verb));
            }
            let encoding = respond::require_accepted_encoding(request.headers())?;
            let body = self.read_body(request).await?;
            let review_context = ReviewContext {
                authenticator: &self.authenticator,
                authorizer: &self.authorizer,
                cluster,
                user: &context.user,
                namespace: resource.namespace.as_deref(),
                encoding,
            };
            return review_context.serve(definition, &body).await;
        }
        if let Some(subresource) = &resource.subresource
            && !has_subresource(definition, subresource)
        {
            return Err(ApiError::no_such_path());
        }
        if let Some(subresource) = &resource.subresource
            && let Some(handler) = self.handlers.get(&(resource.group_resource(), subresource.clone()))
        {
            let mut subresources = definition.subresources.connect.iter();
            if !subresources.any(|connect| connect.name == *subresource && connect.verbs.contains(&attributes.verb)) {
                return Err(ApiError::method_not_supported(&resource.group, &resource.resource, &attributes.verb));
            }
            let name = resource.name.as_deref().unwrap_or_default();
            let kind = self.registry.definitions().find_including_workspace_kinds(
                &resource.group,
                &resource.version,
                &resource.resource,
            );
            let kind = kind.ok_or_else(ApiError::no_such_path)?.internal_resource();
            let object = self.registry.get(cluster, kind, resource.namespace.as_deref(), name).await?;
            let object = object.ok_or_else(|| ApiError::not_found(&resource.group, &resource.resource, name))?;
            Box::pin(self.registry.admission().admit_connect(&context, cluster_record, resource, "")).await?;
            let _awake = match resource.resource.as_str() {
                "pods" => Box::pin(self.prepare_stream(&context.user, cluster, &object)).await?,
                _ => None,
            };
            let max_bytes = self.max_body_bytes;
            request = request.map(|body| respond::limit_body(body, max_bytes));
            return handler.connect(&context, object, request).await;
        }
        if let Some(read) = sleep::ToolRead::of(resource, &attributes.verb, request.headers()) {
            return Box::pin(self.serve_tool_read(read, context, cluster, attributes, request)).await;
        }
        self.serve_stored(context, cluster, attributes, request).await
    }

    /// Runs the authorization checks that depend on the body or the stored object, then serves the verb.
    async fn serve_stored(
        &self,
        mut context: RequestContext,
        cluster: &str,
        attributes: &Attributes,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let headers = request.headers().clone();
        let is_write = !matches!(attributes.verb.as_str(), "get" | "list" | "watch");
        let body = if is_write { self.read_body(request).await? } else { Bytes::new() };
        if let Some(node) = node::node_name(&context.user) {
            node::check_body(node, attributes, &body)?;
        }
        let may_create = match attributes.verb.as_str() {
            "patch" => media_type(&headers) == resources::APPLY_MEDIA_TYPE,
            "update" => conventions::allows_create_on_update(&attributes.group, &attributes.resource),
            _ => false,
        };
        if may_create {
            let create_attributes = Attributes { verb: "create".into(), ..attributes.clone() };
            // The registry returns this error only if the object does not exist yet.
            context.create_refusal =
                self.authorizer.check(cluster, &context.user, &create_attributes, None).await.err();
        }
        context.signer =
            signers::authorized_signer(&self.authorizer, self.registry.reader(), cluster, &context.user, attributes)
                .await?;
        if escalation::applies(&context.user, attributes) {
            let _guard = release_seat_during(self.rbac_write_locks.lock(cluster.to_string())).await;
            // Boxed, so that the futures of all other requests stay small.
            Box::pin(self.check_escalation(&context, cluster, attributes, &headers, &body)).await?;
            return self.registry.serve(&context, &headers, body).await;
        }
        self.registry.serve(&context, &headers, body).await
    }

    /// Runs the write as a dry run, and checks the resulting role or binding for privilege escalation.
    async fn check_escalation(
        &self,
        context: &RequestContext,
        cluster: &str,
        attributes: &Attributes,
        headers: &HeaderMap,
        body: &Bytes,
    ) -> Result<(), ApiError> {
        let mut dry_run = context.clone();
        // Keep the dry run's audit annotations (`notes`) out of the real request's audit event.
        dry_run.notes = AuditAnnotations::default();
        dry_run.info.query.retain(|(name, _)| name != "dryRun");
        dry_run.info.query.push(("dryRun".into(), "All".into()));
        let mut headers = headers.clone();
        headers.insert(header::ACCEPT, HeaderValue::from_static("application/json"));
        let response = self.registry.serve(&dry_run, &headers, body.clone()).await?;
        let bytes = response.into_body().collect().await.map_err(ApiError::internal)?.to_bytes();
        let object: Value = serde_json::from_slice(&bytes).map_err(ApiError::internal)?;
        escalation::check(&self.authorizer, self.registry.reader(), cluster, &context.user, attributes, &object).await
    }
}

/// Whether a kind has the subresource.
fn has_subresource(definition: &ResourceDefinition, subresource: &str) -> bool {
    let subresources = &definition.subresources;
    match subresource {
        "status" => subresources.status,
        "scale" => subresources.scale.is_some(),
        other => subresources.connect.iter().any(|connect| connect.name == other),
    }
}
