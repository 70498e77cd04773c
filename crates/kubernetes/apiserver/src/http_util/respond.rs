//! Responses: bodies, `Status` errors, compression, and permits that live as long as a body.

use super::streaming;
use super::streaming::StreamingBodyGuard;
use crate::codec::Encoding;
use apimachinery::status::ApiError;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use http::header::{self, ACCEPT, WARNING};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use http_body::{Body as _, Frame};
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use runtime::Shutdown;
use serde::Serialize;
use serde_json::Value;
use std::io::Write as _;
use std::pin::Pin;
use std::task::{Context, Poll};

/// A body that is entirely in memory.
pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    Body::new(Full::new(bytes.into()).map_err(|never| match never {}))
}

/// A JSON response.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response<Body> {
    match serde_json::to_vec(value) {
        Ok(bytes) => with_content_type(status, "application/json", bytes),
        Err(error) => status_error(&ApiError::internal(error)),
    }
}

/// Encodes an object in `encoding`, falling back to JSON if the object does not support it.
pub(crate) fn object(status: StatusCode, encoding: Encoding, value: &Value) -> Response<Body> {
    match encoding.encode(value) {
        Ok(bytes) => with_content_type(status, encoding.media_type(), bytes),
        Err(_) => json(status, value),
    }
}

/// An uncacheable response with the given `Content-Type`.
pub(crate) fn with_content_type(
    status: StatusCode,
    media_type: &'static str,
    bytes: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(full_body(bytes));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    response
}

/// Removes the body for a HEAD request. hyper does this automatically for HTTP/1, but not for HTTP/2.
pub(crate) fn without_body(response: Response<Body>) -> Response<Body> {
    let (mut parts, body) = response.into_parts();
    if let Some(size) = body.size_hint().exact() {
        parts.headers.entry(header::CONTENT_LENGTH).or_insert_with(|| size.into());
    }
    Response::from_parts(parts, full_body(Bytes::new()))
}

/// A `Status` response in JSON.
pub(crate) fn status_error(error: &ApiError) -> Response<Body> {
    status_error_in(Encoding::Json, error)
}

/// A `Status` response in `encoding`.
pub(crate) fn status_error_in(encoding: Encoding, error: &ApiError) -> Response<Body> {
    let status = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut response = object(status, encoding, &error.to_status());
    let seconds = error.details.as_ref().and_then(|details| details["retryAfterSeconds"].as_u64());
    if let Some(seconds) = seconds {
        response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
    }
    response
}

/// Converts the error from reading a request body that is too large or truncated.
pub(crate) fn body_error(error: BoxError) -> ApiError {
    match error.downcast::<ApiError>() {
        Ok(error) => *error,
        Err(error) => ApiError::bad_request(format!("the request body could not be read: {error}")),
    }
}

/// Wraps a body so that it fails with an [`ApiError`] after `max_bytes` bytes.
pub(crate) fn limit_body<B>(body: B, max_bytes: usize) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    Body::new(http_body_util::Limited::new(body, max_bytes).map_err(move |error| {
        if error.is::<http_body_util::LengthLimitError>() { Box::new(ApiError::too_large(max_bytes)) } else { error }
    }))
}

/// Compresses a streamed list, or a body of at least `min_bytes` bytes, if the client accepts gzip.
pub(crate) async fn compress(
    request_headers: &HeaderMap,
    response: Response<Body>,
    min_bytes: usize,
) -> Response<Body> {
    let accepts_gzip = request_headers.get_all(header::ACCEPT_ENCODING).iter().any(|value| {
        value.to_str().is_ok_and(|text| text.split(',').any(|coding| coding.trim().split(';').next() == Some("gzip")))
    });
    let size = response.body().size_hint().exact().unwrap_or(0);
    let is_streamed = response.extensions().get::<StreamingBodyGuard>().is_some();
    let is_large = is_streamed || usize::try_from(size).is_ok_and(|size| size >= min_bytes);
    if !accepts_gzip || !is_large || response.headers().contains_key(header::CONTENT_ENCODING) {
        return response;
    }
    let (mut parts, mut body) = response.into_parts();
    if is_streamed {
        set_gzip_headers(&mut parts.headers);
        return Response::from_parts(parts, streaming::gzipped(body));
    }
    // The body of a proxied response also has a known size, but arrives in parts and may not fit in memory.
    let bytes = match body.frame().now_or_never().flatten() {
        Some(Ok(frame)) if frame.data_ref().is_some_and(|data| data.len() as u64 == size) => {
            frame.into_data().unwrap_or_default()
        }
        first_frame => {
            set_gzip_headers(&mut parts.headers);
            let frames = stream::iter(first_frame).chain(BodyStream::new(body));
            return Response::from_parts(parts, streaming::gzipped(Body::new(StreamBody::new(frames))));
        }
    };
    let gzipped = runtime::spawn_blocking(move || {
        let mut encoder =
            flate2::write::GzEncoder::new(Vec::with_capacity(bytes.len() / 4), flate2::Compression::fast());
        encoder.write_all(&bytes).and_then(|()| encoder.finish()).map_err(|_| bytes)
    });
    let body = match gzipped.await {
        Ok(Ok(gzipped)) => {
            set_gzip_headers(&mut parts.headers);
            full_body(gzipped)
        }
        Ok(Err(uncompressed)) => full_body(uncompressed),
        Err(_) => return status_error(&ApiError::internal("the response could not be compressed")),
    };
    Response::from_parts(parts, body)
}

fn set_gzip_headers(headers: &mut HeaderMap) {
    headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.append(header::VARY, HeaderValue::from_static("Accept-Encoding"));
    headers.remove(header::CONTENT_LENGTH);
}

/// A body that keeps a guard alive until it is dropped, and that ends cleanly when the server shuts down.
pub(crate) struct GuardedBody<T> {
    body: Body,
    stopping: Pin<Box<dyn Future<Output = ()> + Send>>,
    _guard: T,
}

impl<T: Send + Unpin + 'static> GuardedBody<T> {
    pub(crate) fn wrap(body: Body, guard: T, stopping: &Shutdown) -> Body {
        let stopping = stopping.clone();
        Body::new(Self { body, stopping: Box::pin(async move { stopping.triggered().await }), _guard: guard })
    }
}

impl<T: Unpin> http_body::Body for GuardedBody<T> {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        if self.stopping.as_mut().poll(cx).is_ready() {
            return Poll::Ready(None);
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> http_body::SizeHint {
        self.body.size_hint()
    }
}

/// Negotiates the encoding of a response that has only one representation, such as a `Status`. Defaults to JSON.
pub(crate) fn accepted_encoding(headers: &HeaderMap) -> Encoding {
    require_accepted_encoding(headers).unwrap_or(Encoding::Json)
}

/// Like [`accepted_encoding`], but fails with 406 if the client accepts only other media types or representations.
pub(crate) fn require_accepted_encoding(headers: &HeaderMap) -> Result<Encoding, ApiError> {
    let found = media_ranges(headers).find_map(|media_range| {
        let mut parts = media_range.split(';').map(str::trim);
        let encoding = Encoding::from_media_type(parts.next()?)?;
        parts.all(|part| !part.starts_with("as=")).then_some(encoding)
    });
    match found {
        Some(encoding) => Ok(encoding),
        None if media_ranges(headers).next().is_none() => Ok(Encoding::Json),
        None => {
            Err(ApiError::not_acceptable(&["application/json", "application/yaml", apimachinery::protobuf::MEDIA_TYPE]))
        }
    }
}

/// The media ranges in the `Accept` header.
pub(crate) fn media_ranges(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let headers = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    headers.flat_map(|header| header.split(',')).map(str::trim).filter(|media_range| !media_range.is_empty())
}

/// Maximum number of `Warning` headers per response.
const MAX_WARNINGS: usize = 20;

/// Adds `Warning` headers with code 299 (RFC 7234).
pub(crate) fn with_warnings(mut response: Response<Body>, warnings: &[String]) -> Response<Body> {
    for warning in warnings.iter().take(MAX_WARNINGS) {
        let quoted = warning.replace('\\', "\\\\").replace('"', "\\\"");
        let sanitized: String = quoted.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
        if let Ok(value) = HeaderValue::from_bytes(format!("299 - \"{sanitized}\"").as_bytes()) {
            response.headers_mut().append(WARNING, value);
        }
    }
    response
}
