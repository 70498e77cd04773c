//! `batch/v1`: Job and CronJob.

mod cron_job;
pub(crate) mod job;
mod printers;

use crate::builtin::kind::Kind;
use crate::definition::Scope::Namespaced;

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural| Kind::new("batch", "batch.v1", name, plural, Namespaced).all().status();
    vec![
        kind("Job", "jobs").fields(&["status.successful"]).columns(printers::job()).rules(job::JOB),
        kind("CronJob", "cronjobs").short("cj").columns(printers::cron_job()).rules(cron_job::CRON_JOB),
    ]
}
