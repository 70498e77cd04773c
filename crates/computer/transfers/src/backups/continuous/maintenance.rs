//! Checks that the timeline is in the repository, adds checkpoints to it, and prunes the moments that have left the
//! window. It runs beside the rounds, so neither waits for the other.

use super::{Backups, Continuous, deleted};
use crate::backups::window::Reading;
use anyhow::{Result, anyhow};
use backup::repository::exact_time_of;
use jiff::Timestamp;
use runtime::{Backoff, BackoffOptions};
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// A restore sends one request for each object since its checkpoint.
pub(super) const MAX_OBJECTS_PER_CHECKPOINT: u64 = 10_000;
const CHECKPOINTS_PER_WINDOW: u32 = 4;
const RUNS_PER_WINDOW: u32 = 24;
const MIN_INTERVAL: Duration = Duration::from_secs(5);
const MAX_INTERVAL: Duration = Duration::from_secs(3600);
const FULL_PRUNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The pause after a failed run. A request for another run does not shorten it.
const BACKOFF: BackoffOptions =
    BackoffOptions { initial: MIN_INTERVAL, max: Duration::from_secs(60), factor: 2.0, jitter: 0.0 };

/// Returns the error after which the timeline cannot be continued, and adds its last moment to `damaged`.
pub(super) async fn run(backups: &Backups, continuous: &Continuous, damaged: &mut BTreeSet<String>) -> anyhow::Error {
    let interval = (continuous.window / RUNS_PER_WINDOW).clamp(MIN_INTERVAL, MAX_INTERVAL);
    let mut maintenance = Maintenance { backups, continuous, fully_pruned_at: Instant::now() };
    let mut backoff = Backoff::new(BACKOFF);
    // An idle server has nothing to maintain once this is its only moment.
    let mut only_moment = None;
    // The report may have a moment of the former timeline until the first round.
    let started_at = Timestamp::now();
    loop {
        let is_requested = tokio::time::timeout(interval, continuous.maintenance_requested.notified()).await.is_ok();
        let report = backups.own_report(None).filter(|report| report.captured_at >= Some(started_at));
        let Some(moment) = report.and_then(|report| report.moment) else { continue };
        if !is_requested && only_moment.as_ref() == Some(&moment) {
            continue;
        }
        let result = Box::pin(maintenance.run_once(&moment)).await;
        match result.as_ref().map_err(anyhow::Error::downcast_ref) {
            Ok(true) => only_moment = Some(moment),
            Err(Some(backup::Error::NoSuchBackup(_))) => return anyhow!("its timeline is no longer in the repository"),
            Err(Some(error @ backup::Error::DamagedBackup(_))) => {
                damaged.insert(moment);
                return anyhow!("{error}");
            }
            _ => {}
        }
        let error = result.err().map(|error| format!("{error:#}"));
        if let Some(error) = &error {
            tracing::warn!(error, "cannot add a checkpoint to the continuous backup, or prune it");
            backups.metrics.backups.failures.increment("continuous");
        } else {
            backoff.reset();
        }
        continuous.update(|report| report.maintenance_error = error);
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

struct Maintenance<'a> {
    backups: &'a Backups,
    continuous: &'a Continuous,
    fully_pruned_at: Instant,
}

impl Maintenance<'_> {
    /// Takes the steps that are due, so a run after a failure skips those that have succeeded. Returns whether the last
    /// moment, `moment`, is the only one of this server.
    async fn run_once(&mut self, moment: &str) -> Result<bool> {
        let backups = self.backups;
        let continuous = self.continuous;
        let now = Timestamp::now();
        let new_objects = continuous.new_objects.load(Ordering::Relaxed);
        // Invariant: no round continues a timeline that cannot be restored. A round looks only for its predecessor.
        let (checkpoint, later_moments) = continuous.repository.check_moment(moment).await?;
        if continuous.report.lock().as_ref().is_some_and(|report| report.first_moment_at.is_none()) {
            self.count_moments().await?;
        }
        let age = exact_time_of(&checkpoint).map_or(Duration::MAX, |time| now.duration_since(time).unsigned_abs());
        let is_due = age >= continuous.window / CHECKPOINTS_PER_WINDOW || new_objects >= MAX_OBJECTS_PER_CHECKPOINT;

        let lock = backups.operation_lock.lock().await;
        let window = self.measure_window().await?;
        if later_moments > 0 && is_due {
            // After a failure, the next attempt waits for its interval.
            continuous.new_objects.fetch_sub(new_objects, Ordering::Relaxed);
            backups.write(continuous.repository.create_checkpoint(moment)).await?;
            tracing::info!(moment, "added a checkpoint to the continuous backup");
        }
        // A new timeline has nothing to prune.
        let pruned = if age >= continuous.window / RUNS_PER_WINDOW { self.prune_moments().await } else { Ok(()) };
        // A retention lock that is longer than the window refuses a deletion in every run. The other steps must go on.
        let fully_pruned = self.prune_fully_if_due().await;
        drop(lock);
        deleted::forget_before(&*backups.store, now.checked_sub(window)?).await?;
        let moment_count = self.count_moments().await?;
        pruned?;
        fully_pruned?;
        Ok(moment_count == 1 && later_moments == 0)
    }

    /// Records the clock, and returns how far the window reaches back by it. The caller holds the lock.
    async fn measure_window(&self) -> Result<Duration> {
        let window = self.continuous.window;
        let Some(now) = Reading::take() else { return Ok(window) };
        let mut status = self.backups.status().await?;
        if status.clock_readings.record(now.clone(), window) {
            status.save(&*self.backups.store).await?;
        }
        Ok(status.clock_readings.extend(window, &now))
    }

    /// The caller holds the lock.
    async fn prune_moments(&self) -> Result<()> {
        let status = self.backups.status().await?;
        let retention = status.retention(self.backups.target.config.retention);
        let prune = self.continuous.repository.prune_timelines(&status.server, retention, status.damaged);
        self.backups.write(prune).await?;
        Ok(())
    }

    /// Expired checkpoints are deleted by the pruning after a scheduled backup, which may be rare or turned off. The caller
    /// holds the lock.
    async fn prune_fully_if_due(&mut self) -> Result<()> {
        let backups = self.backups;
        let interval = backups.target.config.interval;
        let is_rare = interval.is_zero() || interval > FULL_PRUNING_INTERVAL;
        if is_rare && self.fully_pruned_at.elapsed() >= FULL_PRUNING_INTERVAL {
            self.fully_pruned_at = Instant::now();
            let status = backups.status().await?;
            let retention = status.retention(backups.target.config.retention);
            let prune = self.continuous.repository.prune(&status.server, retention, status.damaged);
            backups.write(prune).await?;
        }
        Ok(())
    }

    /// Counts the moments of this server, and reports the time of the first one.
    async fn count_moments(&self) -> Result<u64> {
        let server = self.backups.status().await?.server;
        let mut timelines = self.continuous.repository.timelines().await?;
        let first_moment_at = timelines.iter().map(|timeline| timeline.from).min();
        self.continuous.update(|report| report.first_moment_at = first_moment_at);
        timelines.retain(|timeline| timeline.server == server);
        Ok(timelines.iter().map(|timeline| timeline.moments).sum())
    }
}
