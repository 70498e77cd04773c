//! Serves the home workspace, mounts of outside APIs, and the API for the initializers of workspaces.
//!
//! The filters have authenticated and authorized these requests.

use super::{Endpoints, paths, proxy};
use crate::auth::authentication::bearer_token;
use crate::auth::authorization::Attributes;
use crate::backends::forward::{forward, unreachable};
use crate::backends::webhook;
use crate::concurrency::limiter::release_seat_during;
use crate::http_util::{headers, respond};
use crate::request::{ClusterScope, RequestContext, origin};
use crate::storage::workspaces::{is_mount_ready, mount_reference};
use crate::storage::{LogicalClusterRecord, meta, no_such_cluster};
use api::TENANCY_GROUP;
use api::kcp::tenancy::{CORE_GROUP, initializer_label, phase};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, Uri, header};
use serde_json::{Value, json};
use std::time::Duration;

/// The time limit for resolving, connecting to and authenticating the server of a mount.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// An upgraded connection to a mount is closed after this time without traffic.
const IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 3600);

impl Endpoints {
    /// Responds with a Workspace that describes `workspace`, the issuer of the request's credential.
    pub(crate) async fn serve_home(&self, workspace: &str) -> Result<Response<Body>, ApiError> {
        let storage = self.registry.storage();
        let info = storage.workspace_info(workspace).await?.ok_or_else(|| no_such_cluster(workspace))?;
        let home = json!({
            "apiVersion": format!("{TENANCY_GROUP}/{}", api::VERSION),
            "kind": "Workspace",
            "metadata": {"name": info.path.rsplit(':').next()},
            "spec": {"cluster": workspace, "type": info.type_, "URL": storage.workspace_url(&info.path)},
            "status": {"phase": storage.workspace_phase(workspace).await?.as_deref().unwrap_or(phase::READY)},
        });
        Ok(respond::json(StatusCode::OK, &home))
    }

    /// Serves a request of the controller of `initializer`, whose WorkspaceType is in `type_workspace`. The controller
    /// can list and watch the LogicalClusters that wait for it, and is an administrator in each of those workspaces.
    pub(crate) async fn serve_initializer(
        &self,
        type_workspace: &str,
        initializer: &str,
        target: ClusterScope,
        mut context: RequestContext,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let (storage, label) = (self.registry.storage(), initializer_label(initializer));
        let attributes = Attributes::from_request(&context.info);
        if let ClusterScope::One(workspace) = target {
            if storage.workspace_label(&workspace, &label).await?.is_none() {
                let message =
                    format!("{workspace:?} is not the name of a logical cluster that waits for {initializer}");
                return Err(ApiError::new(403, "Forbidden", message));
            }
            storage.check_access(&workspace, None).await?;
            context.user = origin::initializer_user(initializer);
            context.info.cluster = ClusterScope::One(workspace.clone());
            return self.serve(&workspace, context, &attributes, request).await;
        }
        let is_discovery = |path: &str| ["/api", "/openapi/", "/version"].iter().any(|prefix| path.starts_with(prefix));
        if attributes.verb == "get" && attributes.path.as_deref().is_some_and(is_discovery) {
            return self.serve(type_workspace, context, &attributes, request).await;
        }
        let reads_logical_clusters = attributes.group == CORE_GROUP && attributes.full_resource() == "logicalclusters";
        if !reads_logical_clusters || !matches!(attributes.verb.as_str(), "list" | "watch") {
            let message =
                "an initializer can only list and watch logicalclusters in /clusters/*; address one workspace";
            return Err(ApiError::new(403, "Forbidden", message));
        }
        let requested = context.info.query("labelSelector").filter(|selector| !selector.trim().is_empty());
        let selector = requested.map_or_else(|| label.clone(), |requested| format!("{label},{requested}"));
        context.info.query.retain(|(name, _)| name != "labelSelector");
        context.info.query.push(("labelSelector".to_owned(), selector));
        context.info.cluster = ClusterScope::Every;
        self.serve_all_clusters(&context, &request.into_parts().0.headers).await
    }

    /// Proxies a request to the `status.URL` of the object that the Workspace `name` in `parent` mounts.
    pub(crate) async fn serve_mount(
        &self,
        parent: &str,
        name: &str,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let parent = self.registry.logical_cluster(parent).await?.ok_or_else(ApiError::no_such_path)?;
        let status = self.mount_status(&parent, name).await?;
        let url = meta::string_field(&status, "URL");
        let target = parse_mount_url(url).ok_or_else(|| {
            ApiError::unavailable("status.URL of the mounted object must be an https URL without a user or a query")
        })?;
        let uri = request.uri().clone();
        let path = uri.path().strip_prefix(&paths::cluster_prefix(&uri)).unwrap_or_default();
        proxy::set_path_and_query(&mut request, &[target.path().trim_end_matches('/'), path].concat(), uri.query())?;
        // A client that has a certificate for this server can also send a token for the mounted one.
        let is_foreign = match bearer_token(request.headers()).map(String::from) {
            Some(token) => !self.authenticator.is_own_token(&token).await,
            None => false,
        };
        let authorization = request.headers().get(header::AUTHORIZATION).filter(|_| is_foreign).cloned();
        let authority = target.authority().map_or("", |authority| authority.as_str());
        let request_headers = request.headers_mut();
        headers::remove_credentials(request_headers);
        request_headers.remove(header::COOKIE);
        request_headers.extend(authorization.map(|value| (header::AUTHORIZATION, value)));
        request_headers.insert(header::HOST, HeaderValue::try_from(authority).map_err(ApiError::internal)?);

        let client = webhook::Client::new(&json!({"url": url, "caBundle": status["caBundle"]}));
        let exchange = async {
            let connect = tokio::time::timeout(CONNECT_TIMEOUT, client.connect(self.registry.dialer(), &parent.name));
            let stream = connect.await.map_err(|_| unreachable("timed out connecting"))?.map_err(unreachable)?;
            forward(stream, request, IDLE_TIMEOUT, None).await
        };
        let mut response = release_seat_during(Box::pin(exchange)).await?;
        // The client would follow a redirect with the credentials that are meant for this server.
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            return Err(unreachable("the mounted server responded with a redirect, which is not permitted"));
        }
        headers::remove_cors_headers(response.headers_mut());
        response.headers_mut().remove(header::SET_COOKIE);
        Ok(response)
    }

    /// Returns the status of a mounted object. Fails with 503 unless it is Ready.
    async fn mount_status(&self, parent: &LogicalClusterRecord, name: &str) -> Result<Value, ApiError> {
        let storage = self.registry.storage();
        let workspace = storage.workspace_object(&parent.name, (TENANCY_GROUP, "workspaces"), name).await?;
        let reference = workspace.as_ref().and_then(mount_reference).ok_or_else(ApiError::no_such_path)?;
        let kind = storage.mount_kind(parent, &reference).await?.map_err(ApiError::unavailable)?;
        let target = self.registry.reader().object(parent, &kind, reference.namespace.as_deref(), &reference.name);
        let mut target = target.await?.filter(is_mount_ready).ok_or_else(|| {
            let (kind, name) = (&reference.kind, &reference.name);
            ApiError::unavailable(format!("the mounted {kind} {name:?} is missing, or its status.phase is not Ready"))
        })?;
        Ok(target["status"].take())
    }
}

fn parse_mount_url(url: &str) -> Option<Uri> {
    let uri: Uri = url.parse().ok()?;
    let has_plain_host = uri.authority().is_some_and(|authority| !authority.as_str().contains('@'));
    (uri.scheme_str() == Some("https") && has_plain_host && uri.query().is_none()).then_some(uri)
}
