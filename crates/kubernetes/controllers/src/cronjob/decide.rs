//! Decides which Jobs a CronJob creates and deletes.
//!
//! Source: the Kubernetes documentation of CronJobs.

use crate::event::PlannedEvent;
use crate::meta::{controller_reference, name, uid};
use cron::{MAX_MISSED_RUNS, PastRuns, Schedule};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

const SCHEDULED_ANNOTATION: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// The changes of one reconcile.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The Job to create, and its scheduled time.
    pub(super) job_to_create: Option<(Job, Timestamp)>,
    /// Jobs that are replaced or exceed the history limits.
    pub(super) jobs_to_delete: Vec<Arc<Job>>,
    pub(super) status: CronJobStatus,
    pub(super) events: Vec<PlannedEvent>,
    pub(super) requeue_after: Option<Duration>,
}

/// `Complete` or `Failed` if the Job has finished.
fn finished_condition(job: &Job) -> Option<&str> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let terminal = conditions
        .iter()
        .find(|condition| condition.status == "True" && matches!(condition.type_.as_str(), "Complete" | "Failed"));
    terminal.map(|condition| condition.type_.as_str())
}

/// Plans a reconcile. `owned_jobs` holds the CronJob's Jobs.
pub(super) fn plan(cron_job: &CronJob, spec: &CronJobSpec, owned_jobs: &[Arc<Job>], now: Timestamp) -> Plan {
    let old_status = cron_job.status.clone().unwrap_or_default();
    let running: Vec<&Arc<Job>> = owned_jobs.iter().filter(|job| finished_condition(job).is_none()).collect();
    let completion_times =
        owned_jobs.iter().filter_map(|job| job.status.as_ref()?.completion_time.as_ref().map(|time| time.0));
    let mut plan = Plan {
        status: CronJobStatus {
            active: active_references(old_status.active.as_deref().unwrap_or_default(), &running),
            last_successful_time: completion_times
                .max()
                .max(old_status.last_successful_time.map(|time| time.0))
                .map(Time),
            last_schedule_time: old_status.last_schedule_time.clone(),
        },
        jobs_to_delete: excess_history(spec, owned_jobs),
        ..Plan::default()
    };
    let was_active: HashSet<&str> =
        old_status.active.iter().flatten().filter_map(|active| active.uid.as_deref()).collect();
    for job in owned_jobs.iter().filter(|job| finished_condition(job).is_some()) {
        if was_active.contains(uid(&job.metadata)) {
            let outcome = finished_condition(job).unwrap_or_default();
            plan.events.push(PlannedEvent::normal(
                "SawCompletedJob",
                format!("Saw completed job: {}, condition: {outcome}", name(&job.metadata)),
            ));
        }
    }
    if spec.suspend == Some(true) {
        return plan;
    }
    let time_zone = match spec.time_zone.as_deref() {
        None => TimeZone::UTC,
        Some(name) => match TimeZone::get(name) {
            Ok(time_zone) => time_zone,
            Err(error) => {
                plan.events
                    .push(PlannedEvent::warning("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}")));
                return plan;
            }
        },
    };
    let schedule = match Schedule::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(cause) => {
            plan.events.push(PlannedEvent::warning(
                "UnparseableSchedule",
                format!("unparseable schedule: {:?} : {cause}", spec.schedule),
            ));
            return plan;
        }
    };
    let due = due_runs(cron_job, spec, &schedule, &time_zone, now);
    // An `@every` schedule counts from the previous run. Counting only from now would postpone the next run at each
    // reconcile, such as the one after a restart or hibernation.
    let previous_run = due.as_ref().map(|runs| runs.last).or_else(|| last_run_or_creation(cron_job));
    let next_runs = previous_run.into_iter().chain([now]).filter_map(|after| schedule.next(after, &time_zone));
    plan.requeue_after = next_runs.filter(|next| *next > now).min().map(|next| delay_until(next, now));
    if plan.requeue_after.is_none() {
        let message = format!("the schedule {:?} has no next run; check its day and month", spec.schedule);
        plan.events.push(PlannedEvent::warning("InvalidSchedule", message));
    }
    let Some(PastRuns { last: scheduled_time, count }) = due else { return plan };
    if count > MAX_MISSED_RUNS {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.events.push(PlannedEvent::warning("TooManyMissedTimes", message));
    }
    let job = build_job(cron_job, spec, scheduled_time, &time_zone);
    if owned_jobs.iter().any(|existing| name(&existing.metadata) == name(&job.metadata)) {
        return plan;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !running.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.events.push(PlannedEvent::normal("JobAlreadyActive", message));
            return plan;
        }
        Some("Replace") => plan.jobs_to_delete.extend(running.into_iter().cloned()),
        _ => {}
    }
    plan.job_to_create = Some((job, scheduled_time));
    plan
}

/// The delay until `next`, plus a margin so that the timer does not fire early.
fn delay_until(next: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(next.duration_since(now)).unwrap_or_default() + Duration::from_millis(100)
}

fn last_run_or_creation(cron_job: &CronJob) -> Option<Timestamp> {
    let last = cron_job.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    last.or(cron_job.metadata.creation_timestamp.as_ref()).map(|time| time.0)
}

/// The scheduled times that have passed since the last run and are within the starting deadline.
fn due_runs(
    cron_job: &CronJob,
    spec: &CronJobSpec,
    schedule: &Schedule,
    time_zone: &TimeZone,
    now: Timestamp,
) -> Option<PastRuns> {
    let mut earliest = last_run_or_creation(cron_job)?;
    if let Some(deadline) = spec.starting_deadline_seconds {
        earliest = earliest.max(now.checked_sub(SignedDuration::from_secs(deadline.max(0))).unwrap_or(Timestamp::MIN));
    }
    schedule.passed(earliest, now, time_zone)
}

/// Builds the Job for a scheduled time. The name derives from the time, which prevents duplicates.
fn build_job(cron_job: &CronJob, spec: &CronJobSpec, scheduled_time: Timestamp, time_zone: &TimeZone) -> Job {
    let template = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = template.annotations.unwrap_or_default();
    let formatted_time = scheduled_time.to_zoned(time_zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
    annotations.insert(SCHEDULED_ANNOTATION.to_owned(), formatted_time.replace("+00:00", "Z"));
    Job {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", name(&cron_job.metadata), scheduled_time.as_second() / 60)),
            namespace: cron_job.metadata.namespace.clone(),
            labels: template.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

/// The finished Jobs that exceed the history limits, oldest first.
fn excess_history(spec: &CronJobSpec, owned_jobs: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let excess = |outcome: &str, limit: Option<i32>| {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { return Vec::new() };
        let mut jobs: Vec<Arc<Job>> =
            owned_jobs.iter().filter(|job| finished_condition(job) == Some(outcome)).cloned().collect();
        jobs.sort_by_key(|job| {
            let started = job.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0);
            (started, name(&job.metadata).to_owned())
        });
        jobs.truncate(jobs.len().saturating_sub(limit));
        jobs
    };
    let mut jobs = excess("Complete", spec.successful_jobs_history_limit);
    jobs.extend(excess("Failed", spec.failed_jobs_history_limit));
    jobs
}

/// Builds `status.active`, sorted by name. Existing references are reused.
fn active_references(existing: &[ObjectReference], jobs: &[&Arc<Job>]) -> Option<Vec<ObjectReference>> {
    let by_uid: HashMap<_, _> = existing.iter().map(|existing| (&existing.uid, existing)).collect();
    let find = |job: &Job| by_uid.get(&job.metadata.uid).copied().cloned();
    let mut references: Vec<_> = jobs.iter().map(|job| find(job).unwrap_or_else(|| job_reference(job))).collect();
    references.sort_by(|a, b| a.name.cmp(&b.name));
    (!references.is_empty()).then_some(references)
}

pub(super) fn job_reference(job: &Job) -> ObjectReference {
    ObjectReference {
        api_version: Some(Job::API_VERSION.to_owned()),
        kind: Some(Job::KIND.to_owned()),
        name: job.metadata.name.clone(),
        namespace: job.metadata.namespace.clone(),
        resource_version: job.metadata.resource_version.clone(),
        uid: job.metadata.uid.clone(),
        field_path: None,
    }
}
