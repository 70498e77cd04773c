//! The state of the continuous backup, as the leader reports it. It is in no store, so it is never outdated.

use crate::backups::clock::BootTime;
use backup::repository::{Delay, Gap, Progress};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use stored_files::{ClustersDirectory, Kind};

const MAX_GAPS: usize = 500;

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
    /// The leader's value at `captured_at`.
    #[serde(skip)]
    pub(crate) boot_time: Option<BootTime>,
    /// How far the leader's clock was set back between `captured_at` and `time`.
    #[serde(default)]
    pub(crate) backward_step: SignedDuration,
    /// That moment has all secrets that were written before this time.
    pub(crate) secrets_at: Option<Timestamp>,
    pub(crate) delays: Vec<Delay>,
    /// The long rounds and delays since `started_at`. The repository has no trace of most, because they add no moment.
    #[serde(default)]
    pub(crate) gaps: Vec<Gap>,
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
            boot_time: None,
            backward_step: SignedDuration::ZERO,
            secrets_at: None,
            delays: Vec::new(),
            gaps: Vec::new(),
            error: None,
            maintenance_error: None,
        }
    }

    pub(super) fn record(&mut self, captured_at: Timestamp, boot_time: Option<BootTime>, progress: Progress) {
        if let Some(previous) = self.captured_at {
            self.record_gap(None, previous, captured_at);
        }
        for delay in progress.delays.iter().filter(|delay| !delay.is_missing_on_host()) {
            if let Some((Kind::Volumes, cluster, _)) = Kind::parse(&delay.path) {
                self.record_gap(Some(cluster), delay.since, captured_at);
            } else if delay.path == ClustersDirectory::NAME {
                self.record_gap(None, delay.since, captured_at);
            }
        }
        self.moment = Some(progress.moment);
        self.captured_at = Some(captured_at);
        self.boot_time = boot_time;
        self.secrets_at = Some(progress.secrets_at);
        self.delays = progress.delays;
        self.error = None;
    }

    /// Adds a period if it is long, or extends the gap that it overlaps.
    fn record_gap(&mut self, cluster: Option<&str>, from: Timestamp, to: Timestamp) {
        if to.duration_since(from) < Gap::MIN_DELAY {
            return;
        }
        let last = self.gaps.iter_mut().rfind(|gap| gap.cluster.as_deref() == cluster);
        if let Some(last) = last
            && from < last.to
        {
            last.from = last.from.min(from);
            last.to = to;
            return;
        }
        if self.gaps.len() >= MAX_GAPS {
            self.gaps.remove(0);
        }
        self.gaps.push(Gap { from, to, cluster: cluster.map(str::to_owned) });
    }

    /// Returns the time before which the last moment has every write. A file that the host has lost has no later one.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_delay_is_one_gap_of_its_cluster() {
        let time = |second| Timestamp::from_second(second).unwrap();
        let mut report = Report::new(time(0));
        for (cluster, from, to) in [("a", 0, 59), ("a", 100, 160), ("b", 100, 170), ("a", 100, 180), ("a", 300, 400)] {
            report.record_gap(Some(cluster), time(from), time(to));
        }
        let gaps =
            report.gaps.iter().map(|gap| (gap.cluster.as_deref().unwrap(), gap.from.as_second(), gap.to.as_second()));
        assert_eq!(Vec::from_iter(gaps), [("a", 100, 180), ("b", 100, 170), ("a", 300, 400)]);
    }
}
