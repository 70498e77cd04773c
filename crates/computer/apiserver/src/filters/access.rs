//! The access filter: refuses revoked certificates, denied accounts and stopped clusters, and ends their open requests.

use super::FilterChain;
use super::audit::AuditDetails;
use super::flow_control::is_long_running;
use crate::auth::authentication::{Peer, certificate};
use crate::concurrency::sessions::{ConnectionSessions, Session};
use crate::http_util::respond::GuardedBody;
use crate::request::{ClusterScope, RequestContext};
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{Request, Response};
use std::pin::pin;
use std::sync::Arc;

impl FilterChain {
    /// Serves a request within a session. `peer` is `None` for the owner transport.
    pub(super) async fn with_session(
        &self,
        peer: Option<&Peer>,
        mut context: RequestContext,
        request: Request<Body>,
        audit_details: &mut AuditDetails,
    ) -> Result<Response<Body>, ApiError> {
        let ClusterScope::One(cluster) = &context.info.cluster else { return Err(ApiError::unauthorized()) };
        let connection = peer.and_then(Peer::sessions);
        let session = self.session(connection, cluster, certificate::owner_serial(&context.user)).await?;
        if let Some(other) = self.impersonated_user(&context, request.headers()).await? {
            audit_details.impersonated_user = Some(other.clone());
            context.user = other;
        }
        // An aggregated API can stream from any path, so the response is checked too.
        let long_running = is_long_running(&context.info);
        let work = pin!(self.with_flow_control(context, request, audit_details));
        let interrupted = || ApiError::unavailable("the cluster was stopped, or access to it was revoked");
        let response = session.ended.unless_triggered(work).await.ok_or_else(interrupted)??;
        if !long_running && !is_streamed(&response) {
            return Ok(response);
        }
        let Some(connection) = connection else {
            return Ok(response.map(|body| GuardedBody::wrap(body, Arc::clone(&session), &session.ended)));
        };
        connection.close_with(&session);
        Ok(response)
    }

    /// Returns the connection's session, or opens one if the store permits access.
    async fn session(
        &self,
        connection: Option<&ConnectionSessions>,
        cluster: &str,
        serial: Option<&str>,
    ) -> Result<Arc<Session>, ApiError> {
        if let Some(session) = connection.and_then(|connection| connection.get(cluster, serial)) {
            return Ok(session);
        }
        let session = self.storage().sessions().register(cluster, serial);
        // Health checks go to `root`, and must be answered even if the store fails.
        if cluster != crate::request::ROOT_CLUSTER {
            self.storage().check_access(cluster, serial).await?;
        }
        if let Some(connection) = connection {
            connection.insert(&session);
        }
        Ok(session)
    }
}

fn is_streamed(response: &Response<Body>) -> bool {
    response.status().is_informational() || http_body::Body::size_hint(response.body()).exact().is_none()
}
