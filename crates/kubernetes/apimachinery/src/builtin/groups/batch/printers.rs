//! Table columns of Job and CronJob.

use crate::builtin::common::columns::{
    NONE, age_column, count_cell, format_duration_between, format_selector, integer_column, join_container_field,
    name_column, or_none, string_column, wide_only, workload_columns,
};
use crate::builtin::common::value::{bool_field, int_field, is_set, list_field, str_field};
use crate::definition::PrinterColumn;
use crate::table::translate_timestamp;
use jiff::Timestamp;
use serde_json::Value;

pub(crate) fn job_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        string_column("Status", "Status of the job.", |object, _| job_status(object).into()),
        string_column("Completions", "Succeeded Pods out of the desired completions.", |object, _| {
            let succeeded = count_cell(&object["status"], "succeeded");
            let parallelism = int_field(&object["spec"], "parallelism").unwrap_or(0);
            match int_field(&object["spec"], "completions") {
                Some(completions) => format!("{succeeded}/{completions}"),
                None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
                None => format!("{succeeded}/1"),
            }
            .into()
        }),
        string_column("Duration", "Time required to complete the job.", |object, now| {
            let completion_time: Option<Timestamp> = str_field(&object["status"], "completionTime").parse().ok();
            format_duration_between(&object["status"]["startTime"], completion_time.unwrap_or(now))
                .unwrap_or_default()
                .into()
        }),
        age_column(),
    ];
    columns.extend(workload_columns());
    columns
}

fn job_status(job: &Value) -> &'static str {
    let has_condition = |type_: &str| {
        list_field(&job["status"], "conditions")
            .iter()
            .any(|c| str_field(c, "type") == type_ && str_field(c, "status") == "True")
    };
    if has_condition("Complete") {
        "Complete"
    } else if has_condition("Failed") {
        "Failed"
    } else if is_set(&job["metadata"], "deletionTimestamp") {
        "Terminating"
    } else if has_condition("Suspended") {
        "Suspended"
    } else if has_condition("FailureTarget") {
        "FailureTarget"
    } else if has_condition("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

pub(crate) fn cron_job_columns() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name_column(),
        string_column("Schedule", "The schedule in cron format.", |object, _| {
            str_field(&object["spec"], "schedule").into()
        }),
        string_column("Timezone", "The time zone of the schedule.", |object, _| {
            or_none(str_field(&object["spec"], "timeZone"))
        }),
        string_column("Suspend", "Whether scheduling is suspended.", |object, _| {
            if bool_field(&object["spec"], "suspend") { "True" } else { "False" }.into()
        }),
        integer_column("Active", "Number of running Jobs.", |object, _| {
            list_field(&object["status"], "active").len().into()
        }),
        string_column("Last Schedule", "Time since a Job was last run.", |object, now| {
            match &object["status"]["lastScheduleTime"] {
                Value::Null => NONE.into(),
                time => translate_timestamp(time, now).into(),
            }
        }),
        age_column(),
    ];
    columns.extend([
        wide_only(string_column("Containers", "Names of each container in the template.", |object, _| {
            join_container_field(&object["spec"]["jobTemplate"], "name")
        })),
        wide_only(string_column("Images", "Images referenced by each container in the template.", |object, _| {
            join_container_field(&object["spec"]["jobTemplate"], "image")
        })),
        wide_only(string_column("Selector", "Label selector of the Pods.", |object, _| {
            format_selector(&object["spec"]["jobTemplate"]["spec"]["selector"]).into()
        })),
    ]);
    columns
}
