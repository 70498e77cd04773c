//! A durable, numbered log of events, served as `com.atproto.sync.subscribeRepos`.
//!
//! The PDS and the relay each have one log. Only the newest `retained` events are kept.

use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::web::{Params, datetime};
use atproto::data::Ipld;
use atproto::event_stream::Frame;
use axum::extract::State;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use futures_util::StreamExt;
use runtime::Shutdown;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Semaphore};

const MAX_SUBSCRIBERS: usize = 256;
/// Subscribers send only control messages.
const MAX_INCOMING_BYTES: usize = 1024;
const EVENTS_PER_READ: usize = 32;
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct EventLog {
    db: Db,
    /// Holds the sequence number of the newest event.
    head_key: String,
    frame_prefix: String,
    retained: u64,
    append_lock: Mutex<()>,
    subscribers: Arc<Semaphore>,
    shutdown: Shutdown,
}

/// Pads a sequence number so that keys sort numerically.
fn padded(seq: u64) -> String {
    format!("{seq:020}")
}

impl EventLog {
    pub(crate) fn new(db: Db, service: &str, retained: u64, shutdown: &Shutdown) -> Arc<Self> {
        Arc::new(Self {
            db,
            head_key: format!("{service}/events/head"),
            frame_prefix: format!("{service}/events/frames/"),
            retained,
            append_lock: Mutex::new(()),
            subscribers: Arc::new(Semaphore::new(MAX_SUBSCRIBERS)),
            shutdown: shutdown.clone(),
        })
    }

    /// Numbers `events` and commits them atomically with `batch`.
    pub(crate) async fn commit(&self, mut batch: Batch, events: Vec<Frame>) -> Result<()> {
        let _lock = self.append_lock.lock().await;
        let mut seq: u64 = self.db.get_for_update(&mut batch, &self.head_key).await?.unwrap_or(0);
        for mut event in events {
            seq += 1;
            if let Frame::Message { body: Ipld::Map(fields), .. } = &mut event {
                fields.insert("seq".into(), seq.into());
                fields.entry("time".into()).or_insert_with(|| datetime(jiff::Timestamp::now()).into());
            }
            batch.put_bytes(&self.frame_key(seq), event.encode()?.into());
            batch.delete(&self.frame_key(seq.saturating_sub(self.retained)));
            batch.put(&self.head_key, &seq)?;
        }
        self.db.commit(batch).await
    }

    pub(crate) fn route<S>(self: &Arc<Self>) -> MethodRouter<S> {
        get(subscribe).with_state(self.clone())
    }

    fn frame_key(&self, seq: u64) -> String {
        format!("{}{}", self.frame_prefix, padded(seq))
    }

    /// Sends the events after `cursor`. Each subscriber reads from the store, so a slow one needs no queue.
    async fn stream(&self, socket: &mut WebSocket, mut cursor: u64) -> Result<()> {
        let mut appends = self.db.watch(&self.head_key).await?;
        loop {
            let frames = self.db.page_bytes(&self.frame_prefix, &padded(cursor), EVENTS_PER_READ).await?;
            let caught_up = frames.len() < EVENTS_PER_READ;
            for (seq, frame) in frames {
                let seq: u64 = seq.parse().map_err(Error::internal)?;
                if seq != cursor + 1 {
                    let info = json!({"name": "OutdatedCursor", "message": "older events are no longer retained"});
                    send(socket, Message::binary(Frame::message("#info", &info)?.encode()?)).await?;
                }
                send(socket, Message::Binary(frame)).await?;
                cursor = seq;
            }
            if caught_up {
                tokio::select! {
                    append = appends.next() => if !matches!(append, Some(Ok(_))) {
                        appends = self.db.watch(&self.head_key).await?;
                    },
                    message = socket.recv() => if !matches!(message, Some(Ok(_))) {
                        return Ok(());
                    },
                }
            }
        }
    }
}

#[derive(serde::Deserialize)]
struct SubscribeParams {
    cursor: Option<u64>,
}

async fn subscribe(
    State(log): State<Arc<EventLog>>,
    Params(params): Params<SubscribeParams>,
    upgrade: WebSocketUpgrade,
) -> Result<Response> {
    let permit = log.subscribers.clone().try_acquire_owned().map_err(|_| {
        Error::new(StatusCode::TOO_MANY_REQUESTS, "RateLimitExceeded", "too many subscribers; retry later")
    })?;
    // Read before the upgrade, so that a client receives every event that follows its handshake.
    let head: u64 = log.db.get(&log.head_key).await?.unwrap_or(0);
    let cursor = params.cursor.unwrap_or(head);
    let upgrade = upgrade.max_message_size(MAX_INCOMING_BYTES).max_frame_size(MAX_INCOMING_BYTES);
    Ok(upgrade.on_upgrade(move |mut socket| async move {
        let _permit = permit;
        let result = if cursor > head {
            Err(Error::bad_request("FutureCursor", format!("the newest event is {head}")))
        } else {
            log.shutdown.unless_triggered(log.stream(&mut socket, cursor)).await.unwrap_or(Ok(()))
        };
        // Send errors are ignored, because the subscriber may have disconnected.
        if let Err(error) = result
            && let Ok(frame) = Frame::error(error.name(), error.public_message()).encode()
        {
            let _ = send(&mut socket, Message::binary(frame)).await;
        }
        let _ = send(&mut socket, Message::Close(None)).await;
    }))
}

async fn send(socket: &mut WebSocket, message: Message) -> Result<()> {
    let too_slow = |_| Error::bad_request("ConsumerTooSlow", "the subscriber stopped reading");
    tokio::time::timeout(SEND_TIMEOUT, socket.send(message)).await.map_err(too_slow)?.map_err(Error::unavailable)
}
