//! The transports for in-process clients, which have a fixed identity and need no connection.
//!
//! Controllers use `LocalTransport`. `OwnerTransport` sends requests on behalf of the signed-in user who owns a
//! cluster. Its Kubernetes user name is that user's DID (decentralized identifier).

use crate::auth::authentication::Identity;
use crate::filters::{Caller, FilterChain};
use crate::http_util::respond;
use apimachinery::auth::{GROUP_AUTHENTICATED, GROUP_MASTERS, UserInfo};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Transport};
use http::{Request, Response};
use std::sync::Arc;

/// A [`Transport`] that hands requests to the server in this process.
#[derive(Clone)]
pub struct LocalTransport {
    filters: Arc<FilterChain>,
    user: UserInfo,
}

impl std::fmt::Debug for LocalTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalTransport").field("user", &self.user).finish_non_exhaustive()
    }
}

impl LocalTransport {
    pub(crate) fn new(filters: Arc<FilterChain>, user: UserInfo) -> Self {
        Self { filters, user }
    }
}

#[async_trait]
impl Transport for LocalTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        Ok(serve(&self.filters, Caller::Local(&self.user), request).await)
    }
}

/// A [`Transport`] that acts as the owner of one cluster. Paths may omit `/clusters/<name>`.
///
/// Like a network client, it cannot reach other clusters, is subject to flow control, and is refused while the cluster
/// is stopped or the owner's account is suspended.
#[derive(Clone)]
pub struct OwnerTransport {
    filters: Arc<FilterChain>,
    identity: Identity,
}

impl std::fmt::Debug for OwnerTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OwnerTransport").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl OwnerTransport {
    pub(super) fn new(filters: Arc<FilterChain>, cluster: &str, did: &str) -> Self {
        let groups = [api::account::OWNERS_GROUP, GROUP_AUTHENTICATED, GROUP_MASTERS].map(str::to_owned).into();
        let user = UserInfo { name: did.to_owned(), groups, ..UserInfo::default() };
        Self { filters, identity: Identity { user, cluster: cluster.to_owned() } }
    }

    /// Replaces the owner's rights with those of a member's role.
    pub(super) fn with_role(mut self, role: api::account::MemberRole) -> Self {
        self.identity.user.groups = [role.group(), GROUP_AUTHENTICATED].map(str::to_owned).into();
        self
    }
}

#[async_trait]
impl Transport for OwnerTransport {
    async fn send(&self, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        Ok(serve(&self.filters, Caller::Owner(&self.identity), request).await)
    }
}

/// Passes a request to the filters. The declared `Send` spares the compiler from checking them again for each transport.
fn serve(
    filters: &FilterChain,
    caller: Caller<'_>,
    request: Request<Bytes>,
) -> impl Future<Output = Response<Body>> + Send {
    filters.serve(caller, request.map(respond::full_body))
}
