//! Tells `idunn status` why a service or site (a target) is not making progress.
//!
//! The daemon writes the reasons to one JSON file per target under `/run`. The file names the revision of the stored
//! deployment state that it describes, so that readers can ignore an outdated one.

use crate::util::atomic_file::volatile_file;
use idunn_promotion::TargetState;
use serde::{Deserialize, Serialize};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The conditions that currently block a target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LiveStatus {
    /// The revision of the state that this describes, or 0 if the state could not be read or written.
    pub revision: u64,
    /// The conditions that the target is waiting for.
    pub waiting: Vec<Waiting>,
    /// Observations that failed. Decisions that depend on them are postponed.
    #[serde(rename = "unseen")]
    pub observation_errors: Vec<String>,
}

/// A condition that a target is waiting for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Waiting {
    /// A description of the condition, for the operator.
    #[serde(rename = "what")]
    pub description: String,
    /// A command that may resolve it.
    pub command: Option<String>,
}

impl LiveStatus {
    /// Reads the status file. Returns an empty status if it is missing or describes another revision.
    pub(crate) fn of(path: &Path, state: &TargetState) -> Self {
        let stored: Option<Self> = fs::read(path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        stored.filter(|status| [0, state.revision].contains(&status.revision)).unwrap_or_default()
    }
}

/// Writes the status file of one target.
#[derive(Debug)]
pub(super) struct StatusWriter {
    path: PathBuf,
    last_status: Option<LiveStatus>,
    is_written: bool,
}

impl StatusWriter {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, last_status: None, is_written: false }
    }

    /// Updates the file and returns whether the status changed. The file is informational, so a failure is only logged.
    pub(super) fn update(
        &mut self,
        state: Option<&TargetState>,
        waiting: &[Waiting],
        observation_errors: &[String],
    ) -> bool {
        let revision = state.map_or(0, |state| state.revision);
        let status =
            LiveStatus { revision, waiting: waiting.to_vec(), observation_errors: observation_errors.to_vec() };
        let changed = self.last_status.as_ref() != Some(&status);
        if changed || !self.is_written {
            let result = self.write(&status);
            self.is_written = result.is_ok();
            if let Some(error) = result.err().filter(|_| changed) {
                tracing::warn!("cannot write {}: {error}", self.path.display());
            }
        }
        self.last_status = Some(status);
        changed
    }

    fn write(&self, status: &LiveStatus) -> io::Result<()> {
        volatile_file(&self.path).temporary_path(self.path.with_extension("new")).write(serde_json::to_vec(status)?)
    }
}
