//! The parts of guest event delivery that the requester and the bidder share.

use crate::attestation::read_payload;
use crate::error::{ensure, invalid};
use crate::records::guest::{
    AgentStart, Image, MemoryPressure, OomKill, PublicKey, R2Release, R2Released, R2Start, RequesterDid, Secrets,
    SecretsReport, SecretsRequested, SecretsUpdated, SignalWebRtc,
};
use crate::rkey::{self, EventKeys};
use crate::{Facts, Record, RecordType, RecordUri, Result, Signer, StrongRef};
use atproto::Did;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;

/// The path of the bidder's WebSocket that streams the requester's events to the guest.
pub const SUBSCRIBE_PATH: &str = "/xrpc/com.publicdomainrelay.temp.compute.guest.subscribeEvents";
/// The `$type` of a frame of that stream. Its other fields are those of [`GuestEvent`].
pub const FRAME_TYPE: &str = "com.publicdomainrelay.temp.compute.guest.subscribeEvents#event";

/// The number of [`Topic`]s on which one guest can publish.
pub(crate) const MAX_TOPICS: usize = 32;
const MAX_LOG_EVENTS: usize = 64;
const MAX_LOG_BYTES: usize = 192 << 10;
/// The number of events that a log recognizes as duplicates, including those that it has evicted.
const MAX_SEEN_EVENTS: usize = 128;

/// The originator of a guest event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sender {
    /// The account that rents the VM.
    Requester,
    /// The software in the VM.
    Guest,
}

impl Sender {
    /// Returns the NSIDs of the payloads that this side may send.
    pub fn collections(self) -> impl Iterator<Item = &'static str> {
        KINDS.iter().filter(move |kind| kind.senders.contains(&self)).map(|kind| kind.nsid)
    }

    /// Returns the payload type `nsid`, if this side may send it.
    pub(crate) fn kind(self, nsid: &str) -> Result<&'static Kind> {
        let kind = KINDS.iter().find(|kind| kind.nsid == nsid);
        let kind = kind.ok_or_else(|| invalid(format!("{nsid:?} is not a type of guest event")))?;
        let sender = if self == Self::Guest { "guest" } else { "requester" };
        ensure!(kind.senders.contains(&self), InvalidRequest, "a {sender} cannot send {nsid}");
        Ok(kind)
    }

    /// Reads and verifies a payload from this side. `author` is the account that must have published it.
    pub(crate) fn read(self, facts: &dyn Facts, author: &Did, payload: &StrongRef) -> Result<Record> {
        (self.kind(&payload.uri.collection)?.verify)(facts, author, payload)?;
        facts.resolve(payload)
    }
}

/// Returns whether `uri` is the address of a guest event's payload.
pub(crate) fn is_payload(uri: &RecordUri) -> bool {
    KINDS.iter().any(|kind| kind.nsid == uri.collection)
}

type SignFn = fn(&Signer, EventKeys, &StrongRef, &Value, Timestamp) -> Result<[Record; 2]>;

/// The operations on a payload whose type is known only at run time.
pub(crate) struct Kind {
    nsid: &'static str,
    senders: &'static [Sender],
    verify: fn(&dyn Facts, &Did, &StrongRef) -> Result<()>,
    /// Validates the fields of a payload and returns its topic.
    pub(crate) topic: fn(&Value) -> Result<Topic>,
    /// Calls [`Signer::sign_event`], which drops the unknown fields.
    pub(crate) sign: SignFn,
}

impl Kind {
    const fn of<T: RecordType>(senders: &'static [Sender]) -> Self {
        Self {
            nsid: T::NSID,
            senders,
            verify: |facts, author, payload| read_payload::<T>(facts, author, payload).map(drop),
            topic: |fields| {
                Ok(Topic::of_fields(T::NSID, &serde_json::to_value(decode::<T>(fields)?).map_err(invalid)?))
            },
            sign: |signer, keys, receipt, fields, now| signer.sign_event(keys, receipt, &decode::<T>(fields)?, now),
        }
    }
}

static KINDS: [Kind; 14] = [
    Kind::of::<PublicKey>(&[Sender::Requester, Sender::Guest]),
    Kind::of::<SignalWebRtc>(&[Sender::Requester, Sender::Guest]),
    Kind::of::<Secrets>(&[Sender::Requester]),
    Kind::of::<SecretsUpdated>(&[Sender::Requester]),
    Kind::of::<AgentStart>(&[Sender::Requester]),
    Kind::of::<R2Start>(&[Sender::Requester]),
    Kind::of::<R2Release>(&[Sender::Requester]),
    Kind::of::<SecretsRequested>(&[Sender::Guest]),
    Kind::of::<SecretsReport>(&[Sender::Guest]),
    Kind::of::<RequesterDid>(&[Sender::Guest]),
    Kind::of::<R2Released>(&[Sender::Guest]),
    Kind::of::<Image>(&[Sender::Guest]),
    Kind::of::<MemoryPressure>(&[Sender::Guest]),
    Kind::of::<OomKill>(&[Sender::Guest]),
];

fn decode<T: RecordType>(fields: &Value) -> Result<T> {
    let payload = T::deserialize(fields).map_err(|error| invalid(format!("invalid {}: {error}", T::NSID)))?;
    payload.validate()?;
    Ok(payload)
}

/// The events that have the same type, `tag` and `kind`, written as `NSID:TAG:KIND`.
///
/// The bidder numbers the guest's events within each topic, and derives the record keys from that number. A requester
/// that gets no notifications can therefore poll for the topics that it expects.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Topic(String);

impl Topic {
    /// Returns the topic of a type that has neither a tag nor a kind.
    pub fn of<T: RecordType>() -> Self {
        Self::new(T::NSID, "", "")
    }

    /// Returns the topic of the public keys with this tag.
    pub fn public_key(tag: &str) -> Self {
        Self::new(PublicKey::NSID, tag, PublicKey::AGE_X25519)
    }

    /// Returns the topic of the WebRTC answers with this tag.
    pub fn answer(tag: &str) -> Self {
        Self::new(SignalWebRtc::NSID, tag, "answer")
    }

    fn new(nsid: &str, tag: &str, kind: &str) -> Self {
        Self(format!("{nsid}:{tag}:{kind}"))
    }

    pub(crate) fn of_fields(nsid: &str, fields: &Value) -> Self {
        Self::new(nsid, fields["tag"].as_str().unwrap_or_default(), fields["kind"].as_str().unwrap_or_default())
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A verified event from the other side.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuestEvent {
    /// The position in the recipient's [`EventLog`], starting at 1.
    pub seq: u64,
    /// The address of the payload.
    pub uri: RecordUri,
    /// The content hash of the payload.
    pub cid: String,
    /// The payload.
    pub record: Value,
}

impl GuestEvent {
    /// Returns the payload if it is a valid `T`.
    pub fn parse<T: RecordType>(&self) -> Option<T> {
        if self.record["$type"] == T::NSID { decode(&self.record).ok() } else { None }
    }

    /// Returns the event's topic.
    pub(crate) fn topic(&self) -> Topic {
        Topic::of_fields(&self.uri.collection, &self.record)
    }
}

/// The most recent events from the other side, up to 64 events and 192 KiB.
///
/// A full log first evicts WebRTC signals and the events that have a successor in their topic, so the current keys and
/// reports remain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EventLog {
    last_seq: u64,
    events: Vec<GuestEvent>,
    /// Hashes of the references of the latest payloads, oldest first.
    seen: VecDeque<String>,
}

impl EventLog {
    /// Returns the sequence number of the newest event, or 0 if there has been none.
    pub fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Returns the retained events with a higher sequence number than `seq`, oldest first.
    pub fn after(&self, seq: u64) -> &[GuestEvent] {
        &self.events[self.events.partition_point(|event| event.seq <= seq)..]
    }

    /// Returns the newest payload of type `T`.
    pub fn latest<T: RecordType>(&self) -> Option<T> {
        self.events.iter().rev().find_map(GuestEvent::parse)
    }

    /// Returns the other side's newest public key with this tag.
    pub fn public_key(&self, tag: &str) -> Option<String> {
        self.events
            .iter()
            .rev()
            .filter_map(GuestEvent::parse::<PublicKey>)
            .find(|key| key.tag == tag)
            .map(|key| key.key)
    }

    pub(crate) fn has_seen(&self, payload: &StrongRef) -> bool {
        self.seen.contains(&fingerprint(payload))
    }

    /// Appends a verified payload that the log has not seen.
    pub(crate) fn append(&mut self, payload: Record) {
        self.seen.push_back(fingerprint(&payload.reference()));
        if self.seen.len() > MAX_SEEN_EVENTS {
            self.seen.pop_front();
        }
        self.last_seq += 1;
        self.events.push(GuestEvent { seq: self.last_seq, uri: payload.uri, cid: payload.cid, record: payload.value });
        let size = |event: &GuestEvent| event.record.to_string().len();
        let mut bytes: usize = self.events.iter().map(size).sum();
        while self.events.len() > MAX_LOG_EVENTS || bytes > MAX_LOG_BYTES {
            bytes -= size(&self.events.remove(self.oldest_outdated().unwrap_or(0)));
        }
    }

    /// Returns the index of the oldest event that is a signal or has a successor. It is never the newest event.
    fn oldest_outdated(&self) -> Option<usize> {
        let mut newer_topics = BTreeSet::new();
        let mut oldest = None;
        for (index, event) in self.events.iter().enumerate().rev() {
            let is_old_signal = event.uri.is::<SignalWebRtc>() && !newer_topics.is_empty();
            if !newer_topics.insert(event.topic()) || is_old_signal {
                oldest = Some(index);
            }
        }
        oldest
    }
}

fn fingerprint(payload: &StrongRef) -> String {
    rkey::hex_hash(&format!("{} {}", payload.uri, payload.cid), 16)
}
