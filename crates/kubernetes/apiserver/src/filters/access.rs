//! The access filter: refuses requests with a revoked certificate, or to a stopped cluster or a suspended account.
//!
//! It runs after authentication. A successful check is cached on the connection as a *session*. Revoking access later
//! ends the session, which cancels its requests in progress and closes its watches and streams.

use super::FilterChain;
use crate::auth::authentication::{certificate, derived, node_claims};
use crate::auth::authorization::node::node_name;
use crate::auth::members::is_member;
use crate::concurrency::sessions::{ConnectionSessions, Scope, Session};
use crate::http_util::respond::GuardedBody;
use crate::request::{ClusterScope, ROOT_CLUSTER, RequestContext, origin};
use crate::storage::tenancy::account_denied;
use api::account::workspace_name;
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::Response;
use http_body::Body as _;
use std::sync::Arc;

impl FilterChain {
    /// Returns the connection's session, or opens one if access has not been revoked. `connection` is `None` for an
    /// in-process request on behalf of the cluster's owner.
    pub(super) async fn session(
        &self,
        connection: Option<&ConnectionSessions>,
        context: &RequestContext,
    ) -> Result<Arc<Session>, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else { return Err(ApiError::unauthorized()) };
        // A suspension does not keep the operator out of the account's workspaces.
        let cluster = if origin::is_operator(&context.user, cluster) { ROOT_CLUSTER } else { cluster };
        let serial = certificate::owner_serial(&context.user);
        let mut scope = session_scope(cluster, &context.user);
        let mut member = None;
        if serial.is_some() && is_member(&context.user) {
            member = Some(context.user.name.clone());
        } else if let Some(parent) = derived::parent(&context.user) {
            let record = Box::pin(self.storage().certificate(cluster, parent)).await?;
            member = record.and_then(|record| record.member().map(str::to_owned));
        }
        if let Some(did) = &member {
            let account = Box::pin(self.storage().account_id(did)).await?;
            scope.member_account = Some(account.ok_or_else(ApiError::unauthorized)?);
        }
        if let Some(session) = connection.and_then(|connection| connection.get(&scope)) {
            return Ok(session);
        }
        let session = self.storage().sessions().register(scope);
        if let Some(did) = &member
            && Box::pin(self.storage().denial(&workspace_name(did))).await?.is_some()
        {
            return Err(account_denied());
        }
        // Health checks go to the operator's cluster `root`, and must be answered even if the store fails.
        if cluster != ROOT_CLUSTER {
            match (node_name(&context.user), serial) {
                (Some(node), None) => self.storage().check_node_access(cluster, node).await?,
                _ => self.storage().check_access(cluster, serial).await?,
            }
            Box::pin(self.confirm_credential(cluster, &context.user)).await?;
        }
        if let Some(connection) = connection {
            connection.insert(&session);
        }
        Ok(session)
    }

    /// Returns the session of a node's tunnel or stream outside the Kubernetes API. It lasts until the node is released.
    pub(super) async fn node_session(
        &self,
        connection: Option<&ConnectionSessions>,
        cluster: &str,
        user: &UserInfo,
    ) -> Result<Arc<Session>, ApiError> {
        let scope = Scope { outlasts_cluster: true, ..session_scope(cluster, user) };
        if let Some(session) = connection.and_then(|connection| connection.get(&scope)) {
            return Ok(session);
        }
        let session = self.storage().sessions().register(scope);
        self.confirm_credential(cluster, user).await?;
        Ok(session)
    }

    /// Fails if the credential was revoked between its authentication and the registration of its session.
    async fn confirm_credential(&self, cluster: &str, user: &UserInfo) -> Result<(), ApiError> {
        if let Some(node) = node_claims::holding_node(user) {
            self.authenticator.confirm_node_claim(cluster, node).await?;
        }
        if self.authenticator.is_parent_revoked(cluster, user).await? {
            return Err(ApiError::unauthorized());
        }
        Ok(())
    }
}

fn session_scope(cluster: &str, user: &UserInfo) -> Scope {
    Scope {
        cluster: cluster.to_owned(),
        serial: certificate::owner_serial(user).or(derived::parent(user)).map(str::to_owned),
        member_account: None,
        node: node_claims::holding_node(user).map(str::to_owned),
        outlasts_cluster: false,
    }
}

/// Makes a protocol upgrade or a streamed response end with its session.
pub(super) fn end_with_session(
    connection: Option<&ConnectionSessions>,
    session: &Arc<Session>,
    response: Response<Body>,
) -> Response<Body> {
    if !response.status().is_informational() && response.body().size_hint().exact().is_some() {
        return response;
    }
    let Some(connection) = connection else {
        return response.map(|body| GuardedBody::wrap(body, Arc::clone(session), &session.ended));
    };
    connection.close_with(session);
    response
}

/// The error for a request whose session ends before it has a response.
pub(super) fn interrupted() -> ApiError {
    ApiError::unavailable("the cluster was stopped, or access to it was revoked")
}
