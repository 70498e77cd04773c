//! Builds the node's HTTP responses to requests from the API server, such as logs and exec.

use api_values::status::ApiError;
use bytes::Bytes;
use http::{Response, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use runtime::BoxError;
use tokio::sync::mpsc;

/// A response body.
pub(crate) type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Builds a response with a complete body.
pub(super) fn full_response(status: StatusCode, content_type: &'static str, bytes: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Full::new(bytes.into()).map_err(|never| match never {}).boxed_unsync());
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    response
}

/// Builds an error response whose body is a Kubernetes `Status`.
pub(super) fn error_response(code: u16, reason: &str, message: impl Into<String>) -> Response<Body> {
    let status = ApiError::new(code, reason, message).to_status().to_string();
    full_response(StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), "application/json", status)
}

/// Builds a streaming response, which ends when the sender is dropped.
pub(super) fn streaming_response(
    content_type: &'static str,
    max_buffered_chunks: usize,
) -> (mpsc::Sender<Result<Bytes, BoxError>>, Response<Body>) {
    let (sender, receiver) = mpsc::channel(max_buffered_chunks);
    let chunks = futures_util::stream::unfold(receiver, |mut receiver| async move {
        let chunk: Result<Bytes, BoxError> = receiver.recv().await?;
        Some((chunk.map(Frame::data), receiver))
    });
    let mut response = Response::new(StreamBody::new(chunks).boxed_unsync());
    response.headers_mut().insert(header::CONTENT_TYPE, header::HeaderValue::from_static(content_type));
    (sender, response)
}
