//! API aggregation: proxies a group version to the extension API server that an APIService names.
//!
//! An authorized request is forwarded with the front-proxy client certificate, and with its user in headers. Built-in
//! kinds and CRDs take precedence over APIServices, except for the built-in kinds of `apis.kcp.io`. Discovery documents
//! and availability are fetched on demand, so an idle cluster causes no background work.

mod availability;
mod discovery;
mod remote;

pub(crate) use remote::ExtensionServer;

use super::{paths, proxy, resource_metrics};
use crate::backends::forward::{forward, unreachable};
use crate::backends::{Destination, Port, tls};
use crate::http_util::{headers, respond};
use crate::pki::ServerKeys;
use crate::registry::Registry;
use crate::registry::strategies::api_services;
use crate::storage::{LogicalClusterKind, LogicalClusterRecord};
use apimachinery::auth::UserInfo;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderValue, Request, Response, StatusCode, header};
use rustls::pki_types::ServerName;
use serde_json::Value;
use std::sync::Arc;

/// The group whose built-in kinds yield to an APIService, because a cluster may have had one before they were added.
const REPLACEABLE_GROUP: &str = api::kcp::apis::GROUP;

/// Whether an APIService takes precedence over the built-in kinds at this path.
pub(super) fn is_replaceable(path: &str) -> bool {
    remote::group_version(path).is_some_and(|(group, _)| group == REPLACEABLE_GROUP)
}

/// Proxies requests to extension API servers.
#[derive(Clone)]
pub(crate) struct Aggregator {
    pub(crate) registry: Registry,
    pub(crate) keys: Arc<ServerKeys>,
}

impl Aggregator {
    /// Finds the extension API server for a path. The caller has checked that no built-in kind takes precedence.
    pub(crate) async fn backend_for(
        &self,
        cluster_record: &LogicalClusterRecord,
        path: &str,
    ) -> Result<Option<ExtensionServer>, ApiError> {
        let Some((group, version)) = remote::group_version(path) else { return Ok(None) };
        let service = api_services::get(&self.registry, cluster_record, &format!("{version}.{group}")).await?;
        let built_in =
            || self.built_in_metrics(cluster_record).filter(|api| api.group == group && api.version == version);
        let Some(backend) = service.as_ref().and_then(ExtensionServer::parse).or_else(built_in) else {
            return Ok(None);
        };
        let (kinds, _) = self.registry.storage().custom_kinds(cluster_record).await?;
        let is_served_locally = kinds.iter().any(|kind| kind.gvk.group == group && kind.gvk.version == version);
        Ok((!is_served_locally).then_some(backend))
    }

    /// The built-in `metrics.k8s.io`, if the cluster has it. An APIService for that group version takes precedence.
    fn built_in_metrics(&self, cluster_record: &LogicalClusterRecord) -> Option<ExtensionServer> {
        // A workspace is an API for managing clusters. It has no nodes to measure.
        let is_enabled =
            self.registry.options().resource_metrics && cluster_record.kind != LogicalClusterKind::Workspace;
        is_enabled.then(|| ExtensionServer::built_in(resource_metrics::GROUP, resource_metrics::VERSION))
    }

    /// Proxies a request on behalf of `user`. An unreachable backend yields a 503 response.
    ///
    /// # Errors
    /// If the request cannot be rewritten for the backend.
    pub(crate) async fn proxy(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: &ExtensionServer,
        user: &UserInfo,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        let uri = request.uri().clone();
        let path = uri.path().strip_prefix(&paths::cluster_prefix(&uri)).unwrap_or_default();
        proxy::set_path_and_query(&mut request, path, uri.query())?;
        headers::remove_credentials(request.headers_mut());
        remote::set_identity_headers(request.headers_mut(), user)?;
        let response = match self.call(cluster_record, backend, request).await {
            Ok(response) => response,
            Err(error) => {
                tracing::debug!(error = error.message, service = backend.host(), "extension API server is unreachable");
                return Ok(error_response(StatusCode::SERVICE_UNAVAILABLE, "service unavailable"));
            }
        };
        if response.status().is_redirection() && response.headers().contains_key(header::LOCATION) {
            let message = "the backend attempted to redirect this request, which is not permitted";
            return Ok(error_response(StatusCode::BAD_GATEWAY, message));
        }
        Ok(response)
    }

    /// Sends a request whose path and identity headers are already set.
    async fn call(
        &self,
        cluster_record: &LogicalClusterRecord,
        backend: &ExtensionServer,
        mut request: Request<Body>,
    ) -> Result<Response<Body>, ApiError> {
        // `nodes` holds the connections to the nodes, through which Services are reached.
        let stream_options = self.registry.options().nodes.as_ref().ok_or_else(ApiError::no_such_path)?.options;
        let host = backend.host();
        let name = ServerName::try_from(host.clone()).map_err(ApiError::internal)?;
        request.headers_mut().insert(header::HOST, HeaderValue::try_from(host).map_err(ApiError::internal)?);
        let (namespace, port) = (&backend.namespace, Port::Number(backend.port));
        let service = Destination::Service { namespace, name: &backend.service, port };
        let connection = self.registry.dialer().connect(self.registry.reader(), cluster_record, &service).await?;
        let client_certificate = self.keys.issue_front_proxy_certificate().map_err(ApiError::internal)?;
        let tls_stream = tls::handshake(
            connection,
            name,
            backend.verification(),
            Some(client_certificate),
            stream_options.answer_timeout,
        )
        .await;
        forward(tls_stream.map_err(unreachable)?, request, stream_options.idle_timeout, None).await
    }

    /// The cluster's extension API servers with their APIService objects, highest priority first.
    async fn backends(&self, cluster_record: &LogicalClusterRecord) -> Result<Vec<(ExtensionServer, Value)>, ApiError> {
        let services = api_services::list_stored(&self.registry, cluster_record).await?;
        let mut backends: Vec<(ExtensionServer, Value)> =
            services.into_iter().filter_map(|service| Some((ExtensionServer::parse(&service)?, service))).collect();
        backends.sort_by_key(|(backend, _)| std::cmp::Reverse(backend.priority));
        Ok(backends)
    }
}

/// A plain-text error response that replaces the backend's response.
fn error_response(status: StatusCode, message: &str) -> Response<Body> {
    let mut response = respond::with_content_type(status, "text/plain; charset=utf-8", format!("{message}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
