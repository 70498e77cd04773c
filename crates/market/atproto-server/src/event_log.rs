//! A durable, numbered log of events, served as `com.atproto.sync.subscribeRepos`.
//!
//! The PDS and the relay each have one log. Only the newest events are kept.

use crate::RelayOptions;
use crate::db::{Batch, Db};
use crate::error::{Error, Result};
use crate::web::{Params, datetime};
use atproto::data::Ipld;
use atproto::event_stream::Frame;
use axum::Extension;
use axum::extract::State;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::{MethodRouter, get};
use futures_util::StreamExt;
use runtime::{KeyedRefs, Shutdown, address_key};
use serde_json::json;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

pub(crate) const DEFAULT_MAX_SUBSCRIBERS: usize = 256;
const MAX_SUBSCRIBERS_PER_ADDRESS: usize = 16;
/// A full log frees this fraction of its size, so that most appends need no scan.
const TRIM_DIVISOR: u64 = 32;
const MAX_TRIM_BYTES: u64 = 8 << 20;
/// Subscribers send only control messages.
const MAX_INCOMING_BYTES: usize = 1024;
const EVENTS_PER_READ: usize = 8;
const SEND_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
enum Retention {
    Events(u64),
    Bytes(u64),
}

pub(crate) struct EventLog {
    db: Db,
    /// Holds the sequence number of the newest event.
    head_key: String,
    frame_prefix: String,
    /// Holds the size of all frames, with [`Retention::Bytes`].
    size_key: String,
    retention: Retention,
    append_lock: Mutex<()>,
    /// The subscribers by address, if that is known.
    subscribers: KeyedRefs<Option<IpAddr>>,
    max_subscribers: usize,
    shutdown: Shutdown,
}

/// Pads a sequence number so that keys sort numerically.
fn padded(seq: u64) -> String {
    format!("{seq:020}")
}

impl EventLog {
    pub(crate) fn new(db: Db, service: &str, retained: u64, shutdown: &Shutdown) -> Arc<Self> {
        Self::with_limits(db, service, Retention::Events(retained), DEFAULT_MAX_SUBSCRIBERS, shutdown)
    }

    pub(crate) fn for_relay(db: Db, options: &RelayOptions, shutdown: &Shutdown) -> Arc<Self> {
        Self::with_limits(db, "relay", Retention::Bytes(options.max_log_bytes), options.max_subscribers, shutdown)
    }

    fn with_limits(
        db: Db,
        service: &str,
        retention: Retention,
        max_subscribers: usize,
        shutdown: &Shutdown,
    ) -> Arc<Self> {
        Arc::new(Self {
            db,
            head_key: format!("{service}/events/head"),
            frame_prefix: format!("{service}/events/frames/"),
            size_key: format!("{service}/events/size"),
            retention,
            append_lock: Mutex::new(()),
            subscribers: KeyedRefs::default(),
            max_subscribers,
            shutdown: shutdown.clone(),
        })
    }

    /// Numbers `events` and commits them atomically with `batch`.
    pub(crate) async fn commit(&self, mut batch: Batch, events: Vec<Frame>) -> Result<()> {
        let _lock = self.append_lock.lock().await;
        let mut seq: u64 = self.db.get_for_update(&mut batch, &self.head_key).await?.unwrap_or(0);
        let mut added_bytes = 0;
        for mut event in events {
            seq += 1;
            if let Frame::Message { body: Ipld::Map(fields), .. } = &mut event {
                fields.insert("seq".into(), seq.into());
                fields.entry("time".into()).or_insert_with(|| datetime(jiff::Timestamp::now()).into());
            }
            let frame = event.encode()?;
            added_bytes += frame.len() as u64;
            batch.put_bytes(&self.frame_key(seq), frame.into());
            if let Retention::Events(count) = self.retention {
                batch.delete(&self.frame_key(seq.saturating_sub(count)));
            }
            batch.put(&self.head_key, &seq)?;
        }
        if let Retention::Bytes(max_bytes) = self.retention
            && added_bytes > 0
        {
            self.trim(&mut batch, added_bytes, max_bytes).await?;
        }
        self.db.commit(batch).await
    }

    /// Adds the new size to `batch`, and the deletion of the oldest frames if the log would exceed `max_bytes`.
    async fn trim(&self, batch: &mut Batch, added_bytes: u64, max_bytes: u64) -> Result<()> {
        let mut size = self.db.get::<u64>(&self.size_key).await?.unwrap_or(0) + added_bytes;
        if size > max_bytes {
            let target = size.saturating_sub(MAX_TRIM_BYTES).max(max_bytes - max_bytes / TRIM_DIVISOR);
            let mut after = String::new();
            while size > target {
                let oldest = self.db.page_bytes(&self.frame_prefix, &after, EVENTS_PER_READ).await?;
                if oldest.is_empty() {
                    break;
                }
                for (seq, frame) in oldest {
                    batch.delete(&format!("{}{seq}", self.frame_prefix));
                    size = size.saturating_sub(frame.len() as u64);
                    after = seq;
                }
            }
        }
        batch.put(&self.size_key, &size)
    }

    /// Gives the next event a number above `seq`. Call it before the first append.
    pub(crate) async fn skip_to(&self, seq: u64) -> Result<()> {
        let head: u64 = self.db.get(&self.head_key).await?.unwrap_or(0);
        self.db.put(&self.head_key, &head.max(seq)).await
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
    address: Option<Extension<IpAddr>>,
    upgrade: WebSocketUpgrade,
) -> Result<Response> {
    let address = address.map(|Extension(address)| address_key(address));
    let permit = log.subscribers.try_acquire(address, |counts| {
        counts.total < log.max_subscribers && (address.is_none() || counts.of_key < MAX_SUBSCRIBERS_PER_ADDRESS)
    });
    let permit = permit.ok_or_else(|| {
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
