//! Handler traits for subresources with their own protocol: log, exec, attach, portforward, token and kubeconfig.

use crate::request::RequestContext;
use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::Body;
use serde_json::Value;

/// Serves one connect subresource of one resource.
///
/// The generic path has authenticated and authorized the request and read the object. The request
/// keeps its extensions, so `hyper::upgrade::on` works for requests that came over a connection;
/// in-process requests have no upgrade and get an error Status from handlers that need one.
#[async_trait]
pub trait ConnectHandler: Send + Sync + 'static {
    /// Serves the request. `object` is the parent object as it was when the request arrived.
    ///
    /// # Errors
    /// The error is sent as a `Status` response.
    async fn connect(
        &self,
        context: &RequestContext,
        object: Value,
        request: http::Request<Body>,
    ) -> Result<http::Response<Body>, ApiError>;
}

/// Serves `POST /clusters/<cluster>/nodes/<node>/<service>` for node agents. The server itself handles the services
/// `join` (issuing a node's certificate) and `tunnel` (the connection through which it reaches the node).
///
/// The server has verified the node's client certificate, and applies its body size limit and request timeout.
#[async_trait]
pub trait NodeRequestHandler: Send + Sync + 'static {
    /// Returns the JSON response.
    ///
    /// # Errors
    /// Becomes a `Status` response.
    async fn handle(&self, cluster: &str, node: &str, service: &str, body: Bytes) -> Result<Bytes, ApiError>;
}
