//! Carries a session's messages through an ingress relay, if WebRTC does not connect.
//!
//! The guest registers a new key at the ingress relay for each session. Anyone who knows the resulting URL can connect,
//! but only the requester can encrypt a valid first message.

use super::shell::Channel;
use atproto::Secret;
use futures_util::{SinkExt, StreamExt};
use ingress_relay::{Client, ClientOptions};
use market_protocol::terminal::{RelayCipher, Sender};
use runtime::BoxError;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use transport::tcp::Acceptor;

const MAX_MESSAGE_BYTES: usize = 16 << 10;
const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 8;
const AUTHENTICATION_TIMEOUT: Duration = Duration::from_secs(60);

/// Registers at the ingress relay, and connects `channel` to the first visitor that knows `secret`. It sets
/// `options.target`.
pub(super) async fn run(mut options: ClientOptions, secret: Secret, channel: Channel) -> Result<(), BoxError> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
    options.target = listener.local_addr()?;
    let _registration = Client::start(options);
    let acceptor = Acceptor::new(&listener, "the terminal");
    let mut attempts = JoinSet::new();
    let (mut socket, mut incoming, first) = loop {
        tokio::select! {
            (stream, _) = acceptor.accept(), if attempts.len() < MAX_UNAUTHENTICATED_CONNECTIONS => {
                let cipher = RelayCipher::new(&secret, Sender::Requester);
                attempts.spawn(tokio::time::timeout(AUTHENTICATION_TIMEOUT, authenticate(stream, cipher)));
            }
            Some(attempt) = attempts.join_next() => {
                if let Ok(Ok(Some(authenticated))) = attempt {
                    break authenticated;
                }
            }
        }
    };
    drop((listener, attempts));
    let Channel { sender, mut receiver } = channel;
    let mut outgoing = RelayCipher::new(&secret, Sender::Guest);
    sender.send(first).await?;
    loop {
        tokio::select! {
            message = receive(&mut socket) => match message {
                Some(message) => sender.send(incoming.decrypt(message)?).await?,
                None => return Ok(()),
            },
            message = receiver.recv() => match message {
                Some(message) => socket.send(Message::binary(outgoing.encrypt(message))).await?,
                None => return Ok(()),
            },
        }
    }
}

/// Accepts a WebSocket, and decrypts its first message.
async fn authenticate(
    stream: TcpStream,
    mut cipher: RelayCipher,
) -> Option<(WebSocketStream<TcpStream>, RelayCipher, Vec<u8>)> {
    stream.set_nodelay(true).ok()?;
    let limit = Some(MAX_MESSAGE_BYTES);
    let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
    let mut socket = tokio_tungstenite::accept_async_with_config(stream, Some(config)).await.ok()?;
    let first = cipher.decrypt(receive(&mut socket).await?).ok()?;
    Some((socket, cipher, first))
}

async fn receive(socket: &mut WebSocketStream<TcpStream>) -> Option<Vec<u8>> {
    loop {
        if let Message::Binary(message) = socket.next().await?.ok()? {
            return Some(message.into());
        }
    }
}
