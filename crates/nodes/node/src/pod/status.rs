//! Computes a Pod's status from its spec and observed state. Does no I/O and reads no clock.

use super::ephemeral::{as_container, ephemeral_containers};
use super::model::{ContainerState, Phase, PodState, Role, SandboxPhase, Terminated, containers};
use super::plan::{crash_backoff, is_evicted, is_finished, is_initialized, is_terminating, should_restart};
use super::resize;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod};
use node_api::exhaustion::CONDITION_TYPE;
use serde_json::{Value, json};

/// Formats a time in RFC 3339 format, in whole seconds.
pub(crate) fn format_time(at: Timestamp) -> String {
    Timestamp::from_second(at.as_second()).unwrap_or(at).to_string()
}

/// Builds the Pod's `status` as JSON.
pub(crate) fn build_status(pod: &Pod, state: &PodState, host_ip: &str, now: Timestamp) -> Value {
    let phase = pod_phase(pod, state);
    let mut init_statuses = Vec::new();
    let mut app_statuses = Vec::new();
    let mut unready_containers = Vec::new();
    for (role, container) in containers(pod) {
        let observed = state.container(&container.name);
        let status = container_status(pod, state, role, container, &observed);
        if role != Role::Init && status["ready"] != true {
            unready_containers.push(container.name.clone());
        }
        if role == Role::App { &mut app_statuses } else { &mut init_statuses }.push(status);
    }
    let has_pod_network = pod.spec.as_ref().and_then(|spec| spec.host_network) != Some(true);
    let pod_ip = if has_pod_network { state.pod_ip.map(|ip| ip.to_string()) } else { Some(host_ip.to_owned()) };
    let mut status = json!({
        "phase": phase,
        "conditions": build_conditions(pod, state, phase, &unready_containers, now),
        "hostIP": host_ip, "hostIPs": [{"ip": host_ip}],
        "containerStatuses": app_statuses,
    });
    // The API server sets the QoS class on creation.
    if let Some(qos_class) = pod.status.as_ref().and_then(|status| status.qos_class.clone()) {
        status["qosClass"] = qos_class.into();
    }
    if !init_statuses.is_empty() {
        status["initContainerStatuses"] = init_statuses.into();
    }
    let ephemeral_statuses = ephemeral_containers(pod).map(|container| {
        let observed = state.container(&container.name);
        container_status(pod, state, Role::Ephemeral, &as_container(container), &observed)
    });
    let ephemeral_statuses: Vec<Value> = ephemeral_statuses.collect();
    if !ephemeral_statuses.is_empty() {
        status["ephemeralContainerStatuses"] = ephemeral_statuses.into();
    }
    if let Some(pod_ip) = pod_ip {
        status["podIP"] = pod_ip.clone().into();
        status["podIPs"] = json!([{"ip": pod_ip}]);
    }
    if let Some(resources) = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref()) {
        status["allocatedResources"] = json!(resources.requests);
        if !resize::is_in_progress(pod, state) {
            status["resources"] = json!(resources);
        }
    }
    if let Some(accepted) = state.accepted_at {
        status["startTime"] = format_time(accepted).into();
    }
    if let Some((reason, message)) = &state.failure {
        status["reason"] = reason.clone().into();
        status["message"] = message.clone().into();
    }
    if let Some(generation) = pod.metadata.generation {
        status["observedGeneration"] = generation.into();
    }
    status
}

/// The Pod's phase.
pub(crate) fn pod_phase(pod: &Pod, state: &PodState) -> &'static str {
    let is_ending = is_terminating(pod, state) || is_finished(pod, state);
    if is_ending && state.is_idle() {
        let has_started = |observed: &ContainerState| {
            matches!(observed.phase, Phase::Terminated(_)) || observed.last_termination.is_some()
        };
        let succeeded =
            containers(pod).filter(|(role, _)| *role != Role::Sidecar).all(|(role, container)| {
                match &state.container(&container.name).phase {
                    Phase::Terminated(termination) => termination.code == 0,
                    _ => role == Role::Init,
                }
            });
        let any_started = state.containers.values().any(has_started);
        return if succeeded && state.failure.is_none() && any_started { "Succeeded" } else { "Failed" };
    }
    if state.failure.is_some() {
        return "Running";
    }
    let apps = containers(pod).filter(|(role, _)| *role == Role::App);
    let never_started = apps.into_iter().any(|(_, container)| {
        let observed = state.container(&container.name);
        observed.last_termination.is_none() && matches!(observed.phase, Phase::Waiting { .. } | Phase::Starting { .. })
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
    let mut id =
        observed.last_termination.as_ref().map(|last_termination| last_termination.id.clone()).unwrap_or_default();
    let mut last_termination = observed.last_termination.as_ref();
    let is_backing_off = || {
        !is_terminating(pod, state)
            && !is_finished(pod, state)
            && should_restart(pod, role, container, observed)
            && observed.consecutive_failures > 1
    };
    let current_state = match &observed.phase {
        Phase::Waiting { reason, message } => waiting_state(&waiting_reason(pod, state, role, reason), message),
        Phase::Starting { .. } => match &observed.last_termination {
            // The kubelet reports the last termination until the container is running again.
            Some(termination) => terminated_state(termination),
            None => waiting_state(&waiting_reason(pod, state, role, ""), ""),
        },
        Phase::Running { id: running_id, started_at, started: startup_passed, ready: is_ready, .. } => {
            id.clone_from(running_id);
            started = *startup_passed;
            ready = *startup_passed && *is_ready;
            json!({"running": {"startedAt": format_time(*started_at)}})
        }
        Phase::Terminated(termination) => {
            id.clone_from(&termination.id);
            ready = role == Role::Init && termination.code == 0;
            if is_backing_off() {
                last_termination = Some(termination);
                let delay = format_duration(crash_backoff(observed.consecutive_failures).as_secs());
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
                let uid = pod.metadata.uid.as_deref().unwrap_or_default();
                let message = format!(
                    "back-off {delay} restarting failed container={} pod={name}_{namespace}({uid})",
                    container.name
                );
                waiting_state("CrashLoopBackOff", &message)
            } else {
                terminated_state(termination)
            }
        }
    };
    let image = observed.image.as_ref().or(container.image.as_ref());
    let mut status = json!({
        "name": container.name, "image": image.cloned().unwrap_or_default(), "imageID": observed.image_id,
        "ready": ready, "restartCount": observed.restart_count, "state": current_state,
        "lastState": last_termination.map_or_else(|| json!({}), terminated_state),
    });
    // Ephemeral containers are never ready.
    if role == Role::Ephemeral {
        status["ready"] = false.into();
    } else {
        status["started"] = started.into();
        let allocated = container.resources.clone().unwrap_or_default();
        let applied = observed.resources.as_ref().filter(|_| observed.is_active());
        status["resources"] = json!(applied.map_or(&allocated, |applied| &applied.requirements));
        if let Some(requests) = allocated.requests {
            status["allocatedResources"] = json!(requests);
        }
    }
    if !id.is_empty() {
        status["containerID"] = format!("socialweb-node://{id}").into();
    }
    status
}

fn format_duration(total_seconds: i64) -> String {
    match (total_seconds / 60, total_seconds % 60) {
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
        Role::App | Role::Ephemeral => has_init && !is_init_complete(pod, state),
        _ => true,
    };
    if initializing { "PodInitializing" } else { "ContainerCreating" }.to_owned()
}

fn waiting_state(reason: &str, message: &str) -> Value {
    if message.is_empty() {
        json!({"waiting": {"reason": reason}})
    } else {
        json!({"waiting": {"reason": reason, "message": message}})
    }
}

fn terminated_state(termination: &Terminated) -> Value {
    let mut details = json!({
        "exitCode": termination.code, "reason": termination.reason,
        "startedAt": format_time(termination.started_at), "finishedAt": format_time(termination.finished_at),
    });
    if !termination.id.is_empty() {
        details["containerID"] = format!("socialweb-node://{}", termination.id).into();
    }
    if !termination.message.is_empty() {
        details["message"] = termination.message.clone().into();
    }
    json!({"terminated": details})
}

/// Whether all init containers have succeeded and all sidecars have started.
fn is_init_complete(pod: &Pod, state: &PodState) -> bool {
    is_initialized(pod, state)
        || containers(pod).all(|(role, container)| match (role, &state.container(&container.name).phase) {
            (Role::App | Role::Ephemeral, _) => true,
            (Role::Init, Phase::Terminated(termination)) => termination.code == 0,
            (Role::Sidecar, Phase::Running { started, .. }) => *started,
            _ => false,
        })
}

struct Condition<'a> {
    status: bool,
    reason: Option<&'a str>,
    message: Option<String>,
}

impl Condition<'_> {
    fn met() -> Self {
        Self { status: true, reason: None, message: None }
    }

    fn unmet(reason: &'static str, message: Option<String>) -> Self {
        Self { status: false, reason: Some(reason), message }
    }
}

/// Returns the conditions that exist only during a resize.
fn resize_conditions<'a>(pod: &Pod, state: &'a PodState) -> [(&'static str, Option<Condition<'a>>); 2] {
    let with_cause =
        |reason, message: &str| Condition { status: true, reason: Some(reason), message: Some(message.into()) };
    let pending = state.pending_resize.as_ref().map(|refusal| with_cause(refusal.reason.as_str(), &refusal.message));
    let in_progress =
        state.resize_error.as_ref().map_or_else(Condition::met, |(message, _)| with_cause("Error", message));
    [("PodResizePending", pending), ("PodResizeInProgress", resize::is_in_progress(pod, state).then_some(in_progress))]
}

fn build_conditions(pod: &Pod, state: &PodState, phase: &str, unready_containers: &[String], now: Timestamp) -> Value {
    let old = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    let terminal_reason = match phase {
        "Succeeded" => Some("PodCompleted"),
        "Failed" => Some("PodFailed"),
        _ => None,
    };
    let unready_list = format!("[{}]", unready_containers.join(" "));
    let containers_ready = match terminal_reason {
        Some(reason) => Condition::unmet(reason, None),
        None if unready_containers.is_empty() => Condition::met(),
        None => Condition::unmet("ContainersNotReady", Some(format!("containers with unready status: {unready_list}"))),
    };
    let unmet_gates: Vec<&str> = pod
        .spec
        .iter()
        .flat_map(|spec| spec.readiness_gates.iter().flatten())
        .map(|gate| gate.condition_type.as_str())
        .filter(|gate| !old.iter().any(|condition| condition.type_ == *gate && condition.status == "True"))
        .collect();
    let ready = match terminal_reason {
        Some(reason) => Condition::unmet(reason, None),
        None if !containers_ready.status => Condition::unmet("ContainersNotReady", containers_ready.message.clone()),
        None if unmet_gates.is_empty() => Condition::met(),
        None => Condition::unmet(
            "ReadinessGatesNotReady",
            Some(format!("the status of pod readiness gate {:?} is not \"True\", but False", unmet_gates[0])),
        ),
    };
    let init_complete = is_init_complete(pod, state);
    let initialized = if init_complete || phase == "Succeeded" {
        Condition { status: true, reason: terminal_reason.filter(|_| phase == "Succeeded"), message: None }
    } else {
        let incomplete: Vec<String> = containers(pod)
            .filter(|(role, container)| {
                *role != Role::App
                    && !matches!(&state.container(&container.name).phase, Phase::Terminated(termination) if termination.code == 0)
            })
            .map(|(_, container)| container.name.clone())
            .collect();
        let message = format!("containers with incomplete status: [{}]", incomplete.join(" "));
        Condition::unmet("ContainersNotInitialized", Some(message))
    };
    let sandbox = Condition { status: state.sandbox == SandboxPhase::Ready, reason: None, message: None };
    let standard = [
        ("PodReadyToStartContainers", sandbox),
        ("Initialized", initialized),
        ("Ready", ready),
        ("ContainersReady", containers_ready),
        ("PodScheduled", Condition::met()),
    ];
    let message = state.failure.as_ref().filter(|_| is_evicted(state)).map(|(_, message)| message.clone());
    let disruption_target = message.map(|message| {
        let condition = Condition { status: true, reason: Some("TerminationByKubelet"), message: Some(message) };
        ("DisruptionTarget", condition)
    });
    let exhausted = state.exhaustion.map(|(exhaustion, _)| {
        (
            CONDITION_TYPE,
            Condition { status: true, reason: Some(exhaustion.resource.reason()), message: Some(exhaustion.message()) },
        )
    });
    let (mut resizing, mut deletions) = (Vec::new(), Vec::new());
    for (kind, condition) in resize_conditions(pod, state) {
        match condition.filter(|_| terminal_reason.is_none()) {
            Some(condition) => resizing.push((kind, condition)),
            // The status is sent as a strategic merge patch, which keeps the conditions that it does not mention.
            None if old.iter().any(|old| old.type_ == kind) => {
                deletions.push(json!({"type": kind, "$patch": "delete"}))
            }
            None => {}
        }
    }
    let rendered =
        standard.into_iter().chain(disruption_target).chain(exhausted).chain(resizing).map(|(kind, condition)| {
            let status_text = conditions::status(condition.status);
            let unchanged = conditions::find_with_status(old, kind, status_text);
            let transition_time =
                unchanged.and_then(|old| old.last_transition_time.as_ref()).map_or(now, |time| time.0);
            // Explicit nulls make the patch clear an earlier reason and message.
            let mut value = json!({
                "type": kind, "status": status_text, "lastTransitionTime": format_time(transition_time),
                "reason": condition.reason, "message": condition.message,
            });
            if let Some(generation) = pod.metadata.generation {
                value["observedGeneration"] = generation.into();
            }
            if let Some((_, time)) = state.exhaustion.filter(|_| kind == CONDITION_TYPE) {
                value["lastProbeTime"] = format_time(time).into();
            }
            value
        });
    rendered.chain(deletions).collect()
}
