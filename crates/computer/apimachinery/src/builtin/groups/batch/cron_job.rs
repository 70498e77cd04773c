//! `batch/v1`: CronJobs.

use super::job::validate_spec;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, default_text, existing, flag, int, is_set, text};
use crate::builtin::groups::apps::clear_status;
use crate::builtin::groups::core::pod::defaults;
use crate::cron::Schedule;
use crate::definition::Rules;
use crate::status::FieldError;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

pub(crate) const CRON_JOB: Rules =
    Rules { default: Some(default_cron_job), prepare: Some(clear_status), validate: Some(validate) };

/// Maximum name length, which leaves 11 characters for the Job name suffix.
const MAX_NAME: usize = 52;

fn default_cron_job(object: &mut Value) {
    let Some(spec) = existing(object, "spec") else {
        return;
    };
    default_text(spec, "concurrencyPolicy", "Allow");
    default(spec, "suspend", false);
    default(spec, "successfulJobsHistoryLimit", 3);
    default(spec, "failedJobsHistoryLimit", 1);
    let Some(job) = existing(spec, "jobTemplate") else {
        return;
    };
    default(job, "metadata", json!({}));
    // The remaining Job defaults are applied when the Job is created.
    if let Some(template) = existing(job, "spec").and_then(|job| existing(job, "template")) {
        default(template, "metadata", json!({}));
        defaults::template(template);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let name = text(&new["metadata"], "name");
    if old.is_none() && name.len() > MAX_NAME {
        errors.invalid("metadata.name", name, format!("must be no more than {MAX_NAME} characters"));
    }
    let schedule = text(spec, "schedule");
    let changed = |field: &str| old.is_none_or(|old| old["spec"].get(field) != spec.get(field));
    if schedule.is_empty() {
        errors.required("spec.schedule", "");
    } else if schedule.contains("TZ") {
        if changed("schedule") {
            let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
            errors.invalid("spec.schedule", schedule, detail);
        }
    } else if let Err(message) = Schedule::parse(schedule) {
        errors.invalid("spec.schedule", schedule, message);
    }
    if is_set(spec, "timeZone") && changed("timeZone") {
        time_zone(&mut errors, text(spec, "timeZone"));
    }
    let policy = text(spec, "concurrencyPolicy");
    if !matches!(policy, "Allow" | "Forbid" | "Replace") {
        errors.unsupported("spec.concurrencyPolicy", policy, &["Allow", "Forbid", "Replace"]);
    }
    for field in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        errors.non_negative(&format!("spec.{field}"), int(spec, field));
    }
    let template = &spec["jobTemplate"]["spec"];
    let mut job = Errors::default();
    validate_spec(&mut job, template);
    if is_set(template, "selector") {
        job.invalid("spec.selector", template["selector"].clone(), "`selector` will be auto-generated");
    }
    if flag(template, "manualSelector") {
        job.unsupported("spec.manualSelector", "true", &["nil", "false"]);
    }
    let mut found = job.finish();
    for error in &mut found {
        error.field.insert_str(0, "spec.jobTemplate.");
    }
    errors.extend(found);
    errors.finish()
}

fn time_zone(errors: &mut Errors, name: &str) {
    let field = "spec.timeZone";
    if name.is_empty() {
        errors.invalid(field, name, "timeZone must be nil or non-empty string");
    } else if name.eq_ignore_ascii_case("local") {
        errors.invalid(
            field,
            name,
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones",
        );
    } else if TimeZone::get(name).is_err() {
        errors.invalid(field, name, format!("unknown time zone {name}"));
    }
}
