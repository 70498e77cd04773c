//! The pending side effects of a state machine.
//!
//! The outbox is part of the state, so one write commits a decision together with its effects. The driver performs only
//! stored entries, and repeats an entry if it crashes before storing the result.

use crate::{Error, Message, MessageKind, Record, RecordUri, Result, pause};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

const MAX_BACKOFF_SECONDS: i64 = 60;
/// Calls can be abandoned because the peer can also read the record from the repository.
const MAX_CALL_ATTEMPTS: u32 = 16;

/// An idempotent side effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Creates a record in the party's repository. Succeeds if the record exists with the same CID.
    CreateRecord(Record),
    /// Deletes a record from the party's repository. Succeeds if the record is absent.
    DeleteRecord(RecordUri),
    /// Calls a peer's procedure.
    Call(Call),
    /// Starts the bid's VM under this ID. Succeeds without effect if the ID exists, even if that VM has exited.
    StartVm(String),
    /// Destroys the VM with this ID and its disks. Succeeds if the ID is unknown.
    DestroyVm(String),
}

impl Action {
    /// Returns whether the action changes the repository.
    pub fn is_write(&self) -> bool {
        matches!(self, Self::CreateRecord(_) | Self::DeleteRecord(_))
    }

    pub(crate) fn is_call(&self) -> bool {
        matches!(self, Self::Call(_))
    }
}

/// An XRPC call to a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Call {
    /// The recipient.
    pub peer: Did,
    /// A `DID#service` or an untrusted URL from the peer's record. `None` selects the addresses that the peer
    /// advertises.
    pub callback: Option<String>,
    /// The procedure and its input.
    pub message: Message,
}

impl Call {
    /// Returns the `aud` claim of the JWT that authenticates the call. The protocol fixes the service names.
    pub fn audience(&self) -> String {
        let service =
            if self.message.kind == MessageKind::Event { "pdr_temp_compute_event" } else { "pdr_temp_market" };
        format!("{}#{service}", self.peer)
    }
}

/// An action and its retry state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// An ID that is unique within the outbox.
    pub id: u64,
    /// The effect.
    pub action: Action,
    /// The number of failed attempts.
    pub failures: u32,
    /// The error of the last attempt.
    pub last_error: Option<Error>,
    retry_at: Timestamp,
}

impl Entry {
    /// Returns whether the PDS has paused this entry until after `deadline`.
    pub(crate) fn is_deferred_past(&self, deadline: Timestamp) -> bool {
        self.last_error.as_ref().is_some_and(|error| pause::retry_time(error, deadline).is_some())
    }
}

/// A queue of actions.
///
/// Repository writes run in order, and a call waits for the writes before it. VM actions never wait, so a PDS outage
/// cannot keep a VM running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Outbox {
    next_id: u64,
    entries: Vec<Entry>,
}

impl Outbox {
    /// Returns all pending entries.
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Returns the entries that are due. They may run concurrently, but a write or VM action must finish before the
    /// driver starts another one of the same category.
    pub fn ready(&self, now: Timestamp) -> impl Iterator<Item = &Entry> {
        self.unblocked().filter(move |entry| entry.retry_at <= now)
    }

    /// Returns the earliest time at which an entry is due, which may be in the past.
    pub fn next_due(&self) -> Option<Timestamp> {
        self.unblocked().map(|entry| entry.retry_at).min()
    }

    /// Returns the earliest time at which an entry is due that is not yet due at `now`.
    pub fn next_due_after(&self, now: Timestamp) -> Option<Timestamp> {
        self.unblocked().map(|entry| entry.retry_at).filter(|time| *time > now).min()
    }

    fn unblocked(&self) -> impl Iterator<Item = &Entry> {
        let first_write = self.pending_write().map_or(u64::MAX, |entry| entry.id);
        self.entries.iter().filter(move |entry| {
            entry.id <= first_write || matches!(entry.action, Action::StartVm(_) | Action::DestroyVm(_))
        })
    }

    /// Returns the first entry that changes the repository.
    pub fn pending_write(&self) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.action.is_write())
    }

    pub(crate) fn push(&mut self, action: Action) {
        self.push_at(action, Timestamp::UNIX_EPOCH);
    }

    pub(crate) fn push_at(&mut self, action: Action, retry_at: Timestamp) {
        self.entries.push(Entry { id: self.next_id, action, failures: 0, last_error: None, retry_at });
        self.next_id += 1;
    }

    pub(crate) fn push_call(&mut self, peer: &Did, callback: Option<String>, message: Message) {
        self.push(Action::Call(Call { peer: peer.clone(), callback, message }));
    }

    pub(crate) fn action(&self, id: u64) -> Option<&Action> {
        self.entries.iter().find(|entry| entry.id == id).map(|entry| &entry.action)
    }

    pub(crate) fn cancel(&mut self, predicate: impl Fn(&Action) -> bool) {
        self.entries.retain(|entry| !predicate(&entry.action));
    }

    /// Records the result of an attempt. Returns the action if the result is final.
    pub(crate) fn complete(&mut self, id: u64, result: &Result<()>, now: Timestamp) -> Option<Action> {
        let index = self.entries.iter().position(|entry| entry.id == id)?;
        let entry = &mut self.entries[index];
        if let Err(error) = result {
            let should_retry = match entry.action {
                Action::Call(_) => error.is_retryable() && entry.failures + 1 < MAX_CALL_ATTEMPTS,
                Action::StartVm(_) => error.is_retryable(),
                // Abandoning one of these could leak a VM.
                Action::CreateRecord(_) | Action::DeleteRecord(_) | Action::DestroyVm(_) => true,
            };
            if should_retry {
                let backoff = 2_i64.saturating_pow(entry.failures).min(MAX_BACKOFF_SECONDS);
                // A peer must not be able to keep a state alive, so only the party's own PDS can ask for a longer wait.
                let pause_end = pause::retry_time(error, now).filter(|_| entry.action.is_write());
                entry.retry_at = pause_end.unwrap_or(now + SignedDuration::from_secs(backoff));
                entry.failures = entry.failures.saturating_add(1);
                entry.last_error = Some(error.clone());
                return None;
            }
        }
        Some(self.entries.remove(index).action)
    }
}
