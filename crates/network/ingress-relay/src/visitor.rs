//! Opens a WebSocket to a subscriber of a relay.

use crate::RelayUrl;
use atproto::PublicKey;
use futures_util::{SinkExt, StreamExt};
use http::StatusCode;
use runtime::BoxError;
use std::net::Ipv4Addr;
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{Error, Message};
use transport::tcp::Stream;
use transport::{roots, tls};

const MAX_MESSAGE_BYTES: usize = 64 << 10;

/// A WebSocket to a subscriber that carries binary messages of up to 64 KiB.
pub struct Visitor(WebSocketStream<Box<dyn Stream>>);

impl Visitor {
    /// Connects to the XRPC subscription `nsid` of the subscriber with this key. Returns `None` if the relay has no
    /// such subscriber. The caller must apply a timeout.
    pub async fn connect(relay: &RelayUrl, key: &PublicKey, nsid: &str) -> Result<Option<Self>, BoxError> {
        let url = relay.public_url(key);
        let host = url.host_str().unwrap_or_default();
        let stream = if relay.is_localhost() {
            TcpStream::connect((Ipv4Addr::LOCALHOST, relay.port())).await?
        } else {
            TcpStream::connect((host, relay.port())).await?
        };
        stream.set_nodelay(true)?;
        let stream: Box<dyn Stream> = if relay.is_https() {
            Box::new(tls::connect(tls::client(roots::public()), host, stream).await?)
        } else {
            Box::new(stream)
        };
        let limit = Some(MAX_MESSAGE_BYTES);
        let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
        // The scheme is not sent, and the stream already has TLS.
        let url = format!("ws://{}/xrpc/{nsid}", url.authority());
        match tokio_tungstenite::client_async_with_config(url, stream, Some(config)).await {
            Ok((socket, _)) => Ok(Some(Self(socket))),
            Err(Error::Http(response)) if response.status() == StatusCode::NOT_FOUND => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Sends a message.
    pub async fn send(&mut self, message: Vec<u8>) -> Result<(), BoxError> {
        Ok(self.0.send(Message::binary(message)).await?)
    }

    /// Returns the next binary message, or `None` once the connection has ended. It is cancel safe.
    pub async fn receive(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Message::Binary(message) = self.0.next().await?.ok()? {
                return Some(message.into());
            }
        }
    }
}
