//! Runs the continuous backup on the leader, and answers the other replicas' questions about it.
//!
//! The module `follower` of the crate `backup` defines its terms, and states the invariants of a round.
//!
//! | Part | Job |
//! | --- | --- |
//! | [`Leader`] | Opens a follower, runs its rounds, and replaces it after a failure |
//! | [`Requests`] | Collects the work that others need from the next round |
//! | [`Report`] | Tells any replica which writes the last moment has |
//! | [`maintenance`] | Checks the timeline, adds checkpoints, and prunes |
//! | [`deletion`], [`last_moment`], [`Backups::save_moment`] | Wait for a moment: for a deletion, a stop, a restore in place |
//! | [`deleted`] | Lists the last moment of each deleted cluster |

mod deleted;
mod deletion;
mod last_moment;
mod maintenance;
mod report;

pub(crate) use deletion::DeletionSaver;
pub use last_moment::LastMomentSaver;
pub(crate) use report::Report;

use super::Backups;
use super::clock::BootTime;
use super::health::{Health, Reader};
use anyhow::{Context, Result, bail};
use backup::repository::{Follower, Progress, Repository, UploadError, server_of};
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::{Backoff, BackoffOptions, BoxError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use store::keys::KeyKind;
use store::{Op, Revision, Txn};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The time between the starts of two rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval, and the time for a round. It is within the timeout of a client's request.
const NEXT_ROUND_TIMEOUT: Duration = Duration::from_secs(9);
/// A request starts a round early, but not sooner than this after the last one.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// The pause after a failed round that the follower can repeat.
const ROUND_BACKOFF: BackoffOptions =
    BackoffOptions { initial: Duration::from_secs(2), max: Duration::from_secs(20), factor: 2.0, jitter: 0.2 };
/// A write to this key makes the leader look for its timeline in the repository. No backup has it.
const TIMELINE_CHECK_KEY: &str = KeyKind::TimelineCheck.prefix();
/// How long [`Backups::save_moment`] waits. A large volume is read once after its node has stopped.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);
const SAVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// [`Backups::save_moment`] waits only this long for a continuous backup that fails or does not run.
const SAVE_FAILURE_TIMEOUT: Duration = Duration::from_secs(30);
const LOST_MOMENT: &str = "the last moment of the continuous backup cannot be restored";

/// The state of the continuous backup in this process.
pub(super) struct Continuous {
    pub(super) window: Duration,
    /// A handle of its own, so that its uploads are not counted as those of a scheduled backup.
    repository: Repository,
    counted_bytes: AtomicU64,
    /// Present while this process is the leader.
    report: Mutex<Option<Report>>,
    upload_error: Mutex<UploadError>,
    requests: Mutex<Requests>,
    round_requested: Notify,
    /// The objects that were added since the last checkpoint.
    new_objects: AtomicU64,
    pub(super) maintenance_requested: Notify,
}

/// The work for the next round.
///
/// Invariant: a round that starts after the time of a request has seen it, and no earlier one has. Both times are
/// therefore read under the lock of this value.
#[derive(Default)]
struct Requests {
    /// The logical clusters to check, even above their account's upload limit.
    clusters: BTreeSet<String>,
    is_sweep: bool,
}

impl Continuous {
    pub(super) fn new(window: Duration, repository: Repository) -> Self {
        Self {
            window,
            repository,
            counted_bytes: AtomicU64::new(0),
            report: Mutex::default(),
            upload_error: Mutex::default(),
            requests: Mutex::default(),
            round_requested: Notify::new(),
            new_objects: AtomicU64::new(0),
            maintenance_requested: Notify::new(),
        }
    }

    fn update(&self, change: impl FnOnce(&mut Report)) {
        if let Some(report) = &mut *self.report.lock() {
            change(report);
        }
    }

    /// Adds a request, starts the next round early, and returns the time of the request.
    fn request(&self, add: impl FnOnce(&mut Requests)) -> Timestamp {
        let mut requests = self.requests.lock();
        add(&mut requests);
        self.round_requested.notify_one();
        Timestamp::now()
    }

    /// Returns the start of a round, and its requests.
    fn start_round(&self) -> (Timestamp, Requests) {
        let mut requests = self.requests.lock();
        (Timestamp::now(), std::mem::take(&mut *requests))
    }
}

impl Backups {
    /// Returns the report of this process, if it is the leader. A round that starts after the report's time has checked
    /// `cluster`.
    pub(crate) fn own_report(&self, cluster: Option<&str>) -> Option<Report> {
        let continuous = self.continuous.as_ref()?;
        let mut report = continuous.report.lock().clone()?;
        report.time = match cluster {
            Some(cluster) => continuous.request(|requests| requests.clusters.extend([cluster.to_owned()])),
            None => Timestamp::now(),
        };
        if let Some(boot_time) = &report.boot_time {
            report.backward_step = boot_time.backward_step();
        }
        report.error = continuous.upload_error.lock().get().or(report.error);
        Some(report)
    }

    /// Starts a sweep and returns the time of this request, if this process is the leader.
    fn request_sweep(&self) -> Option<Timestamp> {
        let continuous = self.continuous.as_ref()?;
        let is_leader = continuous.report.lock().is_some();
        is_leader.then(|| continuous.request(|requests| requests.is_sweep = true))
    }

    /// Makes the leader start a new timeline if its own has been deleted. An idle one would not notice that.
    pub(super) async fn request_timeline_check(&self) {
        let Some(continuous) = &self.continuous else { return };
        continuous.maintenance_requested.notify_one();
        if self.other_replicas.is_none() {
            return;
        }
        let ops = vec![Op::Put { key: TIMELINE_CHECK_KEY.into(), value: Timestamp::now().to_string().into() }];
        if let Err(error) = self.store.commit(Txn { conditions: Vec::new(), ops }).await {
            tracing::warn!(%error, "cannot ask the leader to check its timeline");
        }
    }

    /// Like [`Self::own_report`], from the replica that is the leader.
    pub(crate) async fn report(&self, cluster: Option<&str>) -> Option<Report> {
        self.continuous.as_ref()?;
        match self.own_report(cluster) {
            Some(report) => Some(report),
            None => self.other_replicas.as_ref()?.continuous_report(cluster).await,
        }
    }

    /// Like [`Self::report`], once a round has seen all earlier writes. It does not wait for a failing or slow round.
    pub(crate) async fn report_after_next_round(&self) -> Option<Report> {
        let deadline = Instant::now() + NEXT_ROUND_TIMEOUT;
        let mut report = self.report(None).await?;
        let requested_at = report.time;
        while report.captured_at < Some(requested_at) && report.error.is_none() && Instant::now() < deadline {
            sleep(SAVE_POLL_INTERVAL).await;
            report = self.report(None).await?;
        }
        Some(report)
    }

    /// The time for which a moment can be restored, if the backup is continuous.
    pub(crate) fn window(&self) -> Option<Duration> {
        self.continuous.as_ref().map(|continuous| continuous.window)
    }

    /// Waits until a moment has the current objects and volumes of a logical cluster, and returns its ID.
    pub(crate) async fn save_moment(&self, cluster: &str) -> Result<String> {
        let started_at = Instant::now();
        let mut healthy_at = started_at;
        // The ID of the leader's run, and the time at which it has received the request.
        let mut request: Option<(Timestamp, Timestamp)> = None;
        loop {
            let mut problem = "the continuous backup is not running".to_owned();
            let report = self.report(request.is_none().then_some(cluster)).await;
            if let Some(report) = report {
                let (leader_since, requested_at) = *request.get_or_insert((report.started_at, report.time));
                if leader_since != report.started_at {
                    request = None;
                    continue;
                }
                match report.moment_with(cluster, requested_at) {
                    Ok(Some(moment)) => {
                        if !self.has_lost(moment).await {
                            return Ok(moment.to_owned());
                        }
                        LOST_MOMENT.clone_into(&mut problem);
                    }
                    Ok(None) => healthy_at = Instant::now(),
                    Err(error) => problem = error.to_owned(),
                }
            }
            if healthy_at.elapsed() > SAVE_FAILURE_TIMEOUT {
                bail!(problem);
            }
            if started_at.elapsed() > SAVE_TIMEOUT {
                bail!("the continuous backup has not caught up in {} minutes", SAVE_TIMEOUT.as_secs() / 60);
            }
            sleep(SAVE_POLL_INTERVAL).await;
        }
    }

    /// Whether a recent survey shows that `moment`, which the leader has just reported, cannot be restored. A round does
    /// not notice the loss of an earlier object. Without a survey, the report counts.
    async fn has_lost(&self, moment: &str) -> bool {
        Box::pin(self.health(Reader::Owner)).await.is_ok_and(|health| is_lost(&health, moment))
    }
}

fn is_lost(health: &Health, moment: &str) -> bool {
    // The leader leaves a timeline that is damaged, and the survey then describes the next one.
    let last_moment = health.report.as_ref().and_then(|report| report.moment.as_deref());
    let has_left_timeline = last_moment.is_some_and(|last| server_of(last) != server_of(moment));
    has_left_timeline || health.has_lost_last_moment()
}

/// Runs until it is cancelled.
pub(super) async fn run(backups: Arc<Backups>) -> Result<(), BoxError> {
    let Some(continuous) = &backups.continuous else { return Ok(()) };
    let leader = Leader::new(&backups, continuous);
    let mut backoff = Backoff::new(BackoffOptions { initial: INTERVAL, max: MAX_RESTART_DELAY, ..Default::default() });
    let mut attempts = Attempts::default();
    loop {
        let started_at = Instant::now();
        let Err(error) = Box::pin(leader.follow(&mut attempts)).await;
        leader.record_failure(format!("{error:#}"));
        *continuous.upload_error.lock() = UploadError::default();
        if started_at.elapsed() > 10 * MAX_RESTART_DELAY {
            backoff.reset();
        }
        let _ = timeout_at(Instant::now() + backoff.next_delay(), continuous.maintenance_requested.notified()).await;
    }
}

/// The results of the leader's earlier attempts to follow a timeline.
#[derive(Default)]
struct Attempts {
    /// The moments in which this process has found damage.
    damaged: BTreeSet<String>,
    /// The ID of a first checkpoint that was uploaded, but could not be read yet.
    first_checkpoint: Option<String>,
}

/// Makes the report available, until it is dropped when another replica takes over.
struct Leader<'a> {
    backups: &'a Backups,
    continuous: &'a Continuous,
}

impl<'a> Leader<'a> {
    fn new(backups: &'a Backups, continuous: &'a Continuous) -> Self {
        *continuous.report.lock() = Some(Report::new(Timestamp::now()));
        Self { backups, continuous }
    }

    fn record_failure(&self, error: String) {
        tracing::warn!(error, "the continuous backup has failed");
        self.backups.metrics.backups.failures.increment("continuous");
        self.continuous.update(|report| report.error = Some(error));
    }

    /// Continues or starts a timeline, and runs until that must be done again.
    async fn follow(&self, attempts: &mut Attempts) -> Result<std::convert::Infallible> {
        let follower = self.open(attempts).await?;
        *self.continuous.upload_error.lock() = follower.upload_error();
        tokio::select! {
            error = self.run_rounds(follower) => Err(error),
            error = maintenance::run(self.backups, self.continuous, &mut attempts.damaged) => Err(error),
        }
    }

    async fn open(&self, attempts: &mut Attempts) -> Result<Follower> {
        let Self { backups, continuous } = self;
        backups.succession.require_current().await?;
        let checkpoint = match attempts.first_checkpoint.take() {
            Some(checkpoint) => checkpoint,
            None => match self.continue_timeline(attempts.damaged.clone()).await? {
                Some(follower) => return Ok(follower),
                None => self.create_first_checkpoint().await.context("cannot take the first checkpoint")?,
            },
        };
        let result = continuous.repository.follow_checkpoint(backups.source.clone(), checkpoint.clone()).await;
        // Invariant: nothing is uploaded twice. If only a read has failed, the next attempt uses the same checkpoint.
        if matches!(result, Err(backup::Error::Repository(_) | backup::Error::Io(_))) {
            attempts.first_checkpoint = Some(checkpoint);
        }
        result.context("cannot read the first checkpoint")
    }

    /// Returns `None` if the server needs a new timeline.
    async fn continue_timeline(&self, mut damaged: BTreeSet<String>) -> Result<Option<Follower>> {
        let Self { backups, continuous } = self;
        let status = backups.status().await?;
        damaged.extend(status.damaged);
        let continued = continuous.repository.continue_timeline(backups.source.clone(), &status.server, damaged);
        match backups.write(continued).await {
            Err(error @ backup::Error::DamagedBackup(_)) => {
                tracing::error!(%error, "cannot continue the timeline");
                Ok(None)
            }
            result => Ok(result?),
        }
    }

    async fn create_first_checkpoint(&self) -> Result<String> {
        let Self { backups, continuous } = self;
        let server = backups.server_id().await?;
        let _lock = backups.operation_lock.lock().await;
        tracing::info!("starting a timeline of the continuous backup");
        let id = backups.write(continuous.repository.create_first_checkpoint(backups.source.clone(), &server)).await?;
        let mut status = backups.status().await?;
        status.first_checkpoint = Some(id.clone());
        status.save(&*backups.store).await?;
        Ok(id)
    }

    /// Returns the error that ends the follower.
    async fn run_rounds(&self, mut follower: Follower) -> anyhow::Error {
        let Self { backups, continuous } = self;
        let mut backoff = Backoff::new(ROUND_BACKOFF);
        // The last request to check the timeline that was passed on. The first round passes one on in any case.
        let mut handled_check = None;
        loop {
            if let Ok(Some(successor)) = backups.succession.successor().await {
                return anyhow::anyhow!(super::succession::describe_replacement(&successor));
            }
            let round_started = Instant::now();
            let boot_time = BootTime::read();
            let (captured_at, requests) = continuous.start_round();
            if requests.is_sweep {
                follower.request_sweep();
            }
            let result = follower.advance(captured_at, requests.clusters.iter().cloned().collect()).await;
            self.count_uploads();
            let progress = match result {
                Ok(progress) => progress,
                Err(failure) if failure.is_fatal => return failure.error.into(),
                Err(failure) => {
                    continuous.requests.lock().clusters.extend(requests.clusters);
                    self.record_failure(failure.error.to_string());
                    sleep(backoff.next_delay()).await;
                    continue;
                }
            };
            backoff.reset();
            let timeline = server_of(&progress.moment).to_owned();
            let new_objects = continuous.new_objects.fetch_add(progress.new_objects, Ordering::Relaxed);
            self.record_progress(captured_at, boot_time, progress).await;
            let requested_check = Some(self.last_check_request().await);
            if requested_check != handled_check || new_objects >= maintenance::MAX_OBJECTS_PER_CHECKPOINT {
                handled_check = requested_check;
                continuous.maintenance_requested.notify_one();
            }
            if let Ok(status) = backups.status().await
                && status.damaged.iter().any(|id| server_of(id) == timeline)
            {
                return anyhow::anyhow!("a verification has found damage in its timeline, so it starts another");
            }
            sleep_until(round_started + MIN_INTERVAL).await;
            let _ = timeout_at(round_started + INTERVAL, continuous.round_requested.notified()).await;
        }
    }

    fn count_uploads(&self) {
        let uploaded_bytes = self.continuous.repository.uploaded_bytes();
        let counted_bytes = self.continuous.counted_bytes.swap(uploaded_bytes, Ordering::Relaxed);
        self.backups.metrics.backups.uploaded_bytes.inc_by(uploaded_bytes - counted_bytes);
    }

    async fn record_progress(&self, captured_at: Timestamp, boot_time: Option<BootTime>, progress: Progress) {
        let Self { backups, continuous } = self;
        // This precedes the report, so a deletion that has waited for the round finds the entry that it replaces.
        if let Err(error) = deleted::record(&*backups.store, &progress.deleted_clusters).await {
            tracing::warn!(error = format!("{error:#}"), "cannot list a deleted cluster as restorable");
        }
        continuous.update(|report| report.record(captured_at, boot_time, progress));
    }

    /// Identifies the last [`Backups::request_timeline_check`] of any replica. An error only causes another check.
    async fn last_check_request(&self) -> Revision {
        match self.backups.store.get(TIMELINE_CHECK_KEY.as_bytes(), None).await {
            Ok(Some(entry)) => entry.modified,
            Ok(None) | Err(_) => Revision(0),
        }
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        *self.continuous.report.lock() = None;
        *self.continuous.upload_error.lock() = UploadError::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::health::tests::{MOMENT, health};

    #[test]
    fn a_moment_is_lost_if_no_restore_gives_it_or_its_timeline_was_left() {
        assert!(!is_lost(&health(|_| ()), MOMENT));
        assert!(is_lost(&health(|plan| plan.last_moment = None), MOMENT));
        assert!(is_lost(&health(|_| ()), "20260101-000009-000-0000000c"));
    }
}
