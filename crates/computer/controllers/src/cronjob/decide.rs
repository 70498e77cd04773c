//! When a CronJob runs its next Job, and which Jobs it keeps. Without I/O.
//!
//! Source: the Kubernetes documentation of CronJobs.

use crate::meta::{controller_reference, name, uid};
use crate::notice::Notice;
use apimachinery::cron::{MANY, Passed, Schedule};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::Resource;
use k8s_openapi::api::batch::v1::{CronJob, CronJobSpec, CronJobStatus, Job};
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use std::sync::Arc;
use std::time::Duration;

const SCHEDULED: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

/// What to do now.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The Job to run, and for which time.
    pub(super) run: Option<(Job, Timestamp)>,
    /// Jobs that make room for it, and old ones that are not kept.
    pub(super) delete: Vec<Arc<Job>>,
    pub(super) status: CronJobStatus,
    pub(super) notices: Vec<Notice>,
    pub(super) look_again: Option<Duration>,
}

/// `Complete` or `Failed` once a Job has ended.
fn ended(job: &Job) -> Option<&str> {
    let conditions = job.status.as_ref()?.conditions.as_ref()?;
    let over =
        conditions.iter().find(|one| one.status == "True" && matches!(one.type_.as_str(), "Complete" | "Failed"));
    over.map(|condition| condition.type_.as_str())
}

/// What to do about a CronJob whose Jobs are `owned`.
pub(super) fn plan(cron_job: &CronJob, spec: &CronJobSpec, owned: &[Arc<Job>], now: Timestamp) -> Plan {
    let before = cron_job.status.clone().unwrap_or_default();
    let running: Vec<&Arc<Job>> = owned.iter().filter(|job| ended(job).is_none()).collect();
    let finished = owned.iter().filter_map(|job| job.status.as_ref()?.completion_time.as_ref().map(|time| time.0));
    let mut plan = Plan {
        status: CronJobStatus {
            active: references(before.active.as_deref().unwrap_or_default(), &running),
            last_successful_time: finished.max().max(before.last_successful_time.map(|time| time.0)).map(Time),
            last_schedule_time: before.last_schedule_time.clone(),
        },
        delete: surplus(spec, owned),
        ..Plan::default()
    };
    for job in owned.iter().filter(|job| ended(job).is_some()) {
        if before.active.iter().flatten().any(|active| active.uid.as_deref() == Some(uid(&job.metadata))) {
            let how = ended(job).unwrap_or_default();
            plan.notices.push(Notice::normal(
                "SawCompletedJob",
                format!("Saw completed job: {}, condition: {how}", name(&job.metadata)),
            ));
        }
    }
    if spec.suspend == Some(true) {
        return plan;
    }
    let zone = match spec.time_zone.as_deref() {
        None => TimeZone::UTC,
        Some(name) => match TimeZone::get(name) {
            Ok(zone) => zone,
            Err(error) => {
                plan.notices.push(Notice::warning("UnknownTimeZone", format!("invalid timeZone: {name:?}: {error}")));
                return plan;
            }
        },
    };
    let schedule = match Schedule::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(why) => {
            plan.notices.push(Notice::warning(
                "UnparseableSchedule",
                format!("unparseable schedule: {:?} : {why}", spec.schedule),
            ));
            return plan;
        }
    };
    plan.look_again = schedule.next(now, &zone).map(|next| until(next, now));
    let Some(Passed { last: due, count }) = due(cron_job, spec, &schedule, &zone, now) else { return plan };
    if count > MANY {
        let message = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        plan.notices.push(Notice::warning("TooManyMissedTimes", message));
    }
    let job = job(cron_job, spec, due, &zone);
    if owned.iter().any(|known| name(&known.metadata) == name(&job.metadata)) {
        return plan;
    }
    match spec.concurrency_policy.as_deref() {
        Some("Forbid") if !running.is_empty() => {
            let message = "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.notices.push(Notice::normal("JobAlreadyActive", message));
            return plan;
        }
        Some("Replace") => plan.delete.extend(running.into_iter().cloned()),
        _ => {}
    }
    plan.run = Some((job, due));
    plan
}

/// How long until then, and a little, so that it is over.
fn until(next: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(next.duration_since(now)).unwrap_or_default() + Duration::from_millis(100)
}

/// The times that were due and were not acted upon.
fn due(cron_job: &CronJob, spec: &CronJobSpec, schedule: &Schedule, zone: &TimeZone, now: Timestamp) -> Option<Passed> {
    let last = cron_job.status.as_ref().and_then(|status| status.last_schedule_time.as_ref());
    let mut earliest = last.or(cron_job.metadata.creation_timestamp.as_ref()).map(|time| time.0)?;
    if let Some(deadline) = spec.starting_deadline_seconds {
        earliest = earliest.max(now.checked_sub(SignedDuration::from_secs(deadline)).ok()?);
    }
    schedule.passed(earliest, now, zone)
}

/// The Job for a time. One time has one name, so that it is not run twice.
fn job(cron_job: &CronJob, spec: &CronJobSpec, due: Timestamp, zone: &TimeZone) -> Job {
    let wanted = spec.job_template.metadata.clone().unwrap_or_default();
    let mut annotations = wanted.annotations.unwrap_or_default();
    let due_text = due.to_zoned(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
    annotations.insert(SCHEDULED.to_owned(), due_text.replace("+00:00", "Z"));
    Job {
        metadata: ObjectMeta {
            name: Some(format!("{}-{}", name(&cron_job.metadata), due.as_second() / 60)),
            namespace: cron_job.metadata.namespace.clone(),
            labels: wanted.labels,
            annotations: Some(annotations),
            owner_references: Some(vec![controller_reference(cron_job)]),
            ..ObjectMeta::default()
        },
        spec: spec.job_template.spec.clone(),
        status: None,
    }
}

/// Jobs that have ended and are more than the history keeps, the oldest first.
fn surplus(spec: &CronJobSpec, owned: &[Arc<Job>]) -> Vec<Arc<Job>> {
    let beyond = |how: &str, limit: Option<i32>| {
        let Some(limit) = limit.and_then(|limit| usize::try_from(limit).ok()) else { return Vec::new() };
        let mut jobs: Vec<Arc<Job>> = owned.iter().filter(|job| ended(job) == Some(how)).cloned().collect();
        jobs.sort_by_key(|job| {
            let started = job.status.as_ref().and_then(|status| status.start_time.as_ref()).map(|time| time.0);
            (started, name(&job.metadata).to_owned())
        });
        jobs.truncate(jobs.len().saturating_sub(limit));
        jobs
    };
    let mut jobs = beyond("Complete", spec.successful_jobs_history_limit);
    jobs.extend(beyond("Failed", spec.failed_jobs_history_limit));
    jobs
}

/// References to Jobs, in the order of their names: as they are known, or else new.
fn references(known: &[ObjectReference], jobs: &[&Arc<Job>]) -> Option<Vec<ObjectReference>> {
    let of = |job: &Job| known.iter().find(|known| known.uid == job.metadata.uid).cloned();
    let mut references: Vec<_> = jobs.iter().map(|job| of(job).unwrap_or_else(|| reference(job))).collect();
    references.sort_by(|a, b| a.name.cmp(&b.name));
    (!references.is_empty()).then_some(references)
}

/// A reference to a Job.
pub(super) fn reference(job: &Job) -> ObjectReference {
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
