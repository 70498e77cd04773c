//! `batch/v1`: CronJobs.

use super::job::validate_spec;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    bool_field, int_field, is_set, object_field_mut, set_default, set_default_str, str_field,
};
use crate::builtin::groups::apps::clear_status;
use crate::builtin::groups::core::pod::defaults;
use crate::definition::Rules;
use crate::status::FieldError;
use cron::Schedule;
use jiff::tz::TimeZone;
use serde_json::{Value, json};

pub(crate) const CRON_JOB: Rules =
    Rules { default: Some(default_cron_job), prepare: Some(clear_status), validate: Some(validate) };

/// Maximum name length, which leaves 11 characters for the Job name suffix.
const MAX_NAME_LENGTH: usize = 52;

fn default_cron_job(object: &mut Value) {
    let Some(spec) = object_field_mut(object, "spec") else {
        return;
    };
    set_default_str(spec, "concurrencyPolicy", "Allow");
    set_default(spec, "suspend", false);
    set_default(spec, "successfulJobsHistoryLimit", 3);
    set_default(spec, "failedJobsHistoryLimit", 1);
    let Some(job) = object_field_mut(spec, "jobTemplate") else {
        return;
    };
    set_default(job, "metadata", json!({}));
    // The remaining Job defaults are applied when the Job is created.
    if let Some(template) = object_field_mut(job, "spec").and_then(|job| object_field_mut(job, "template")) {
        set_default(template, "metadata", json!({}));
        defaults::default_template(template);
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let name = str_field(&new["metadata"], "name");
    if old.is_none() && name.len() > MAX_NAME_LENGTH {
        errors.invalid("metadata.name", name, format!("must be no more than {MAX_NAME_LENGTH} characters"));
    }
    let schedule = str_field(spec, "schedule");
    let is_changed = |field: &str| old.is_none_or(|old| old["spec"].get(field) != spec.get(field));
    if schedule.is_empty() {
        errors.required("spec.schedule", "");
    } else if schedule.contains("TZ") {
        if is_changed("schedule") {
            let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
            errors.invalid("spec.schedule", schedule, detail);
        }
    } else if let Err(message) = Schedule::parse(schedule) {
        errors.invalid("spec.schedule", schedule, message);
    }
    if is_set(spec, "timeZone") && is_changed("timeZone") {
        validate_time_zone(&mut errors, str_field(spec, "timeZone"));
    }
    let policy = str_field(spec, "concurrencyPolicy");
    if !matches!(policy, "Allow" | "Forbid" | "Replace") {
        errors.unsupported("spec.concurrencyPolicy", policy, &["Allow", "Forbid", "Replace"]);
    }
    for field in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        errors.check_non_negative(&format!("spec.{field}"), int_field(spec, field));
    }
    let job_spec = &spec["jobTemplate"]["spec"];
    let mut job_errors = Errors::default();
    validate_spec(&mut job_errors, job_spec);
    if is_set(job_spec, "selector") {
        job_errors.invalid("spec.selector", job_spec["selector"].clone(), "`selector` will be auto-generated");
    }
    if bool_field(job_spec, "manualSelector") {
        job_errors.unsupported("spec.manualSelector", "true", &["nil", "false"]);
    }
    let mut nested_errors = job_errors.finish();
    for error in &mut nested_errors {
        error.field.insert_str(0, "spec.jobTemplate.");
    }
    errors.extend(nested_errors);
    errors.finish()
}

fn validate_time_zone(errors: &mut Errors, name: &str) {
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
