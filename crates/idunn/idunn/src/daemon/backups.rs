//! Scheduled backups: requests one at the times in the `backup.schedule` of the deployed release's binding.

use super::shared::{BoxError, Daemon, now};
use super::supervision::SLOW_WORK_AGE;
use crate::config::document::text::ScheduleText;
use crate::release::instance::new_request_id;
use crate::state::restore_point::{self, Records};
use crate::state::snapshots::Snapshots;
use crate::store::failures::Cause;
use crate::workload::supervisor::control;
use idunn_promotion::{Operation, Request, TargetState, WaitReason};
use idunn_runtime::{Digest, unix_millis};
use std::time::{Duration, Instant};

/// A scheduled backup is never queued behind another request.
const MAX_QUEUED_REQUESTS: usize = 1;

/// A backup begins this long after its time, so that a job with the same time has started and is waited for.
const START_DELAY_SECONDS: u64 = 2;

/// How often a backup that is due checks whether the work in flight has ended.
const WORK_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest time that a backup waits for commands and slow requests, which have no timeout of their own.
const MAX_SLOW_WORK_WAIT_SECONDS: u64 = 3600;

/// The requester that scheduled backups record.
pub(super) const SCHEDULE_REQUESTER: &str = "schedule";

/// The backup schedule of one target.
#[derive(Default)]
pub(super) struct BackupSchedule {
    /// The release from whose binding `next` was computed.
    release: Option<Digest>,
    /// The schedule, and the Unix time in seconds at which the next backup is due.
    next: Option<(ScheduleText, u64)>,
    /// The Unix time in seconds at which `next` was first computed. A backup that is caught up on has waited since then.
    loaded_at: u64,
    /// Since when a deployment has waited for a dependency, or when that was last reported.
    blocked_since: Option<Instant>,
}

impl BackupSchedule {
    /// Opens an incident if a backup is due while it, or a deployment before it, keeps waiting for a dependency. Such a
    /// wait has no deadline, so the backup never fails.
    pub(super) fn report_delay(&mut self, daemon: &Daemon, state: &TargetState, reasons: &[WaitReason]) {
        let unmet = reasons.iter().find_map(|reason| match reason {
            WaitReason::Missing(unmet) => Some(unmet),
            _ => None,
        });
        let Some(unmet) = unmet else {
            self.blocked_since = None;
            return;
        };
        let blocked_since = self.blocked_since.get_or_insert_with(Instant::now);
        if blocked_since.elapsed() < daemon.options.resync_interval {
            return;
        }
        *blocked_since = Instant::now();
        if let Err(error) = report_if_due(daemon, state, &unmet.reason) {
            tracing::warn!(target = %state.target, "cannot report a delayed backup: {}", runtime::error_chain(&*error));
        }
    }

    /// Requests a backup if one is due and the service is up and idle. Returns the time until the next.
    pub(super) fn tick(&mut self, daemon: &Daemon, state: &TargetState) -> Option<Duration> {
        let is_idle = state.transactions().next().is_none() && state.queue.is_empty();
        let release = state.serving().filter(|_| is_idle)?.release;
        let now = (unix_millis() / 1000).saturating_sub(START_DELAY_SECONDS);
        if self.release != Some(release.id) {
            let built = daemon.release_store.get(&state.target, &release.id).ok()?;
            let binding = built.plan.binding();
            let schedule = binding.backup.schedule.clone().filter(|_| release.policy.needs_lease);
            self.release = Some(release.id);
            self.loaded_at = now;
            self.next = schedule.map(|schedule| {
                // Count from the last backup, to catch up on one that fell due while the daemon was stopped.
                let last = Snapshots::of(binding).newest_backup().unwrap_or_default();
                let due = schedule.next_after(last.map_or(now, |last| now.min(last.unix_millis / 1000)));
                (schedule, due)
            });
        }
        let (schedule, due) = self.next.as_mut()?;
        if *due <= now {
            let waited_seconds = now.saturating_sub(self.loaded_at.max(*due));
            if waits_for_job(daemon, state, now - *due) || waits_for_slow_work(daemon, state, waited_seconds) {
                return Some(WORK_POLL_INTERVAL);
            }
            match request_backup(daemon, state) {
                // An operator's concurrent request comes first, and wakes this loop.
                Ok(false) => return None,
                Ok(true) => {}
                Err(error) => {
                    let reason = runtime::error_chain(&*error);
                    tracing::warn!(target = %state.target, "cannot request a backup: {reason}");
                    // The incident log is on the same disk as the request, so it may have the same problem.
                    let _ = daemon.record_failed_backup(&state.target, &reason);
                }
            }
            *due = schedule.next_after(now);
        }
        Some(Duration::from_secs(*due - now))
    }
}

fn report_if_due(daemon: &Daemon, state: &TargetState, reason: &str) -> Result<(), BoxError> {
    let target = &state.target;
    let Some(current) = state.serving().filter(|current| current.release.policy.needs_lease) else {
        return Ok(());
    };
    let built = daemon.release_store.get(target, &current.release.id)?;
    let binding = built.plan.binding();
    let Some(schedule) = binding.backup.schedule.as_ref() else { return Ok(()) };
    let newest = Snapshots::of(binding).newest_backup()?;
    let last_millis = newest.map_or(current.serving_since.unix_millis, |backup| backup.unix_millis);
    if schedule.next_after(last_millis / 1000) > unix_millis() / 1000 {
        return Ok(());
    }
    let text = format!("a scheduled backup of {target} is delayed: {reason}; see `idunn status {target}`");
    daemon.open_incident(target, Cause::Backup, text)
}

/// Returns whether a backup should let a running job finish. It waits at most as long as one job may run, because
/// overlapping jobs could postpone it forever.
fn waits_for_job(daemon: &Daemon, state: &TargetState, waited_seconds: u64) -> bool {
    let check = || {
        let current = state.serving()?;
        let built = daemon.release_store.get(&state.target, &current.release.id).ok()?;
        let longest_run = built.plan.recipe().program.as_ref()?.jobs.values().map(|job| job.timeout_seconds).max()?;
        let report = daemon.drivers.report(&built, &current.backend.instance).ok()?;
        Some(!report.running_jobs.is_empty() && waited_seconds <= longest_run.into())
    };
    check().unwrap_or(false)
}

/// Returns whether a backup should let a command of `idunn run` or a slow request finish, which its restart would end.
fn waits_for_slow_work(daemon: &Daemon, state: &TargetState, waited_seconds: u64) -> bool {
    let oldest_work = || {
        let current = state.serving()?;
        let built = daemon.release_store.get(&state.target, &current.release.id).ok()?;
        let driver = daemon.drivers.workload(built.plan.binding()).ok()?;
        control::oldest_work(&*driver, &current.backend.instance).ok()?
    };
    waited_seconds <= MAX_SLOW_WORK_WAIT_SECONDS && oldest_work().is_some_and(|age| age >= SLOW_WORK_AGE)
}

/// Queues a backup. Returns false if the target's record has changed.
fn request_backup(daemon: &Daemon, state: &TargetState) -> Result<bool, BoxError> {
    let (id, records) = (new_request_id(&state.target)?, Records::of(&daemon.options.paths, &state.target));
    records.set_request(&id, &restore_point::Request::Backup)?;
    let request =
        Request { id: id.clone(), kind: Operation::Restart, requested_by: SCHEDULE_REQUESTER.to_owned(), at: now()? };
    let is_queued = daemon.state_store.replace(Some(state), &state.submit(request, MAX_QUEUED_REQUESTS)?)?;
    if !is_queued {
        records.remove_request(&id)?;
    }
    Ok(is_queued)
}
