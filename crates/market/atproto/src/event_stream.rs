//! XRPC subscriptions: WebSocket messages that each hold a DAG-CBOR header and body.
//!
//! Servers use `Frame` to encode events, and clients read them with `Subscription`.

use crate::data::{self, Ipld, invalid};
use crate::http::{ErrorKind, HttpClient, Request, read_body};
use crate::xrpc::{self, Call};
use bytes::Bytes;
use futures_util::{SinkExt, StreamExt};
use http::{StatusCode, header};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use url::Url;

/// The protocol's limit on the size of a frame.
const MAX_FRAME_BYTES: usize = 5 << 20;
/// The client pings after this much silence, and fails after twice as much.
const PING_INTERVAL: Duration = Duration::from_secs(30);

const OP_MESSAGE: i64 = 1;
const OP_ERROR: i64 = -1;

/// One binary WebSocket message.
#[derive(Clone, Debug, PartialEq)]
pub enum Frame {
    /// An event.
    Message {
        /// The type, such as `#commit`.
        kind: String,
        /// The event's fields.
        body: Ipld,
    },
    /// An error, after which the server closes the stream.
    Error {
        /// The error name, such as `FutureCursor`.
        error: String,
        /// The server's explanation.
        message: String,
    },
}

#[derive(Serialize, Deserialize)]
struct Header {
    /// The event's type. An error frame has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    t: Option<String>,
    op: i64,
}

#[derive(Serialize, Deserialize)]
struct ErrorBody {
    error: String,
    message: Option<String>,
}

impl Frame {
    /// Creates an event from a JSON object.
    pub fn message(kind: &str, body: &serde_json::Value) -> Result<Self, data::Error> {
        Ok(Self::Message { kind: kind.into(), body: data::from_json(body)? })
    }

    /// Creates an error frame.
    pub fn error(error: &str, message: &str) -> Self {
        Self::Error { error: error.into(), message: message.into() }
    }

    /// Encodes the frame.
    pub fn encode(&self) -> Result<Vec<u8>, data::Error> {
        let (header, body) = match self {
            Self::Message { kind, body } => (Header { t: Some(kind.clone()), op: OP_MESSAGE }, data::encode(body)?),
            Self::Error { error, message } => (
                Header { t: None, op: OP_ERROR },
                data::encode(&ErrorBody { error: error.clone(), message: Some(message.clone()) })?,
            ),
        };
        Ok([data::encode(&header)?, body].concat())
    }

    /// Decodes a frame.
    pub fn decode(bytes: &[u8]) -> Result<Self, data::Error> {
        let mut decoder = serde_ipld_dagcbor::de::Deserializer::from_slice(bytes);
        let frame = match Header::deserialize(&mut decoder).map_err(invalid)? {
            Header { op: OP_MESSAGE, t: Some(kind) } => {
                Self::Message { kind, body: Ipld::deserialize(&mut decoder).map_err(invalid)? }
            }
            Header { op: OP_ERROR, .. } => {
                let body = ErrorBody::deserialize(&mut decoder).map_err(invalid)?;
                Self::Error { error: body.error, message: body.message.unwrap_or_default() }
            }
            _ => return Err(invalid("unknown frame header")),
        };
        decoder.end().map_err(invalid)?;
        Ok(frame)
    }
}

/// The client side of a subscription. Dropping it closes the connection.
pub struct Subscription {
    socket: WebSocketStream<reqwest::Upgraded>,
    url: Url,
    nsid: String,
}

impl Subscription {
    /// Connects to a subscription method, with the client's token and its restrictions on private addresses.
    pub async fn open(client: &xrpc::Client, call: &Call) -> Result<Self, xrpc::Error> {
        Self::connect(&client.http, client.request(call), &call.nsid).await
    }

    /// Connects to a WebSocket that is not an XRPC method, by its `http` or `https` URL. See [`Self::next_message`].
    pub async fn open_url(http: &HttpClient, url: Url) -> Result<Self, xrpc::Error> {
        Self::connect(http, Request::get(url), "the WebSocket handshake").await
    }

    async fn connect(http: &HttpClient, request: Request, nsid: &str) -> Result<Self, xrpc::Error> {
        let request = request
            .header(header::CONNECTION, "Upgrade")
            .header(header::UPGRADE, "websocket")
            .header(header::SEC_WEBSOCKET_VERSION, "13")
            .header(header::SEC_WEBSOCKET_KEY, data_encoding::BASE64.encode(&crate::random_bytes::<16>()));
        let options = &http.options;
        let upgrade = async {
            let response = http.start(&request).await?;
            if response.status() != StatusCode::SWITCHING_PROTOCOLS {
                return Err(xrpc::Error::from_response(&read_body(response, options.max_response_bytes).await?));
            }
            response.upgrade().await.map_err(|_| xrpc::Error::InvalidResponse(nsid.into()))
        };
        let stream = timeout(options.timeout, upgrade)
            .await
            .map_err(|_| crate::http::Error::new(&request.url, ErrorKind::Timeout))??;
        let config =
            WebSocketConfig::default().max_message_size(Some(MAX_FRAME_BYTES)).max_frame_size(Some(MAX_FRAME_BYTES));
        let socket = WebSocketStream::from_raw_socket(stream, Role::Client, Some(config)).await;
        Ok(Self { socket, url: request.url, nsid: nsid.into() })
    }

    /// Returns the next frame, or `None` once the server has closed the stream. Cancel safe.
    pub async fn next(&mut self) -> Result<Option<Frame>, xrpc::Error> {
        loop {
            match self.receive().await? {
                Some(Message::Binary(bytes)) => {
                    return Frame::decode(&bytes)
                        .map(Some)
                        .map_err(|_| xrpc::Error::InvalidResponse(self.nsid.clone()));
                }
                Some(_) => {}
                None => return Ok(None),
            }
        }
    }

    /// Like [`Self::next`], but returns the next text or binary message without decoding it.
    pub async fn next_message(&mut self) -> Result<Option<Bytes>, xrpc::Error> {
        Ok(self.receive().await?.map(Message::into_data))
    }

    async fn receive(&mut self) -> Result<Option<Message>, xrpc::Error> {
        let failed = |kind| xrpc::Error::from(crate::http::Error::new(&self.url, kind));
        let mut awaiting_pong = false;
        loop {
            match timeout(PING_INTERVAL, self.socket.next()).await {
                Ok(None | Some(Ok(Message::Close(_)))) => return Ok(None),
                Ok(Some(Ok(message @ (Message::Binary(_) | Message::Text(_))))) if !message.is_empty() => {
                    return Ok(Some(message));
                }
                Ok(Some(Ok(_))) => awaiting_pong = false,
                Ok(Some(Err(error))) => return Err(failed(ErrorKind::Transport(error.to_string()))),
                Err(_) if awaiting_pong => return Err(failed(ErrorKind::Timeout)),
                Err(_) => {
                    awaiting_pong = true;
                    // If the ping cannot be sent, the next read fails or times out.
                    let _ = timeout(PING_INTERVAL, self.socket.send(Message::Ping(Default::default()))).await;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_canonical_and_round_trip() {
        let message = Frame::message("#a", &serde_json::json!({"aa": 1, "b": true})).unwrap();
        assert_eq!(message.encode().unwrap(), b"\xa2\x61t\x62#a\x62op\x01\xa2\x61b\xf5\x62aa\x01");
        for frame in [message, Frame::error("FutureCursor", "too new")] {
            assert_eq!(Frame::decode(&frame.encode().unwrap()), Ok(frame));
        }
    }

    #[test]
    fn deep_nesting_is_an_error() {
        let bytes = [&b"\xa2\x61t\x62#a\x62op\x01"[..], &[0x81; 100_000]].concat();
        assert!(Frame::decode(&bytes).unwrap_err().to_string().contains("Depth"));
    }
}
