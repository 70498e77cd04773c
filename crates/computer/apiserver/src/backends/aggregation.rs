//! Versions of groups that are served by a Service in the cluster, as an APIService says (API aggregation).
//!
//! A request for one has been authorized here and goes on with a certificate that vouches for the user it
//! names. What the server and the cluster's own definitions serve comes first. Discovery asks the
//! extension API servers when it is asked, and whether they are available is found out when somebody looks:
//! nothing runs for a cluster that is left alone.

mod availability;
mod discovery;
mod remote;

pub(crate) use remote::Remote;

use super::forward::{forward, unreachable};
use super::{Destination, Port, connect, headers, proxy, tls};
use crate::paths;
use crate::pki::ServerKeys;
use crate::registry::{LogicalClusterRecord, Registry};
use crate::respond;
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, header};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::sync::Arc;

/// Passes requests on to extension API servers.
#[derive(Clone)]
pub(crate) struct Aggregator {
    pub(crate) registry: Registry,
    pub(crate) keys: Arc<ServerKeys>,
}

impl Aggregator {
    /// Who in the cluster serves a path, which this server does not serve itself.
    ///
    /// # Errors
    /// When the store fails.
    pub(crate) async fn serving(&self, record: &LogicalClusterRecord, path: &str) -> Result<Option<Remote>, ApiError> {
        let Some((group, version)) = remote::group_version(path) else { return Ok(None) };
        let service = self.registry.api_service(record, &format!("{version}.{group}")).await?;
        let Some(remote) = service.as_ref().and_then(Remote::read) else { return Ok(None) };
        let (kinds, _) = self.registry.custom_kinds(record).await?;
        let local = kinds.iter().any(|kind| kind.gvk.group == group && kind.gvk.version == version);
        Ok((!local).then_some(remote))
    }

    /// Passes a request on for a user.
    ///
    /// # Errors
    /// When the request cannot be passed on as it is; a server that does not answer is an answer.
    pub(crate) async fn pass_on(
        &self,
        record: &LogicalClusterRecord,
        remote: &Remote,
        user: &UserInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let uri = request.uri().clone();
        let path = uri.path().strip_prefix(&paths::prefix(&uri)).unwrap_or_default();
        proxy::aim(&mut request, path, uri.query())?;
        headers::without_credentials(request.headers_mut());
        remote::identify(request.headers_mut(), user)?;
        let response = match self.call(record, remote, request).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(error = error.message, service = remote.host(), "no extension API server");
                return Ok(refusal(StatusCode::SERVICE_UNAVAILABLE, "service unavailable"));
            }
        };
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            let why = "the backend attempted to redirect this request, which is not permitted";
            return Ok(refusal(StatusCode::BAD_GATEWAY, why));
        }
        Ok(response)
    }

    /// Sends a request whose headers are in order.
    async fn call(
        &self,
        record: &LogicalClusterRecord,
        remote: &Remote,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let limits = self.registry.options().nodes.as_ref().ok_or_else(ApiError::no_such_path)?.options;
        let host = remote.host();
        let name = ServerName::try_from(host.clone()).map_err(ApiError::internal)?;
        request.headers_mut().insert(header::HOST, HeaderValue::try_from(host).map_err(ApiError::internal)?);
        let (namespace, port) = (&remote.namespace, Port::Number(remote.port));
        let service = Destination::Service { namespace, name: &remote.service, port };
        let connection = connect(&self.registry, record, &service).await?;
        let identity = self.keys.front_proxy().map_err(ApiError::internal)?;
        let secured = tls::secure(connection, name, remote.trust(), Some(identity), limits.answer_timeout).await;
        forward(secured.map_err(unreachable)?, request, limits.idle_timeout).await
    }

    /// Every version that is served in the cluster, the most important first.
    async fn remotes(&self, record: &LogicalClusterRecord) -> Result<Vec<(Remote, Value)>, ApiError> {
        let services = self.registry.api_services(record).await?;
        let mut remotes: Vec<(Remote, Value)> =
            services.into_iter().filter_map(|service| Some((Remote::read(&service)?, service))).collect();
        remotes.sort_by_key(|(remote, _)| std::cmp::Reverse(remote.priority));
        Ok(remotes)
    }
}

/// What stands for an answer of an extension API server.
fn refusal(status: StatusCode, why: &str) -> Response<Body> {
    let mut response = respond::typed(status, "text/plain; charset=utf-8", format!("{why}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
