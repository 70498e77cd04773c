//! The JSON messages between a relay and a subscriber.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;
use tokio_tungstenite::tungstenite::protocol::CloseFrame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

/// The path of the request with which the relay checks that a subscriber is alive.
pub(crate) const KEEPALIVE_PATH: &str = "/xrpc/com.publicdomainrelay.temp.keepalive.ping";
/// The size limit of a frame that this crate sends. Some implementations close the connection on a larger one.
pub(crate) const MAX_FRAME_BYTES: usize = 8_000_000;
/// The size of the largest frame that another implementation's relay sends.
pub(crate) const MAX_RELAY_FRAME_BYTES: usize = 64 << 20;
/// The size limit of a request frame that a subscriber serves. It holds a JSON body twice.
pub(crate) const MAX_REQUEST_FRAME_BYTES: usize = 16 << 20;
const REQUEST_TYPE: &str = "com.fedproxy.temp.xrpc.subscribe#request";
/// The WebSocket protocol's limit on the reason in a close message.
const MAX_REASON_BYTES: usize = 123;

/// Header values by name. A value is a string, or a list of strings for a repeated header.
pub(crate) type Headers = BTreeMap<String, Value>;

/// One WebSocket text message.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "$type", rename_all_fields = "camelCase")]
pub(crate) enum Frame {
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#registered")]
    Registered {
        subdomain: String,
        /// The `did:web` of the subdomain.
        #[serde(default)]
        ingress_ref: String,
        /// Whether the relay will use streams. Other implementations omit it.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        streams: bool,
    },
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#request")]
    Request(Request),
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#response")]
    Response(Response),
    /// A visitor has opened a WebSocket.
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscribe")]
    Subscribe(Subscribe),
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscriptionOpen")]
    SubscriptionOpen { subscription_id: String },
    /// A JSON text message for the visitor.
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscriptionEvent")]
    SubscriptionEvent { subscription_id: String, message: Value },
    /// A binary WebSocket message or a part of a stream, in base64.
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscriptionData")]
    SubscriptionData { subscription_id: String, data: String },
    /// The subscriber ends a subscription or stream.
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscriptionClose")]
    SubscriptionClose {
        subscription_id: String,
        #[serde(flatten)]
        close: Close,
    },
    /// The relay ends a subscription or stream.
    #[serde(rename = "com.fedproxy.temp.xrpc.subscribe#subscriptionCancel")]
    SubscriptionCancel {
        subscription_id: String,
        #[serde(flatten)]
        close: Close,
    },
    /// The relay opens a stream to the local server. Only a subscriber that registered with `streams=1` gets it.
    #[serde(rename = "computer.socialweb.ingressRelay#streamOpen")]
    StreamOpen { subscription_id: String },
    /// The receiver of a stream has consumed data, and allows the sender this many more bytes.
    #[serde(rename = "computer.socialweb.ingressRelay#streamCredit")]
    StreamCredit { subscription_id: String, bytes: usize },
}

impl Frame {
    /// Returns `None` for a malformed or unknown frame, which the receiver ignores. A frame that is too large ends only
    /// its own request or subscription.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let envelope: Envelope<'_> = serde_json::from_slice(bytes).ok()?;
        if envelope.frame_type == REQUEST_TYPE {
            return Request::decode(bytes, envelope).map(Self::Request);
        }
        if bytes.len() > MAX_FRAME_BYTES {
            let close = Close::new(Close::TOO_LARGE, "the message is too large");
            return Some(Self::SubscriptionCancel { subscription_id: envelope.subscription_id?, close });
        }
        serde_json::from_slice(bytes).ok()
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::to_string(self).expect("a frame has only string keys")
    }
}

/// The fields of a frame that can be read without copying its payload.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Envelope<'a> {
    #[serde(rename = "$type")]
    frame_type: String,
    request_id: Option<String>,
    subscription_id: Option<String>,
    #[serde(borrow)]
    body: Option<&'a RawValue>,
}

/// A complete HTTP request.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Request {
    pub(crate) request_id: String,
    pub(crate) method: String,
    pub(crate) path: String,
    /// The last value of each query parameter.
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) params: BTreeMap<String, String>,
    /// The parsed body, if it is JSON. A receiver uses `raw_body`, because a tree can be many times larger than its text.
    #[serde(skip_deserializing)]
    pub(crate) body: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) raw_body: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) headers: Headers,
    /// The size of the received frame. Above [`MAX_REQUEST_FRAME_BYTES`], only `request_id` is decoded.
    #[serde(skip)]
    pub(crate) frame_bytes: usize,
}

impl Request {
    fn decode(bytes: &[u8], envelope: Envelope<'_>) -> Option<Self> {
        if bytes.len() > MAX_REQUEST_FRAME_BYTES {
            return Some(Self { request_id: envelope.request_id?, frame_bytes: bytes.len(), ..Self::default() });
        }
        let mut request: Self = serde_json::from_slice(bytes).ok()?;
        request.frame_bytes = bytes.len();
        if request.raw_body.is_none() {
            request.raw_body = envelope.body.map(|json| json.get().to_owned());
        }
        Some(request)
    }
}

/// A complete HTTP response.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Response {
    pub(crate) request_id: String,
    /// Zero means 200.
    pub(crate) status: u16,
    /// A string is the body itself. Any other value is sent as JSON.
    pub(crate) body: Value,
    /// The body, if `body` is null.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) raw_body: Option<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) content_type: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) headers: Headers,
}

/// A visitor's WebSocket request for the path `/xrpc/NSID`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct Subscribe {
    pub(crate) subscription_id: String,
    pub(crate) nsid: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) params: BTreeMap<String, String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) headers: Headers,
}

fn null_as_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or_default())
}

/// The reason that a connection, subscription or stream ended, with a WebSocket close code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Close {
    /// Zero means [`Self::NORMAL`].
    pub(crate) code: u16,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) reason: String,
}

impl Close {
    pub(crate) const NORMAL: u16 = 1000;
    pub(crate) const GOING_AWAY: u16 = 1001;
    pub(crate) const POLICY_VIOLATION: u16 = 1008;
    pub(crate) const TOO_LARGE: u16 = 1009;
    pub(crate) const INTERNAL_ERROR: u16 = 1011;
    pub(crate) const TRY_AGAIN_LATER: u16 = 1013;
    pub(crate) const PEER_GONE: u16 = 4004;

    pub(crate) fn new(code: u16, reason: &str) -> Self {
        Self { code, reason: printable(reason) }
    }

    pub(crate) fn normal() -> Self {
        Self::new(Self::NORMAL, "")
    }

    pub(crate) fn is_normal(&self) -> bool {
        matches!(self.code, 0 | Self::NORMAL)
    }

    /// Converts to a close message. A code that may not be sent becomes [`Self::INTERNAL_ERROR`].
    pub(crate) fn to_websocket(&self) -> CloseFrame {
        let code = if self.is_normal() { CloseCode::Normal } else { self.code.into() };
        let reason = &self.reason[..self.reason.floor_char_boundary(MAX_REASON_BYTES)];
        CloseFrame { code: if code.is_allowed() { code } else { CloseCode::Error }, reason: reason.into() }
    }
}

impl From<Option<CloseFrame>> for Close {
    fn from(frame: Option<CloseFrame>) -> Self {
        frame.map_or_else(Self::normal, |frame| Self::new(frame.code.into(), &frame.reason))
    }
}

impl fmt::Display for Close {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = if self.reason.is_empty() { "the connection was closed" } else { &self.reason };
        write!(f, "{reason} (code {})", self.code)
    }
}

/// Makes a peer's text safe for logs and terminals.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).take(300).collect()
}
