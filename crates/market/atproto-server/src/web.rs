//! HTTP code that the embedded AT Protocol servers share: serving, CORS, extractors and pagination.

use crate::error::{Error, Result};
use axum::extract::{ConnectInfo, DefaultBodyLimit, FromRequest, FromRequestParts, Request};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, Uri, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use hyper::body::Incoming;
use hyper::service::service_fn;
use runtime::Shutdown;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpListener;
use tower_service::Service as _;
use transport::http_server::Config;

const MAX_BODY_BYTES: usize = 1_000_000;
const EXPOSED_HEADERS: &str = "dpop-nonce, www-authenticate, retry-after, ratelimit-limit, ratelimit-remaining, \
    ratelimit-reset, ratelimit-policy";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of a handler that returns JSON.
pub(crate) type JsonResult = Result<Json<Value>>;

/// Adds the health checks, the limits and the response headers.
pub(crate) fn with_common_routes(router: Router) -> Router {
    let health = get(async || Json(json!({"version": env!("CARGO_PKG_VERSION")})));
    router
        .route("/_health", health.clone())
        .route("/xrpc/_health", health)
        .fallback(unknown_route)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(middleware::from_fn(with_timeout_and_headers))
}

/// Serves `router` in a new task until the shutdown.
pub(crate) fn serve(socket: TcpListener, router: Router, shutdown: &Shutdown) {
    // `with_state` builds the routes once, instead of for each request.
    let router: Router = with_common_routes(router).with_state(());
    let serving = Config::new().serve_listener(socket, "an AT Protocol server", move |peer: SocketAddr| {
        let router = router.clone();
        service_fn(move |mut request: Request<Incoming>| {
            request.extensions_mut().insert(ConnectInfo(peer));
            router.clone().call(request)
        })
    });
    let shutdown = shutdown.clone();
    runtime::spawn(async move { shutdown.unless_triggered(serving).await });
}

async fn unknown_route(uri: Uri) -> Error {
    match uri.path().strip_prefix("/xrpc/") {
        Some(method) => Error::new(
            StatusCode::NOT_IMPLEMENTED,
            "MethodNotImplemented",
            format!("this server does not implement {method}"),
        ),
        None => {
            Error::new(StatusCode::NOT_FOUND, "NotFound", "this is an AT Protocol server; it has no page at this path")
        }
    }
}

/// CORS allows every origin, because no service uses cookies. The default CSP keeps uploaded blobs from running scripts.
async fn with_timeout_and_headers(request: Request, next: Next) -> Response {
    let mut response = if request.method() == Method::OPTIONS {
        StatusCode::NO_CONTENT.into_response()
    } else {
        let timed_out = |_| Error::new(StatusCode::REQUEST_TIMEOUT, "Timeout", "the request timed out");
        tokio::time::timeout(REQUEST_TIMEOUT, next.run(request)).await.map_err(timed_out).into_response()
    };
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_ORIGIN, "*"),
        (header::ACCESS_CONTROL_ALLOW_HEADERS, "*, authorization"),
        (header::ACCESS_CONTROL_EXPOSE_HEADERS, EXPOSED_HEADERS),
        (header::CACHE_CONTROL, "no-store"),
        (header::CONTENT_SECURITY_POLICY, "default-src 'none'; sandbox"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

/// Extracts query parameters, and reports failures as XRPC errors.
pub(crate) struct Params<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Sync> FromRequestParts<S> for Params<T> {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        serde_urlencoded::from_str(parts.uri.query().unwrap_or_default())
            .map(Self)
            .map_err(|error| Error::invalid(format!("invalid query parameters: {error}")))
    }
}

/// Extracts a JSON body, and reports failures as XRPC errors.
pub(crate) struct Input<T>(pub(crate) T);

impl<T: DeserializeOwned, S: Send + Sync> FromRequest<S> for Input<T> {
    type Rejection = Error;

    async fn from_request(request: Request, state: &S) -> Result<Self> {
        match Json::<Box<RawValue>>::from_request(request, state).await {
            // axum's own parser is not safe for a `Value`; see the crate `checked-json`.
            Ok(Json(raw)) => serde_json::from_str(raw.get())
                .and_then(serde_json::from_value)
                .map(Self)
                .map_err(|error| Error::invalid(format!("invalid input: {error}"))),
            Err(error) if error.status() == StatusCode::PAYLOAD_TOO_LARGE => Err(too_large(MAX_BODY_BYTES)),
            Err(error) => Err(Error::invalid(error.body_text())),
        }
    }
}

pub(crate) fn too_large(limit: usize) -> Error {
    Error::new(
        StatusCode::PAYLOAD_TOO_LARGE,
        "PayloadTooLarge",
        format!("the request body must be at most {limit} bytes"),
    )
}

#[derive(Deserialize)]
pub(crate) struct DidParam {
    pub(crate) did: atproto::Did,
}

/// The pagination parameters of a list method whose limit is at most `MAX`, and half of that by default.
#[derive(Deserialize)]
pub(crate) struct Page<const MAX: usize> {
    limit: Option<usize>,
    #[serde(default)]
    pub(crate) cursor: String,
}

impl<const MAX: usize> Page<MAX> {
    pub(crate) fn limit(&self) -> Result<usize> {
        Some(self.limit.unwrap_or(MAX / 2))
            .filter(|limit| (1..=MAX).contains(limit))
            .ok_or_else(|| Error::invalid(format!("limit must be between 1 and {MAX}")))
    }

    /// Lists `entries` in `field`. If the page is full, its last key becomes the cursor.
    pub(crate) fn respond<T>(
        &self,
        field: &str,
        entries: &[(String, T)],
        render: impl Fn(&str, &T) -> Value,
    ) -> JsonResult {
        let mut output = json!({field: entries.iter().map(|(key, value)| render(key, value)).collect::<Value>()});
        if let Some((key, _)) = entries.get(self.limit()? - 1) {
            output["cursor"] = json!(key);
        }
        Ok(Json(output))
    }
}

/// Formats a time with millisecond precision, as the AT Protocol recommends.
pub(crate) fn datetime(time: jiff::Timestamp) -> String {
    format!("{time:.3}")
}
