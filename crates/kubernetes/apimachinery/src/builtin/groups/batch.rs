//! `batch/v1`: Job and CronJob.

mod cron_job;
pub(crate) mod job;
mod printers;

use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;

pub(super) fn kinds() -> Vec<Kind> {
    let kind =
        |name, plural| Kind::new("batch", "batch.v1", name, plural, Namespaced).in_all_category().status_subresource();
    vec![
        kind("Job", "jobs").selectable_fields(&["status.successful"]).columns(printers::job_columns()).rules(job::JOB),
        kind("CronJob", "cronjobs").short_name("cj").columns(printers::cron_job_columns()).rules(cron_job::CRON_JOB),
    ]
}
