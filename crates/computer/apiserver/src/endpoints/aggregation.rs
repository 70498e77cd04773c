//! API aggregation: proxies a group version to the extension API server that an APIService names.
//!
//! An authorized request is forwarded with the front-proxy client certificate, and with its user in headers. Built-in
//! kinds and CRDs take precedence over APIServices. Discovery documents and availability are fetched on demand, so an
//! idle cluster causes no background work.

mod availability;
mod discovery;
mod remote;

pub(crate) use remote::Remote;

use super::{paths, proxy};
use crate::backends::forward::{forward, unreachable};
use crate::backends::{Destination, Port, tls};
use crate::http_util::{headers, respond};
use crate::pki::ServerKeys;
use crate::registry::Registry;
use crate::registry::strategies::api_services;
use crate::storage::LogicalClusterRecord;
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, header};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::sync::Arc;

/// Proxies requests to extension API servers.
#[derive(Clone)]
pub(crate) struct Aggregator {
    pub(crate) registry: Registry,
    pub(crate) keys: Arc<ServerKeys>,
}

impl Aggregator {
    /// Finds the extension API server for a path. The caller has checked that no built-in kind serves it.
    pub(crate) async fn backend_for(
        &self,
        record: &LogicalClusterRecord,
        path: &str,
    ) -> Result<Option<Remote>, ApiError> {
        let Some((group, version)) = remote::group_version(path) else { return Ok(None) };
        let service = api_services::get(&self.registry, record, &format!("{version}.{group}")).await?;
        let Some(remote) = service.as_ref().and_then(Remote::read) else { return Ok(None) };
        let (kinds, _) = self.registry.storage().custom_kinds(record).await?;
        let local = kinds.iter().any(|kind| kind.gvk.group == group && kind.gvk.version == version);
        Ok((!local).then_some(remote))
    }

    /// Proxies a request on behalf of `user`. An unreachable backend yields a 503 response.
    ///
    /// # Errors
    /// If the request cannot be rewritten for the backend.
    pub(crate) async fn proxy(
        &self,
        record: &LogicalClusterRecord,
        remote: &Remote,
        user: &UserInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let uri = request.uri().clone();
        let path = uri.path().strip_prefix(&paths::prefix(&uri)).unwrap_or_default();
        proxy::set_path_and_query(&mut request, path, uri.query())?;
        headers::remove_credentials(request.headers_mut());
        remote::set_identity_headers(request.headers_mut(), user)?;
        let response = match self.call(record, remote, request).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(error = error.message, service = remote.host(), "extension API server is unreachable");
                return Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, "service unavailable"));
            }
        };
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            let why = "the backend attempted to redirect this request, which is not permitted";
            return Ok(error_response(StatusCode::BAD_GATEWAY, why));
        }
        Ok(response)
    }

    /// Sends a request whose path and identity headers are already set.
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
        let connection = self.registry.dialer().connect(self.registry.reader(), record, &service).await?;
        let identity = self.keys.front_proxy().map_err(ApiError::internal)?;
        let secured = tls::secure(connection, name, remote.trust(), Some(identity), limits.answer_timeout).await;
        forward(secured.map_err(unreachable)?, request, limits.idle_timeout).await
    }

    /// The cluster's extension API servers with their APIService objects, highest priority first.
    async fn remotes(&self, record: &LogicalClusterRecord) -> Result<Vec<(Remote, Value)>, ApiError> {
        let services = api_services::list_stored(&self.registry, record).await?;
        let mut remotes: Vec<(Remote, Value)> =
            services.into_iter().filter_map(|service| Some((Remote::read(&service)?, service))).collect();
        remotes.sort_by_key(|(remote, _)| std::cmp::Reverse(remote.priority));
        Ok(remotes)
    }
}

/// A plain-text error response that replaces the backend's response.
fn error_response(status: StatusCode, why: &str) -> Response<Body> {
    let mut response = respond::with_content_type(status, "text/plain; charset=utf-8", format!("{why}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
