//! The server side of the WebSocket handshake (RFC 6455), and the message format of Kubernetes' channel subprotocols.

mod liveness;

pub(super) use liveness::{Heartbeat, acknowledge_close, close};

use crate::backends::tunnel::switching_protocols;
use apimachinery::status::ApiError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use controller_runtime::{Body, BoxError};
use futures_util::StreamExt;
use futures_util::stream::SplitStream;
use http::{HeaderMap, HeaderName, Request, Response, header};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::{Message, Role, WebSocketConfig};

pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

/// The subprotocol of a client that requests none.
pub(super) const NO_PROTOCOL: &str = "";

/// A validated upgrade request.
pub(super) struct Handshake {
    /// The negotiated subprotocol.
    pub(super) protocol: String,
    accept: String,
    upgrade: OnUpgrade,
}

/// Whether the headers request a WebSocket upgrade.
pub(super) fn is_requested(headers: &HeaderMap) -> bool {
    let has_token = |name: HeaderName, token: &str| {
        headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','))
            .any(|value| value.trim().eq_ignore_ascii_case(token))
    };
    has_token(header::UPGRADE, "websocket") && has_token(header::CONNECTION, "upgrade")
}

impl Handshake {
    /// Validates the request, and selects the first subprotocol in `server_protocols` that the client supports.
    pub(super) fn new(request: &mut Request<Body>, server_protocols: &[&str]) -> Result<Self, ApiError> {
        let headers = request.headers();
        let header_value = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        if header_value(header::SEC_WEBSOCKET_VERSION) != Some("13") {
            return Err(ApiError::bad_request("unsupported WebSocket version: expected 13"));
        }
        let key = header_value(header::SEC_WEBSOCKET_KEY)
            .ok_or_else(|| ApiError::bad_request("Sec-WebSocket-Key is missing"))?;
        let mut client_protocols: Vec<&str> = headers
            .get_all(header::SEC_WEBSOCKET_PROTOCOL)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(',').map(str::trim))
            .collect();
        if client_protocols.is_empty() {
            client_protocols.push(NO_PROTOCOL);
        }
        let protocol =
            server_protocols.iter().find(|protocol| client_protocols.contains(protocol)).ok_or_else(|| {
                ApiError::bad_request(format!(
                    "unable to negotiate protocol: client supports {client_protocols:?}, server {server_protocols:?}"
                ))
            })?;
        let (protocol, accept) = ((*protocol).to_owned(), accept_key(key));
        Ok(Self { protocol, accept, upgrade: hyper::upgrade::on(request) })
    }

    /// The `101 Switching Protocols` response.
    pub(super) fn response(&self) -> Response<Body> {
        let mut headers = vec![(header::SEC_WEBSOCKET_ACCEPT, &*self.accept)];
        if self.protocol != NO_PROTOCOL {
            headers.push((header::SEC_WEBSOCKET_PROTOCOL, &self.protocol));
        }
        switching_protocols("websocket", &headers)
    }

    /// Waits for the upgrade, which completes after the response has been sent.
    pub(super) async fn socket(self, max_message_bytes: usize) -> Result<Socket, BoxError> {
        let config = WebSocketConfig::default()
            .max_message_size(Some(max_message_bytes))
            .max_frame_size(Some(max_message_bytes));
        let io = TokioIo::new(self.upgrade.await?);
        Ok(WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await)
    }
}

/// The format of messages that consist of a channel number and a payload.
#[derive(Clone, Copy)]
pub(super) enum ChannelCodec {
    /// One byte, and the raw payload.
    Binary,
    /// One ASCII digit, and the payload in base64.
    Base64,
}

impl ChannelCodec {
    pub(super) fn for_protocol(protocol: &str) -> Self {
        if protocol.contains("base64") { Self::Base64 } else { Self::Binary }
    }

    pub(super) fn encode(self, channel: u8, payload: &[u8]) -> Message {
        match self {
            Self::Binary => Message::binary([&[channel], payload].concat()),
            Self::Base64 => {
                Message::text(format!("{}{}", char::from(channel.wrapping_add(b'0')), STANDARD.encode(payload)))
            }
        }
    }

    /// Returns the channel and payload of the next message, or `None` if the client has closed the connection.
    pub(super) async fn receive(self, source: &mut SplitStream<Socket>) -> Result<Option<(u8, Bytes)>, BoxError> {
        loop {
            let data = match source.next().await.transpose()? {
                Some(Message::Binary(data)) => data,
                Some(Message::Text(text)) => Bytes::from(text),
                Some(Message::Close(_)) | None => return Ok(None),
                Some(_) => continue,
            };
            let Some((&channel, payload)) = data.split_first() else { continue };
            return Ok(Some(match self {
                Self::Binary => (channel, data.slice(1..)),
                Self::Base64 => (channel.wrapping_sub(b'0'), STANDARD.decode(payload)?.into()),
            }));
        }
    }
}

/// Computes `Sec-WebSocket-Accept` (RFC 6455 section 4.2.2).
fn accept_key(key: &str) -> String {
    const GUID: &str = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
    let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, format!("{key}{GUID}").as_bytes());
    STANDARD.encode(digest)
}

#[cfg(test)]
mod tests {
    #[test]
    fn accept_key_matches_the_rfc_example() {
        assert_eq!(super::accept_key("dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
    }
}
