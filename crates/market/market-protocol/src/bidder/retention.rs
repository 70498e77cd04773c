//! Decides which records a bidder deletes, so that its repository stays bounded.
//!
//! The decision needs only the records and the stored bids, so it also covers the records of earlier versions and of
//! lost state. The keys identify a bidder's records, because the same account may also rent VMs.

use super::{Bid, MAX_CLOCK_SKEW, VALIDITY_PERIOD};
use crate::records::{self, Event, FreeBid, Receipt, Terminated, WorkloadIdentity};
use crate::{Facts, Record, RecordType, RecordUri, Result, rkey};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeSet;

/// The bid record blocks a replay of its RFP, so it must outlive the RFP's validity.
const BID_RETENTION: SignedDuration = SignedDuration::from_hours(1);
const _: () = assert!(BID_RETENTION.as_secs() > 2 * (VALIDITY_PERIOD.as_secs() + MAX_CLOCK_SKEW.as_secs()));
/// The time for which a contract's records outlive its end.
const CONTRACT_RETENTION: SignedDuration = SignedDuration::from_hours(24);
/// The time for which the receipt and the termination wait for a requester that has not deleted its accept.
const MAX_TERMINATION_RETENTION: SignedDuration = SignedDuration::from_hours(90 * 24);

const EVENT_KEY_PREFIXES: [&str; 4] = ["onnetwork-event-", "hostkeys-event-", "termination-event-", "guest-event-"];

/// The retention rules at one time.
#[derive(Debug)]
pub struct Retention {
    /// The keys of the bid records and receipts of the stored bids.
    in_use: BTreeSet<String>,
    now: Timestamp,
}

impl Retention {
    /// The collections to list. The payloads of events are found through their envelopes.
    pub const COLLECTIONS: [&str; 5] =
        [Event::NSID, Receipt::NSID, records::Bid::NSID, FreeBid::NSID, WorkloadIdentity::NSID];
    /// The time between two passes over the repository.
    pub const SWEEP_INTERVAL: SignedDuration = SignedDuration::from_hours(1);

    /// Creates the rules for a bidder with these stored bids.
    pub fn new<'a>(bids: impl IntoIterator<Item = &'a Bid>, now: Timestamp) -> Self {
        let references = |bid: &'a Bid| [Some(&bid.reference), bid.contract.as_ref().map(|contract| &contract.receipt)];
        let in_use = bids.into_iter().flat_map(references).flatten().map(|reference| reference.uri.rkey.to_string());
        Self { in_use: in_use.collect(), now }
    }

    /// Returns the records to delete, in order, for one listed record of the bidder. After a failed read, it is kept.
    pub fn expired(&self, facts: &dyn Facts, record: &Record) -> Vec<RecordUri> {
        let (uri, key) = (&record.uri, record.uri.rkey.as_str());
        let is_expired = |receipt: &RecordUri| self.has_outlived_contract(facts, record, receipt) == Ok(true);
        if uri.is::<Event>() && EVENT_KEY_PREFIXES.iter().any(|prefix| key.starts_with(prefix)) {
            let Ok(Event { receipt, payload }) = record.parse() else { return Vec::new() };
            if payload.uri.repo == uri.repo && is_expired(&receipt.uri) {
                // The envelope is the only way to find the payload, so it is deleted last.
                return vec![payload.uri, uri.clone()];
            }
        } else if uri.is::<Receipt>() && key.starts_with("receipt-") {
            return Vec::from_iter(is_expired(uri).then(|| uri.clone()));
        } else if key.starts_with("bid-") {
            let bid_key = key.trim_end_matches("-payload").trim_end_matches("-config");
            if !self.in_use.contains(bid_key) && self.is_older(record, BID_RETENTION) {
                return vec![uri.clone()];
            }
        }
        Vec::new()
    }

    /// Returns whether `record`, which is a contract's receipt or one of its events, is no longer needed.
    fn has_outlived_contract(&self, facts: &dyn Facts, record: &Record, receipt: &RecordUri) -> Result<bool> {
        if self.in_use.contains(receipt.rkey.as_str()) || !self.is_older(record, CONTRACT_RETENTION) {
            return Ok(false);
        }
        let keys = rkey::terminated(receipt);
        let termination = facts.record(&RecordUri::new::<Terminated>(&record.uri.repo, keys.payload))?;
        let last_record = termination.as_ref().unwrap_or(record);
        if !self.is_older(last_record, CONTRACT_RETENTION) {
            return Ok(false);
        }
        let reports_the_end = record.uri == *receipt || record.uri.rkey == keys.event;
        if !reports_the_end || self.is_older(last_record, MAX_TERMINATION_RETENTION) {
            return Ok(true);
        }
        // A requester deletes its accept when it has seen the end of the contract.
        match facts.find::<Receipt>(&record.uri.repo, receipt.rkey.clone())? {
            Some(receipt) => Ok(facts.record(&receipt.accept.uri)?.is_none()),
            None => Ok(true),
        }
    }

    fn is_older(&self, record: &Record, age: SignedDuration) -> bool {
        record.created_at().is_some_and(|time| self.now.duration_since(time) >= age)
    }
}
