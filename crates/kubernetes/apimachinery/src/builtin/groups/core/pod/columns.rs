//! Table columns for `kubectl get pods`.

use crate::builtin::common::columns::{NONE, age_column, name_column, or_none, string_column, wide_only};
use crate::builtin::common::value::{bool_field, int_field, is_set, list_field, str_field};
use crate::definition::PrinterColumn;
use crate::table::translate_timestamp;
use jiff::Timestamp;
use serde_json::Value;
use std::collections::HashSet;

pub(crate) fn columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Ready", "The aggregate readiness state of this pod for accepting traffic.", |pod, _| {
            let summary = summarize(pod);
            format!("{}/{}", summary.ready_containers, summary.total_containers).into()
        }),
        string_column("Status", "The aggregate status of the containers in this pod.", |pod, _| {
            summarize(pod).status.into()
        }),
        string_column("Restarts", "Number of container restarts and time since the last one.", |pod, now| {
            let summary = summarize(pod);
            match summary.last_restart.filter(|_| summary.restarts > 0) {
                Some(restart_time) => {
                    let ago = translate_timestamp(&restart_time.to_string().into(), now);
                    format!("{} ({ago} ago)", summary.restarts).into()
                }
                None => summary.restarts.to_string().into(),
            }
        }),
        age_column(),
        wide_only(string_column("IP", "Address allocated to the pod.", |pod, _| {
            let first_ip = list_field(&pod["status"], "podIPs").first().map_or("", |ip| str_field(ip, "ip"));
            or_none(if first_ip.is_empty() { str_field(&pod["status"], "podIP") } else { first_ip })
        })),
        wide_only(string_column("Node", "Node that the pod is bound to.", |pod, _| {
            or_none(str_field(&pod["spec"], "nodeName"))
        })),
        wide_only(string_column("Nominated Node", "Node that the scheduler freed for the pod.", |pod, _| {
            or_none(str_field(&pod["status"], "nominatedNodeName"))
        })),
        wide_only(string_column(
            "Readiness Gates",
            "Number of satisfied readiness gates out of the total.",
            |pod, _| {
                let gates = list_field(&pod["spec"], "readinessGates");
                let satisfied_count = gates
                    .iter()
                    .filter(|gate| condition_status(pod, str_field(gate, "conditionType")) == "True")
                    .count();
                if gates.is_empty() { NONE.into() } else { format!("{satisfied_count}/{}", gates.len()).into() }
            },
        )),
    ]
}

/// The values of the Ready, Status and Restarts columns.
struct Summary {
    ready_containers: usize,
    total_containers: usize,
    status: String,
    restarts: i64,
    last_restart: Option<Timestamp>,
}

fn condition_status<'a>(pod: &'a Value, type_: &str) -> &'a str {
    let conditions = list_field(&pod["status"], "conditions");
    conditions
        .iter()
        .find(|condition| str_field(condition, "type") == type_)
        .map_or("", |found| str_field(found, "status"))
}

fn summarize(pod: &Value) -> Summary {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let phase = str_field(status, "phase");
    let reason = if str_field(status, "reason").is_empty() { phase } else { str_field(status, "reason") };
    let sidecar_names: HashSet<_> = list_field(spec, "initContainers")
        .iter()
        .filter(|container| str_field(container, "restartPolicy") == "Always")
        .map(|container| str_field(container, "name"))
        .collect();
    let mut summary = Summary {
        ready_containers: 0,
        total_containers: list_field(spec, "containers").len() + sidecar_names.len(),
        status: reason.to_owned(),
        restarts: 0,
        last_restart: None,
    };
    let is_gated = list_field(status, "conditions")
        .iter()
        .any(|c| str_field(c, "type") == "PodScheduled" && str_field(c, "reason") == "SchedulingGated");
    if is_gated {
        summary.status = "SchedulingGated".into();
    }
    let initializing = summarize_init_containers(pod, &sidecar_names, &mut summary);
    if !initializing || condition_status(pod, "Initialized") == "True" {
        summarize_app_containers(pod, &sidecar_names, &mut summary);
    }
    if is_set(&pod["metadata"], "deletionTimestamp") {
        if str_field(status, "reason") == "NodeLost" {
            summary.status = "Unknown".into();
        } else if !matches!(phase, "Succeeded" | "Failed") {
            summary.status = "Terminating".into();
        }
    }
    summary
}

/// Summarizes init containers up to the first unfinished one. Returns whether there is one.
fn summarize_init_containers(pod: &Value, sidecar_names: &HashSet<&str>, summary: &mut Summary) -> bool {
    let init_container_count = list_field(&pod["spec"], "initContainers").len();
    for (i, container) in list_field(&pod["status"], "initContainerStatuses").iter().enumerate() {
        add_restarts(container, summary);
        let terminated = &container["state"]["terminated"];
        let waiting_reason = str_field(&container["state"]["waiting"], "reason");
        if terminated.is_object() && int_field(terminated, "exitCode") == Some(0) {
            continue;
        }
        if sidecar_names.contains(str_field(container, "name")) && bool_field(container, "started") {
            summary.ready_containers += usize::from(bool_field(container, "ready"));
            continue;
        }
        summary.status = if terminated.is_object() {
            format!("Init:{}", termination_reason(terminated))
        } else if !waiting_reason.is_empty() && waiting_reason != "PodInitializing" {
            format!("Init:{waiting_reason}")
        } else {
            format!("Init:{i}/{init_container_count}")
        };
        return true;
    }
    false
}

fn summarize_app_containers(pod: &Value, sidecar_names: &HashSet<&str>, summary: &mut Summary) {
    // After initialization, restarts of init containers count only for sidecars.
    summary.restarts = 0;
    summary.last_restart = None;
    for container in list_field(&pod["status"], "initContainerStatuses") {
        if sidecar_names.contains(str_field(container, "name")) {
            add_restarts(container, summary);
        }
    }
    let mut any_running = false;
    for container in list_field(&pod["status"], "containerStatuses").iter().rev() {
        add_restarts(container, summary);
        let state = &container["state"];
        let waiting_reason = str_field(&state["waiting"], "reason");
        if !waiting_reason.is_empty() {
            waiting_reason.clone_into(&mut summary.status);
        } else if state["terminated"].is_object() {
            summary.status = termination_reason(&state["terminated"]);
        } else if bool_field(container, "ready") && state["running"].is_object() {
            any_running = true;
            summary.ready_containers += 1;
        }
    }
    if summary.status == "Completed" && any_running {
        let is_ready = condition_status(pod, "Ready") == "True";
        summary.status = if is_ready { "Running" } else { "NotReady" }.into();
    }
}

fn add_restarts(container: &Value, summary: &mut Summary) {
    summary.restarts += int_field(container, "restartCount").unwrap_or(0);
    let finished_at = str_field(&container["lastState"]["terminated"], "finishedAt");
    summary.last_restart = summary.last_restart.max(finished_at.parse().ok());
}

/// Returns the termination reason, falling back to the signal or exit code.
fn termination_reason(terminated: &Value) -> String {
    let signal = int_field(terminated, "signal").unwrap_or(0);
    match str_field(terminated, "reason") {
        "" if signal != 0 => format!("Signal:{signal}"),
        "" => format!("ExitCode:{}", int_field(terminated, "exitCode").unwrap_or(0)),
        reason => reason.to_owned(),
    }
}
