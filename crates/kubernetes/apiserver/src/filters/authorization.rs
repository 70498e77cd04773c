//! The authorization filter, which is the last one before the endpoints.

use super::FilterChain;
use super::audit::AuditDetails;
use super::workspaces::WorkspaceRoute;
use crate::auth::authorization::attributes::field_selector;
use crate::auth::authorization::{Attributes, forbidden};
use crate::endpoints::{paths, virtual_workspace};
use crate::request::{ClusterScope, GROUP_CONTROLLERS, RequestContext};
use apimachinery::auth::{USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use futures_util::future::BoxFuture;
use http::{Request, Response};

/// Subresources that have side effects even with GET, and therefore also require the `create` verb.
const CONNECT_SUBRESOURCES: [&str; 3] = ["exec", "attach", "portforward"];

impl FilterChain {
    /// Authorizes a request and passes it to its endpoint.
    ///
    /// The future is large. It is boxed so that the futures of the outer filters stay small.
    pub(super) fn authorize_and_serve<'a>(
        &'a self,
        context: RequestContext,
        mut request: Request<Body>,
        audit_details: &'a mut AuditDetails,
    ) -> BoxFuture<'a, Result<Response<Body>, ApiError>> {
        Box::pin(async move {
            let attributes = Attributes::from_request(&context.info);
            let ClusterScope::One(cluster) = context.info.cluster.clone() else {
                authorize_all_clusters(&context.user, &attributes)?;
                return self.endpoints.serve_all_clusters(&context, &request.into_parts().0.headers).await;
            };
            if let Some(route) = request.extensions_mut().remove::<WorkspaceRoute>() {
                return Box::pin(self.serve_route(route, &cluster, context, request)).await;
            }
            let content = virtual_workspace::content_attributes(&context.info);
            let decision = self.authorize(&cluster, &context, content.as_ref().unwrap_or(&attributes)).await;
            audit_details.authorization = match &decision {
                Ok(reason) => Some((true, reason.clone())),
                Err(error) => (error.code == 403).then(|| (false, String::new())),
            };
            decision?;
            if let Some(content) = content {
                return Box::pin(self.endpoints.serve_virtual_workspace(&cluster, context, content, request)).await;
            }
            self.endpoints.serve(&cluster, context, &attributes, request).await
        })
    }

    /// Returns the reason for allowing the request, or fails with 403.
    async fn authorize(
        &self,
        cluster: &str,
        context: &RequestContext,
        attributes: &Attributes,
    ) -> Result<String, ApiError> {
        if attributes.path.as_deref().is_some_and(paths::is_public) {
            return Ok(String::new());
        }
        let selector = field_selector(&context.info, "spec.nodeName");
        let reason = self.check_permission(cluster, &context.user, attributes, selector.as_deref()).await?;
        if attributes.verb == "get" && CONNECT_SUBRESOURCES.contains(&attributes.subresource.as_str()) {
            let create = Attributes { verb: "create".into(), ..attributes.clone() };
            self.check_permission(cluster, &context.user, &create, None).await?;
        }
        Ok(reason)
    }

    /// Calls the authorizer. For anonymous users, every failure becomes the same 403, which hides whether a cluster
    /// exists.
    async fn check_permission(
        &self,
        cluster: &str,
        user: &UserInfo,
        attributes: &Attributes,
        node_selector: Option<&str>,
    ) -> Result<String, ApiError> {
        if user.name != USER_ANONYMOUS {
            return self.authorizer.check(cluster, user, attributes, node_selector).await;
        }
        let cluster_exists = self.reader.has_logical_cluster(cluster).await.unwrap_or_default();
        // A binding inside a private cluster must not publish its Services or its objects.
        let is_closed =
            cluster_exists && attributes.path.is_none() && self.storage().is_private(cluster).await.unwrap_or(true);
        let reason = if cluster_exists && !is_closed {
            self.authorizer.allow_reason(cluster, user, attributes, None).await.ok().flatten()
        } else {
            None
        };
        reason.ok_or_else(|| forbidden(user, attributes))
    }
}

/// Only in-process controllers may address all hosted clusters at once (`/clusters/*`), and only to list and watch.
fn authorize_all_clusters(user: &UserInfo, attributes: &Attributes) -> Result<(), ApiError> {
    let is_read = matches!(attributes.verb.as_str(), "list" | "watch") && attributes.path.is_none();
    if is_read && user.in_group(GROUP_CONTROLLERS) { Ok(()) } else { Err(forbidden(user, attributes)) }
}
