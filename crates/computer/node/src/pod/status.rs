//! Computes a Pod's status from its spec and observed state. Does no I/O and reads no clock.

use super::ephemeral::{as_container, ephemeral};
use super::model::{ContainerState, Phase, PodState, Role, Sandbox, Terminated, containers};
use super::plan::{crash_delay, initialized, is_evicted, is_finished, is_terminating, policy, restarts};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use serde_json::{Value, json};

/// Formats a time in RFC 3339 format, in whole seconds.
pub(crate) fn time(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string()
}

/// Builds the Pod's status. `host` is the node's IP address.
pub(crate) fn status(pod: &Pod, state: &PodState, host: &str, now: Timestamp) -> Value {
    let phase = phase(pod, state);
    let mut init = Vec::new();
    let mut app = Vec::new();
    let mut unready = Vec::new();
    for (role, container) in containers(pod) {
        let observed = state.container(&container.name);
        let status = container_status(pod, state, role, container, &observed);
        if role != Role::Init && status["ready"] != true {
            unready.push(container.name.clone());
        }
        if role == Role::App { &mut app } else { &mut init }.push(status);
    }
    let own_network = pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true);
    let address = if own_network { state.address.map(|a| a.to_string()) } else { Some(host.to_owned()) };
    let mut status = json!({
        "phase": phase,
        "conditions": conditions(pod, state, phase, &unready, now),
        "hostIP": host, "hostIPs": [{"ip": host}],
        "containerStatuses": app,
    });
    // The API server sets the QoS class on creation.
    if let Some(class) = pod.status.as_ref().and_then(|status| status.qos_class.clone()) {
        status["qosClass"] = class.into();
    }
    if !init.is_empty() {
        status["initContainerStatuses"] = init.into();
    }
    let ephemeral_statuses = ephemeral(pod).map(|container| {
        let observed = state.container(&container.name);
        container_status(pod, state, Role::Ephemeral, &as_container(container), &observed)
    });
    let ephemeral_statuses: Vec<Value> = ephemeral_statuses.collect();
    if !ephemeral_statuses.is_empty() {
        status["ephemeralContainerStatuses"] = ephemeral_statuses.into();
    }
    if let Some(address) = address {
        status["podIP"] = address.clone().into();
        status["podIPs"] = json!([{"ip": address}]);
    }
    if let Some(accepted) = state.accepted_at {
        status["startTime"] = time(accepted).into();
    }
    if let Some((reason, message)) = &state.failed {
        status["reason"] = reason.clone().into();
        status["message"] = message.clone().into();
    }
    if let Some(generation) = pod.metadata.generation {
        status["observedGeneration"] = generation.into();
    }
    status
}

/// The Pod's phase.
pub(crate) fn phase(pod: &Pod, state: &PodState) -> &'static str {
    let ending = is_terminating(pod, state) || is_finished(pod, state);
    if ending && state.is_idle() {
        let has_started =
            |observed: &ContainerState| matches!(observed.phase, Phase::Terminated(_)) || observed.last.is_some();
        let succeeded =
            containers(pod).filter(|(role, _)| *role != Role::Sidecar).all(|(role, container)| {
                match &state.container(&container.name).phase {
                    Phase::Terminated(ended) => ended.code == 0,
                    _ => role == Role::Init,
                }
            });
        let any = state.containers.values().any(has_started);
        return if succeeded && state.failed.is_none() && any { "Succeeded" } else { "Failed" };
    }
    if state.failed.is_some() {
        return "Running";
    }
    let apps = containers(pod).filter(|(role, _)| *role == Role::App);
    let never_started = apps.into_iter().any(|(_, container)| {
        let observed = state.container(&container.name);
        observed.last.is_none() && matches!(observed.phase, Phase::Waiting { .. } | Phase::Starting { .. })
    });
    if never_started { "Pending" } else { "Running" }
}

fn container_status(
    pod: &Pod,
    state: &PodState,
    role: Role,
    container: &Container,
    observed: &ContainerState,
) -> Value {
    let mut started = false;
    let mut ready = false;
    let mut id = observed.last.as_ref().map(|last| last.id.clone()).unwrap_or_default();
    let mut last = observed.last.as_ref();
    let backing_off = |ended: &Terminated| {
        !is_terminating(pod, state)
            && !is_finished(pod, state)
            && restarts(policy(pod), role, ended.code)
            && observed.failures > 1
    };
    let current = match &observed.phase {
        Phase::Waiting { reason, message } => waiting(&waiting_reason(pod, state, role, reason), message),
        Phase::Starting { .. } => match &observed.last {
            // The kubelet reports the last termination until the container is running again.
            Some(ended) => terminated(ended),
            None => waiting(&waiting_reason(pod, state, role, ""), ""),
        },
        Phase::Running { id: running, started_at, started: passed, ready: is_ready, .. } => {
            id.clone_from(running);
            started = *passed;
            ready = *passed && *is_ready;
            json!({"running": {"startedAt": time(*started_at)}})
        }
        Phase::Terminated(ended) => {
            id.clone_from(&ended.id);
            ready = role == Role::Init && ended.code == 0;
            if backing_off(ended) {
                last = Some(ended);
                let delay = seconds(crash_delay(observed.failures).as_secs());
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                let message = format!(
                    "back-off {delay} restarting failed container={} pod={name}_{namespace}({uid})",
                    container.name
                );
                waiting("CrashLoopBackOff", &message)
            } else {
                terminated(ended)
            }
        }
    };
    let mut status = json!({
        "name": container.name, "image": container.image.clone().unwrap_or_default(), "imageID": observed.image_id,
        "ready": ready, "restartCount": observed.restarts, "state": current,
        "lastState": last.map_or_else(|| json!({}), terminated),
    });
    // Ephemeral containers are never ready.
    if role == Role::Ephemeral {
        status["ready"] = false.into();
    } else {
        status["started"] = started.into();
    }
    if !id.is_empty() {
        status["containerID"] = format!("socialweb-node://{id}").into();
    }
    status
}

fn seconds(total: i64) -> String {
    match (total / 60, total % 60) {
        (0, seconds) => format!("{seconds}s"),
        (minutes, seconds) => format!("{minutes}m{seconds}s"),
    }
}

/// Returns `reason`, or the default waiting reason if it is empty.
pub(super) fn waiting_reason(pod: &Pod, state: &PodState, role: Role, reason: &str) -> String {
    if !reason.is_empty() {
        return reason.to_owned();
    }
    let has_init = containers(pod).any(|(role, _)| role != Role::App);
    let initializing = match role {
        Role::App | Role::Ephemeral => has_init && !init_done(pod, state),
        _ => true,
    };
    if initializing { "PodInitializing" } else { "ContainerCreating" }.to_owned()
}

fn waiting(reason: &str, message: &str) -> Value {
    if message.is_empty() {
        json!({"waiting": {"reason": reason}})
    } else {
        json!({"waiting": {"reason": reason, "message": message}})
    }
}

fn terminated(ended: &Terminated) -> Value {
    let mut inner = json!({
        "exitCode": ended.code, "reason": ended.reason,
        "startedAt": time(ended.started_at), "finishedAt": time(ended.finished_at),
    });
    if !ended.id.is_empty() {
        inner["containerID"] = format!("socialweb-node://{}", ended.id).into();
    }
    if !ended.message.is_empty() {
        inner["message"] = ended.message.clone().into();
    }
    json!({"terminated": inner})
}

/// Whether all init containers have succeeded and all sidecars have started.
fn init_done(pod: &Pod, state: &PodState) -> bool {
    initialized(pod, state)
        || containers(pod).all(|(role, container)| match (role, &state.container(&container.name).phase) {
            (Role::App | Role::Ephemeral, _) => true,
            (Role::Init, Phase::Terminated(ended)) => ended.code == 0,
            (Role::Sidecar, Phase::Running { started, .. }) => *started,
            _ => false,
        })
}

struct Condition {
    status: bool,
    reason: Option<&'static str>,
    message: Option<String>,
}

impl Condition {
    fn met() -> Self {
        Self { status: true, reason: None, message: None }
    }

    fn unmet(reason: &'static str, message: Option<String>) -> Self {
        Self { status: false, reason: Some(reason), message }
    }
}

fn conditions(pod: &Pod, state: &PodState, phase: &str, unready: &[String], now: Timestamp) -> Value {
    let old = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let terminal_reason = match phase {
        "Succeeded" => Some("PodCompleted"),
        "Failed" => Some("PodFailed"),
        _ => None,
    };
    let names = format!("[{}]", unready.join(" "));
    let containers_ready = match terminal_reason {
        Some(reason) => Condition::unmet(reason, None),
        None if unready.is_empty() => Condition::met(),
        None => Condition::unmet("ContainersNotReady", Some(format!("containers with unready status: {names}"))),
    };
    let gates: Vec<&str> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.readiness_gates.iter().flatten())
        .map(|gate| gate.condition_type.as_str())
        .filter(|gate| !old.iter().any(|condition| condition.type_ == *gate && condition.status == "True"))
        .collect();
    let ready = match terminal_reason {
        Some(reason) => Condition::unmet(reason, None),
        None if !containers_ready.status => Condition::unmet("ContainersNotReady", containers_ready.message.clone()),
        None if gates.is_empty() => Condition::met(),
        None => Condition::unmet(
            "ReadinessGatesNotReady",
            Some(format!("the status of pod readiness gate {:?} is not \"True\", but False", gates[0])),
        ),
    };
    let done = init_done(pod, state);
    let initialized = if done || phase == "Succeeded" {
        Condition { status: true, reason: terminal_reason.filter(|_| phase == "Succeeded"), message: None }
    } else {
        let waiting: Vec<String> = containers(pod)
            .filter(|(role, container)| {
                *role != Role::App
                    && !matches!(&state.container(&container.name).phase, Phase::Terminated(ended) if ended.code == 0)
            })
            .map(|(_, container)| container.name.clone())
            .collect();
        let message = format!("containers with incomplete status: [{}]", waiting.join(" "));
        Condition::unmet("ContainersNotInitialized", Some(message))
    };
    let sandbox = Condition { status: state.sandbox == Sandbox::Ready, reason: None, message: None };
    let standard = [
        ("PodReadyToStartContainers", sandbox),
        ("Initialized", initialized),
        ("Ready", ready),
        ("ContainersReady", containers_ready),
        ("PodScheduled", Condition::met()),
    ];
    let message = state.failed.as_ref().filter(|_| is_evicted(state)).map(|(_, message)| message.clone());
    let evicted = message.map(|message| {
        let condition = Condition { status: true, reason: Some("TerminationByKubelet"), message: Some(message) };
        ("DisruptionTarget", condition)
    });
    let rendered = standard.into_iter().chain(evicted).map(|(kind, condition)| {
        let status_text = if condition.status { "True" } else { "False" };
        let unchanged = old.iter().find(|old| old.type_ == kind && old.status == status_text);
        let since = unchanged.and_then(|old| old.last_transition_time.as_ref()).map_or(now, |time| time.0);
        // Explicit nulls make the patch clear an earlier reason and message.
        let mut value = json!({
            "type": kind, "status": status_text, "lastTransitionTime": time(since),
            "reason": condition.reason, "message": condition.message,
        });
        if let Some(generation) = pod.metadata.generation {
            value["observedGeneration"] = generation.into();
        }
        value
    });
    rendered.collect()
}
