//! Record keys. Peers compute a key and fetch the record instead of listing a collection.
//!
//! An AT Protocol record is addressed by its author's ID (DID), its type (collection) and a key. A VM rental is a chain
//! of records: request for proposals (RFP), bid, accept, receipt and events. Most keys are hashes of the preceding
//! record's URI or content hash (CID), and must match those of other implementations. A TID is a key that encodes a
//! timestamp.

use crate::{RecordUri, StrongRef};
use atproto::{Did, PublicKey, RecordKey, Tid, sha256};
use data_encoding::HEXLOWER;
use ipld_core::cid::multibase::Base;
use jiff::Timestamp;

const TID_ALPHABET: &[u8; 32] = b"234567abcdefghijklmnopqrstuvwxyz";
const TID_LEN: usize = 13;
const TID_CLOCK_BITS: u32 = 10;

/// Returns the key of an offering, heartbeat or relay list.
pub fn singleton() -> RecordKey {
    key("self")
}

/// Returns the key of a vouch, endorsement or association, or `None` if the DID is not a valid record key.
pub fn subject(did: &Did) -> Option<RecordKey> {
    did.as_str().parse().ok()
}

/// Returns the key of a bid.
pub fn bid(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("bid-{}", hex_hash(&format!("{bidder}\0{}#{}", rfp.uri, rfp.cid), 20)))
}

/// Returns the key of a bid's price.
pub fn bid_payload(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("{}-payload", bid(bidder, rfp)))
}

/// Returns the key of a bid's workload identity.
pub fn bid_config(bidder: &Did, rfp: &StrongRef) -> RecordKey {
    key(&format!("{}-config", bid(bidder, rfp)))
}

/// Returns the key of an accept.
pub fn accept(contract_name: &str, rfp: &StrongRef, bid: &StrongRef) -> RecordKey {
    let (rfp_uri, bid_uri) = (rfp.uri.to_string(), bid.uri.to_string());
    base32_hash(&["accept", rfp.uri.repo.as_str(), contract_name, &rfp_uri, &rfp.cid, &bid_uri, &bid.cid])
}

/// Returns the key of a contract's grant, or `None` if the accept's key is too long.
pub fn grant(accept: &RecordUri) -> Option<RecordKey> {
    format!("node.{}", accept.rkey).parse().ok()
}

/// Returns the key of a receipt.
pub fn receipt(accept: &StrongRef) -> RecordKey {
    key(&format!("receipt-{}", hex_hash(&format!("{}\n{}", accept.uri, accept.cid), 32)))
}

/// Returns the key of a key binding.
pub fn key_binding(repo: &Did, public_key: &PublicKey) -> RecordKey {
    let mut text = Base::Base58Btc.encode(&sha256(format!("{repo}:{public_key}"))[..24]);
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

/// Returns the keys of the requester's delete event.
pub fn delete(receipt: &RecordUri) -> EventKeys {
    let receipt = receipt.to_string();
    EventKeys { payload: base32_hash(&["delete", &receipt]), event: base32_hash(&["event", &receipt]) }
}

/// Returns the keys of the event that reports a guest's address.
pub fn on_network(receipt: &RecordUri, tag: Option<&str>) -> EventKeys {
    let suffix = tag.map(|tag| format!(":{tag}")).unwrap_or_default();
    bidder_event("onnetwork", &format!("onNetwork{suffix}:{receipt}"))
}

/// Returns the keys of the event that reports a guest's host keys.
pub fn host_keys(receipt: &RecordUri) -> EventKeys {
    bidder_event("hostkeys", &format!("hostKeys:{receipt}"))
}

/// Returns the keys of the termination event.
pub fn terminated(receipt: &RecordUri) -> EventKeys {
    bidder_event("termination", &format!("terminated:{receipt}"))
}

fn bidder_event(prefix: &str, id: &str) -> EventKeys {
    EventKeys {
        payload: key(&format!("{prefix}-payload-{}", hex_hash(id, 32))),
        event: key(&format!("{prefix}-event-{}", hex_hash(&format!("event:{id}"), 32))),
    }
}

/// Returns a TID in the same second as `now`. The remaining 30 bits come from `seed`, so no shared counter is needed.
pub(crate) fn tid(now: Timestamp, seed: &str) -> RecordKey {
    const TIDS_PER_SECOND: u64 = 1_000_000 << TID_CLOCK_BITS;
    let hash = sha256(seed)[..8].iter().fold(0, |bits, byte| (bits << 8) | u64::from(*byte));
    let bits = now.as_second().unsigned_abs() * TIDS_PER_SECOND + hash % TIDS_PER_SECOND;
    base32((0..TID_LEN).rev().map(|digit| (bits >> (5 * digit)) as u8))
}

pub(crate) fn tid_time(rkey: &RecordKey) -> Option<Timestamp> {
    let tid: Tid = rkey.as_str().parse().ok()?;
    let digits = tid.as_str().bytes().filter_map(|byte| TID_ALPHABET.iter().position(|digit| *digit == byte));
    let bits = digits.fold(0, |bits, digit| (bits << 5) | digit as u64);
    Timestamp::from_microsecond((bits >> TID_CLOCK_BITS) as i64).ok()
}

pub(crate) fn hex_hash(text: &str, digits: usize) -> String {
    HEXLOWER.encode(&sha256(text)[..digits / 2])
}

fn base32_hash(parts: &[&str]) -> RecordKey {
    base32(sha256(parts.join("\0")).into_iter().take(TID_LEN))
}

fn base32(digits: impl Iterator<Item = u8>) -> RecordKey {
    key(&digits.map(|digit| char::from(TID_ALPHABET[usize::from(digit % 32)])).collect::<String>())
}

fn key(text: &str) -> RecordKey {
    text.parse().expect("generated record keys are valid")
}
