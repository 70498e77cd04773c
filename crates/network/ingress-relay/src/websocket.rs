//! Carries the messages of a WebSocket over a subscription of the base protocol, which has no flow control.

use crate::frame::{Close, Frame};
use crate::session::{Channel, Incoming, Side};
use crate::stream::{IDLE_TIMEOUT, Progress, WRITE_TIMEOUT};
use futures_util::{SinkExt, StreamExt};
use std::time::Duration;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use transport::tcp::Stream;

/// A subscription is closed if its consumer is this far behind.
pub(crate) const QUEUE_BYTES: usize = 4 << 20;
const MAX_MESSAGE_BYTES: usize = 2 << 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) fn socket_config() -> WebSocketConfig {
    let limit = Some(MAX_MESSAGE_BYTES);
    WebSocketConfig::default().read_buffer_size(16 << 10).max_message_size(limit).max_frame_size(limit)
}

/// Copies messages between a channel and a WebSocket until either ends, and passes the close code to the other.
pub(crate) async fn pump(channel: Channel, mut socket: WebSocketStream<impl Stream>) {
    let (mut sink, mut source) = (&mut socket).split();
    let progress = Progress::new();
    let send = async {
        loop {
            match source.next().await {
                // Only a subscriber can send text, and only JSON. Other text arrives as a binary message.
                Some(Ok(Message::Text(text))) => match serde_json::from_str(&text) {
                    Ok(message) if channel.side() == Side::Subscriber => {
                        channel.send(&Frame::SubscriptionEvent { subscription_id: channel.id(), message }).await;
                    }
                    _ => channel.send_data(text.as_bytes()).await,
                },
                Some(Ok(Message::Binary(data))) => channel.send_data(&data).await,
                Some(Ok(Message::Close(close))) => return Close::from(close),
                Some(Ok(_)) => {}
                Some(Err(error)) => return Close::new(Close::INTERNAL_ERROR, &error.to_string()),
                None => return Close::normal(),
            }
            progress.record_transfer();
        }
    };
    let receive = async {
        loop {
            let message = match channel.receive().await {
                Incoming::Binary(data) => Message::binary(data),
                Incoming::Text(text) => Message::text(text),
                Incoming::Close(close) => return close,
                Incoming::Response(_) => continue,
            };
            match timeout(WRITE_TIMEOUT, sink.send(message)).await {
                Ok(Ok(())) => progress.record_transfer(),
                Ok(Err(error)) => return Close::new(Close::INTERNAL_ERROR, &error.to_string()),
                Err(_) => return Close::new(Close::POLICY_VIOLATION, "the consumer is too slow"),
            }
        }
    };
    let reason = tokio::select! {
        close = send => close,
        close = receive => close,
        () = progress.idle_for(IDLE_TIMEOUT) => Close::new(Close::GOING_AWAY, "the connection was idle"),
    };
    drop((sink, source));
    channel.close(reason.clone()).await;
    close(socket, &reason).await;
}

/// Sends a close message, and waits briefly for the peer's, so that a reset does not discard it.
pub(crate) async fn close(mut socket: WebSocketStream<impl Stream>, reason: &Close) {
    let handshake = async {
        let _ = socket.close(Some(reason.to_websocket())).await;
        while let Some(Ok(_)) = socket.next().await {}
    };
    let _ = timeout(CLOSE_TIMEOUT, handshake).await;
}
