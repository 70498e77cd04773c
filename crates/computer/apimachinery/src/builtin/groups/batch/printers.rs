//! Table columns of Job and CronJob.

use crate::builtin::common::columns::{
    NONE, age, between, containers, count, name, number, or_none, selector, string, wide, workload,
};
use crate::builtin::common::value::{flag, int, is_set, list, text};
use crate::definition::PrinterColumn;
use crate::table::translate_timestamp;
use jiff::Timestamp;
use serde_json::Value;

pub(crate) fn job() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        string("Status", "Status of the job.", |o, _| job_status(o).into()),
        string("Completions", "Succeeded Pods out of the desired completions.", |o, _| {
            let succeeded = count(&o["status"], "succeeded");
            let parallelism = int(&o["spec"], "parallelism").unwrap_or(0);
            match int(&o["spec"], "completions") {
                Some(completions) => format!("{succeeded}/{completions}"),
                None if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
                None => format!("{succeeded}/1"),
            }
            .into()
        }),
        string("Duration", "Time required to complete the job.", |o, now| {
            let ended: Option<Timestamp> = text(&o["status"], "completionTime").parse().ok();
            between(&o["status"]["startTime"], ended.unwrap_or(now)).unwrap_or_default().into()
        }),
        age(),
    ];
    columns.extend(workload());
    columns
}

fn job_status(job: &Value) -> &'static str {
    let has = |type_: &str| {
        list(&job["status"], "conditions").iter().any(|c| text(c, "type") == type_ && text(c, "status") == "True")
    };
    if has("Complete") {
        "Complete"
    } else if has("Failed") {
        "Failed"
    } else if is_set(&job["metadata"], "deletionTimestamp") {
        "Terminating"
    } else if has("Suspended") {
        "Suspended"
    } else if has("FailureTarget") {
        "FailureTarget"
    } else if has("SuccessCriteriaMet") {
        "SuccessCriteriaMet"
    } else {
        "Running"
    }
}

pub(crate) fn cron_job() -> Vec<PrinterColumn> {
    let mut columns = vec![
        name(),
        string("Schedule", "The schedule in cron format.", |o, _| text(&o["spec"], "schedule").into()),
        string("Timezone", "The time zone of the schedule.", |o, _| or_none(text(&o["spec"], "timeZone"))),
        string("Suspend", "Whether scheduling is suspended.", |o, _| {
            if flag(&o["spec"], "suspend") { "True" } else { "False" }.into()
        }),
        number("Active", "Number of running Jobs.", |o, _| list(&o["status"], "active").len().into()),
        string("Last Schedule", "Time since a Job was last run.", |o, now| match &o["status"]["lastScheduleTime"] {
            Value::Null => NONE.into(),
            time => translate_timestamp(time, now).into(),
        }),
        age(),
    ];
    columns.extend([
        wide(string("Containers", "Names of each container in the template.", |o, _| {
            containers(&o["spec"]["jobTemplate"], "name")
        })),
        wide(string("Images", "Images referenced by each container in the template.", |o, _| {
            containers(&o["spec"]["jobTemplate"], "image")
        })),
        wide(string("Selector", "Label selector of the Pods.", |o, _| {
            selector(&o["spec"]["jobTemplate"]["spec"]["selector"]).into()
        })),
    ]);
    columns
}
