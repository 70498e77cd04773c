//! HTTP handlers for the standard verbs of every stored kind.
//!
//! A handler decodes the query and the body, calls the registry or storage, and encodes the result.

mod accept;
mod call;
mod component_statuses;
mod consumers;
mod get;
mod kept_values;
mod list;
mod options;
mod patch;
mod render;
mod scale;
mod subresource;
mod watch;
mod write;

pub(super) use consumers::serve_consumers;

use crate::admission::RequestScope;
use crate::auth::author::Author;
use crate::backends::webhook::wake;
use crate::http_util::respond::with_warnings;
use crate::registry::strategies::workspaces::check_tenant_write;
use crate::registry::{Registry, custom_objects};
use crate::request::{ClusterScope, RequestContext};
use crate::storage::kinds::is_core;
use crate::storage::{Kind, LogicalClusterRecord, Part, no_such_cluster};
use apimachinery::status::ApiError;
use bytes::Bytes;
use call::ResourceCall;
use controller_runtime::Body;
use http::{HeaderMap, Response};
use std::sync::Arc;

/// The `Content-Type` of a server-side apply request.
pub(super) const APPLY_MEDIA_TYPE: &str = "application/apply-patch+yaml";

// Defined here because it takes and returns HTTP types, which the registry layer does not use.
impl Registry {
    /// Serves an authorized resource request.
    ///
    /// # Errors
    /// The error is meant to be sent as a `Status` response.
    pub async fn serve(
        &self,
        context: &RequestContext,
        headers: &HeaderMap,
        body: Bytes,
    ) -> Result<Response<Body>, ApiError> {
        let info = &context.info;
        let request = info.resource.as_ref().ok_or_else(ApiError::no_such_path)?;
        let (group, version, resource) = (&request.group, &request.version, &request.resource);
        // `Every` addresses all hosted clusters at once. This virtual resource lists their custom resources of all
        // kinds.
        if info.cluster == ClusterScope::Every && group == api::GROUP && resource == custom_objects::RESOURCE {
            return match info.verb.as_str() {
                "list" => list::serve_custom_objects(self, info).await,
                "watch" => watch::serve_custom_objects(self, info).await,
                verb => Err(ApiError::method_not_supported(api::GROUP, resource, verb)),
            };
        }
        let cluster_record = match &info.cluster {
            ClusterScope::One(cluster) => {
                Some(self.logical_cluster(cluster).await?.ok_or_else(|| no_such_cluster(cluster))?)
            }
            _ => None,
        };
        let kind = match &cluster_record {
            Some(cluster_record) => self.storage().kind(cluster_record, group, version, resource).await?,
            // Requests across all clusters can also read the management ("workspace") kinds.
            None => {
                let registered = self.definitions().find_including_workspace_kinds(group, version, resource);
                registered.or_else(|| self.storage().wildcard_kind(group, version, resource)).cloned()
            }
        };
        let is_served = |kind: &Arc<Kind>| kind.is_stored() || subresource::is_binding(kind);
        let kind = kind.filter(is_served).ok_or_else(ApiError::no_such_path)?;
        let is_from_outside =
            cluster_record.as_ref().is_some_and(|record| Author::of(&context.user, &record.name) == Author::Outside);
        let response = if is_from_outside && kind.has_conversion_webhook() {
            wake::allow_for_conversions(Box::pin(dispatch(self, context, headers, &body, cluster_record, &kind)))
                .await?
        } else {
            dispatch(self, context, headers, &body, cluster_record, &kind).await?
        };
        Ok(with_warnings(response, kind.deprecation.as_slice()))
    }
}

/// Serves an authorized request for a kind that the caller has resolved.
pub(super) async fn serve_kind(
    registry: &Registry,
    context: &RequestContext,
    headers: &HeaderMap,
    body: &Bytes,
    cluster_record: Arc<LogicalClusterRecord>,
    kind: &Arc<Kind>,
) -> Result<Response<Body>, ApiError> {
    let response = dispatch(registry, context, headers, body, Some(cluster_record), kind).await?;
    Ok(with_warnings(response, kind.deprecation.as_slice()))
}

/// Calls the handler for the request's verb. `cluster_record` is `None` for a request across all clusters.
async fn dispatch(
    registry: &Registry,
    context: &RequestContext,
    headers: &HeaderMap,
    body: &Bytes,
    cluster_record: Option<Arc<LogicalClusterRecord>>,
    kind: &Arc<Kind>,
) -> Result<Response<Body>, ApiError> {
    let info = &context.info;
    let request = info.resource.as_ref().ok_or_else(ApiError::no_such_path)?;
    let method_error = || ApiError::method_not_supported(&request.group, &request.resource, &info.verb);
    if request.subresource.is_none() && kind.is_built_in() && !kind.verbs.contains(&info.verb) {
        return Err(method_error());
    }
    if request.namespace.is_some() && !kind.is_namespaced() {
        return Err(ApiError::no_such_path());
    }
    let Some(cluster_record) = cluster_record else {
        return match (info.verb.as_str(), &request.subresource) {
            ("list", None) => list::serve(registry, kind, None, request, info, headers).await,
            ("watch", None) => watch::serve(registry, kind, None, request, info, headers).await,
            _ => Err(method_error()),
        };
    };
    if is_core(kind.resource(), component_statuses::RESOURCE) && request.subresource.is_none() {
        return Box::pin(component_statuses::serve(registry, kind, &cluster_record, request, info, headers)).await;
    }
    if !matches!(info.verb.as_str(), "get" | "list" | "watch") {
        check_tenant_write(&context.user, &cluster_record, kind, &info.verb, request.subresource.as_deref())?;
        // Check `Accept` first, so that a write does not succeed and then fail to encode its response.
        accept::Accept::negotiate(headers, kind)?;
    }
    registry.storage().prepare_kind(&cluster_record, kind, &info.verb).await?;
    match (info.verb.as_str(), &request.subresource) {
        ("list", None) => return list::serve(registry, kind, Some(&cluster_record), request, info, headers).await,
        ("watch", None) => return watch::serve(registry, kind, Some(&cluster_record), request, info, headers).await,
        _ => {}
    }
    if kind.is_namespaced() && request.namespace.is_none() {
        return Err(if request.name.is_some() { ApiError::no_such_path() } else { method_error() });
    }
    let call =
        ResourceCall { registry, scope: RequestScope::new(context, &cluster_record, kind, request), headers, body };
    let target = request.name.as_deref().map(|name| call.target(name));
    if let Some(target) = target.as_ref().filter(|_| info.verb != "get") {
        call.reserve_stored(target).await?;
    }
    // The largest futures are boxed, because every request would otherwise allocate room for them.
    match (info.verb.as_str(), request.subresource.as_deref(), target) {
        ("create", None, None) if subresource::is_binding(kind) => Box::pin(subresource::serve_binding(&call)).await,
        ("create", None, None) => write::create(&call).await,
        ("deletecollection", None, None) => Box::pin(write::delete_collection(&call, request)).await,
        ("get", None | Some("status"), Some(target)) => get::serve(&call, &target).await,
        ("update", None, Some(target)) => write::update(&call, &target, Part::Main).await,
        ("patch", None, Some(target)) => Box::pin(patch::serve(&call, &target, Part::Main)).await,
        ("delete", None, Some(target)) => Box::pin(write::delete(&call, &target)).await,
        (_, Some(subresource), Some(target)) => Box::pin(subresource::serve(&call, &target, subresource)).await,
        _ => Err(method_error()),
    }
}
