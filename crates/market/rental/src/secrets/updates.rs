//! Changes the secrets of a running VM.
//!
//! Each version of the files has a *revision*, the time at which it was stored. The requester announces it until the
//! guest has [confirmed](super::confirmation) it.

use super::VAULT_ENTRY;
use super::confirmation::Served;
use crate::stored::StoredRental;
use crate::{Rentals, Result, SecretFile, invalid};
use jiff::{SignedDuration, Timestamp};
use market_protocol::RecordType;
use market_protocol::guest_events::EventLog;
use market_protocol::records::guest::{SecretsSource, SecretsUpdated};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The annotation with the last revision that the guest was given, as [`Served`].
const SERVED: &str = "rental.socialweb.computer/secrets-served";
/// The annotation with the [`Marker`] of the last `secretsUpdated`.
const ANNOUNCED: &str = "rental.socialweb.computer/secrets-announced";
/// How long a change waits for the report on the previous revision, so that the guest handles one at a time.
const REPORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(30);
const MIN_REPEAT_INTERVAL: SignedDuration = SignedDuration::from_secs(15);
/// A guest tries `getSecrets` for 90 seconds before it asks for a sealed copy.
const MIN_SEALED_REPEAT_INTERVAL: SignedDuration = SignedDuration::from_mins(2);
const MAX_REPEAT_INTERVAL: SignedDuration = SignedDuration::from_hours(1);

/// The result of [`Rentals::sync_secrets`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SecretsProgress {
    /// The VM has reported that it has written the files.
    Applied,
    /// Call the method again when the rental changes, and at this time if there is one.
    Pending(Option<Timestamp>),
}

/// The announcement of a revision.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Marker {
    pub(super) revision: Timestamp,
    /// The sequence number of the guest's last event before the first announcement.
    pub(super) seq: u64,
    time: Timestamp,
}

impl Marker {
    fn new(stored: &StoredRental, revision: Timestamp) -> Self {
        Self { revision, seq: stored.contract().guest_events().last_seq(), time: Timestamp::now() }
    }

    pub(super) fn announced(stored: &StoredRental) -> Option<Self> {
        serde_json::from_str(stored.annotation(ANNOUNCED)?).ok()
    }
}

fn last_served(stored: &StoredRental) -> Option<Served> {
    serde_json::from_str(stored.annotation(SERVED)?).ok()
}

/// Returns the vault entry of secrets that can change. The revision is a field of the first file, which guests ignore,
/// so that one write stores both.
pub(crate) fn encode(files: &[SecretFile], revision: Timestamp) -> String {
    let mut entry = json!(files);
    if let Some(first) = entry.get_mut(0) {
        first["revision"] = json!(revision);
    }
    entry.to_string()
}

/// Returns the revision and the files of a vault entry, or `None` if its secrets cannot change.
fn decode(entry: &[u8]) -> Option<(Timestamp, Value)> {
    let mut files: Value = serde_json::from_slice(entry).ok()?;
    let revision = files.get_mut(0)?.as_object_mut()?.remove("revision")?;
    Some((revision.as_str()?.parse().ok()?, files))
}

/// Records that the guest is about to receive this vault entry.
pub(super) async fn mark_served(rentals: &Rentals, id: &str, entry: &[u8], via: SecretsSource) -> Result<()> {
    let Some((revision, _)) = decode(entry) else { return Ok(()) };
    let Some(stored) = rentals.stored(id) else { return Ok(()) };
    let previous = last_served(&stored);
    let served = Served::next(previous, revision, via, stored.contract().guest_events().after(0), Timestamp::now());
    if previous == Some(served) {
        return Ok(());
    }
    rentals.contracts().annotate(id, SERVED, json!(served).to_string()).await
}

pub(super) fn has_event_after<T: RecordType>(events: &EventLog, seq: u64) -> bool {
    events.after(seq).iter().any(|event| event.uri.is::<T>())
}

/// Returns the time at which an unconfirmed announcement is repeated. The interval doubles with each repetition.
fn repeat_time(announced: Marker, min_interval: SignedDuration) -> Timestamp {
    announced.time + announced.revision.duration_until(announced.time).clamp(min_interval, MAX_REPEAT_INTERVAL)
}

impl Rentals {
    /// Takes the next step to give `files` to a VM from [`Self::request_with_changing_secrets`]. Repeat the call until
    /// they are applied, and make one call at a time for each VM. The VM keeps the files that `files` omits.
    ///
    /// Fails with `InvalidRequest` for any other VM, and with `Forbidden` if the owner must sign in again.
    pub async fn sync_secrets(&self, id: &str, files: &[SecretFile]) -> Result<SecretsProgress> {
        SecretFile::validate_all(files)?;
        if files.is_empty() {
            return Err(invalid("the secrets must have at least one file"));
        }
        let entry = super::read(self, id).await?;
        let stored = self.stored(id).filter(StoredRental::is_active).ok_or_else(|| invalid("the rental has ended"))?;
        let Some((mut revision, current)) = entry.as_deref().and_then(decode) else {
            return Err(invalid("the VM was rented without these secrets; release it and request it again"));
        };
        let now = Timestamp::now();
        let has_changed = current != json!(files);
        let mut min_interval =
            if stored.request().sealed_secrets { MIN_SEALED_REPEAT_INTERVAL } else { MIN_REPEAT_INTERVAL };
        if let Some(served) = last_served(&stored).filter(|served| served.revision == revision) {
            let events = stored.contract().guest_events().after(0);
            if served.is_confirmed(events) && !has_changed {
                return Ok(SecretsProgress::Applied);
            }
            let report_deadline = served.time + REPORT_TIMEOUT;
            if !served.has_report(events) && now < report_deadline {
                return Ok(SecretsProgress::Pending(Some(report_deadline)));
            }
            if served.awaits_fetch(events) && !has_changed {
                min_interval = MIN_REPEAT_INTERVAL;
            }
        }
        if has_changed {
            revision = now;
            self.put_vault_entry(id, VAULT_ENTRY, &encode(files, revision)).await?;
        }
        // A booting VM fetches its secrets without an announcement.
        if stored.contract().is_waiting_for_secrets() {
            return Ok(SecretsProgress::Pending(None));
        }
        Ok(SecretsProgress::Pending(Some(self.announce_if_due(&stored, revision, min_interval).await?)))
    }

    /// Returns whether the rental's request allows its secrets to be published in sealed records.
    pub fn allows_sealed_secrets(&self, id: &str) -> bool {
        self.stored(id).is_some_and(|stored| stored.request().sealed_secrets)
    }

    /// Returns the time of the next announcement.
    async fn announce_if_due(
        &self,
        stored: &StoredRental,
        revision: Timestamp,
        min_interval: SignedDuration,
    ) -> Result<Timestamp> {
        let mut marker = Marker::new(stored, revision);
        if let Some(previous) = Marker::announced(stored).filter(|previous| previous.revision == revision) {
            let due_at = repeat_time(previous, min_interval);
            if marker.time < due_at {
                return Ok(due_at);
            }
            marker.seq = previous.seq;
        }
        let contracts = self.contracts().clone();
        let id = stored.id().to_owned();
        contracts.repository(stored.owner()).await?.check_access(&format!("repo:{}", SecretsUpdated::NSID)).await?;
        contracts.annotate(&id, ANNOUNCED, json!(marker).to_string()).await?;
        // A slow bidder must not block the caller. The next announcement replaces one that is lost.
        runtime::spawn(async move {
            if let Err(error) = contracts.send_guest_event(&id, &SecretsUpdated {}).await {
                tracing::warn!(rental = id, %error, "cannot announce a change of secrets");
            }
        });
        Ok(repeat_time(marker, min_interval))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_entry_with_a_revision_can_change() {
        let files = [SecretFile { path: "/a".into(), value: "value".into(), mode: None }];
        let revision = Timestamp::constant(1, 2);
        assert_eq!(decode(encode(&files, revision).as_bytes()), Some((revision, json!(files))));
        assert_eq!(decode(json!(files).to_string().as_bytes()), None);
    }

    #[test]
    fn announcements_back_off() {
        for (second, expected) in [(0, 15), (15, 30), (120, 240), (10_000, 13_600)] {
            let marker = Marker { revision: Timestamp::UNIX_EPOCH, seq: 0, time: Timestamp::constant(second, 0) };
            assert_eq!(repeat_time(marker, MIN_REPEAT_INTERVAL).as_second(), expected);
        }
    }
}
