//! Decides whether a credential may enter a workspace, and serves the requests that a workspace passes elsewhere.
//!
//! A credential of a workspace is also valid in the workspaces below it, unless it belongs to a ServiceAccount. There,
//! a user outside `system:masters` needs the verb `access`. A workspace that the user may not enter looks the same as
//! one that does not exist.

use super::FilterChain;
use crate::auth::authentication::Identity;
use crate::auth::authorization::Attributes;
use crate::auth::workspaces::object_attributes;
use crate::request::{ClusterScope, InitializerPath, ROOT_CLUSTER, RequestContext, RequestInfo, origin};
use crate::storage::workspaces::Resolved;
use api::TENANCY_GROUP;
use api::kcp::tenancy::phase;
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Request, Response};

/// Marks a request that its logical cluster authenticates and authorizes, but does not serve from its own objects. It
/// is stored in the request's extensions.
#[derive(Clone, Debug)]
pub(super) enum WorkspaceRoute {
    /// `get workspaces/~`. The logical cluster is the workspace of the credential.
    Home,
    /// A request for the outside API that the Workspace of this name mounts. The logical cluster is its parent.
    Mount(String),
    /// A request of an initializer's controller. The logical cluster contains the initializer's WorkspaceType.
    Initializer(InitializerPath),
}

impl WorkspaceRoute {
    /// The request's attributes for choosing a replica, if it acts on another logical cluster than its own.
    pub(super) fn destination(&self, info: &RequestInfo) -> Option<RequestInfo> {
        match self {
            Self::Initializer(InitializerPath { target: cluster @ ClusterScope::One(_), .. }) => {
                Some(RequestInfo { cluster: cluster.clone(), ..info.clone() })
            }
            _ => None,
        }
    }
}

/// Whether a request asks for the user's home workspace, as `kubectl ws ~` does.
pub(super) fn is_home(info: &RequestInfo) -> bool {
    info.verb == "get"
        && info.resource.as_ref().is_some_and(|request| {
            request.name.as_deref() == Some("~") && request.group == TENANCY_GROUP && request.resource == "workspaces"
        })
}

impl FilterChain {
    /// Resolves the workspace that `info` addresses, and returns the user if the credential of a workspace may enter.
    pub(super) async fn enter_workspace(
        &self,
        Identity { mut user, cluster: issuer }: Identity,
        info: &mut RequestInfo,
        route: &mut Option<WorkspaceRoute>,
    ) -> Result<UserInfo, ApiError> {
        if route.is_none() && is_home(info) {
            (info.cluster, *route) = (ClusterScope::One(issuer), Some(WorkspaceRoute::Home));
            return Ok(user);
        }
        let ClusterScope::One(address) = &mut info.cluster else { return Err(no_access()) };
        let workspace = match self.storage().resolve(address).await? {
            Some(Resolved::Workspace(workspace)) => workspace,
            Some(Resolved::Mount { parent, name }) if route.is_none() => {
                *route = Some(WorkspaceRoute::Mount(name));
                parent
            }
            _ => return Err(no_access()),
        };
        if workspace != issuer {
            if origin::is_service_account(&user) || !self.storage().is_ancestor(&issuer, &workspace).await? {
                return Err(no_access());
            }
            origin::set(&mut user, &issuer);
        }
        self.check_entry(&user, &workspace, route.as_ref()).await?;
        *address = workspace;
        Ok(user)
    }

    /// Checks the verb `access` and the workspace's phase.
    pub(super) async fn check_entry(
        &self,
        user: &UserInfo,
        workspace: &str,
        route: Option<&WorkspaceRoute>,
    ) -> Result<(), ApiError> {
        if origin::is_operator(user, workspace) {
            return Ok(());
        }
        let mut required = Vec::new();
        if origin::of(user, workspace) != workspace {
            required.push(Attributes { verb: "access".into(), path: Some("/".into()), ..Attributes::default() });
        }
        if let Some(WorkspaceRoute::Mount(name)) = route {
            required.push(object_attributes("access", (TENANCY_GROUP, "workspaces"), name));
        }
        for attributes in &required {
            if !self.authorizer.allows(workspace, user, attributes, None).await? {
                return Err(no_access());
            }
        }
        if workspace != ROOT_CLUSTER
            && self.storage().workspace_phase(workspace).await?.as_deref() == Some(phase::INITIALIZING)
        {
            let message = "the workspace is waiting for its initializers; see status.initializers of its Workspace";
            return Err(ApiError::new(403, "Forbidden", message));
        }
        Ok(())
    }

    /// Authorizes and serves a request that has a [`WorkspaceRoute`].
    pub(super) async fn serve_route(
        &self,
        route: WorkspaceRoute,
        workspace: &str,
        context: RequestContext,
        request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        match route {
            WorkspaceRoute::Home => self.endpoints.serve_home(workspace).await,
            WorkspaceRoute::Mount(name) => self.endpoints.serve_mount(workspace, &name, request).await,
            WorkspaceRoute::Initializer(InitializerPath { initializer, target }) => {
                let type_name = initializer.rsplit(':').next().unwrap_or_default();
                let attributes = object_attributes("initialize", (TENANCY_GROUP, "workspacetypes"), type_name);
                self.authorizer.check(workspace, &context.user, &attributes, None).await?;
                self.endpoints.serve_initializer(workspace, &initializer, target, context, request).await
            }
        }
    }
}

fn no_access() -> ApiError {
    ApiError::new(403, "Forbidden", "the workspace does not exist, or the credential may not access it")
}
