//! Streams the requester's events to a guest over a WebSocket.
//!
//! Each event is a JSON text frame with a sequence number. The events come from the log in the VM's stored bid, so a
//! guest can resume after a restart of either side by passing the last number that it saw as `cursor`.

use super::{ApiError, ApiState};
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{Query, State, WebSocketUpgrade};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use market::Object;
use market_protocol::bidder::{Bid, Phase};
use market_protocol::guest_events::{EventLog, FRAME_TYPE};
use parking_lot::Mutex;
use runtime::Shutdown;
use serde::Deserialize;
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, interval_at, timeout};

const MAX_STREAMS_PER_GUEST: usize = 4;
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(25);
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// A guest sends only control frames.
const MAX_INCOMING_BYTES: usize = 1 << 10;

/// The open streams of all guests.
pub(crate) struct Subscriptions {
    /// Keyed by VM ID, newest first. Dropping a sender closes its stream.
    streams: Mutex<BTreeMap<String, VecDeque<oneshot::Sender<()>>>>,
    pub(super) shutdown: Shutdown,
}

impl Subscriptions {
    pub(crate) fn new(shutdown: Shutdown) -> Self {
        Self { streams: Mutex::default(), shutdown }
    }

    /// Adds a stream. At the limit, it replaces the guest's oldest one, whose connection may be dead.
    pub(super) fn register(&self, vm_id: String, limit: usize) -> oneshot::Receiver<()> {
        let mut all = self.streams.lock();
        all.retain(|_, streams| {
            streams.retain(|stream| !stream.is_closed());
            !streams.is_empty()
        });
        let (sender, receiver) = oneshot::channel();
        let streams = all.entry(vm_id).or_default();
        streams.push_front(sender);
        streams.truncate(limit);
        receiver
    }
}

#[derive(Deserialize)]
pub(super) struct Parameters {
    #[serde(default)]
    cursor: u64,
}

/// Serves `subscribeEvents`.
pub(super) async fn subscribe(
    State(api): ApiState,
    Query(Parameters { cursor }): Query<Parameters>,
    headers: HeaderMap,
    upgrade: WebSocketUpgrade,
) -> Result<Response, ApiError> {
    let guest = api.authenticate_stream(&headers).await?;
    let bid = api.bids.watch(&guest.bid_name);
    let bid = bid.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "UnknownGuest", "the VM's contract has ended"))?;
    let replaced = api.subscriptions.register(guest.vm_id, MAX_STREAMS_PER_GUEST);
    let shutdown = api.subscriptions.shutdown.clone();
    let upgrade = upgrade
        .read_buffer_size(MAX_INCOMING_BYTES)
        .max_frame_size(MAX_INCOMING_BYTES)
        .max_message_size(MAX_INCOMING_BYTES);
    Ok(upgrade.on_upgrade(move |socket| async move {
        tokio::select! {
            _ = stream_events(socket, bid, cursor) => {}
            _ = replaced => {}
            () = shutdown.triggered() => {}
        }
    }))
}

/// Runs until the VM's contract ends or the connection fails.
async fn stream_events(
    mut socket: WebSocket,
    mut bid: watch::Receiver<Arc<Object<Bid>>>,
    mut cursor: u64,
) -> Option<()> {
    let mut keepalive = interval_at(Instant::now() + KEEPALIVE_INTERVAL, KEEPALIVE_INTERVAL);
    loop {
        let object = bid.borrow_and_update().clone();
        if object.state.phase != Phase::Running {
            return None;
        }
        let log: &EventLog = object.state.requester_events()?;
        if cursor > log.last_seq() {
            let message = format!("the newest event has the number {}; subscribe again from 0", log.last_seq());
            send(&mut socket, Message::text(json!({"error": "FutureCursor", "message": message}).to_string())).await?;
            return send(&mut socket, Message::Close(None)).await;
        }
        for event in log.after(cursor) {
            let mut frame = json!(event);
            frame["$type"] = FRAME_TYPE.into();
            send(&mut socket, Message::text(frame.to_string())).await?;
        }
        cursor = log.last_seq();
        tokio::select! {
            changed = bid.changed() => changed.ok()?,
            _ = keepalive.tick() => send(&mut socket, Message::binary(Vec::new())).await?,
            // Reading answers pings and detects a closed connection.
            incoming = socket.recv() => drop(incoming?.ok()?),
        }
    }
}

async fn send(socket: &mut WebSocket, message: Message) -> Option<()> {
    timeout(SEND_TIMEOUT, socket.send(message)).await.ok()?.ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use oneshot::error::TryRecvError;

    #[test]
    fn a_guest_replaces_only_its_own_oldest_stream() {
        let subscriptions = Subscriptions::new(Shutdown::new());
        let mut streams = Vec::from(
            ["other", "vm", "vm", "vm", "vm"].map(|id| subscriptions.register(id.into(), MAX_STREAMS_PER_GUEST)),
        );
        drop(streams.pop());
        streams.extend(["vm", "vm"].map(|id| subscriptions.register(id.into(), MAX_STREAMS_PER_GUEST)));
        let is_closed = streams.iter_mut().map(|stream| stream.try_recv() == Err(TryRecvError::Closed));
        assert_eq!(is_closed.collect::<Vec<_>>(), [false, true, false, false, false, false]);
    }
}
