//! The `[backup]` table of a binding: where snapshots of a service's state are stored, when, and for how long.

use super::Binding;
use crate::config::document::Findings;
use crate::config::document::text::{AbsolutePath, ScheduleText, Word};
use crate::config::recipe::Recipe;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// Snapshots and backups of a service's state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Backup {
    /// Whether a deployment copies the state, for its trial run and to undo a failed start. If absent, it is true for a
    /// recipe with `before_release` or a database dump. Other recipes then get a trial run on empty state, and a
    /// snapshot, which a running service with backups requires.
    before_deployment: Option<bool>,
    /// The times of automatic backups. There are none if absent.
    pub(crate) schedule: Option<ScheduleText>,
    /// How many backups are kept.
    #[schemars(range(min = 1, max = 1000))]
    pub(crate) retain_backups: u32,
    /// How many snapshots of deployments are kept, and how many of those that preceded a new commit.
    #[schemars(range(max = 1000))]
    pub(crate) retain_deployments: u32,
    /// The directory in which a subdirectory named after the target holds the snapshots. By default they are next to
    /// the state, in `<state_root>.snapshots`.
    pub(crate) directory: Option<AbsolutePath>,
    /// A program and its arguments, which the daemon runs after each backup to copy it off the host. It gets the backup's
    /// directory as its last argument.
    pub(crate) command: Vec<Word>,
    /// The time after which `command` is killed.
    #[schemars(range(min = 1, max = 604_800))]
    pub(crate) command_timeout_seconds: u32,
}

impl Default for Backup {
    fn default() -> Self {
        Self {
            before_deployment: None,
            schedule: None,
            retain_backups: 7,
            retain_deployments: 2,
            directory: None,
            command: Vec::new(),
            command_timeout_seconds: 3600,
        }
    }
}

/// How deployments use snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SnapshotPolicy {
    /// They take none.
    Off,
    /// They continue without one if it fails, and their trial run has empty state. A recipe and a binding that predate
    /// snapshots therefore need no more disk space, and their trial run acts on no real data.
    IfPossible,
    /// Like [`Self::IfPossible`], but a new release does not replace a running service without one, because it may
    /// migrate the state when it starts.
    UnlessRecovering,
    /// A new release is not deployed without one, and the trial run has a copy of the state.
    Required,
}

impl Binding {
    /// Returns how deployments of `recipe` use snapshots.
    pub(crate) fn snapshot_policy(&self, recipe: &Recipe) -> SnapshotPolicy {
        let backup = &self.backup;
        let has_backups = backup.schedule.is_some() || backup.directory.is_some() || !backup.command.is_empty();
        match backup.before_deployment {
            Some(false) => SnapshotPolicy::Off,
            Some(true) => SnapshotPolicy::Required,
            None if recipe.has_step_before_release() || recipe.database_commands().is_some() => {
                SnapshotPolicy::Required
            }
            None if has_backups => SnapshotPolicy::UnlessRecovering,
            None => SnapshotPolicy::IfPossible,
        }
    }

    pub(super) fn check_backup(&self, findings: &mut Findings) {
        let is_relative =
            self.backup.command.first().is_some_and(|word| word.as_str().parse::<AbsolutePath>().is_err());
        findings.add_if(is_relative, &["backup", "command"], "must begin with the absolute path of a program");
    }

    /// Returns the directory of the target's snapshots.
    pub(crate) fn snapshot_root(&self) -> PathBuf {
        match &self.backup.directory {
            Some(directory) => directory.as_path().join(super::paths::file_name(&self.target)),
            None => self.default_snapshot_root(),
        }
    }

    /// Returns the directory of the target's snapshots unless `backup.directory` is set.
    pub(crate) fn default_snapshot_root(&self) -> PathBuf {
        self.state_root().as_path().with_added_extension("snapshots")
    }
}
