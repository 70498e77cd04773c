//! The index record, `computer.socialweb.infra/self`, which lists an account's live and recently ended records.
//!
//! A live entry names the record's *writer*: the only gateway that may rent for it. Gateways update the index by
//! compare-and-swap, so at most one of them becomes the writer. The index is edited as JSON, which preserves the
//! entries and fields of other implementations.

use crate::kinds::Kind;
use crate::record::datetime;
use crate::status::EndReason;
use jiff::Timestamp;
use serde_json::{Value, json};

pub(crate) const MAX_LIVE: usize = 256;
const MAX_RECENT_ENDED: usize = 32;

/// The name of a gateway in the index: its URL, `#`, and the ID of the account's workspace.
///
/// Only the ID is compared. It is random, so it distinguishes gateways with the same URL, and survives a new URL.
#[derive(Clone, Debug)]
pub(crate) struct Writer {
    pub(crate) url: String,
    pub(crate) account: String,
}

impl Writer {
    pub(crate) fn name(&self) -> String {
        format!("{}#{}", self.url, self.account)
    }

    fn is_named(&self, name: &str) -> bool {
        name.rsplit_once('#').is_some_and(|(_, account)| account == self.account)
    }
}

/// The writer of a record, according to the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Claim {
    Unclaimed,
    Own,
    Foreign(String),
}

/// The content of the index record.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Index {
    live: Vec<Value>,
    recent_ended: Vec<Value>,
}

fn is_entry_of(entry: &Value, kind: Kind, rkey: &str) -> bool {
    entry["collection"] == kind.collection() && entry["rkey"] == rkey
}

impl Index {
    /// Reads the record, which may be null. A malformed index is an error, because it could hide another writer.
    pub(crate) fn parse(record: &Value) -> Result<Self, String> {
        let list = |name: &str| match &record["index"] {
            Value::Null => Some(Vec::new()),
            Value::Object(index) => match index.get(name) {
                None | Some(Value::Null) => Some(Vec::new()),
                Some(list) => list.as_array().filter(|entries| entries.iter().all(Value::is_object)).cloned(),
            },
            _ => None,
        };
        match (list("live"), list("recentEnded")) {
            (Some(live), Some(recent_ended)) => Ok(Self { live, recent_ended }),
            _ => Err("index.live and index.recentEnded must be lists of objects".into()),
        }
    }

    /// Returns the `previous` record, which may be null, with this content.
    pub(crate) fn to_record(&self, previous: &Value, now: Timestamp) -> Value {
        let mut record = previous.clone();
        if !record.is_object() {
            record = json!({"$type": Kind::Infra.collection(), "createdAt": datetime(now)});
        }
        record["index"]["updatedAt"] = datetime(now);
        record["index"]["live"] = json!(self.live);
        record["index"]["recentEnded"] = json!(self.recent_ended);
        record
    }

    pub(crate) fn claim_of(&self, kind: Kind, rkey: &str, writer: &Writer) -> Claim {
        let entry = self.live.iter().find(|entry| is_entry_of(entry, kind, rkey));
        match entry.and_then(|entry| entry["writer"].as_str()).filter(|name| !name.is_empty()) {
            None => Claim::Unclaimed,
            Some(name) if writer.is_named(name) => Claim::Own,
            Some(name) => Claim::Foreign(name.into()),
        }
    }

    /// Returns the kinds and keys of the live records that `writer` has claimed.
    pub(crate) fn claimed_by(&self, writer: &Writer) -> Vec<(Kind, String)> {
        let own = self.live.iter().filter(|entry| entry["writer"].as_str().is_some_and(|name| writer.is_named(name)));
        let address = |entry: &Value| {
            Some((Kind::of_collection(entry["collection"].as_str()?)?, entry["rkey"].as_str()?.to_owned()))
        };
        own.filter_map(address).collect()
    }

    /// Returns whether the index lists the end of the record that was created at `created_at`. A record that was
    /// created later under the same key is a new one.
    pub(crate) fn has_ended(&self, kind: Kind, rkey: &str, created_at: Option<Timestamp>) -> bool {
        let entries = self.recent_ended.iter().filter(|entry| is_entry_of(entry, kind, rkey));
        let mut ends = entries.filter_map(|entry| atproto::datetime::parse(entry["endedAt"].as_str()?).ok());
        !self.live.iter().any(|entry| is_entry_of(entry, kind, rkey))
            && ends.any(|ended_at| created_at.is_none_or(|created_at| created_at <= ended_at))
    }

    /// Adds or updates the live entry of a record that has no other writer. Returns `false` if the index is full.
    pub(crate) fn claim(&mut self, kind: Kind, rkey: &str, writer: &Writer, times: Times) -> bool {
        let position = self.live.iter().position(|entry| is_entry_of(entry, kind, rkey)).unwrap_or(self.live.len());
        if position == self.live.len() {
            if position >= MAX_LIVE {
                return false;
            }
            let created_at = datetime(times.created_at);
            let added_at = datetime(times.now);
            let collection = kind.collection();
            self.live
                .push(json!({"collection": collection, "rkey": rkey, "createdAt": created_at, "addedAt": added_at}));
        }
        let entry = &mut self.live[position];
        entry["writer"] = writer.name().into();
        if let Some(expires_at) = times.expires_at {
            entry["expiresAt"] = datetime(expires_at);
        }
        true
    }

    /// Removes the live entry of a record.
    pub(crate) fn remove(&mut self, kind: Kind, rkey: &str) {
        self.live.retain(|entry| !is_entry_of(entry, kind, rkey));
    }

    /// Moves a record from the live entries to the front of the ended ones.
    pub(crate) fn end(&mut self, kind: Kind, rkey: &str, ended_at: Timestamp, reason: EndReason) {
        self.remove(kind, rkey);
        self.recent_ended.retain(|entry| !is_entry_of(entry, kind, rkey));
        let collection = kind.collection();
        let ended_at = datetime(ended_at);
        let entry = json!({"collection": collection, "rkey": rkey, "endedAt": ended_at, "endReason": reason});
        self.recent_ended.insert(0, entry);
        self.recent_ended.truncate(MAX_RECENT_ENDED);
    }
}

/// The times in a live entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Times {
    pub(crate) created_at: Timestamp,
    pub(crate) expires_at: Option<Timestamp>,
    pub(crate) now: Timestamp,
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: Times = Times { created_at: Timestamp::UNIX_EPOCH, expires_at: None, now: Timestamp::UNIX_EPOCH };

    fn writer(url: &str, account: &str) -> Writer {
        Writer { url: url.into(), account: account.into() }
    }

    #[test]
    fn a_writer_is_identified_by_its_workspace() {
        let mut index = Index::default();
        assert!(index.claim(Kind::Infra, "web", &writer("https://a.example", "1"), TIMES));
        let claim = |kind, url, account| index.claim_of(kind, "web", &writer(url, account));
        assert_eq!(claim(Kind::Infra, "https://renamed.example", "1"), Claim::Own);
        assert_eq!(claim(Kind::Infra, "https://a.example", "2"), Claim::Foreign("https://a.example#1".into()));
        assert_eq!(claim(Kind::EphemeralInfra, "https://a.example", "1"), Claim::Unclaimed);
    }

    #[test]
    fn unknown_fields_and_entries_survive() {
        let entry = json!({"collection": Kind::Infra.collection(), "rkey": "web", "note": 1});
        let record = json!({"note": 2, "index": {"note": 3, "live": [{"collection": "other"}, entry]}});
        let (mut index, writer) = (Index::parse(&record).unwrap(), writer("url", "1"));
        assert_eq!(index.claim_of(Kind::Infra, "web", &writer), Claim::Unclaimed);
        index.claim(Kind::Infra, "web", &writer, TIMES);
        let written = index.to_record(&record, TIMES.now);
        let live = &written["index"]["live"];
        assert_eq!([&live[1]["note"], &written["note"], &written["index"]["note"]], [1, 2, 3]);
        assert_eq!((&live[0], &live[1]["writer"]), (&json!({"collection": "other"}), &json!("url#1")));
        for malformed in [json!({"index": 1}), json!({"index": {"live": {}}}), json!({"index": {"live": ["web"]}})] {
            assert!(Index::parse(&malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn both_lists_are_bounded() {
        let (mut index, writer) = (Index::default(), writer("url", "1"));
        assert!((0..MAX_LIVE).all(|key| index.claim(Kind::Infra, &key.to_string(), &writer, TIMES)));
        assert!(!index.claim(Kind::Infra, "more", &writer, TIMES) && index.claim(Kind::Infra, "0", &writer, TIMES));
        (0..40).for_each(|key| index.end(Kind::Infra, &key.to_string(), TIMES.now, EndReason::Deleted));
        assert_eq!((index.live.len(), index.recent_ended.len()), (MAX_LIVE - 40, MAX_RECENT_ENDED));
        assert_eq!(index.recent_ended[0]["rkey"], "39");
        assert!(index.has_ended(Kind::Infra, "39", Some(TIMES.now)));
        assert!(!index.has_ended(Kind::Infra, "39", Some(Timestamp::MAX)));
    }
}
