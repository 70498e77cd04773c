//! Calls the guest control plane over plain HTTP.

use super::{ControlPlaneError, Result, invalid};
use bytes::Bytes;
use http::{Request, StatusCode, header, request};
use http_body_util::Full;
use runtime::BoxError;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// How much of an error response is quoted in messages.
const MAX_EXCERPT_CHARS: usize = 300;

/// Like [`fetch`], for a response with JSON.
pub(super) async fn send(address: SocketAddr, request: request::Builder, body: Option<&Value>) -> Result<Value> {
    let body = fetch(address, request, body, MAX_RESPONSE_BYTES).await?;
    serde_json::from_slice(&body).map_err(|_| invalid("the bidder's response is not JSON"))
}

/// Sends one request on a new connection, and returns the body of a successful response.
pub(super) async fn fetch(
    address: SocketAddr,
    request: request::Builder,
    body: Option<&Value>,
    max_bytes: usize,
) -> Result<Bytes> {
    let body = Full::new(body.map(|body| Bytes::from(body.to_string())).unwrap_or_default());
    let request = request.header(header::HOST, address.to_string()).header(header::CONTENT_TYPE, "application/json");
    let exchange = exchange(address, request.body(body).map_err(invalid)?, max_bytes);
    let result = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.unwrap_or_else(|_| Err("timed out".into()));
    let (status, body) = result.map_err(|error| ControlPlaneError::Unreachable(runtime::error_chain(&*error)))?;
    if status.is_success() {
        return Ok(body);
    }
    let json: Option<Value> = serde_json::from_slice(&body).ok();
    let text = String::from_utf8_lossy(&body);
    let message = json.as_ref().and_then(|json| json["message"].as_str()).unwrap_or(&text);
    Err(ControlPlaneError::Rejected { status, message: message.chars().take(MAX_EXCERPT_CHARS).collect() })
}

async fn exchange(
    address: SocketAddr,
    request: Request<Full<Bytes>>,
    max_bytes: usize,
) -> std::result::Result<(StatusCode, Bytes), BoxError> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (head, body) = transport::http1::fetch(stream, request, max_bytes).await?.into_parts();
    Ok((head.status, body))
}
