//! The authentication filter: identifies the user and checks that the credential is valid in the target cluster.

use super::FilterChain;
use crate::auth::authentication::{Identity, Peer};
use crate::auth::authorization::{Attributes, forbidden};
use crate::request::{ClusterScope, Parsed, ROOT_CLUSTER, RequestInfo};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use http::HeaderMap;

impl FilterChain {
    /// Authenticates a network request. If its path names no cluster, it goes to the cluster of its credential.
    pub(super) async fn identify(
        &self,
        peer: &Peer,
        parsed: Parsed,
        headers: &HeaderMap,
    ) -> (Result<UserInfo, ApiError>, RequestInfo) {
        let cluster = match &parsed.cluster {
            Some(ClusterScope::One(cluster)) => cluster.clone(),
            _ => ROOT_CLUSTER.to_owned(),
        };
        match self.authenticator.identify(peer, headers, &cluster).await {
            Ok(identity) => {
                let default_cluster = identity.as_ref().map_or(ROOT_CLUSTER, |identity| &identity.cluster).to_owned();
                let info = parsed.resolve(&default_cluster);
                (check_cluster(identity, &info), info)
            }
            Err(error) => (Err(error), parsed.resolve(ROOT_CLUSTER)),
        }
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
