//! The results of the last operations on the backups. They are in the store, but in no backup.

use super::clock::BootTime;
use super::window::{Reading, Readings};
use anyhow::{Context, Result};
use backup::repository::{BackupInfo, Pruned, Retention, new_server_id, server_of};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use store::keys::KeyKind;
use store::{Commit, Condition, Op, Store, Txn};

const STATUS_KEY: &str = KeyKind::BackupStatus.prefix();
const DRILL_KEY: &str = KeyKind::DrillMarker.prefix();

/// Records in a restored store that its server must never write to a backup repository.
pub async fn mark_as_drill(store: &dyn Store) -> Result<()> {
    let ops = vec![Op::Put { key: DRILL_KEY.into(), value: "true".into() }];
    Ok(store.commit(Txn { conditions: Vec::new(), ops }).await.map(drop)?)
}

/// Whether the store was restored with `--drill`.
pub async fn is_drill(store: &dyn Store) -> Result<bool> {
    Ok(store.get(DRILL_KEY.as_bytes(), None).await?.is_some())
}

/// An operation on the repository.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Operation {
    Backup,
    Prune,
    Verify,
}

impl Operation {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::Prune => "prune",
            Self::Verify => "verify",
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LastBackup {
    pub(super) id: String,
    pub(super) started_at: Timestamp,
    /// Only replicas of version 0.1.5 read it, and they require it.
    pub(super) omitted_files: usize,
    #[serde(default)]
    pub(super) key_id: String,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Status {
    /// The ID of this server in a repository. All replicas share it.
    pub(super) server: String,
    /// The location to which the other fields apply.
    repository: String,
    /// The ID of the key with which this process encrypts backups.
    #[serde(skip)]
    pub(super) active_key_id: String,
    pub(super) last_backup: Option<LastBackup>,
    /// The value at the start of the last backup.
    pub(super) boot_time: Option<BootTime>,
    /// How far the clock was set back since the start of the last backup.
    #[serde(skip)]
    pub(super) backward_step: SignedDuration,
    /// The clock during the window of the continuous backup.
    pub(super) clock_readings: Readings,
    /// The clock during the lifetime of a temporary backup.
    temporary_readings: Readings,
    /// The ID of the checkpoint with which this server has started its last timeline.
    pub(super) first_checkpoint: Option<String>,
    /// It is above the ID of the last backup if the clock was set back.
    pub(super) highest_backup_id: String,
    /// The time of the last verification, or else of the first backup.
    pub(super) verified_at: Option<Timestamp>,
    /// The IDs of the backups in which the last verification found damage.
    pub(super) damaged: BTreeSet<String>,
    /// The next step after new damage: a backup, which uploads the lost chunks, and then a verification.
    pub(super) repair: Option<Operation>,
    /// The IDs of the damaged backups that keep packs from being deleted.
    pub(super) blocking: Vec<String>,
    /// Whether the operator has confirmed that the server has no repository any more.
    pub(super) is_disabled: bool,
    /// The error of each operation whose last run failed.
    pub(super) errors: BTreeMap<Operation, String>,
}

impl Status {
    /// Reads the status. The first call gives the server its ID.
    pub(super) async fn load(store: &dyn Store, repository: &str) -> Result<Self> {
        let empty = |server| Self { server, repository: repository.to_owned(), ..Self::default() };
        loop {
            if let Some(status) = Self::read(store).await? {
                return Ok(if status.repository == repository { status } else { empty(status.server) });
            }
            // If another replica is first, the next read returns its ID.
            empty(new_server_id()).write(store, Some(Condition::Absent)).await?;
        }
    }

    /// Reads the status as it is stored, whatever its repository.
    pub(super) async fn read(store: &dyn Store) -> Result<Option<Self>> {
        let Some(entry) = store.get(STATUS_KEY.as_bytes(), None).await? else { return Ok(None) };
        serde_json::from_slice(&entry.value).map(Some).context("invalid status of the backups")
    }

    /// Returns the status of the same server in a new repository at the same location.
    pub(super) fn without_backups(self) -> Self {
        Self { server: self.server, repository: self.repository, ..Self::default() }
    }

    pub(super) async fn save(&self, store: &dyn Store) -> Result<()> {
        self.write(store, None).await.map(drop)
    }

    async fn write(&self, store: &dyn Store, condition: Option<Condition>) -> Result<Commit> {
        let conditions = condition.into_iter().map(|condition| (STATUS_KEY.into(), condition)).collect();
        let ops = vec![Op::Put { key: STATUS_KEY.into(), value: serde_json::to_vec(self)?.into() }];
        store.commit(Txn { conditions, ops }).await.context("cannot store the status of the backups")
    }

    /// Whether the key was rotated after the last backup. Retiring the old key would then leave no readable backup.
    pub(super) fn lacks_backup_with_active_key(&self) -> bool {
        self.last_backup.as_ref().is_some_and(|last| last.key_id != self.active_key_id)
    }

    /// Whether `id` is a backup of this server that was taken before the last one, but has a later time.
    pub(super) fn is_dated_after_last_backup(&self, id: &str) -> bool {
        let is_after_last = self.last_backup.as_ref().is_some_and(|last| id > last.id.as_str());
        server_of(id) == self.server && is_after_last && id <= self.highest_backup_id.as_str()
    }

    /// Returns the time that the clock would show at `now` if it had not been set back since the last backup.
    pub(super) fn corrected_time(&self, now: Timestamp) -> Timestamp {
        now.checked_add(self.backward_step).unwrap_or(Timestamp::MAX)
    }

    /// Returns the retention for a pruning that starts now. Its periods reach back by that much uptime.
    pub(super) fn retention(&self, mut configured: Retention) -> Retention {
        let Some(now) = Reading::take() else { return configured };
        configured.window = configured.window.map(|window| self.clock_readings.extend(window, &now));
        configured.temporary_lifetime = self.temporary_readings.extend(configured.temporary_lifetime, &now);
        configured
    }

    /// Adds a reading for the lifetime of temporary backups if one is due, and returns whether it did.
    pub(super) fn record_clock(&mut self, configured: Retention) -> bool {
        Reading::take().is_some_and(|now| self.temporary_readings.record(now, configured.temporary_lifetime))
    }

    /// Records the ID of the last backup, or of one that was taken before it.
    pub(super) fn record_backup_id(&mut self, id: &str) {
        if server_of(id) == self.server && id > self.highest_backup_id.as_str() {
            id.clone_into(&mut self.highest_backup_id);
        }
    }

    pub(super) fn record_backup(&mut self, info: &BackupInfo, boot_time: Option<BootTime>) {
        self.record_backup_id(&info.id);
        self.boot_time = boot_time;
        self.backward_step = SignedDuration::ZERO;
        let (id, started_at, key_id) = (info.id.clone(), info.created_at, info.key_id.clone());
        self.last_backup = Some(LastBackup { id, started_at, omitted_files: info.omissions.len(), key_id });
        self.verified_at.get_or_insert(started_at);
        self.repair = self.repair.map(|_| Operation::Verify);
    }

    pub(super) fn record_verification(&mut self, damaged: impl Iterator<Item = String>, now: Timestamp) {
        let damaged: BTreeSet<String> = damaged.collect();
        // Damage that a backup has failed to repair starts no further one.
        let needs_backup = !damaged.is_subset(&self.damaged) || self.repair == Some(Operation::Backup);
        self.repair = (needs_backup && !damaged.is_empty()).then_some(Operation::Backup);
        (self.damaged, self.verified_at) = (damaged, Some(now));
    }

    pub(super) fn record_pruning(&mut self, pruned: Pruned) {
        self.damaged.retain(|id| !pruned.expired.contains(id) && !pruned.deleted.contains(id));
        if !pruned.is_postponed {
            self.blocking = pruned.blocked_by;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use std::time::Duration;

    #[test]
    fn a_start_with_a_clock_that_is_ahead_expires_no_temporary_backup() {
        let configured = Retention::default();
        let true_time = Timestamp::now() - SignedDuration::from_hours(8760);
        let reading = json!({"time": true_time, "bootTime": {"bootId": "earlier", "bootedAt": true_time}});
        let mut status: Status = serde_json::from_value(json!({"temporaryReadings": [reading]})).unwrap();
        assert!(status.record_clock(configured) && !status.record_clock(configured));
        let lifetime = status.retention(configured).temporary_lifetime;
        assert!(lifetime > Duration::from_hours(8760 + 23), "{lifetime:?}");
    }
}
