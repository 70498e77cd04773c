//! The JSON document that represents one secret in the KV engine.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};
use vault::Secret;

pub(super) enum State {
    Present(Secret),
    /// A tombstone.
    Deleted,
    /// A tombstone whose entry is about to be removed.
    Purging,
}

pub(super) struct Record {
    pub(super) state: State,
    /// The version that callers see: the time of the write in microseconds, but at least the previous version plus one.
    /// The engine's own version is unsuitable, because it restarts at 1 after the entry is removed.
    pub(super) version: u64,
}

impl Record {
    pub(super) fn after(previous: Option<&Self>, state: State) -> Self {
        Self { state, version: now_micros().max(previous.map_or(0, |previous| previous.version.saturating_add(1))) }
    }

    pub(super) fn is_present(&self) -> bool {
        matches!(self.state, State::Present(_))
    }

    pub(super) fn age(&self) -> Duration {
        Duration::from_micros(now_micros().saturating_sub(self.version))
    }

    pub(super) fn encode(&self) -> Value {
        let version = self.version.to_string();
        match &self.state {
            State::Present(value) => json!({"version": version, "value": BASE64_STANDARD.encode(value.expose())}),
            State::Deleted => json!({"version": version, "state": "deleted"}),
            State::Purging => json!({"version": version, "state": "purging"}),
        }
    }

    pub(super) fn decode(document: &Value) -> Option<Self> {
        let state = match document["state"].as_str() {
            None => State::Present(BASE64_STANDARD.decode(document["value"].as_str()?).ok()?.into()),
            Some("deleted") => State::Deleted,
            Some("purging") => State::Purging,
            Some(_) => return None,
        };
        Some(Self { state, version: document["version"].as_str()?.parse().ok()? })
    }
}

fn now_micros() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros().try_into().unwrap_or(u64::MAX)
}
