//! Runs the continuous backup on the leader, and answers the other replicas' questions about it.

mod deleted;
mod last_moment;
mod maintenance;
mod report;

pub use last_moment::LastMomentSaver;
pub(crate) use report::Report;

use super::Backups;
use anyhow::{Context, Result, bail};
use backup::repository::{Follower, Repository, UploadError, server_of};
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::{Backoff, BackoffOptions, BoxError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

/// The time between the starts of two rounds.
const INTERVAL: Duration = Duration::from_secs(5);
/// The interval, and the time for a round. It is within the timeout of a client's request.
const NEXT_ROUND_TIMEOUT: Duration = Duration::from_secs(9);
/// A request starts a round early, but not sooner than this after the last one.
const MIN_INTERVAL: Duration = Duration::from_millis(500);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(60);
/// How long [`Backups::save_moment`] waits. A large volume is read once after its node has stopped.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);
const SAVE_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// [`Backups::save_moment`] waits only this long for a continuous backup that fails or does not run.
const SAVE_FAILURE_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of the continuous backup in this process.
pub(super) struct Continuous {
    pub(super) window: Duration,
    /// A handle of its own, so that its uploads are not counted as those of a scheduled backup.
    repository: Repository,
    counted_bytes: AtomicU64,
    /// Present while this process is the leader.
    report: Mutex<Option<Report>>,
    upload_error: Mutex<UploadError>,
    /// The clusters that the next round checks.
    requested: Mutex<BTreeSet<String>>,
    /// Whether the next round checks all files.
    is_sweep_requested: AtomicBool,
    round_requested: Notify,
    /// The objects that were added since the last checkpoint.
    new_objects: AtomicU64,
    pub(super) maintenance_requested: Notify,
}

impl Continuous {
    pub(super) fn new(window: Duration, repository: Repository) -> Self {
        Self {
            window,
            repository,
            counted_bytes: AtomicU64::new(0),
            report: Mutex::default(),
            upload_error: Mutex::default(),
            requested: Mutex::default(),
            is_sweep_requested: AtomicBool::new(false),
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
}

impl Backups {
    /// Returns the report of this process, if it is the leader. A round that starts after the report's time has checked
    /// `cluster`.
    pub(crate) fn own_report(&self, cluster: Option<&str>) -> Option<Report> {
        let continuous = self.continuous.as_ref()?;
        let mut report = continuous.report.lock().clone()?;
        if let Some(cluster) = cluster {
            continuous.requested.lock().insert(cluster.to_owned());
            continuous.round_requested.notify_one();
        }
        report.time = Timestamp::now();
        report.error = continuous.upload_error.lock().get().or(report.error);
        Some(report)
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
                    Ok(Some(moment)) => return Ok(moment.to_owned()),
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
}

/// Runs until it is cancelled.
pub(super) async fn run(backups: Arc<Backups>) -> Result<(), BoxError> {
    let Some(continuous) = &backups.continuous else { return Ok(()) };
    let leader = Leader::new(&backups, continuous);
    let mut backoff = Backoff::new(BackoffOptions { initial: INTERVAL, max: MAX_RESTART_DELAY, ..Default::default() });
    // The moments in which this process has found damage.
    let mut damaged = BTreeSet::new();
    loop {
        let started_at = Instant::now();
        let Err(error) = Box::pin(leader.follow(&mut damaged)).await;
        leader.record_failure(format!("{error:#}"));
        *continuous.upload_error.lock() = UploadError::default();
        if started_at.elapsed() > 10 * MAX_RESTART_DELAY {
            backoff.reset();
        }
        let _ = timeout_at(Instant::now() + backoff.next_delay(), continuous.maintenance_requested.notified()).await;
    }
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
    async fn follow(&self, damaged: &mut BTreeSet<String>) -> Result<std::convert::Infallible> {
        let follower = self.open(damaged.clone()).await?;
        *self.continuous.upload_error.lock() = follower.upload_error();
        tokio::select! {
            error = self.run_rounds(follower) => Err(error),
            error = maintenance::run(self.backups, self.continuous, damaged) => Err(error),
        }
    }

    async fn open(&self, mut damaged: BTreeSet<String>) -> Result<Follower> {
        let Self { backups, continuous } = self;
        backups.succession.require_current().await?;
        let status = backups.status().await?;
        damaged.extend(status.damaged);
        let continued = continuous.repository.continue_timeline(backups.source.clone(), &status.server, damaged);
        match backups.write(continued).await {
            Ok(Some(follower)) => return Ok(follower),
            Ok(None) => {}
            Err(error @ backup::Error::DamagedBackup(_)) => tracing::error!(%error, "cannot continue the timeline"),
            Err(error) => return Err(error.into()),
        }
        let _lock = backups.operation_lock.lock().await;
        tracing::info!("starting a timeline of the continuous backup");
        let follower =
            backups.write(continuous.repository.start_timeline(backups.source.clone(), &status.server)).await;
        follower.context("cannot take the first checkpoint")
    }

    /// Returns the error that ends the follower.
    async fn run_rounds(&self, mut follower: Follower) -> anyhow::Error {
        let Self { backups, continuous } = self;
        let mut is_first = true;
        loop {
            if let Ok(Some(successor)) = backups.succession.successor().await {
                return anyhow::anyhow!(super::succession::describe_replacement(&successor));
            }
            let round_started = Instant::now();
            // The time precedes the requests, so a round that started after a request has seen it.
            let captured_at = Timestamp::now();
            let requested = std::mem::take(&mut *continuous.requested.lock());
            if continuous.is_sweep_requested.swap(false, Ordering::SeqCst) {
                follower.request_sweep();
            }
            let result = follower.advance(captured_at, requested.iter().cloned().collect()).await;
            let uploaded_bytes = continuous.repository.uploaded_bytes();
            let counted_bytes = continuous.counted_bytes.swap(uploaded_bytes, Ordering::Relaxed);
            backups.metrics.backups.uploaded_bytes.inc_by(uploaded_bytes - counted_bytes);
            match result {
                Ok(progress) => {
                    if let Err(error) = deleted::record(&*backups.store, &progress.deleted_clusters).await {
                        tracing::warn!(error = format!("{error:#}"), "cannot list a deleted cluster as restorable");
                    }
                    let timeline = server_of(&progress.moment).to_owned();
                    let new_objects = continuous.new_objects.fetch_add(progress.new_objects, Ordering::Relaxed);
                    continuous.update(|report| report.record(captured_at, progress));
                    if is_first || new_objects >= maintenance::MAX_OBJECTS_PER_CHECKPOINT {
                        continuous.maintenance_requested.notify_one();
                    }
                    is_first = false;
                    if let Ok(status) = backups.status().await
                        && status.damaged.iter().any(|id| server_of(id) == timeline)
                    {
                        return anyhow::anyhow!(
                            "a verification has found damage in its timeline, so it starts another"
                        );
                    }
                }
                Err(failure) if failure.is_fatal => return failure.error.into(),
                Err(failure) => {
                    continuous.requested.lock().extend(requested);
                    self.record_failure(failure.error.to_string());
                }
            }
            sleep_until(round_started + MIN_INTERVAL).await;
            let _ = timeout_at(round_started + INTERVAL, continuous.round_requested.notified()).await;
        }
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        *self.continuous.report.lock() = None;
        *self.continuous.upload_error.lock() = UploadError::default();
    }
}
