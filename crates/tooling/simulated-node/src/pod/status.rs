//! Builds the status of a Pod.

use super::state::{ContainerState, Phase, PodState, Termination};
use super::{items, text};
use crate::agent::{Node, now};
use node_api::image_volumes;
use serde_json::{Value, json};

const CONDITION_TYPES: [&str; 4] = ["PodReadyToStartContainers", "Initialized", "ContainersReady", "Ready"];

/// Returns the current status. It equals `previous` unless something has changed.
pub(super) fn build(node: &Node, pod: &PodState, previous: &Value) -> Value {
    let object = pod.object();
    let states = |field: &str| -> Vec<(&Value, ContainerState)> {
        let specs = items(&object["spec"][field]).iter();
        specs.map(|spec| (spec, pod.container(text(&spec["name"])).unwrap_or_default())).collect()
    };
    let init_containers = states("initContainers");
    let containers = states("containers");
    let is_initialized = init_containers.iter().all(|(_, state)| has_succeeded(state));
    let is_ready = containers.iter().all(|(_, state)| state.is_ready);
    let is_open = |gate: &Value| has_condition(&object["status"], text(&gate["conditionType"]));
    let has_open_gates = items(&object["spec"]["readinessGates"]).iter().all(is_open);
    let phase = if pod.has_stopped() {
        if containers.iter().all(|(_, state)| has_succeeded(state)) { "Succeeded" } else { "Failed" }
    } else if containers.iter().any(|(_, state)| matches!(state.phase, Phase::Creating)) {
        "Pending"
    } else {
        "Running"
    };
    let has_sandbox = init_containers.iter().chain(&containers).any(|(_, state)| state.log.is_some());
    let condition_values = [has_sandbox && !pod.has_stopped(), is_initialized, is_ready, is_ready && has_open_gates];
    let now = now();
    let conditions = CONDITION_TYPES.into_iter().zip(condition_values).map(|(type_, is_true)| {
        json!({"type": type_, "status": if is_true { "True" } else { "False" }, "lastTransitionTime": now})
    });
    let conditions: Vec<Value> = conditions.collect();
    let statuses = |states: &[(&Value, ContainerState)]| -> Vec<Value> {
        states.iter().map(|(spec, state)| container_status(pod, spec, state)).collect()
    };
    let mut status = json!({
        "phase": phase, "startTime": previous["startTime"].as_str().unwrap_or(&now),
        "hostIP": node.ip(), "podIP": pod.ip, "podIPs": [{"ip": pod.ip}],
        "conditions": conditions, "containerStatuses": statuses(&containers),
    });
    if !init_containers.is_empty() {
        status["initContainerStatuses"] = statuses(&init_containers).into();
    }
    keep_transition_times(&mut status, previous);
    status
}

/// Whether a newer stored status differs from the response to the node's last write, in the fields that the node owns.
/// As in the agent, a terminal phase that another client has set is final.
pub(super) fn is_overwritten(acknowledged: &Value, stored: &Value) -> bool {
    let is_terminal = |status: &Value| matches!(text(&status["phase"]), "Succeeded" | "Failed");
    if is_terminal(stored) && !is_terminal(acknowledged) {
        return false;
    }
    let fields = ["phase", "initContainerStatuses", "containerStatuses"];
    fields.into_iter().any(|field| acknowledged[field] != stored[field])
        || CONDITION_TYPES.into_iter().any(|type_| has_condition(acknowledged, type_) != has_condition(stored, type_))
}

fn has_condition(status: &Value, type_: &str) -> bool {
    items(&status["conditions"]).iter().any(|condition| condition["type"] == type_ && condition["status"] == "True")
}

/// Copies the `lastTransitionTime` of each condition that has the same status in `previous`.
pub(crate) fn keep_transition_times(status: &mut Value, previous: &Value) {
    for condition in status["conditions"].as_array_mut().into_iter().flatten() {
        let is_same = |other: &&Value| other["type"] == condition["type"] && other["status"] == condition["status"];
        if let Some(unchanged) = items(&previous["conditions"]).iter().find(is_same) {
            condition["lastTransitionTime"] = unchanged["lastTransitionTime"].clone();
        }
    }
}

fn has_succeeded(state: &ContainerState) -> bool {
    matches!(state.phase, Phase::Terminated(Termination { exit_code: 0, .. }))
}

fn container_status(pod: &PodState, spec: &Value, state: &ContainerState) -> Value {
    let current = match &state.phase {
        Phase::Creating if state.has_failed_pull => json!({"waiting": {"reason": "ErrImagePull"}}),
        Phase::Creating if state.missing_volumes.is_some() => {
            let message = state.missing_volumes.as_ref().map(image_volumes::Report::message);
            json!({"waiting": {"reason": image_volumes::MISSING_REASON, "message": message}})
        }
        Phase::Creating => match &state.config_error {
            Some(message) => json!({"waiting": {"reason": "CreateContainerConfigError", "message": message}}),
            None => json!({"waiting": {"reason": "ContainerCreating"}}),
        },
        Phase::Running { started_at, .. } => json!({"running": {"startedAt": started_at}}),
        Phase::BackOff => json!({"waiting": {"reason": "CrashLoopBackOff"}}),
        Phase::Terminated(termination) => terminated(termination),
    };
    let image_id = pod.image_id.lock().clone().map_or_else(|| spec["image"].clone(), Value::from);
    let mut status = json!({
        "name": spec["name"], "image": spec["image"], "imageID": image_id, "state": current,
        "ready": state.is_ready, "started": state.process().is_some(), "restartCount": state.restart_count,
    });
    if state.log.is_some() {
        status["containerID"] =
            format!("simulated://{}-{}-{}", pod.uid, text(&spec["name"]), state.restart_count).into();
    }
    if let Some(termination) = &state.last_termination {
        status["lastState"] = terminated(termination);
    }
    status
}

fn terminated(Termination { exit_code, started_at, finished_at }: &Termination) -> Value {
    let reason = if *exit_code == 0 { "Completed" } else { "Error" };
    json!({"terminated": {"exitCode": exit_code, "reason": reason, "startedAt": started_at, "finishedAt": finished_at}})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_the_nodes_fields_overwrites_a_status() {
        let acknowledged = json!({"phase": "Running", "containerStatuses": [{"ready": false}], "conditions": []});
        for (field, value, expected) in [
            ("conditions", json!([{"type": "Ready", "status": "True"}]), true),
            ("containerStatuses", json!([{"ready": true}]), true),
            ("phase", json!("Pending"), true),
            ("phase", json!("Failed"), false),
            ("conditions", json!([{"type": "DisruptionTarget", "status": "True"}]), false),
        ] {
            let mut stored = acknowledged.clone();
            stored[field] = value;
            assert_eq!(is_overwritten(&acknowledged, &stored), expected, "{stored}");
        }
    }
}
