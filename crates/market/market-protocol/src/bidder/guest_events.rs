//! The bidder's forwarding of guest events.
//!
//! The requester's events are verified and kept in a log, which the guest follows. The guest's events stay in the
//! bidder's repository, and a guest is not trusted, so their rate, number and size are limited. The
//! [`WriteBudget`](super::WriteBudget) limits the rate of all guests together.

use super::{Bid, Context, Phase};
use crate::error::{ensure, invalid};
use crate::guest_events::{self, EventLog, MAX_TOPICS, Sender, Topic};
use crate::outbox::Action;
use crate::{Result, StrongRef, rkey};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

const MAX_EVENTS: u64 = 4096;
const MAX_PAYLOAD_BYTES: usize = 8 << 20;
/// A guest can publish `MAX_BURST` events at once, and one more after each `EVENT_INTERVAL`.
const MAX_BURST: i32 = 20;
const EVENT_INTERVAL: SignedDuration = SignedDuration::from_secs(2);
/// Bounds the stored state while the bidder's repository is unavailable.
const MAX_UNWRITTEN_EVENTS: usize = 20;

/// The part of a contract that tracks guest events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct GuestChannel {
    from_requester: EventLog,
    /// The number of the guest's events in each topic.
    published: BTreeMap<Topic, u64>,
    published_bytes: usize,
    /// The time at which the guest regains its full burst.
    rate_limit_reset: Timestamp,
}

impl GuestChannel {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Checks that the guest may publish another event of `topic` at `now`.
    fn check_limits(&self, topic: &Topic, now: Timestamp) -> Result<()> {
        ensure!(
            self.next_index(topic) > 0 || self.published.len() < MAX_TOPICS,
            InvalidRequest,
            "a guest can use at most {MAX_TOPICS} combinations of type, tag and kind"
        );
        ensure!(
            self.published.values().sum::<u64>() < MAX_EVENTS && self.published_bytes < MAX_PAYLOAD_BYTES,
            InvalidRequest,
            "a guest can publish at most {MAX_EVENTS} events and {} MiB",
            MAX_PAYLOAD_BYTES >> 20
        );
        ensure!(
            self.reset_after_event(now) <= now + EVENT_INTERVAL * MAX_BURST,
            CapacityExceeded,
            "a guest can publish {MAX_BURST} events at once, and then one every {EVENT_INTERVAL:#}"
        );
        Ok(())
    }

    fn next_index(&self, topic: &Topic) -> u64 {
        self.published.get(topic).copied().unwrap_or(0)
    }

    /// Returns the value of `rate_limit_reset` after another event at `now`.
    fn reset_after_event(&self, now: Timestamp) -> Timestamp {
        self.rate_limit_reset.max(now) + EVENT_INTERVAL
    }
}

impl Bid {
    /// Returns the verified events from the requester, or `None` if the bid has not been accepted.
    pub fn requester_events(&self) -> Option<&EventLog> {
        self.contract.as_ref().map(|contract| &contract.guest.from_requester)
    }

    /// Validates, signs and queues an event from the guest. `record` is the payload with its `$type`.
    ///
    /// Fails with `CapacityExceeded` if the guest must retry later.
    pub fn publish_guest_event(&mut self, context: &Context<'_>, record: &Value) -> Result<()> {
        let kind = Sender::Guest.kind(record["$type"].as_str().unwrap_or_default())?;
        let topic = (kind.topic)(record)?;
        let (Phase::Running, Some(contract)) = (self.phase, &mut self.contract) else {
            return Err(invalid("the VM is not running"));
        };
        let channel = &mut contract.guest;
        channel.check_limits(&topic, context.now)?;
        let unwritten = self.outbox.entries().iter().filter(|entry| creates_payload(&entry.action)).count();
        ensure!(unwritten < MAX_UNWRITTEN_EVENTS, CapacityExceeded, "the guest's earlier events are not published yet");

        let index = channel.next_index(&topic);
        let keys = rkey::guest_event(&contract.receipt.uri, &topic, index);
        let [payload, envelope] = (kind.sign)(context.signer, keys, &contract.receipt, record, context.now)?;
        channel.published.insert(topic, index + 1);
        channel.published_bytes += payload.value.to_string().len();
        channel.rate_limit_reset = channel.reset_after_event(context.now);
        self.queue_event([payload, envelope]);
        Ok(())
    }

    /// Adds a payload from the requester to the log. The caller has verified its envelope.
    pub(super) fn receive_guest_event(&mut self, context: &Context<'_>, payload: &StrongRef) -> Result<()> {
        Sender::Requester.kind(&payload.uri.collection)?;
        let Some(contract) = self.contract.as_mut().filter(|contract| contract.termination.is_none()) else {
            return Ok(());
        };
        let log = &mut contract.guest.from_requester;
        if !log.has_seen(payload) {
            log.append(Sender::Requester.read(context.facts, &self.rfp.uri.repo, payload)?);
        }
        Ok(())
    }

    /// Drops a guest's event if `result` is the final refusal to write its payload, and returns whether it did.
    ///
    /// Writes are normally retried forever, but this one would block the report of the VM's termination. The later
    /// events of the topic are dropped too, because the requester stops reading at the first missing number.
    pub(super) fn drop_refused_guest_event(&mut self, id: u64, result: &Result<()>) -> bool {
        let Some(Action::CreateRecord(payload)) = self.outbox.action(id) else { return false };
        let Some(contract) = &mut self.contract else { return false };
        let is_refused = result.as_ref().is_err_and(|error| !error.is_retryable());
        if !is_refused || !guest_events::is_payload(&payload.uri) {
            return false;
        }
        let topic = Topic::of_fields(&payload.uri.collection, &payload.value);
        let refused_key = payload.uri.rkey.clone();
        // Cancel the topic's events from the newest back to the refused one.
        let count = contract.guest.published.entry(topic.clone()).or_default();
        while *count > 0 {
            *count -= 1;
            let keys = rkey::guest_event(&contract.receipt.uri, &topic, *count);
            self.outbox.cancel(|action| match action {
                Action::CreateRecord(record) => record.uri.rkey == keys.payload || record.uri.rkey == keys.event,
                Action::Call(call) => call.message.reference.uri.rkey == keys.event,
                _ => false,
            });
            if keys.payload == refused_key {
                break;
            }
        }
        contract.guest.published.retain(|_, count| *count > 0);
        true
    }
}

fn creates_payload(action: &Action) -> bool {
    matches!(action, Action::CreateRecord(record) if guest_events::is_payload(&record.uri))
}
