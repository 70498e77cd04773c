//! Compares the verdict of `doctor` and real restores with the history.

use super::Outcome;
use super::bucket::Bucket;
use super::doctor::{self, Verdict};
use super::history::History;
use super::host::{Host, Keys, Restored};
use anyhow::{Context, Result, bail, ensure};
use e2e::gateway::string;
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// A full backup that has been restored with all its files.
struct GoodBackup {
    id: String,
    position: usize,
}

pub(super) struct Invariants {
    pub(super) history: History,
    pub(super) outcomes: Vec<Outcome>,
    pub(super) is_continuous: bool,
    pub(super) recovery_secret: String,
    last_good_backup: Option<GoodBackup>,
    /// A copy of the key file from before the last rotation.
    outdated_key: Option<PathBuf>,
    directory: TempDir,
}

impl Invariants {
    pub(super) fn new(history: History, is_continuous: bool, recovery_secret: String) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        Ok(Self {
            history,
            outcomes: Vec::new(),
            is_continuous,
            recovery_secret,
            last_good_backup: None,
            outdated_key: None,
            directory,
        })
    }

    pub(super) fn last_good_backup(&self) -> Option<&str> {
        self.last_good_backup.as_ref().map(|backup| backup.id.as_str())
    }

    /// Call this after the model itself may have damaged that backup.
    pub(super) fn forget_last_good_backup(&mut self) {
        self.last_good_backup = None;
    }

    /// Call this before a rotation. It stands for an operator who does not copy the key file again.
    pub(super) fn keep_outdated_key(&mut self, key_file: &Path) -> Result<()> {
        let copy = self.directory.path().join("outdated.key");
        fs::copy(key_file, &copy)?;
        self.outdated_key = Some(copy);
        Ok(())
    }

    /// Returns the position of a restored state, and fails if that state has never existed.
    pub(super) fn require_existed(&self, restored: &Restored) -> Result<usize> {
        let Restored { state, is_delayed } = restored;
        let position = self.history.position_of(state, *is_delayed);
        position.with_context(|| format!("a restore has given a state that this server has never had: {state:?}"))
    }

    /// Checks all invariants. Returns whether `doctor` passes and a restore gives the current state.
    pub(super) fn check(&mut self, host: &Host, bucket: &Bucket) -> Result<bool> {
        let verdict = doctor::run(host, self.is_continuous)?;
        let snapshot = bucket.snapshot()?;
        let repository = snapshot.path();
        let position = self.restore(host, repository, Keys::RecoverySecret(&self.recovery_secret), &[])?;
        if position.is_none() {
            self.outcomes.push(Outcome::RestoreRefused);
        }
        self.check_last_good_backup(host, repository)?;
        let complete_until = match verdict {
            Verdict::Passed(time) => time,
            Verdict::Unknown => return Ok(false),
            Verdict::Failed => {
                self.outcomes.push(Outcome::DoctorFailed);
                return Ok(false);
            }
        };

        self.outcomes.push(Outcome::DoctorPassed);
        let required = self.history.position_at(complete_until);
        let position = position.context("`doctor` passes, but the restore fails")?;
        ensure!(position >= required, "`doctor` passes, but the restore lacks writes from before {complete_until}");
        if let Some(key_file) = &self.outdated_key
            && let Some(outdated) = self.restore(host, repository, Keys::File(key_file), &[])?
        {
            ensure!(outdated >= required, "a restore with an outdated key has succeeded with an outdated state");
        }
        Ok(position == self.history.last_position())
    }

    /// Restores onto a host that never starts. Returns the position of its state, or `None` if the command fails.
    fn restore(&self, current: &Host, repository: &Path, keys: Keys<'_>, flags: &[&str]) -> Result<Option<usize>> {
        let host = Host::new(&current.log, current.clock_offset)?;
        let restored = host.restore(repository, keys, flags)?;
        host.discard()?;
        restored.map(|restored| self.require_existed(&restored)).transpose()
    }

    fn check_last_good_backup(&mut self, host: &Host, repository: &Path) -> Result<()> {
        let key_file = host.key_file();
        let from = format!("--from={}", repository.display());
        let key = format!("--encryption-key-file={}", key_file.display());
        let listing = host.run(&["admin", "backup", "list", "-o=json", &from, &key])?.ok()?;
        let listing: Value = serde_json::from_str(&listing)?;
        let required = self.last_good_backup.as_ref().map_or(0, |backup| backup.position);
        for backup in listing["backups"].as_array().context("the listing has no backups")?.iter().rev() {
            if !backup["omissions"].as_array().is_some_and(Vec::is_empty) {
                continue;
            }
            let id = string(&backup["id"])?;
            if let Some(position) = self.restore(host, repository, Keys::File(&key_file), &["--backup", &id])?
                && position >= required
            {
                self.last_good_backup = Some(GoodBackup { id, position });
                return Ok(());
            }
        }
        if let Some(id) = self.last_good_backup() {
            bail!("the last good backup, {id}, cannot be restored, and no later one can: {listing}");
        }
        Ok(())
    }
}
