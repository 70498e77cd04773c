//! How a request reaches an API server: in process or over HTTP, behind one trait.

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use runtime::BoxError;

/// A response body, either buffered or streamed.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Carries requests to an API server. Paths are absolute and name one of the clusters that the server hosts:
/// `/clusters/<name>/api/v1/...`; `/clusters/*/...` lists or watches every cluster at once.
///
/// An in-process transport has a fixed identity. An HTTP transport authenticates with its
/// client certificate or token.
#[async_trait]
pub trait Transport: Send + Sync + 'static {
    /// Sends one request. A response of any status is `Ok`.
    ///
    /// # Errors
    /// If no response arrives. The request may or may not have taken effect.
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError>;
}
