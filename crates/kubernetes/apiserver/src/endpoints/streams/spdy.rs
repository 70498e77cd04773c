//! The server side of the subset of SPDY/3.1 that Kubernetes clients use.
//!
//! Clients send it inside a WebSocket (KEP-4006) or after an HTTP/1.1 upgrade. There is
//! no flow control, because the clients do not implement it, so an unread stream blocks its whole connection.

mod frame;
mod headers;
mod session;
#[cfg(test)]
mod tests;

pub(super) use session::{Session, SpdyStream};

use crate::backends::tunnel::switching_protocols;
use apimachinery::status::ApiError;
use controller_runtime::Body;
use http::{HeaderMap, HeaderName, Response, header};

const UPGRADE_TOKEN: &str = "SPDY/3.1";
const PROTOCOL_HEADER: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// Validates an upgrade request, and selects the first protocol in `supported` that the client accepts. Returns it with
/// the `101 Switching Protocols` response.
pub(super) fn negotiate(
    headers: &HeaderMap,
    supported: &[&'static str],
) -> Result<(&'static str, Response<Body>), ApiError> {
    if !headers
        .get(header::UPGRADE)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(UPGRADE_TOKEN.as_bytes()))
    {
        return Err(ApiError::bad_request("Upgrade request required"));
    }
    let values = headers.get_all(PROTOCOL_HEADER).into_iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> = values.flat_map(|value| value.split(',').map(str::trim)).collect();
    let Some(protocol) = supported.iter().find(|protocol| offered.is_empty() || offered.contains(protocol)) else {
        let message = format!("unable to negotiate protocol: server supports [{}]", supported.join(" "));
        return Err(ApiError::new(403, "Forbidden", message));
    };
    Ok((protocol, switching_protocols(UPGRADE_TOKEN, &[(PROTOCOL_HEADER, protocol)])))
}
