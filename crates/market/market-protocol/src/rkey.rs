//! Computes the keys of a contract's records.
//!
//! Most keys are a hash of the preceding record's [`StrongRef`]. A party can therefore fetch the reply that it expects
//! without searching for it. The protocol fixes every prefix, separator and length below, and changing one breaks
//! compatibility with other implementations.

use crate::guest_events::Topic;
use crate::{RecordUri, StrongRef};
use atproto::{Did, PublicKey, RecordKey, Tid, sha256};
use data_encoding::HEXLOWER;
use ipld_core::cid::multibase::Base;
use jiff::Timestamp;

/// The AT Protocol's base32 digits, in which text sorts like the number that it encodes.
const BASE32_ALPHABET: &[u8; 32] = b"234567abcdefghijklmnopqrstuvwxyz";
const BITS_PER_DIGIT: usize = 5;
/// The number of digits in a base32 key.
const BASE32_KEY_LEN: usize = 13;
/// A timestamp key ([`Tid`]) encodes the microseconds since 1970, followed by this many bits that prevent collisions.
const TIE_BREAKER_BITS: u32 = 10;

/// Returns the key for the types of which an account has only one record, such as an offering.
pub fn singleton() -> RecordKey {
    key("self")
}

/// Returns the key of a record about another account, which is that account's DID.
///
/// Returns `None` if the DID has a character that keys cannot contain.
pub fn subject(did: &Did) -> Option<RecordKey> {
    did.as_str().parse().ok()
}

/// Returns the key of a bidder's bid on an RFP.
pub fn bid(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("bid-{}", hex_hash(&format!("{bidder}\0{}#{}", rfp.uri, rfp.cid), 20)))
}

/// Returns the key of the record that holds a bid's price.
pub fn bid_payload(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("{}-payload", bid(bidder, rfp)))
}

/// Returns the key of a bid's workload identity.
pub(crate) fn bid_config(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("{}-config", bid(bidder, rfp)))
}

/// Returns the key of the accept for a bid. `contract_name` is the requester's own name for the contract.
pub fn accept(contract_name: &str, rfp: &StrongRef, bid: &StrongRef) -> RecordKey {
    let rfp_uri = rfp.uri.to_string();
    let bid_uri = bid.uri.to_string();
    base32_hash(&["accept", rfp.uri.repo.as_str(), contract_name, &rfp_uri, &rfp.cid, &bid_uri, &bid.cid])
}

/// Returns the key of the grant for an accept.
///
/// Returns `None` if the result would exceed the maximum length of a key.
pub fn grant(accept: &RecordUri) -> Option<RecordKey> {
    format!("node.{}", accept.rkey).parse().ok()
}

/// Returns the key of the receipt for an accept.
pub fn receipt(accept: &StrongRef) -> RecordKey {
    key(&format!("receipt-{}", hex_hash(&format!("{}\n{}", accept.uri, accept.cid), 32)))
}

/// Returns the key of the key binding for one of an account's signing keys.
pub fn key_binding(account: &Did, public_key: &PublicKey) -> RecordKey {
    let mut text = Base::Base58Btc.encode(&sha256(format!("{account}:{public_key}"))[..24]);
    text.truncate(32);
    key(&text)
}

/// The keys of the two records of an event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventKeys {
    /// The key of the payload.
    pub payload: RecordKey,
    /// The key of the envelope.
    pub event: RecordKey,
}

/// Returns the keys of the event with which the requester releases the VM.
pub fn delete(receipt: &RecordUri) -> EventKeys {
    let receipt = receipt.to_string();
    EventKeys { payload: base32_hash(&["delete", &receipt]), event: base32_hash(&["event", &receipt]) }
}

/// Returns the keys of the event that reports the VM's network address. `tag` names an additional address.
pub(crate) fn on_network(receipt: &RecordUri, tag: Option<&str>) -> EventKeys {
    let suffix = tag.map(|tag| format!(":{tag}")).unwrap_or_default();
    bidder_event("onnetwork", &format!("onNetwork{suffix}:{receipt}"))
}

/// Returns the keys of the event that reports the VM's SSH host keys.
pub fn host_keys(receipt: &RecordUri) -> EventKeys {
    bidder_event("hostkeys", &format!("hostKeys:{receipt}"))
}

/// Returns the keys of the event that reports that the VM no longer exists.
pub fn terminated(receipt: &RecordUri) -> EventKeys {
    bidder_event("termination", &format!("terminated:{receipt}"))
}

/// Returns the keys of an event that the bidder publishes for the guest. `index` counts the events of `topic` from 0.
pub fn guest_event(receipt: &RecordUri, topic: &Topic, index: u64) -> EventKeys {
    bidder_event("guest", &format!("guest:{topic}:{index}:{receipt}"))
}

/// Returns the keys of an event that the requester sends to the guest. The requester chooses a unique `event_id`, so
/// the bidder cannot poll for these.
pub fn requester_event(event_id: &str) -> EventKeys {
    EventKeys {
        payload: base32_hash(&["contract-event", event_id]),
        event: base32_hash(&["contract-event-envelope", event_id]),
    }
}

/// Returns the keys of an event that the bidder writes. `event_id` is unique among the bidder's events.
fn bidder_event(prefix: &str, event_id: &str) -> EventKeys {
    EventKeys {
        payload: key(&format!("{prefix}-payload-{}", hex_hash(event_id, 32))),
        event: key(&format!("{prefix}-event-{}", hex_hash(&format!("event:{event_id}"), 32))),
    }
}

/// Returns a timestamp key in the same second as `now`. An RFP has such a key, because no record precedes it.
///
/// The position within the second is a hash of `seed`, so concurrent contracts get different keys without a counter.
pub(crate) fn from_timestamp(now: Timestamp, seed: &str) -> RecordKey {
    const KEYS_PER_SECOND: u64 = 1_000_000 << TIE_BREAKER_BITS;
    let seed_hash = u64::from_be_bytes(*sha256(seed).first_chunk().expect("a SHA-256 hash has 32 bytes"));
    let number = now.as_second().unsigned_abs() * KEYS_PER_SECOND + seed_hash % KEYS_PER_SECOND;
    base32_key((0..BASE32_KEY_LEN).rev().map(|position| (number >> (position * BITS_PER_DIGIT)) as u8))
}

/// Returns the time that a timestamp key encodes, or `None` for any other key.
pub(crate) fn to_timestamp(record_key: &RecordKey) -> Option<Timestamp> {
    let timestamp_key: Tid = record_key.as_str().parse().ok()?;
    let mut number = 0;
    for character in timestamp_key.as_str().bytes() {
        let digit = BASE32_ALPHABET.iter().position(|candidate| *candidate == character)?;
        number = (number << BITS_PER_DIGIT) | digit as u64;
    }
    Timestamp::from_microsecond((number >> TIE_BREAKER_BITS) as i64).ok()
}

/// Returns the first `digits` hexadecimal digits of the SHA-256 hash of `text`.
pub(crate) fn hex_hash(text: &str, digits: usize) -> String {
    HEXLOWER.encode(&sha256(text)[..digits / 2])
}

/// Hashes `parts`, separated by zero bytes, into a base32 key.
fn base32_hash(parts: &[&str]) -> RecordKey {
    base32_key(sha256(parts.join("\0")).into_iter().take(BASE32_KEY_LEN))
}

/// Encodes the low five bits of each byte as one digit.
fn base32_key(bytes: impl Iterator<Item = u8>) -> RecordKey {
    key(&bytes.map(|byte| char::from(BASE32_ALPHABET[usize::from(byte % 32)])).collect::<String>())
}

fn key(text: &str) -> RecordKey {
    text.parse().expect("generated record keys are valid")
}
