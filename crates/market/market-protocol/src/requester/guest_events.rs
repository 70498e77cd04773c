//! The requester's exchange of events with its guest.
//!
//! A requester without a callback or an event stream gets no messages, so it also polls the [`Topic`]s that it expects.

use super::{Context, Contract, Step, Winner};
use crate::attestation::verify;
use crate::error::{ensure, invalid};
use crate::guest_events::{self, EventLog, MAX_TOPICS, Sender, Topic};
use crate::outbox::Action;
use crate::records::Event;
use crate::records::guest::{
    R2Release, R2Released, RequesterDid, Secrets, SecretsApplied, SecretsUpdated, SignalKind, SignalWebRtc,
};
use crate::{Error, Record, RecordType, RecordUri, Result, StrongRef, rkey};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The number of its own events that a requester keeps in its repository during a contract.
const MAX_SENT_EVENTS: usize = 16;
/// The number of events of one topic that are read in one transition.
const MAX_EVENTS_PER_POLL: usize = 8;
/// A reply is polled at this interval during `EAGER_PERIOD`, and then at the normal one until `REPLY_PERIOD` ends.
const EAGER_POLL_INTERVAL: SignedDuration = SignedDuration::from_millis(250);
const EAGER_PERIOD: SignedDuration = SignedDuration::from_secs(10);
const REPLY_PERIOD: SignedDuration = SignedDuration::from_mins(2);

/// The progress of an event that the requester has sent to its guest.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Delivery {
    /// The records are being written, or the bidder is being called.
    Pending {
        /// The error of the last attempt to write a record.
        error: Option<Error>,
    },
    /// The records are written, but a call to the bidder failed. It can still see the event in an event stream.
    Published,
    /// The bidder has acknowledged the event.
    Acknowledged,
    /// The requester's PDS refused the records, or the bidder refused the event.
    Failed(Error),
}

/// The part of a [`Contract`] that tracks guest events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct GuestChannel {
    received: EventLog,
    topics: BTreeMap<Topic, Progress>,
    /// The last time at which a reply was announced. `None` if no reply is awaited.
    awaited_since: Option<Timestamp>,
    sent: Vec<SentEvent>,
    next_id: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Progress {
    /// The number of the event to poll for.
    next_index: u64,
    /// The number of replies that the guest still owes.
    awaited: u32,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct SentEvent {
    id: u64,
    payload: RecordUri,
    envelope: RecordUri,
    delivery: Delivery,
}

impl SentEvent {
    /// Returns whether `action` publishes or announces this event.
    fn is_sent_by(&self, action: &Action) -> bool {
        match action {
            Action::CreateRecord(record) => record.uri == self.payload || record.uri == self.envelope,
            Action::Call(call) => call.message.reference.uri == self.envelope,
            _ => false,
        }
    }
}

impl GuestChannel {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    fn progress(&mut self, topic: &Topic) -> Result<&mut Progress> {
        let is_within_limit = self.topics.len() < MAX_TOPICS || self.topics.contains_key(topic);
        ensure!(is_within_limit, InvalidRequest, "a guest can publish on at most {MAX_TOPICS} topics");
        Ok(self.topics.entry(topic.clone()).or_default())
    }

    fn next_index(&self, topic: &Topic) -> u64 {
        self.topics.get(topic).map_or(0, |progress| progress.next_index)
    }

    fn append(&mut self, payload: Record) -> Result<()> {
        if !self.received.has_seen(&payload.reference()) {
            let progress = self.progress(&Topic::of_fields(&payload.uri.collection, &payload.value))?;
            progress.awaited = progress.awaited.saturating_sub(1);
            self.received.append(payload);
        }
        Ok(())
    }
}

impl Contract {
    /// Returns the verified events from the guest.
    pub fn guest_events(&self) -> &EventLog {
        &self.guest.received
    }

    /// Returns whether the guest still has to report that it has written its secrets.
    pub fn is_waiting_for_secrets(&self) -> bool {
        self.spec.wait_for_secrets && self.guest.received.latest::<SecretsApplied>().is_none()
    }

    /// Queues an event for the guest, and returns its ID for [`Self::delivery`]. If the event calls for a reply, the
    /// contract polls for it.
    pub fn send_guest_event<T: RecordType>(&mut self, context: &Context<'_>, payload: &T) -> Result<u64> {
        Sender::Requester.kind(T::NSID)?;
        let (Step::Receipt | Step::Held, Some(Winner { bid, receipt: Some(receipt), .. })) =
            (self.step(), self.winner.clone())
        else {
            return Err(invalid("the VM is not running"));
        };
        let id = self.guest.next_id;
        let keys = rkey::requester_event(&format!("{}#{id}", receipt.uri));
        let [payload, envelope] = context.signer.sign_event(keys, &receipt, payload, context.now)?;
        self.evict_oldest_if_full()?;
        if let Some(topic) = reply_topic(&payload) {
            self.expect_guest_event(&topic, context.now)?;
        }
        self.guest.next_id += 1;
        self.guest.sent.push(SentEvent {
            id,
            payload: payload.uri.clone(),
            envelope: envelope.uri.clone(),
            delivery: Delivery::Pending { error: None },
        });
        self.queue_event(&bid, [payload, envelope]);
        Ok(id)
    }

    /// Returns the progress of one of the 16 most recently sent events.
    pub fn delivery(&self, id: u64) -> Option<&Delivery> {
        self.guest.sent.iter().find(|sent| sent.id == id).map(|sent| &sent.delivery)
    }

    /// Polls `topic` frequently until its next event arrives, and occasionally for the rest of the contract.
    pub fn expect_guest_event(&mut self, topic: &Topic, now: Timestamp) -> Result<()> {
        let progress = self.guest.progress(topic)?;
        progress.awaited = progress.awaited.saturating_add(1);
        self.guest.awaited_since = Some(now);
        Ok(())
    }

    /// Deletes the oldest sent event if the limit is reached.
    fn evict_oldest_if_full(&mut self) -> Result<()> {
        if self.guest.sent.len() < MAX_SENT_EVENTS {
            return Ok(());
        }
        let is_pending = matches!(self.guest.sent[0].delivery, Delivery::Pending { .. });
        ensure!(!is_pending, Unavailable, "too many events for the guest are waiting to be published; try again");
        let oldest = self.guest.sent.remove(0);
        self.retract(&oldest);
        Ok(())
    }

    /// Cancels the pending actions of an event, and deletes those of its records that the contract still owns.
    fn retract(&mut self, sent: &SentEvent) {
        self.outbox.cancel(|action| sent.is_sent_by(action));
        for uri in [&sent.envelope, &sent.payload] {
            if let Some(index) = self.owned_records.iter().position(|owned| owned == uri) {
                self.outbox.push(Action::DeleteRecord(self.owned_records.remove(index)));
            }
        }
    }

    /// Records the result of an outbox entry that belongs to a guest event. Returns `false` for any other entry.
    ///
    /// Writes are normally retried forever. A refused payload is dropped instead, because it would block the release.
    pub(super) fn complete_guest_action(&mut self, id: u64, result: &Result<()>, now: Timestamp) -> bool {
        let Some(action) = self.outbox.action(id).cloned() else { return false };
        let is_refused = result.as_ref().is_err_and(|error| !error.is_retryable());
        if is_refused && matches!(&action, Action::DeleteRecord(uri) if guest_events::is_payload(uri)) {
            self.outbox.cancel(|pending| *pending == action);
            return true;
        }
        let Some(index) = self.guest.sent.iter().position(|sent| sent.is_sent_by(&action)) else { return false };
        self.outbox.complete(id, result, now);
        let sent = self.guest.sent[index].clone();
        self.guest.sent[index].delivery = match (&action, result) {
            (Action::Call(_), Ok(())) => Delivery::Acknowledged,
            (Action::Call(_), Err(_)) if !is_refused => Delivery::Published,
            (_, Ok(())) => Delivery::Pending { error: None },
            (_, Err(error)) if !is_refused => Delivery::Pending { error: Some(error.clone()) },
            (_, Err(error)) => {
                self.retract(&sent);
                Delivery::Failed(error.clone())
            }
        };
        true
    }

    /// Stores an event from the guest. The caller has verified `envelope`, which refers to `payload`.
    pub(super) fn receive_guest_event(
        &mut self,
        context: &Context<'_>,
        envelope: &RecordUri,
        receipt: &StrongRef,
        payload: &StrongRef,
    ) -> Result<()> {
        if self.guest.received.has_seen(payload) {
            return Ok(());
        }
        let payload = read_from_guest(context, receipt, payload)?;
        let topic = Topic::of_fields(&payload.uri.collection, &payload.value);
        let progress = self.guest.progress(&topic)?;
        if envelope.rkey == rkey::guest_event(&receipt.uri, &topic, progress.next_index).event {
            progress.next_index += 1;
        } else {
            // Notifications can be lost or reordered, but an older key must not replace a newer one.
            self.poll_topic(context, receipt, &topic);
        }
        self.guest.append(payload)
    }

    /// Reads the guest's new events on all known topics.
    pub(super) fn poll_guest(&mut self, context: &Context<'_>) {
        let receipt = self.winner.as_ref().and_then(|winner| winner.receipt.clone());
        let (Step::Receipt | Step::Held, Some(receipt)) = (self.step(), receipt) else { return };
        let unseen = self.spec.guest_topics.iter().filter(|topic| !self.guest.topics.contains_key(topic));
        for topic in unseen.chain(self.guest.topics.keys()).cloned().collect::<Vec<_>>() {
            self.poll_topic(context, &receipt, &topic);
        }
        let GuestChannel { topics, awaited_since, .. } = &mut self.guest;
        let has_expired = awaited_since.is_some_and(|since| context.now >= since + REPLY_PERIOD);
        if has_expired || topics.values().all(|progress| progress.awaited == 0) {
            topics.values_mut().for_each(|progress| progress.awaited = 0);
            *awaited_since = None;
        }
    }

    fn poll_topic(&mut self, context: &Context<'_>, receipt: &StrongRef, topic: &Topic) {
        for index in (self.guest.next_index(topic)..).take(MAX_EVENTS_PER_POLL) {
            let uri = RecordUri::new::<Event>(&receipt.uri.repo, rkey::guest_event(&receipt.uri, topic, index).event);
            let Ok(Some(envelope)) = context.facts.record(&uri) else { return };
            let stored = verify::<Event>(context.facts, &envelope).and_then(|event| {
                ensure!(event.receipt == *receipt, InvalidRequest, "the event is for another contract");
                self.guest.append(read_from_guest(context, receipt, &event.payload)?)
            });
            // An invalid event is skipped, so that it does not hide its successors.
            if stored.is_err_and(|error| error.is_retryable()) {
                return;
            }
            let Ok(progress) = self.guest.progress(topic) else { return };
            progress.next_index = index + 1;
        }
    }

    /// Returns the interval between polls while the contract waits for a report or a reply from the guest.
    pub(super) fn guest_poll_interval(&self, context: &Context<'_>) -> Option<SignedDuration> {
        let Context { options, now, .. } = *context;
        if let Some(since) = self.guest.awaited_since {
            let is_eager = now < since + EAGER_PERIOD;
            return Some(if is_eager { EAGER_POLL_INTERVAL.min(options.poll_interval) } else { options.poll_interval });
        }
        let started = self.history.iter().rfind(|transition| transition.step == Step::Receipt)?.time;
        let is_incomplete = self.missing_address_tags().next().is_some()
            || self.spec.guest_topics.iter().any(|topic| !self.guest.topics.contains_key(topic));
        (is_incomplete && now < started + self.network_timeout(options)).then_some(options.poll_interval)
    }

    /// Returns the expected tags for which the guest has not reported an address.
    pub(super) fn missing_address_tags(&self) -> impl Iterator<Item = &String> {
        let addresses = self.winner.as_ref().map_or(&[][..], |winner| &winner.addresses);
        self.spec.address_tags.iter().filter(|tag| addresses.iter().all(|known| known.tag.as_ref() != Some(*tag)))
    }
}

fn read_from_guest(context: &Context<'_>, receipt: &StrongRef, payload: &StrongRef) -> Result<Record> {
    let record = Sender::Guest.read(context.facts, &receipt.uri.repo, payload)?;
    let names_requester = record.parse::<RequesterDid>().is_ok_and(|report| report.did == context.signer.did);
    ensure!(!names_requester, InvalidRequest, "a guest cannot use the account of its requester");
    Ok(record)
}

/// Returns the topic on which the guest replies to one of the requester's payloads.
fn reply_topic(payload: &Record) -> Option<Topic> {
    if payload.uri.is::<Secrets>() || payload.uri.is::<SecretsUpdated>() {
        Some(Topic::of::<SecretsApplied>())
    } else if payload.uri.is::<R2Release>() {
        Some(Topic::of::<R2Released>())
    } else {
        let signal = payload.parse::<SignalWebRtc>().ok()?;
        (signal.kind == SignalKind::Offer).then(|| Topic::answer(&signal.tag))
    }
}
