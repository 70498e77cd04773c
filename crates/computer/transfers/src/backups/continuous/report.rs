//! The state of the continuous backup, as the leader reports it. It is in no store, so it is never outdated.

use backup::repository::{Delay, Progress};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use stored_files::Kind;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// The leader's time of this report.
    pub(crate) time: Timestamp,
    /// When the replica became the leader.
    pub(crate) started_at: Timestamp,
    /// The time of the first moment that can be restored.
    pub(crate) first_moment_at: Option<Timestamp>,
    /// The ID of the last moment.
    pub(crate) moment: Option<String>,
    /// That moment has all writes before this time, except in `delays`.
    pub(crate) captured_at: Option<Timestamp>,
    /// That moment has all secrets that were written before this time.
    pub(crate) secrets_at: Option<Timestamp>,
    pub(crate) delays: Vec<Delay>,
    /// The reason why no moment is being added.
    pub(crate) error: Option<String>,
    /// The reason why the last checkpoint or pruning has failed.
    pub(crate) maintenance_error: Option<String>,
}

impl Report {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            time: now,
            started_at: now,
            first_moment_at: None,
            moment: None,
            captured_at: None,
            secrets_at: None,
            delays: Vec::new(),
            error: None,
            maintenance_error: None,
        }
    }

    pub(super) fn record(&mut self, captured_at: Timestamp, progress: Progress) {
        self.moment = Some(progress.moment);
        self.captured_at = Some(captured_at);
        self.secrets_at = Some(progress.secrets_at);
        self.delays = progress.delays;
        self.error = None;
    }

    /// Returns the time before which the repository has every write. A file that the host has lost has no later one.
    pub(crate) fn complete_until(&self) -> Option<Timestamp> {
        let delays = self.delays.iter().filter(|delay| !delay.is_missing_on_host());
        Some(delays.map(|delay| delay.since).fold(self.captured_at?, Timestamp::min))
    }

    /// Returns the last moment if it has the objects, secrets and volumes that a logical cluster had at `time`. The error is the
    /// reason why it cannot get them.
    pub(super) fn moment_with(&self, cluster: &str, time: Timestamp) -> Result<Option<&str>, &str> {
        if let Some(error) = &self.error {
            return Err(error);
        }
        if self.captured_at < Some(time) || self.secrets_at < Some(time) {
            return Ok(None);
        }
        let volumes = Kind::Volumes.relative_path(cluster);
        let lacks_writes =
            |delay: &&Delay| delay.path.starts_with(&volumes) && delay.since < time && !delay.is_missing_on_host();
        let mut delays = self.delays.iter().filter(lacks_writes);
        if let Some(reason) = delays.clone().find_map(|delay| delay.reason.as_deref()) {
            return Err(reason);
        }
        Ok(if delays.next().is_some() { None } else { self.moment.as_deref() })
    }
}
