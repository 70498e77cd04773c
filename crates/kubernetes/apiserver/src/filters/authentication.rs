//! The authentication filter: identifies the user and checks that the credential is valid in the target cluster.
//!
//! The server hosts many logical clusters (isolated Kubernetes APIs), which URLs select with `/clusters/<name>`. A
//! *workspace* is a logical cluster that holds Cluster objects: `root` is the operator's, and each user account has
//! at least one.

use super::FilterChain;
use super::workspaces::{WorkspaceRoute, is_home};
use crate::auth::authentication::{Identity, Peer};
use crate::auth::authorization::{Attributes, forbidden};
use crate::request::{ClusterScope, ParsedRequest, ROOT_CLUSTER, RequestInfo, origin};
use crate::storage::workspaces::is_workspace_address;
use api::account::is_workspace;
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use http::HeaderMap;

impl FilterChain {
    /// Authenticates a network request. If its path names no cluster, it goes to the cluster of its credential.
    pub(super) async fn authenticate(
        &self,
        peer: &Peer,
        parsed: ParsedRequest,
        headers: &HeaderMap,
        route: &mut Option<WorkspaceRoute>,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let mut cluster = match &parsed.cluster {
            Some(ClusterScope::One(cluster)) => cluster.as_str(),
            _ => ROOT_CLUSTER,
        };
        let identity = loop {
            match self.authenticator.authenticate(peer, headers, cluster).await {
                // An OpenID Connect token names no cluster. One for `root` is also valid in the workspaces below it.
                Err(error) if error.code == 401 && cluster != ROOT_CLUSTER && is_workspace_address(cluster) => {
                    cluster = ROOT_CLUSTER;
                }
                identity => break identity,
            }
        };
        match identity {
            Ok(identity) => self.resolve_cluster(identity, parsed, route).await,
            Err(error) => (Err(error), parsed.resolve(ROOT_CLUSTER)),
        }
    }

    /// Determines the request's logical cluster, and returns the user if `identity` is valid there.
    pub(super) async fn resolve_cluster(
        &self,
        identity: Option<Identity>,
        parsed: ParsedRequest,
        route: &mut Option<WorkspaceRoute>,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let mut info = parsed.resolve(identity.as_ref().map_or(ROOT_CLUSTER, |identity| &identity.cluster));
        // Workspace paths can be guessed. They are not resolved for anonymous clients, who must not learn which exist.
        let Some(mut identity) = identity else {
            return (if route.is_some() { Err(ApiError::unauthorized()) } else { check_cluster(None, &info) }, info);
        };
        origin::clear(&mut identity.user);
        if let ClusterScope::One(address) = &info.cluster
            && is_workspace(&identity.cluster)
            && is_workspace_address(address)
            && (identity.cluster != ROOT_CLUSTER || address != ROOT_CLUSTER || is_home(&info))
        {
            return (Box::pin(self.enter_workspace(identity, &mut info, route)).await, info);
        }
        let resolved = if route.is_none() { self.resolve_path(&mut info).await } else { Ok(()) };
        (resolved.and_then(|()| check_cluster(Some(identity), &info)), info)
    }

    /// Determines the logical cluster and the user of an in-process request.
    pub(super) async fn resolve_local(
        &self,
        user: &UserInfo,
        parsed: ParsedRequest,
    ) -> Result<(UserInfo, RequestInfo), ApiError> {
        let (mut user, mut info) = (user.clone(), parsed.resolve(ROOT_CLUSTER));
        self.resolve_path(&mut info).await?;
        // In-process users count as users of `root`.
        if let ClusterScope::One(cluster) = &info.cluster
            && is_workspace(cluster)
            && origin::of(&user, cluster) != ROOT_CLUSTER
        {
            origin::set(&mut user, ROOT_CLUSTER);
        }
        Ok((user, info))
    }

    /// Replaces a workspace path such as `root:<workspace>` with the name of its logical cluster. An unknown path is
    /// left unchanged, so it matches no cluster and no credential.
    async fn resolve_path(&self, info: &mut RequestInfo) -> Result<(), ApiError> {
        if let ClusterScope::One(name) = &mut info.cluster
            && let Some(logical) = self.storage().resolve_path(name).await?
        {
            *name = logical;
        }
        Ok(())
    }
}

/// Returns the request's user, provided that the credential belongs to the cluster that the request addresses.
fn check_cluster(identity: Option<Identity>, info: &RequestInfo) -> Result<UserInfo, ApiError> {
    match (identity, &info.cluster) {
        (None, ClusterScope::One(_)) => Ok(UserInfo::anonymous()),
        (Some(identity), ClusterScope::One(cluster)) if identity.cluster == *cluster => Ok(identity.user),
        (Some(identity), ClusterScope::Every) => Err(forbidden(&identity.user, &Attributes::from_request(info))),
        (None, ClusterScope::Every) | (Some(_), ClusterScope::One(_)) => Err(ApiError::unauthorized()),
    }
}
