//! Starts backups and verifications when they are due, and retries them.

use super::status::{Operation, Status};
use super::{BackupConfig, Backups};
use jiff::Timestamp;
use runtime::{Backoff, BackoffOptions, BoxError};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const FIRST_RETRY_DELAY: Duration = Duration::from_secs(30);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3600);
/// The pause after a success, in which the other job can start even if this one takes longer than its interval.
const MIN_PAUSE: Duration = Duration::from_secs(1);
/// The schedule notices a change of the clock, or an operation of another replica, within this time.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// A scheduled operation and its retries.
struct Job {
    operation: Operation,
    interval: Duration,
    backoff: Backoff,
    retry_at: Instant,
}

impl Job {
    fn new(operation: Operation, interval: Duration) -> Self {
        let (initial, max) = (FIRST_RETRY_DELAY.min(interval), MAX_RETRY_DELAY.min(interval));
        let backoff = Backoff::new(BackoffOptions { initial, max, ..BackoffOptions::default() });
        Self { operation, interval, backoff, retry_at: Instant::now() }
    }

    /// Returns the time until the job is due, without its back-off, or `None` if it is not scheduled.
    fn due_in(&self, status: &Status, now: Timestamp) -> Option<Duration> {
        if self.interval.is_zero() {
            return None;
        }
        let last_run = match self.operation {
            _ if status.repair == Some(self.operation) => None,
            Operation::Backup if status.lacks_backup_with_active_key() => None,
            Operation::Backup => status.last_backup.as_ref().map(|backup| backup.started_at),
            _ => Some(status.verified_at?),
        };
        // A last run in the future means that the clock was set back.
        let age = last_run.and_then(|time| Duration::try_from(now.duration_since(time)).ok());
        let Some(mut age) = age else { return Some(Duration::ZERO) };
        if self.operation == Operation::Backup {
            age += status.backward_step.unsigned_abs();
        }
        Some(self.interval.saturating_sub(age))
    }
}

/// Runs until it is cancelled, or the store fails.
pub(super) async fn run(backups: Arc<Backups>) -> Result<(), BoxError> {
    let BackupConfig { interval, verify_interval, .. } = backups.target.config;
    let mut jobs = [Job::new(Operation::Backup, interval), Job::new(Operation::Verify, verify_interval)];
    let _gauge = IntervalGauge::new(&backups, interval);
    loop {
        let lock = backups.operation_lock.lock().await;
        let mut status = backups.status().await?;
        let was_disabled = std::mem::take(&mut status.is_disabled);
        if (status.record_clock(backups.target.config.retention) || was_disabled)
            && let Err(error) = status.save(&*backups.store).await
        {
            tracing::warn!(error = format!("{error:#}"), "cannot update the status of the backups");
        }
        let now = Timestamp::now();
        backups.observer.status_changed.notify_one();
        let is_replaced = backups.succession.successor().await?.is_some();
        let scheduled = jobs.iter_mut().filter_map(|job| {
            if is_replaced {
                return None;
            }
            let backoff = job.retry_at.saturating_duration_since(Instant::now());
            Some((job.due_in(&status, now)?.max(backoff), job))
        });
        match scheduled.min_by_key(|(delay, _)| *delay) {
            Some((Duration::ZERO, job)) => {
                let result = match job.operation {
                    Operation::Backup => backups.back_up().await.map(drop),
                    _ => backups.verify().await.map(drop),
                };
                if result.is_ok() {
                    job.backoff.reset();
                    job.retry_at = Instant::now() + MIN_PAUSE;
                } else {
                    job.retry_at = Instant::now() + job.backoff.next_delay();
                }
            }
            next => {
                drop(lock);
                let delay = next.map_or(POLL_INTERVAL, |(delay, _)| delay.min(POLL_INTERVAL));
                let _ = tokio::time::timeout(delay, backups.status_changed.notified()).await;
            }
        }
    }
}

/// Resets the gauge on drop, when another replica takes over.
struct IntervalGauge<'a>(&'a Backups);

impl<'a> IntervalGauge<'a> {
    fn new(backups: &'a Backups, interval: Duration) -> Self {
        backups.metrics.backups.interval_seconds.set(interval.as_secs() as i64);
        Self(backups)
    }
}

impl Drop for IntervalGauge<'_> {
    fn drop(&mut self) {
        self.0.metrics.backups.interval_seconds.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::status::LastBackup;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn jobs_are_due_after_their_interval_and_new_damage_is_repaired_once() {
        let start: Timestamp = "2026-01-01T00:00:00Z".parse().unwrap();
        let jobs = [Job::new(Operation::Backup, 24 * HOUR), Job::new(Operation::Verify, 168 * HOUR)];
        let hours = |status: &Status, now| jobs.each_ref().map(|job| Some(job.due_in(status, now)?.as_secs() / 3600));
        let mut status = Status::default();
        assert_eq!(hours(&status, start), [Some(0), None]);
        assert_eq!(Job::new(Operation::Backup, Duration::ZERO).due_in(&status, start), None);

        status.last_backup =
            Some(LastBackup { id: "a".into(), started_at: start, omitted_files: 0, key_id: String::new() });
        status.verified_at = Some(start);
        assert_eq!(hours(&status, start + 4 * HOUR), [Some(20), Some(164)]);
        assert_eq!(hours(&status, start + 30 * HOUR), [Some(0), Some(138)]);
        assert_eq!(hours(&status, start - HOUR), [Some(0), Some(0)]);
        let mut set_back = status.clone();
        set_back.backward_step = jiff::SignedDuration::from_hours(3);
        assert_eq!(hours(&set_back, start + HOUR), [Some(20), Some(167)]);

        status.record_verification(["a".to_owned()].into_iter(), start);
        assert_eq!(hours(&status, start), [Some(0), Some(168)]);
        status.repair = Some(Operation::Verify);
        assert_eq!(hours(&status, start), [Some(24), Some(0)]);
        status.record_verification(["a".to_owned()].into_iter(), start);
        assert_eq!(hours(&status, start), [Some(24), Some(168)]);
    }
}
