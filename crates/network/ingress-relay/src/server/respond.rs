//! The responses that the relay itself produces: JSON, errors and WebSocket handshakes.

use crate::headers;
use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use runtime::BoxError;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};

/// The time limit for a request body that the relay buffers.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

pub(super) type Request = http::Request<Incoming>;
pub(super) type Response = http::Response<UnsyncBoxBody<Bytes, BoxError>>;
pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// An error of the relay, as opposed to an error response of a subscriber.
pub(super) struct Failure {
    status: StatusCode,
    name: &'static str,
    message: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, name: &'static str, message: impl Into<String>) -> Self {
        Self { status, name, message: message.into() }
    }

    pub(super) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "InvalidRequest", message)
    }

    pub(super) fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NotFound", message)
    }

    pub(super) fn too_large(message: impl Into<String>) -> Self {
        Self::new(StatusCode::PAYLOAD_TOO_LARGE, "PayloadTooLarge", message)
    }

    /// The subscriber has not delivered a response.
    pub(super) fn relay(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, "RelayError", message)
    }

    pub(super) fn timeout(limit: Duration) -> Self {
        Self::relay(format!("the subscriber did not respond within {limit:?}"))
    }

    pub(super) fn into_response(self) -> Response {
        let mut response = json(self.status, &json!({"error": self.name, "message": self.message}));
        response.headers_mut().insert(headers::RELAY_ERROR, HeaderValue::from_static(self.name));
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(1));
        }
        response
    }
}

pub(super) fn bytes(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()).map_err(BoxError::from).boxed_unsync());
    *response.status_mut() = status;
    response
}

pub(super) fn json(status: StatusCode, body: &Value) -> Response {
    let mut response = bytes(status, body.to_string());
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

/// Returns the last value of each query parameter.
pub(super) fn query_parameters(request: &Request) -> BTreeMap<String, String> {
    url::form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()).into_owned().collect()
}

pub(super) async fn read_body(body: Incoming, limit: usize) -> Result<Bytes, Failure> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, limit).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => {
            Err(Failure::too_large(format!("the request body is larger than {limit} bytes")))
        }
        _ => Err(Failure::invalid("the request body is incomplete")),
    }
}

/// Returns the `Sec-WebSocket-Key` if the request is a WebSocket handshake.
pub(super) fn websocket_key(request: &Request) -> Option<HeaderValue> {
    let is_handshake = request.method() == Method::GET && headers::is_websocket_upgrade(request.headers());
    request.headers().get(header::SEC_WEBSOCKET_KEY).filter(|_| is_handshake).cloned()
}

/// Returns the response that completes a WebSocket handshake, and runs `serve` on the socket in a new task.
pub(super) fn accept_websocket<F: Future<Output = ()> + Send + 'static>(
    request: Request,
    key: &HeaderValue,
    config: WebSocketConfig,
    serve: impl FnOnce(Socket) -> F + Send + 'static,
) -> Response {
    let upgrade: OnUpgrade = hyper::upgrade::on(request);
    runtime::spawn(async move {
        if let Ok(connection) = upgrade.await {
            serve(WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await).await;
        }
    });
    let mut response = bytes(StatusCode::SWITCHING_PROTOCOLS, Bytes::new());
    let accept = HeaderValue::try_from(derive_accept_key(key.as_bytes())).expect("base64 is a valid header value");
    response.headers_mut().insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    headers::add_websocket_upgrade(response.headers_mut());
    response
}
