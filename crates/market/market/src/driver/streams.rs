//! Follows event streams, and passes the market's records to the inbox.
//!
//! Each stream's cursor is stored as a StateSync object. It advances past an event only after the inbox has
//! acknowledged the event's messages, so a restart may repeat messages but does not lose them.

mod changes;
mod source;

pub use changes::RecordChanges;
pub use source::Source;

use super::inbox::{Delivery, inbox_full};
use super::{Driver, Role, StateSync};
use crate::{Object, Result, name_hash};
use futures_util::stream::FuturesOrdered;
use futures_util::{StreamExt, future};
use jiff::{SignedDuration, Timestamp};
use market_protocol::{Message, MessageKind, StrongRef};
use runtime::{Backoff, BackoffOptions};
use serde::{Deserialize, Serialize};
use source::Event;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The minimum time between two writes of a cursor.
const SAVE_INTERVAL: Duration = Duration::from_secs(2);
/// An older cursor is ignored. Replaying from it would delay new records, and most of the missed ones have expired.
const MAX_CURSOR_AGE: SignedDuration = SignedDuration::from_hours(1);
/// How far back to start without a cursor on a Jetstream. A firehose starts with the next event instead.
const JETSTREAM_REPLAY: SignedDuration = SignedDuration::from_mins(1);
/// A requester disconnects after this time without a contract.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_UNACKNOWLEDGED_EVENTS: usize = 32;

/// The stored position in a stream.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Cursor {
    source: String,
    cursor: u64,
    saved_at: Timestamp,
}

impl<R: Role> Driver<R> {
    /// Follows a stream: always for a bidder, which waits for RFPs, and for a requester only while it has contracts.
    pub(super) async fn follow(self, source: Source) {
        let cursor_name = format!("cursor-{}", name_hash(&source.to_string()));
        if R::MESSAGES.contains(&MessageKind::Rfp) {
            return self.stay_connected(&source, &cursor_name).await;
        }
        loop {
            self.wait_until_has_states(true).await;
            tokio::select! {
                () = self.stay_connected(&source, &cursor_name) => {}
                () = self.wait_until_idle() => {}
            }
            // The events until the next contract are irrelevant.
            if let Err(error) = self.state_syncs().delete(&cursor_name).await {
                tracing::warn!(%source, %error, "cannot delete a stream cursor");
            }
        }
    }

    async fn wait_until_has_states(&self, expected: bool) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.0.has_states.subscribe().wait_for(|has_states| *has_states == expected).await;
    }

    async fn wait_until_idle(&self) {
        loop {
            self.wait_until_has_states(false).await;
            if timeout(IDLE_TIMEOUT, self.wait_until_has_states(true)).await.is_err() {
                return;
            }
        }
    }

    async fn stay_connected(&self, source: &Source, cursor_name: &str) {
        let options = BackoffOptions { initial: Duration::from_millis(500), ..BackoffOptions::default() };
        let mut backoff = Backoff::new(options);
        loop {
            let started = Instant::now();
            if let Err(error) = Box::pin(self.consume(source, cursor_name)).await {
                tracing::warn!(%source, %error, "an event stream failed; reconnecting");
            }
            sleep(backoff.next_delay_after(started.elapsed())).await;
        }
    }

    /// Reads one connection from the stored cursor.
    async fn consume(&self, source: &Source, cursor_name: &str) -> Result<()> {
        let table = self.state_syncs();
        let cursor = match (table.get(cursor_name).await?.map(|object| object.state), source) {
            (Some(StateSync::Cursor(stored)), _) if Timestamp::now() < stored.saved_at + MAX_CURSOR_AGE => {
                Some(stored.cursor)
            }
            // A Jetstream cursor is a time, so the recent events can be requested without knowing one.
            (_, Source::Jetstream(_)) => (Timestamp::now() - JETSTREAM_REPLAY).as_microsecond().try_into().ok(),
            (_, Source::Firehose(_)) => None,
        };
        let collections = R::MESSAGES.map(|kind| kind.collection());
        let mut subscription = source.connect(self.network().resolver().http(), &collections, cursor).await?;
        let mut unacknowledged = FuturesOrdered::new();
        let mut unsaved_cursor = None;
        let mut next_save = Instant::now();
        loop {
            tokio::select! {
                event = source.next(&mut subscription), if unacknowledged.len() < MAX_UNACKNOWLEDGED_EVENTS => {
                    match event? {
                        Event::Records { cursor, created, .. } => {
                            unacknowledged.push_back(self.announce(cursor, created));
                        }
                        Event::UnknownCursor => return table.delete(cursor_name).await,
                    }
                }
                Some(cursor) = unacknowledged.next() => unsaved_cursor = Some(cursor?),
                Some(cursor) = async move {
                    let cursor = unsaved_cursor?;
                    sleep_until(next_save).await;
                    Some(cursor)
                } => {
                    let position = Cursor { source: source.to_string(), cursor, saved_at: Timestamp::now() };
                    table.put(&Object::new(cursor_name, StateSync::Cursor(position))).await?;
                    unsaved_cursor = None;
                    next_save = Instant::now() + SAVE_INTERVAL;
                }
            }
        }
    }

    /// Passes an event's relevant records to the inbox. Returns `cursor` when all of them are acknowledged.
    async fn announce(&self, cursor: u64, created: Vec<StrongRef>) -> Result<u64> {
        let mut acknowledgements = Vec::new();
        for message in created.into_iter().filter_map(Message::from_stream) {
            let author = message.reference.uri.repo.clone();
            if R::MESSAGES.contains(&message.kind)
                && (R::accepts_from_stranger(self, &message) || self.is_known_peer(&author))
            {
                match self.enqueue(Delivery::new(message, None)) {
                    Ok(acknowledgement) => acknowledgements.push(acknowledgement),
                    // Waiting for space would let one author stall the stream for all others.
                    Err(error) => tracing::warn!(%author, %error, "dropped a record from an event stream"),
                }
            }
        }
        let mut errors = future::join_all(acknowledgements).await.into_iter().filter_map(Result::err);
        // An evicted message is dropped, like one that finds the inbox full.
        errors.find(|error| error.is_retryable() && *error != inbox_full()).map_or(Ok(cursor), Err)
    }
}
