//! The OCI distribution API. The caller authenticates a request, and selects the account's registry.

mod pull;
mod push;
mod route;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use http::request::Parts;
use http::{HeaderMap, HeaderName, Method, StatusCode, header};
use serde_json::{Value, json};

use crate::{Error, ErrorKind, Quota, Registry, Removal, Result, Selector};
use push::Push;
use route::{Endpoint, Query, Route};

/// The body of a request or response.
pub type Body = BoxStream<'static, io::Result<Bytes>>;
/// A response of the API.
pub type Response = http::Response<Body>;

const DIGEST_HEADER: HeaderName = HeaderName::from_static("docker-content-digest");
/// How long the body of a rejected request is still read. A client that is sending would otherwise see a connection
/// reset instead of the error.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether a URL path belongs to the API.
pub fn is_route(path: &str) -> bool {
    path == "/v2" || path.starts_with("/v2/")
}

/// Serves a request of the registry's owner. A write finishes or is undone even if the caller drops the future.
pub async fn serve(registry: Registry, quota: Arc<dyn Quota>, request: Parts, body: Body) -> Response {
    if request.method.is_safe() {
        let response = pull::serve(&registry, &request.method, &request.uri, &request.headers).await;
        return response.unwrap_or_else(|error| error_response(&error));
    }
    let task = runtime::spawn(async move {
        let mut body = body.fuse().boxed();
        write(registry, &*quota, &request, &mut body).await.unwrap_or_else(|error| reject(&error, body))
    });
    task.await.unwrap_or_else(|error| error_response(&io::Error::other(error).into()))
}

/// Returns the response for an error, and discards the unread body of the request.
pub fn reject(error: &Error, mut body: Body) -> Response {
    let drain = async move { while let Some(Ok(_)) = body.next().await {} };
    runtime::spawn(tokio::time::timeout(DRAIN_TIMEOUT, drain));
    error_response(error)
}

async fn write(registry: Registry, quota: &dyn Quota, request: &Parts, body: &mut Body) -> Result<Response> {
    let Route::Repository(repository, endpoint) = Route::parse(request.uri.path())? else {
        return Err(unsupported(&request.method));
    };
    let query = Query::parse(&request.uri)?;
    let push = Push { registry: &registry, repository: &repository, quota, headers: &request.headers };
    let result = match (&request.method, endpoint) {
        (&Method::POST, Endpoint::Uploads) => push.begin_upload(&query, body).await,
        (&Method::PATCH, Endpoint::Upload(id)) => push.append_to_upload(id, body).await,
        (&Method::PUT, Endpoint::Upload(id)) => push.finish_upload(id, &query, body).await,
        (&Method::DELETE, Endpoint::Upload(id)) => push.cancel_upload(id).await,
        (&Method::PUT, Endpoint::Manifest(selector)) => push.put_manifest(selector, body).await,
        (&Method::DELETE, Endpoint::Manifest(selector)) => {
            let removal = match selector {
                Selector::Tag(tag) => Removal::Tag(tag),
                Selector::Digest(digest) => Removal::Manifest(digest),
            };
            registry.with_index(move |registry| registry.remove(&repository, &removal)).await?;
            return Ok(empty_response(StatusCode::ACCEPTED, []));
        }
        (&Method::DELETE, Endpoint::Blob(_)) => {
            Err(ErrorKind::Unsupported.with("a blob is deleted with the last manifest that refers to it"))
        }
        (method, _) => Err(unsupported(method)),
    };
    if result.as_ref().is_err_and(Error::is_out_of_space) {
        registry.with_index(move |registry| registry.abandon_pushes(&repository)).await?;
    }
    result
}

fn unsupported(method: &Method) -> Error {
    ErrorKind::Unsupported.with(format!("this path does not support {method}"))
}

fn error_response(error: &Error) -> Response {
    let (status, code) = error.kind().status_and_code();
    let mut response = json_response(status, &json!({"errors": [{"code": code, "message": error.to_string()}]}));
    let headers = response.headers_mut();
    match error.kind() {
        ErrorKind::Unauthorized => set_header(headers, header::WWW_AUTHENTICATE, "Basic realm=\"registry\""),
        ErrorKind::TooManyRequests => set_header(headers, header::RETRY_AFTER, "1"),
        _ => {}
    }
    response
}

fn json_response(status: StatusCode, document: &Value) -> Response {
    let content = Bytes::from(document.to_string());
    let headers =
        [(header::CONTENT_TYPE, "application/json".to_owned()), (header::CONTENT_LENGTH, content.len().to_string())];
    empty_response(status, headers).map(|_| stream::iter([Ok(content)]).boxed())
}

fn empty_response(status: StatusCode, headers: impl IntoIterator<Item = (HeaderName, String)>) -> Response {
    let mut response = Response::new(stream::empty().boxed());
    *response.status_mut() = status;
    set_header(response.headers_mut(), HeaderName::from_static("docker-distribution-api-version"), "registry/2.0");
    set_header(response.headers_mut(), header::CONTENT_LENGTH, "0");
    for (name, value) in headers {
        set_header(response.headers_mut(), name, &value);
    }
    response
}

fn set_header(headers: &mut HeaderMap, name: HeaderName, value: &str) {
    // All values consist of numbers and validated names.
    if let Ok(value) = value.parse() {
        headers.insert(name, value);
    }
}

fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}
