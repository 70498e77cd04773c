//! The authentication filter: identifies the user and checks that the credential is valid in the target cluster.
//!
//! The server hosts many logical clusters (isolated Kubernetes APIs), which URLs select with `/clusters/<name>`. A
//! *workspace* is a logical cluster that holds Cluster objects: `root` is the operator's, and each user account has
//! one.

use super::FilterChain;
use crate::auth::authentication::{Identity, Peer};
use crate::auth::authorization::{Attributes, forbidden};
use crate::request::{ClusterScope, ParsedRequest, ROOT_CLUSTER, RequestInfo};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use http::HeaderMap;

impl FilterChain {
    /// Authenticates a network request. If its path names no cluster, it goes to the cluster of its credential.
    pub(super) async fn authenticate(
        &self,
        peer: &Peer,
        parsed: ParsedRequest,
        headers: &HeaderMap,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let cluster = match &parsed.cluster {
            Some(ClusterScope::One(cluster)) => cluster.clone(),
            _ => ROOT_CLUSTER.to_owned(),
        };
        match self.authenticator.authenticate(peer, headers, &cluster).await {
            Ok(identity) => self.resolve_cluster(identity, parsed).await,
            Err(error) => (Err(error), parsed.resolve(ROOT_CLUSTER)),
        }
    }

    /// Determines the request's logical cluster, and returns the user if `identity` is valid there.
    pub(super) async fn resolve_cluster(
        &self,
        identity: Option<Identity>,
        parsed: ParsedRequest,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let mut info = parsed.resolve(identity.as_ref().map_or(ROOT_CLUSTER, |identity| &identity.cluster));
        // Workspace paths can be guessed. They are not resolved for anonymous clients, who must not learn which exist.
        let resolved = if identity.is_some() { self.resolve_path(&mut info).await } else { Ok(()) };
        (resolved.and_then(|()| check_cluster(identity, &info)), info)
    }

    /// Replaces a workspace path such as `root:<workspace>` with the name of its logical cluster. An unknown path is
    /// left unchanged, so it matches no cluster and no credential.
    pub(super) async fn resolve_path(&self, info: &mut RequestInfo) -> Result<(), ApiError> {
        if let ClusterScope::One(name) = &mut info.cluster
            && let Some(logical) = self.storage().resolve_path(name).await?
        {
            *name = logical;
        }
        Ok(())
    }
}

/// Administrators of `root` also manage the workspaces of accounts, but not the clusters in them.
fn is_valid_in(identity: &Identity, cluster: &str) -> bool {
    let is_operator = || identity.cluster == ROOT_CLUSTER && identity.user.in_group(GROUP_MASTERS);
    identity.cluster == cluster || api::account::is_account_id(cluster) && is_operator()
}

/// Returns the request's user, provided that the credential belongs to the cluster that the request addresses.
fn check_cluster(identity: Option<Identity>, info: &RequestInfo) -> Result<UserInfo, ApiError> {
    match (identity, &info.cluster) {
        (None, ClusterScope::One(_)) => Ok(UserInfo::anonymous()),
        (Some(identity), ClusterScope::One(cluster)) if is_valid_in(&identity, cluster) => Ok(identity.user),
        (Some(identity), ClusterScope::Every) => Err(forbidden(&identity.user, &Attributes::from_request(info))),
        (None, ClusterScope::Every) | (Some(_), ClusterScope::One(_)) => Err(ApiError::unauthorized()),
    }
}
