//! Borrows a UDP port on the bidder's host, at which a WebRTC peer can reach the guest.

use crate::Agent;
use data_channels::ForwardedPort;
use futures_util::{SinkExt, StreamExt};
use http::{StatusCode, header};
use market_protocol::terminal::{FORWARD_PATH, decode_datagram, encode_datagram};
use runtime::BoxError;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio_tungstenite::tungstenite::client::IntoClientRequest;
use tokio_tungstenite::tungstenite::{Error, Message};

const MAX_QUEUED_DATAGRAMS: usize = 256;

/// Returns `None` if the bidder forwards no ports. The port closes when the result is dropped.
pub(super) async fn open(agent: &Agent) -> Result<Option<ForwardedPort>, BoxError> {
    let bidder = agent.control_plane().address();
    let token = agent.control_plane().token(&agent.config().audience).await?;
    let mut request = format!("ws://{bidder}{FORWARD_PATH}").into_client_request()?;
    request.headers_mut().insert(header::AUTHORIZATION, format!("Bearer {}", token.expose()).parse()?);
    let stream = TcpStream::connect(bidder).await?;
    stream.set_nodelay(true)?;
    let mut socket = match tokio_tungstenite::client_async(request, stream).await {
        Err(Error::Http(response)) if response.status() == StatusCode::NOT_IMPLEMENTED => return Ok(None),
        result => result?.0,
    };
    let address = socket.next().await.ok_or("the bidder closed the connection")??.to_text()?.parse()?;
    let (sender, mut outgoing) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
    let (incoming, receiver) = mpsc::channel(MAX_QUEUED_DATAGRAMS);
    runtime::spawn(async move {
        loop {
            tokio::select! {
                datagram = outgoing.recv() => {
                    let (peer, payload): (_, Vec<u8>) = datagram?;
                    socket.send(Message::binary(encode_datagram(peer, &payload))).await.ok()?;
                }
                message = socket.next() => {
                    let Some(Ok(message)) = message else { return Some(()) };
                    if let Some((peer, payload)) = decode_datagram(&message.into_data()) {
                        // A full queue drops the datagram, as a socket would.
                        let _ = incoming.try_send((peer, payload.to_vec()));
                    }
                }
            }
        }
    });
    Ok(Some(ForwardedPort::new(address, sender, receiver)))
}
