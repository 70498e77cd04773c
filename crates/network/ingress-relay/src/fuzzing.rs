//! The entry point of the `relay` fuzz target. It is not part of the crate's API.

use crate::frame::Frame;
use crate::headers;
use crate::session::{Incoming, Session, Side, socket_config};
use futures_util::SinkExt;
use std::time::Duration;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;

/// Small enough for short inputs to fill a channel's queue.
const QUEUE_BYTES: usize = 256;
const WEBSOCKET_HEADER_BYTES: usize = 14;

/// Sends `messages` to a session that has the channels `a` and `b`, and converts what it delivers.
pub async fn receive(messages: &[&[u8]]) {
    let stream_bytes: usize = messages.iter().map(|message| WEBSOCKET_HEADER_BYTES + message.len()).sum();
    let (local, remote) = tokio::io::duplex(stream_bytes + 1);
    let mut peer = WebSocketStream::from_raw_socket(remote, Role::Client, Some(socket_config(Side::Subscriber))).await;
    for message in messages {
        peer.send(Message::binary(message.to_vec())).await.expect("the messages fit into the buffer");
    }
    drop(peer);

    let socket = WebSocketStream::from_raw_socket(local, Role::Server, Some(socket_config(Side::Relay))).await;
    let (session, outbox) = Session::new(Side::Relay);
    let channels = ["a", "b"].map(|id| session.open(id.into(), QUEUE_BYTES).expect("the ID is unused"));
    let handle = |frame: Frame| {
        assert!(Frame::decode(frame.encode().as_bytes()).is_some(), "{frame:?} does not round-trip");
        if let Frame::Request(request) = frame {
            headers::to_frame(&headers::from_frame(&request.headers));
        }
    };
    session.run(socket, outbox, Duration::from_secs(1), std::future::pending(), handle).await;
    for channel in channels {
        loop {
            match channel.receive().await {
                Incoming::Response(response) => {
                    headers::filter_response(&mut headers::from_frame(&response.headers), "https", "a.test");
                }
                Incoming::Close(close) => {
                    assert!(close.to_websocket().code.is_allowed());
                    break;
                }
                Incoming::Binary(_) | Incoming::Text(_) => {}
            }
        }
    }
}
