//! `openTerminal`: a WebSocket over which the owner of a rented VM opens a root shell.
//!
//! Text messages are JSON, and follow this order:
//!
//! 1. The gateway sends `ready`, with the STUN server and whether it has an ingress relay.
//! 2. The client sends its WebRTC `offer`, and receives the VM's `answer`.
//! 3. If WebRTC does not connect, the client sends `relay` and receives `relayed`. Binary messages then carry the
//!    session, which the gateway encrypts for the VM.
//!
//! On either transport, the session ends with the WebSocket. The gateway closes it when the caller loses access or
//! the rental ends.

use crate::auth::{Access, Caller};
use crate::limits::Lease;
use crate::methods::vms::rental_error;
use crate::methods::{Input, omit_nulls};
use crate::service::Gateway;
use crate::websocket::{self, PING_INTERVAL, Upgrade};
use crate::{Error, ErrorKind, Result};
use atproto::Did;
use axum::extract::ws::{Message, WebSocket};
use axum::response::Response;
use bytes::Bytes;
use http::request::Parts;
use rental::terminal::{RelayConnection, Terminal};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, Interval, interval_at, timeout};

/// Enough for an offer with JSON escapes.
const MAX_MESSAGE_BYTES: usize = 16 << 10;
const OFFER_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Deserialize)]
#[serde(tag = "type", rename_all = "camelCase")]
enum Request {
    Offer { sdp: String },
    Relay,
}

pub(crate) async fn serve(gateway: &Arc<Gateway>, mut parts: Parts, nsid: Option<&str>) -> Result<Response> {
    let authorized = authorize(gateway, &parts, nsid).await;
    let upgrade = match Upgrade::with_message_limit(&mut parts, MAX_MESSAGE_BYTES).await {
        Ok(upgrade) => upgrade,
        Err(error) => return Err(authorized.err().unwrap_or(error)),
    };
    Ok(upgrade.run(move |mut socket| async move {
        let (result, terminal) = match authorized {
            Ok((caller, mut terminal, _permit)) => {
                let rental_ended = terminal.rental_ended();
                let result = tokio::select! {
                    result = converse(&mut socket, &mut terminal) => result,
                    error = caller.wait_for_shell_end() => Err(error),
                    () = rental_ended => Err(ErrorKind::NotFound.with("the rental has ended")),
                };
                (result, Some(terminal))
            }
            Err(error) => (Err(error), None),
        };
        let error = result.err().map(|error| Message::text(error.to_json().to_string()));
        let close_session = async {
            if let Some(terminal) = terminal {
                terminal.close().await;
            }
        };
        tokio::join!(websocket::close(socket, error), close_session);
    }))
}

async fn authorize(
    gateway: &Arc<Gateway>,
    parts: &Parts,
    nsid: Option<&str>,
) -> Result<(Caller, Terminal, Lease<Did>)> {
    let caller = Caller::authenticate(gateway, parts, nsid, Access::Full).await?;
    let (rentals, rental) = (caller.rentals()?, caller.vm(Input::query(parts).parse()?)?);
    let limit = gateway.options.limits.terminals_per_account;
    let permit = caller.lease(&gateway.terminals, &caller.account.did, limit, "terminals")?;
    let terminal = Terminal::new(rentals, &rental.id).map_err(rental_error)?;
    Ok((caller, terminal, permit))
}

/// Runs the protocol until the client disconnects.
async fn converse(socket: &mut WebSocket, terminal: &mut Terminal) -> Result<()> {
    let mut client = Client { socket, pings: interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL) };
    client.send(json!({"type": "ready", "stunServer": terminal.stun_server(), "hasRelay": terminal.has_relay()})).await;
    let offer =
        timeout(OFFER_TIMEOUT, client.receive()).await.map_err(|_| Error::invalid("the client sent no offer"))?;
    let Some(offer) = offer else { return Ok(()) };
    let Request::Offer { sdp } = parse(offer)? else { return Err(out_of_order()) };
    let answer = tokio::select! {
        answer = terminal.offer(sdp) => answer.map_err(rental_error)?,
        message = client.receive() => return message.map_or(Ok(()), |_| Err(out_of_order())),
    };
    client.send(json!({"type": "answer", "sdp": answer})).await;

    let Some(request) = client.receive().await else { return Ok(()) };
    let Request::Relay = parse(request)? else { return Err(out_of_order()) };
    let relay = terminal.connect_relay().await.map_err(rental_error)?;
    client.send(json!({"type": "relayed"})).await;
    forward(client, relay).await
}

/// Each end limits its unacknowledged messages, so waiting for one of them cannot deadlock.
async fn forward(mut client: Client<'_>, mut relay: RelayConnection) -> Result<()> {
    loop {
        tokio::select! {
            message = client.receive() => match message {
                Some(Message::Binary(message)) => relay.send(message.into()).await.map_err(rental_error)?,
                Some(_) => return Err(out_of_order()),
                None => return Ok(()),
            },
            message = relay.receive() => {
                if client.socket.send(Message::binary(message.map_err(rental_error)?)).await.is_err() {
                    return Ok(());
                }
            }
        }
    }
}

struct Client<'a> {
    socket: &'a mut WebSocket,
    pings: Interval,
}

impl Client<'_> {
    /// After a failure, the next `receive` reports the disconnection.
    async fn send(&mut self, message: Value) {
        let _ = self.socket.send(Message::text(omit_nulls(message).to_string())).await;
    }

    /// Returns the next text or binary message, or `None` if the client has disconnected.
    async fn receive(&mut self) -> Option<Message> {
        loop {
            tokio::select! {
                message = self.socket.recv() => match message?.ok()? {
                    Message::Ping(_) | Message::Pong(_) => {}
                    Message::Close(_) => return None,
                    message => return Some(message),
                },
                _ = self.pings.tick() => self.socket.send(Message::Ping(Bytes::new())).await.ok()?,
            }
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "a message's size and an account's terminals are limited")]
fn parse(message: Message) -> Result<Request> {
    serde_json::from_slice(&message.into_data()).map_err(|_| out_of_order())
}

fn out_of_order() -> Error {
    Error::invalid(r#"send {"type": "offer", "sdp": SDP}, then {"type": "relay"} if needed, and wait for each reply"#)
}
