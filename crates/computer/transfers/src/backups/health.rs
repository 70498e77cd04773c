//! Compares what a restore would give with what this server has written, for `doctor`, the lists and the metrics.
//!
//! An *observation* is one [survey](Survey) of the repository, with the keys that the key file has at that time. The
//! server's own records add only what no repository can show: that its last backup or moment has vanished without a
//! trace, and that nothing has changed since the last moment.

use super::status::Status;
use super::{Backups, Report, Target};
use anyhow::Result;
use backup::repository::{Gap, Repository, RestorePlan, RestoreSummary, Survey, server_of};
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::BoxError;
use server_base::encryption;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout;

/// This is below the time limit of a check, so that an unreachable repository does not hide the other findings.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
const OWNER_TIMEOUT: Duration = Duration::from_secs(3);
/// An observation takes eight listings, so with the check of the lineage, an idle server stays below one a minute.
const LONG_INTERVAL: Duration = Duration::from_secs(30 * 60);
const PROBLEM_INTERVAL: Duration = Duration::from_secs(5 * 60);
const SHORT_INTERVAL: Duration = Duration::from_secs(60);
const METRICS_INTERVAL: Duration = Duration::from_secs(5);

/// The origin of a question, which determines how old its observation may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A command of the operator, which always makes its own observation.
    Operator,
    Notifications,
    Metrics,
    /// A list of the backups of clusters, which accounts can request at any rate.
    Owner,
}

/// The IDs of the last backup and the last moment that the server had written before an observation.
#[derive(Clone, Debug, Default)]
pub(super) struct Written {
    pub(super) backup: Option<String>,
    pub(super) moment: Option<String>,
}

impl Written {
    /// Whether no backup was taken and no timeline was started in between.
    fn is_continued_by(&self, later: &Self) -> bool {
        self.backup == later.backup && self.moment.as_deref().map(server_of) == later.moment.as_deref().map(server_of)
    }
}

/// The reason why an observation has no survey.
#[derive(Debug)]
pub(super) enum Failure {
    /// The location has no repository, although the server has taken this backup.
    Absent(String),
    /// The storage has returned an error, which a restore would also get.
    Refused(String),
    /// The time has run out, or this host has failed.
    Unknown(String),
}

impl From<backup::Error> for Failure {
    fn from(error: backup::Error) -> Self {
        match error {
            backup::Error::Io(_) => Self::Unknown(error.to_string()),
            _ => Self::Refused(error.to_string()),
        }
    }
}

pub(super) struct Observation {
    pub(super) started_at: Instant,
    pub(super) server: String,
    pub(super) written: Written,
    /// The reason why it has used the keys that the server read at its start.
    pub(super) key_file_error: Option<String>,
    pub(super) survey: Result<Survey, Failure>,
}

impl Observation {
    async fn make(mut repository: Repository, key_file: PathBuf, server: String, written: Written) -> Self {
        let started_at = Instant::now();
        let mut key_file_error = None;
        match read_keys(key_file).await {
            Ok(keys) => repository = repository.with_keys(keys),
            Err(error) => key_file_error = Some(format!("{error:#}")),
        }
        let survey = survey(&repository, written.backup.as_deref()).await;
        Self { started_at, server, written, key_file_error, survey }
    }

    /// The plan of a restore of this server.
    pub(super) fn plan(&self) -> Option<&RestorePlan> {
        self.survey.as_ref().ok()?.plans.get(&self.server)?.as_ref()
    }

    /// Returns the last backup if the repository no longer has its manifest.
    pub(super) fn lost_backup(&self) -> Option<&str> {
        let survey = self.survey.as_ref().ok()?;
        self.written.backup.as_deref().filter(|id| !survey.listed.contains(*id))
    }

    /// Whether the last moment that can be restored is the last written one, or a later one of its timeline.
    pub(super) fn has_last_moment(&self) -> bool {
        let Some(written) = &self.written.moment else { return false };
        let restorable = self.plan().and_then(|plan| plan.last_moment.as_ref());
        restorable.is_some_and(|id| id >= written && server_of(id) == server_of(written))
    }

    /// Returns the last written moment if the survey shows that a restore does not give it.
    pub(super) fn lost_moment(&self) -> Option<&str> {
        if self.survey.is_err() || self.has_last_moment() {
            return None;
        }
        self.written.moment.as_deref()
    }

    fn has_problem(&self) -> bool {
        let Ok(survey) = &self.survey else { return true };
        let has_unrelated_server = survey.plans.len() > 1;
        if has_unrelated_server {
            return true;
        }
        let is_plan_usable = match self.plan() {
            Some(plan) => plan.outdated_because.is_none() && plan.describe_absent_files().is_none(),
            None => self.written.backup.is_none(),
        };
        !is_plan_usable || !survey.damaged.is_empty() || self.lost_backup().is_some() || self.lost_moment().is_some()
    }

    /// The time for which `reader` may use this observation. The listings of a directory cost nothing.
    fn lifetime(&self, reader: Reader, is_directory: bool) -> Duration {
        match reader {
            Reader::Operator => Duration::ZERO,
            // A notification needs two observations of the same problem.
            Reader::Notifications if is_directory || self.has_problem() => Duration::ZERO,
            Reader::Metrics if is_directory || self.survey.is_err() => SHORT_INTERVAL,
            Reader::Metrics if self.has_problem() => PROBLEM_INTERVAL,
            Reader::Notifications | Reader::Metrics => LONG_INTERVAL,
            Reader::Owner => SHORT_INTERVAL,
        }
    }
}

pub(super) async fn read_keys(key_file: PathBuf) -> Result<Vec<vault::Key>> {
    Ok(runtime::spawn_blocking(move || encryption::read_keys(&key_file)).await??)
}

async fn survey(repository: &Repository, last_backup: Option<&str>) -> Result<Survey, Failure> {
    let survey = repository.survey().await?;
    if let Some(id) = last_backup
        && !survey.listed.contains(id)
        && !repository.exists().await?
    {
        return Err(Failure::Absent(id.to_owned()));
    }
    Ok(survey)
}

/// Makes one observation at a time, and keeps the last one.
#[derive(Default)]
pub(super) struct Observer {
    last: Arc<Mutex<Option<Arc<Observation>>>>,
    running: Arc<tokio::sync::Mutex<()>>,
    /// Updates the metrics early.
    pub(super) status_changed: Notify,
}

impl Observer {
    async fn observe(
        &self,
        target: &Target,
        reader: Reader,
        server: &str,
        written: &Written,
    ) -> Result<Arc<Observation>> {
        let is_directory = target.config.location.directory().is_some();
        let recent = || {
            let last = self.last.lock().clone()?;
            let is_recent = last.started_at.elapsed() < last.lifetime(reader, is_directory);
            (is_recent && last.written.is_continued_by(written)).then_some(last)
        };
        if let Some(observation) = recent() {
            return Ok(observation);
        }
        let running = self.running.clone().lock_owned().await;
        if let Some(observation) = recent() {
            return Ok(observation);
        }
        let observe =
            Observation::make(target.repository.clone(), target.key_file.clone(), server.to_owned(), written.clone());
        let last = self.last.clone();
        // The first survey of a large repository takes longer than its reader waits.
        let task = runtime::spawn(async move {
            let observation = Arc::new(observe.await);
            *last.lock() = Some(observation.clone());
            drop(running);
            observation
        });
        Ok(task.await?)
    }
}

/// An observation, and the current records of the server.
pub(crate) struct Health {
    pub(super) status: Status,
    /// The leader's report of the continuous backup.
    pub(super) report: Option<Report>,
    pub(super) observation: Arc<Observation>,
}

impl Health {
    /// The plan of a restore of this server.
    pub(crate) fn plan(&self) -> Option<&RestorePlan> {
        self.observation.plan()
    }

    /// Whether the repository had the last moment. Its timeline then has all writes that the leader reports.
    pub(crate) fn has_last_moment(&self) -> bool {
        self.observation.has_last_moment()
    }

    /// Whether the survey has shown that a restore does not give the last moment.
    pub(crate) fn has_lost_last_moment(&self) -> bool {
        self.observation.lost_moment().is_some()
    }

    /// Whether the survey or the last verification has found damage in a scheduled backup.
    pub(crate) fn is_damaged(&self, id: &str) -> bool {
        let is_in_survey = self.observation.survey.as_ref().is_ok_and(|survey| survey.damaged.contains_key(id));
        is_in_survey || self.status.damaged.contains(id)
    }

    /// Returns the time before which the continuous backup has every write, if its last moment can be restored.
    pub(super) fn continuous_until(&self) -> Option<Timestamp> {
        if !self.has_last_moment() {
            return None;
        }
        self.report.as_ref()?.complete_until()
    }

    /// Lists the gaps of the whole server and those of the volumes of `cluster`, oldest first and without overlaps.
    pub(crate) fn gaps(&self, cluster: Option<&str>) -> Vec<Gap> {
        let stored = self.plan().into_iter().flat_map(|plan| &plan.gaps);
        let reported = self.report.iter().flat_map(|report| &report.gaps);
        let is_relevant = |gap: &&Gap| gap.cluster.is_none() || gap.cluster.as_deref() == cluster;
        let mut gaps: Vec<&Gap> = stored.chain(reported).filter(is_relevant).collect();
        gaps.sort_by_key(|gap| gap.from);
        let first_moment_at = self.plan().and_then(|plan| plan.first_moment_at);
        let mut merged = Vec::<Gap>::new();
        for gap in gaps.into_iter().filter(|gap| Some(gap.to) > first_moment_at) {
            match merged.last_mut() {
                Some(last) if gap.from < last.to => last.to = last.to.max(gap.to),
                _ => merged.push(Gap { from: gap.from, to: gap.to, cluster: None }),
            }
        }
        merged
    }

    /// Describes the restore that `admin restore --from` would make.
    pub(super) fn summary(&self) -> Option<RestoreSummary> {
        let mut summary = self.observation.survey.as_ref().ok()?.summary();
        if self.plan().is_some_and(|plan| summary.id.as_ref() == Some(&plan.id)) {
            summary.gaps = self.gaps(None);
        }
        Some(summary)
    }
}

impl Backups {
    /// A repository that fails or does not respond is part of the result.
    pub(crate) async fn health(&self, reader: Reader) -> Result<Health> {
        let status = self.status().await?;
        let report = self.report(None).await;
        let written = Written {
            backup: status.last_backup.as_ref().map(|last| last.id.clone()),
            moment: report.as_ref().and_then(|report| report.moment.clone()),
        };
        let limit = if reader == Reader::Owner { OWNER_TIMEOUT } else { TIMEOUT };
        let started_at = Instant::now();
        let observed = timeout(limit, self.observer.observe(&self.target, reader, &status.server, &written)).await;
        let observation = match observed {
            Ok(observation) => observation?,
            Err(_) => {
                let survey = Err(Failure::Unknown(describe_timeout(limit)));
                let server = status.server.clone();
                Arc::new(Observation { started_at, server, written, key_file_error: None, survey })
            }
        };
        // No round notices the loss. The maintenance confirms it, and starts a timeline that has the data again.
        if let Some(continuous) = &self.continuous
            && observation.started_at >= started_at
            && observation.lost_moment().is_some()
        {
            continuous.maintenance_requested.notify_one();
        }
        Ok(Health { status, report, observation })
    }
}

pub(super) fn describe_timeout(limit: Duration) -> String {
    format!("the check did not finish in {} s", limit.as_secs())
}

/// Updates the gauges until it is cancelled, or the store fails. Only the leader calls this.
pub(super) async fn export_metrics(backups: Arc<Backups>) -> Result<(), BoxError> {
    let gauges = Gauges::new(&backups);
    loop {
        if backups.succession.successor().await?.is_none() {
            gauges.set(&backups.health(Reader::Metrics).await?);
        }
        let _ = timeout(METRICS_INTERVAL, backups.observer.status_changed.notified()).await;
    }
}

/// Resets the gauges on drop, when another replica takes over.
struct Gauges<'a>(&'a Backups);

impl<'a> Gauges<'a> {
    fn new(backups: &'a Backups) -> Self {
        // The value 0 would mean that this process runs no continuous backup.
        backups.metrics.backups.continuous_seconds.set(i64::from(backups.continuous.is_some()));
        Self(backups)
    }

    /// While the repository cannot be read, the times do not advance.
    fn set(&self, health: &Health) {
        let Ok(survey) = &health.observation.survey else { return };
        let metrics = &self.0.metrics.backups;
        let plan = health.plan();
        let last_backup = plan.and_then(|plan| plan.last_backup.as_ref());
        metrics.last_success_seconds.set(last_backup.map_or(0, |backup| backup.started_at.as_second()));
        let omitted_in_backup = last_backup.map_or(0, |backup| backup.omitted_files);
        let omitted_in_restore = plan.map_or(0, |plan| plan.omissions.len());
        metrics.omitted_files.set(omitted_in_backup.max(omitted_in_restore) as i64);
        let unverified = survey.damaged.keys().filter(|id| !health.status.damaged.contains(*id)).count();
        metrics.damaged_backups.set((health.status.damaged.len() + unverified) as i64);
        if self.0.continuous.is_some() {
            let complete_until = health.continuous_until().or_else(|| plan.map(RestorePlan::complete_until));
            metrics.continuous_seconds.set(complete_until.map_or(1, Timestamp::as_second));
        }
    }
}

impl Drop for Gauges<'_> {
    fn drop(&mut self) {
        let metrics = &self.0.metrics.backups;
        metrics.last_success_seconds.set(0);
        metrics.omitted_files.set(0);
        metrics.damaged_backups.set(0);
        metrics.continuous_seconds.set(0);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::backups::status::LastBackup;
    use backup::repository::ScheduledBackup;

    pub(crate) const SERVER: &str = "0000000a";
    pub(crate) const BACKUP: &str = "20260101-000000-000-0000000a";
    pub(crate) const MOMENT: &str = "20260101-000010-000-0000000b";

    /// Returns the time this many seconds after the start of [`BACKUP`].
    pub(crate) fn time(second: i64) -> Timestamp {
        Timestamp::from_second(1_767_225_600 + second).unwrap()
    }

    /// Returns the health of a server that wrote [`BACKUP`] and [`MOMENT`], and was then idle until the second 1000.
    /// `change` gets the survey's plan.
    pub(crate) fn health(change: impl FnOnce(&mut RestorePlan)) -> Health {
        let mut plan = RestorePlan {
            id: MOMENT.to_owned(),
            server: SERVER.to_owned(),
            captured_at: time(10),
            last_backup: Some(ScheduledBackup { id: BACKUP.to_owned(), started_at: time(0), ..Default::default() }),
            first_moment_at: Some(time(5)),
            last_moment: Some(MOMENT.to_owned()),
            ..RestorePlan::default()
        };
        change(&mut plan);
        let plans = [(SERVER.to_owned(), Some(plan))].into();
        let survey = Survey { plans, listed: [BACKUP.to_owned()].into(), ..Survey::default() };
        let written = Written { backup: Some(BACKUP.to_owned()), moment: Some(MOMENT.to_owned()) };
        let server = SERVER.to_owned();
        let observation =
            Observation { started_at: Instant::now(), server, written, key_file_error: None, survey: Ok(survey) };
        let mut status = Status::default();
        status.server = SERVER.to_owned();
        status.last_backup =
            Some(LastBackup { id: BACKUP.to_owned(), started_at: time(0), omitted_files: 0, key_id: String::new() });
        let report = Report { moment: Some(MOMENT.to_owned()), captured_at: Some(time(1000)), ..Report::new(time(0)) };
        Health { status, report: Some(report), observation: Arc::new(observation) }
    }

    #[test]
    fn only_a_healthy_bucket_is_listed_rarely_and_the_operator_always_lists() {
        let minutes = |health: &Health, is_directory| {
            let readers = [Reader::Operator, Reader::Notifications, Reader::Metrics, Reader::Owner];
            readers.map(|reader| health.observation.lifetime(reader, is_directory).as_secs() / 60)
        };
        assert_eq!(minutes(&health(|_| ()), false), [0, 30, 30, 1]);
        assert_eq!(minutes(&health(|_| ()), true), [0, 0, 1, 1]);
        assert_eq!(minutes(&health(|plan| plan.last_moment = None), false), [0, 0, 5, 1]);
    }

    #[test]
    fn the_leader_extends_only_a_moment_that_can_be_restored() {
        assert_eq!(health(|_| ()).continuous_until(), Some(time(1000)));
        for other in ["20260101-000009-000-0000000b", "20260101-000011-000-0000000c"] {
            assert_eq!(health(|plan| plan.last_moment = Some(other.to_owned())).continuous_until(), None);
        }
    }

    #[test]
    fn a_cluster_has_the_gaps_of_the_server_and_its_own() {
        let gap =
            |from, to, cluster: Option<&str>| Gap { from: time(from), to: time(to), cluster: cluster.map(Into::into) };
        let mut health = health(|plan| plan.gaps = vec![gap(100, 200, None)]);
        health.report.as_mut().unwrap().gaps =
            vec![gap(1, 4, None), gap(150, 300, Some("a")), gap(400, 500, Some("b"))];
        assert_eq!(health.gaps(None), [gap(100, 200, None)]);
        assert_eq!(health.gaps(Some("a")), [gap(100, 300, None)]);
    }
}
