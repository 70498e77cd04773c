//! WebSocket handshakes, and server-to-client streams.

use crate::listener::ConnectionPermit;
use crate::{Error, ErrorKind, Result};
use axum::extract::FromRequestParts;
use axum::extract::ws::{CloseFrame, Message, WebSocket, WebSocketUpgrade, close_code};
use axum::response::Response;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use http::request::Parts;
use std::sync::Arc;
use std::time::Duration;

/// Keeps proxies from closing an idle stream, and detects dead peers.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(25);
/// How long a client has to read the buffered end of a complete stream, and to reply to the closure.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(300);
/// Short, because the client may not be authorized.
const ERROR_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The client of a stream sends only control frames.
const MAX_INCOMING_BYTES: usize = 1024;

/// The content of a stream.
pub(crate) struct Source {
    pub(crate) messages: BoxStream<'static, Result<Bytes>>,
    /// Ends the stream when it completes. It is polled even while the client does not read.
    pub(crate) failure: BoxFuture<'static, Error>,
}

/// A valid WebSocket handshake.
pub(crate) struct Upgrade {
    handshake: WebSocketUpgrade,
    permit: Option<Arc<ConnectionPermit>>,
}

impl Upgrade {
    pub(crate) async fn from_request(parts: &mut Parts) -> Result<Self> {
        Self::with_message_limit(parts, MAX_INCOMING_BYTES).await
    }

    /// Accepts messages of up to `max_bytes` from the client.
    pub(crate) async fn with_message_limit(parts: &mut Parts, max_bytes: usize) -> Result<Self> {
        let handshake = WebSocketUpgrade::from_request_parts(parts, &())
            .await
            .map_err(|_| ErrorKind::UpgradeRequired.with("this method needs a WebSocket connection"))?
            .read_buffer_size(max_bytes)
            .max_message_size(max_bytes)
            .max_frame_size(max_bytes);
        Ok(Self { handshake, permit: parts.extensions.remove() })
    }

    /// Completes the handshake, and passes the socket to `handler`.
    pub(crate) fn run<F>(self, handler: impl FnOnce(WebSocket) -> F + Send + 'static) -> Response
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.handshake.on_upgrade(move |socket| async move {
            let _permit = self.permit;
            handler(socket).await;
        })
    }

    /// Sends the source as binary messages. An error becomes the last message, because browsers hide the status of a
    /// failed handshake.
    pub(crate) fn serve(self, source: Result<Source>, encode_error: fn(&Error) -> Message) -> Response {
        self.run(move |mut socket| async move {
            let result = match source {
                Ok(source) => tokio::select! {
                    result = forward(&mut socket, source.messages) => result,
                    error = source.failure => Err(error),
                },
                Err(error) => Err(error),
            };
            close(socket, result.as_ref().err().map(encode_error)).await;
        })
    }
}

/// Sends messages until they end or the client disconnects.
async fn forward(socket: &mut WebSocket, mut messages: BoxStream<'static, Result<Bytes>>) -> Result<()> {
    loop {
        let outgoing = tokio::select! {
            message = messages.next() => match message {
                Some(message) => Message::Binary(message?),
                None => return Ok(()),
            },
            incoming = socket.recv() => match incoming {
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => continue,
                _ => return Ok(()),
            },
            () = tokio::time::sleep(PING_INTERVAL) => Message::Ping(Bytes::new()),
        };
        if socket.send(outgoing).await.is_err() {
            return Ok(());
        }
    }
}

/// Sends `error`, if there is one, and closes the socket.
pub(crate) async fn close(socket: WebSocket, error: Option<Message>) {
    let timeout = if error.is_some() { ERROR_CLOSE_TIMEOUT } else { CLOSE_TIMEOUT };
    // The client may already be gone.
    let _ = tokio::time::timeout(timeout, closing_handshake(socket, error)).await;
}

async fn closing_handshake(mut socket: WebSocket, error: Option<Message>) {
    let code = if error.is_some() { close_code::POLICY } else { close_code::NORMAL };
    for message in error.into_iter().chain([Message::Close(Some(CloseFrame { code, reason: "".into() }))]) {
        // Sending fails if the client closed first. Reading then completes the closing handshake.
        let _ = socket.send(message).await;
    }
    while let Some(Ok(_)) = socket.recv().await {}
}
