//! Follows event streams, and passes the market's records to the inbox.
//!
//! Each stream's cursor is stored as a StateSync object. It advances past an event only after the inbox has
//! acknowledged the event's messages, so a restart may repeat messages but does not lose them. The
//! exception is a backlog that cannot be read in time: the consumer then skips to the present.

mod account;
mod changes;
mod lag;
mod source;

pub use account::{AccountStream, AccountStreams, StreamEvent};
pub use changes::RecordChanges;
pub use source::Source;

use super::inbox::{Delivery, inbox_full};
use super::{Driver, Role, StateSync, Stored};
use crate::network::traffic::{BIDDER_BYTES_PER_HOUR, REQUESTER_BYTES_PER_HOUR};
use crate::{Object, Result, name_hash, restart_on_panic};
use futures_util::stream::FuturesOrdered;
use futures_util::{FutureExt, StreamExt, future};
use jiff::{SignedDuration, Timestamp};
use lag::Lag;
use market_protocol::{Message, MessageKind, RecordType, StrongRef, webrtc};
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
    /// The time of the newest event that was read, or of the write if that is earlier.
    saved_at: Timestamp,
}

/// The need of a driver's states for the event streams.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Demand {
    /// A stream can shorten the wait for a message.
    is_useful: bool,
    /// A message may arrive only by a stream.
    is_required: bool,
    /// The operator has removed the limit on the streams' traffic.
    is_unlimited: bool,
}

/// The reason that a connection ended without an error.
enum End {
    UnknownCursor,
    FellBehind,
}

impl<R: Role> Driver<R> {
    /// Makes the driver follow its streams whatever their traffic. By default, it pauses a stream that exceeds an hourly
    /// allowance of bytes, unless an auction needs it.
    pub fn remove_stream_limit(&self) {
        self.0.stream_demand.send_modify(|demand| demand.is_unlimited = true);
    }

    fn is_bidder() -> bool {
        R::MESSAGES.contains(&MessageKind::Rfp)
    }

    fn stream_allowance() -> usize {
        if Self::is_bidder() { BIDDER_BYTES_PER_HOUR } else { REQUESTER_BYTES_PER_HOUR }
    }

    /// Must be called after every change of a state, with all states.
    pub(super) fn update_stream_demand(&self, objects: impl Iterator<Item = Stored<R>>) {
        let previous = *self.0.stream_demand.borrow();
        let (mut is_useful, mut is_required) = (false, false);
        for object in objects {
            is_useful |= R::expects_messages(&object.state);
            is_required |= R::requires_streams(&object.state);
        }
        for source in self.network().streams(&self.0.options.sources) {
            let meter = self.network().traffic.meter(&source);
            if previous.is_required && !is_required {
                meter.reset();
            } else {
                meter.renew(Self::stream_allowance());
            }
        }
        self.0.stream_demand.send_modify(|demand| *demand = Demand { is_useful, is_required, ..*demand });
    }

    /// Follows each of the current streams.
    pub(super) async fn follow_streams(self) {
        let follow = |source: Source| {
            let driver = self.clone();
            async move { restart_on_panic(&source.to_string(), || driver.clone().follow(source.clone())).await }.boxed()
        };
        self.network().follow_each_stream(&self.0.options.sources, follow).await;
    }

    /// Follows a stream while it is needed and within its allowance. A requester needs it only while it has contracts.
    async fn follow(self, source: Source) {
        // Each process has its own position, because it reads the stream for its own states.
        let reader = self.0.shards.as_ref().map(|shards| format!(" {}", shards.sharding.name())).unwrap_or_default();
        let cursor_name = format!("cursor-{}", name_hash(&format!("{source}{reader}")));
        let meter = self.network().traffic.meter(&source);
        let allowance = Self::stream_allowance();
        let is_useful = |demand: &Demand| demand.is_useful || Self::is_bidder();
        let is_exempt = |demand: &Demand| {
            demand.is_required || demand.is_unlimited || (Self::is_bidder() && matches!(source, Source::Jetstream(_)))
        };
        let mut has_warned = false;
        loop {
            let allowed = async {
                meter.wait_until_allowed(allowance).await;
                self.wait_for_demand(is_useful).await;
            };
            tokio::select! {
                () = allowed => {}
                () = self.wait_for_demand(|demand| is_useful(demand) && is_exempt(demand)) => {}
            }
            let exceeded = async {
                loop {
                    self.wait_for_demand(|demand| !is_exempt(demand)).await;
                    meter.wait_until_exceeded(allowance).await;
                    let demand = *self.0.stream_demand.borrow();
                    if !is_exempt(&demand) {
                        return;
                    }
                }
            };
            let idle = async {
                loop {
                    self.wait_for_demand(|demand| !is_useful(demand)).await;
                    if timeout(IDLE_TIMEOUT, self.wait_for_demand(is_useful)).await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                () = self.stay_connected(&source, &cursor_name) => {}
                () = idle => {}
                () = exceeded => {
                    if !std::mem::replace(&mut has_warned, true) {
                        Self::report_pause(&source);
                    }
                }
            }
            // The events until the next connection are not replayed.
            if let Err(error) = self.state_syncs().delete(&cursor_name).await {
                tracing::warn!(%source, %error, "cannot delete a stream cursor");
            }
        }
    }

    fn report_pause(source: &Source) {
        if Self::is_bidder() {
            tracing::warn!(
                %source,
                "the relay's firehose exceeds {} MiB an hour, so this bidder sees mostly the requests that it is \
                 invited to; pass --market-jetstream or --market-full-firehose to see all",
                BIDDER_BYTES_PER_HOUR >> 20
            );
        } else {
            tracing::info!(%source, "the event stream is busy; outside auctions, callbacks and polling replace it");
        }
    }

    async fn wait_for_demand(&self, condition: impl Fn(&Demand) -> bool) {
        // The channel cannot close, because `self` holds its sender.
        let _ = self.0.stream_demand.subscribe().wait_for(condition).await;
    }

    async fn stay_connected(&self, source: &Source, cursor_name: &str) {
        let options = BackoffOptions { initial: Duration::from_millis(500), ..BackoffOptions::default() };
        let mut backoff = Backoff::new(options);
        let mut lag = Lag::default();
        // A Jetstream cursor is a time, so the recent events can be requested without knowing one.
        let mut replays_recent_events = matches!(source, Source::Jetstream(_));
        loop {
            let started = Instant::now();
            match Box::pin(self.consume(source, cursor_name, &mut lag, replays_recent_events)).await {
                Ok(End::UnknownCursor) => {}
                Ok(End::FellBehind) => {
                    tracing::warn!(%source, "this host has fallen behind an event stream; skipping to the present");
                    replays_recent_events = false;
                    backoff.reset();
                }
                Err(error) => tracing::warn!(%source, %error, "an event stream failed; reconnecting"),
            }
            sleep(backoff.next_delay_after(started.elapsed())).await;
        }
    }

    /// Reads one connection from the stored cursor. Deletes the cursor if the next connection must not use it.
    async fn consume(
        &self,
        source: &Source,
        cursor_name: &str,
        lag: &mut Lag,
        replays_recent_events: bool,
    ) -> Result<End> {
        let table = self.state_syncs();
        let cursor = match table.get(cursor_name).await?.map(|object| object.state) {
            Some(StateSync::Cursor(stored)) if Timestamp::now().duration_since(stored.saved_at) < MAX_CURSOR_AGE => {
                Some(stored.cursor)
            }
            _ if replays_recent_events => (Timestamp::now() - JETSTREAM_REPLAY).as_microsecond().try_into().ok(),
            _ => None,
        };
        let mut collections = R::MESSAGES.map(|kind| kind.collection()).to_vec();
        let offer_queue = self.network().webrtc.offers.get();
        if offer_queue.is_some() {
            collections.push(webrtc::Offer::NSID);
        }
        let mut connection = source.connect(self.network(), &collections, cursor).await?;
        lag.restart(cursor);
        let offers = offer_queue.map(|queue| queue.register_stream());
        let mut unacknowledged = FuturesOrdered::new();
        let mut unsaved_cursor = None;
        let mut newest_event_time: Option<Timestamp> = None;
        let mut next_save = Instant::now();
        let end = loop {
            tokio::select! {
                event = connection.next(), if unacknowledged.len() < MAX_UNACKNOWLEDGED_EVENTS => {
                    match event? {
                        Event::Records { cursor, time, created, .. } => {
                            if let Some(offers) = &offers {
                                offers.announce(&created);
                            }
                            unacknowledged.push_back(self.announce(cursor, created));
                            newest_event_time = newest_event_time.max(time);
                            if time.is_some_and(|time| lag.record(time, Timestamp::now())) {
                                break End::FellBehind;
                            }
                        }
                        Event::UnknownCursor => break End::UnknownCursor,
                        Event::ConsumerTooSlow => break End::FellBehind,
                    }
                }
                Some(cursor) = unacknowledged.next() => unsaved_cursor = Some(cursor?),
                Some(cursor) = async move {
                    let cursor = unsaved_cursor?;
                    sleep_until(next_save).await;
                    Some(cursor)
                } => {
                    let now = Timestamp::now();
                    let saved_at = newest_event_time.map_or(now, |time| time.min(now));
                    let position = Cursor { source: source.to_string(), cursor, saved_at };
                    table.put(&Object::new(cursor_name, StateSync::Cursor(position))).await?;
                    unsaved_cursor = None;
                    next_save = Instant::now() + SAVE_INTERVAL;
                }
            }
        };
        // The events that were already read still reach the inbox.
        unacknowledged.count().await;
        table.delete(cursor_name).await.map(|()| end)
    }

    /// Passes an event's relevant records to the inbox. Returns `cursor` when all of them are acknowledged.
    async fn announce(&self, cursor: u64, created: Vec<StrongRef>) -> Result<u64> {
        let mut acknowledgements = Vec::new();
        for message in created.into_iter().filter_map(Message::from_stream) {
            let author = message.reference.uri.repo.clone();
            if R::MESSAGES.contains(&message.kind)
                && (R::accepts_from_stranger(self, &message) || self.is_known_peer(&author))
            {
                match self.enqueue(Delivery::from_stream(message)) {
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
