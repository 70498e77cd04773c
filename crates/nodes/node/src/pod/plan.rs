//! Computes a Pod's next actions from its spec and observed state. Does no I/O and reads no clock.

use super::ephemeral::ephemeral_containers;
use super::model::{ContainerState, Phase, PodState, RestartCause, Role, SandboxPhase, containers};
use super::resize::resize_actions;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Container, Pod};

/// An action for the Pod's worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Set up the network and the volumes.
    SetUp,
    /// Pull, create and start a container.
    Start(String),
    /// Stop a container with a grace period in seconds.
    Stop { name: String, grace_seconds: i64 },
    /// Change the CPU and memory of a running container.
    Resize(String),
    /// Replace a running container, because its spec has changed.
    Restart(String, RestartCause),
    /// Cancel a start that is still pulling its image.
    CancelStart(String),
    /// Remove the network and the volumes.
    TearDown,
    /// Delete the API object, after cleanup has finished.
    Delete,
    /// Mark the Pod as failed.
    Fail { reason: String, message: String },
}

/// The next actions, and the time at which to plan again if nothing changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) actions: Vec<Action>,
    pub(crate) wake_at: Option<Timestamp>,
}

impl Plan {
    fn wake_no_later_than(&mut self, due_at: Timestamp) {
        self.wake_at = Some(self.wake_at.map_or(due_at, |other| other.min(due_at)));
    }
}

/// The restart backoff after consecutive crashes: none after the first, then ten seconds, doubling up to five minutes.
pub(crate) fn crash_backoff(failures: u32) -> SignedDuration {
    match failures {
        0 | 1 => SignedDuration::ZERO,
        n => SignedDuration::from_secs((10 << (n - 2).min(5)).min(300)),
    }
}

/// The backoff after consecutive failed starts.
pub(crate) fn start_backoff(failures: u32) -> SignedDuration {
    SignedDuration::from_secs((10 << failures.saturating_sub(1).min(5)).min(300))
}

/// The delay after a start that failed with `reason`. It does not grow while the container waits for a fix by the user
/// and contacts no registry.
pub(crate) fn start_retry_delay(reason: &str, failures: u32) -> SignedDuration {
    match reason {
        "CreateContainerConfigError" | "ErrImageNeverPull" => start_backoff(1),
        _ => start_backoff(failures),
    }
}

/// Whether a container has exited and must be started again.
pub(crate) fn should_restart(pod: &Pod, role: Role, container: &Container, observed: &ContainerState) -> bool {
    let Phase::Terminated(termination) = &observed.phase else { return false };
    let matches_rule = container.restart_policy_rules.iter().flatten().any(|rule| {
        rule.exit_codes.as_ref().is_some_and(|codes| {
            codes.values.as_deref().unwrap_or_default().contains(&termination.code) == (codes.operator == "In")
        })
    });
    let policy = container.restart_policy.as_deref().or_else(|| pod.spec.as_ref()?.restart_policy.as_deref());
    match (role, policy.unwrap_or("Always")) {
        (Role::Ephemeral, _) => false,
        (Role::Init, _) if termination.code == 0 => false,
        _ if matches_rule || observed.restart_cause.is_some() => true,
        (_, "Always") => true,
        (_, "Never") => false,
        _ => termination.code != 0,
    }
}

/// Whether the Pod is being deleted.
pub(crate) fn is_terminating(pod: &Pod, state: &PodState) -> bool {
    state.removed_from_api || pod.metadata.deletion_timestamp.is_some()
}

/// Whether the Pod has failed or run to completion.
pub(crate) fn is_finished(pod: &Pod, state: &PodState) -> bool {
    if state.failure.is_some() {
        return true;
    }
    let mut app_count = 0;
    for (role, container) in containers(pod) {
        let state = state.container(&container.name);
        let finished = match &state.phase {
            Phase::Terminated(_) => !should_restart(pod, role, container, &state),
            _ => false,
        };
        match role {
            Role::Init
                if finished && matches!(&state.phase, Phase::Terminated(termination) if termination.code != 0) =>
            {
                return true;
            }
            Role::App if !finished => return false,
            Role::App => app_count += 1,
            _ => {}
        }
    }
    app_count > 0
}

/// Caps grace periods, so that deadlines do not overflow.
pub(super) const MAX_GRACE_SECONDS: i64 = 365 * 24 * 3600;

/// The `status.reason` of an evicted Pod.
pub(crate) const EVICTED: &str = "Evicted";

pub(crate) fn is_evicted(state: &PodState) -> bool {
    state.failure.as_ref().is_some_and(|(reason, _)| reason == EVICTED)
}

/// Returns the termination grace period in seconds.
pub(super) fn grace_period_seconds(pod: &Pod, state: &PodState) -> i64 {
    if state.removed_from_api || is_evicted(state) {
        return 1;
    }
    let spec = pod.spec.as_ref().and_then(|spec| spec.termination_grace_period_seconds);
    pod.metadata.deletion_grace_period_seconds.or(spec).unwrap_or(30).clamp(1, MAX_GRACE_SECONDS)
}

/// Decides what to do next.
pub(crate) fn build_plan(pod: &Pod, state: &PodState, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if is_terminating(pod, state) {
        stop_all(pod, state, &mut plan);
        if plan.actions.is_empty() && state.is_idle() {
            match state.sandbox {
                SandboxPhase::Removed if !state.delete_accepted => match state.retry_delete_at {
                    Some(due_at) if due_at > now => plan.wake_no_later_than(due_at),
                    _ => plan.actions.push(Action::Delete),
                },
                SandboxPhase::Removed | SandboxPhase::Removing | SandboxPhase::Creating => {}
                _ => plan.actions.push(Action::TearDown),
            }
        }
        return plan;
    }
    if is_finished(pod, state) {
        stop_all(pod, state, &mut plan);
        if plan.actions.is_empty()
            && state.is_idle()
            && matches!(state.sandbox, SandboxPhase::Ready | SandboxPhase::Failed(_))
        {
            plan.actions.push(Action::TearDown);
        }
        return plan;
    }
    if let (Some(deadline_seconds), Some(start_time)) =
        (pod.spec.as_ref().and_then(|spec| spec.active_deadline_seconds), state.accepted_at)
    {
        let deadline = start_time.checked_add(SignedDuration::from_secs(deadline_seconds)).unwrap_or(Timestamp::MAX);
        if now >= deadline {
            let (reason, message) =
                ("DeadlineExceeded", "Pod was active on the node longer than the specified deadline");
            plan.actions.push(Action::Fail { reason: reason.into(), message: message.into() });
            return plan;
        }
        plan.wake_no_later_than(deadline);
    }
    match state.sandbox {
        SandboxPhase::None => plan.actions.push(Action::SetUp),
        SandboxPhase::Failed(due_at) if due_at <= now => plan.actions.push(Action::SetUp),
        SandboxPhase::Failed(due_at) => plan.wake_no_later_than(due_at),
        SandboxPhase::Ready => {
            update_running(pod, state, now, &mut plan);
            start_ephemeral(pod, state, now, &mut plan);
            start_in_order(pod, state, now, &mut plan);
        }
        SandboxPhase::Creating | SandboxPhase::Removing | SandboxPhase::Removed => {}
    }
    plan
}

/// Applies new resources and images to running containers.
fn update_running(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    match &state.resize_error {
        Some((_, retry_at)) if *retry_at > now => plan.wake_no_later_than(*retry_at),
        _ => plan.actions.extend(resize_actions(pod, state)),
    }
    for (_, container) in containers(pod).filter(|(role, _)| *role != Role::Init) {
        let observed = state.container(&container.name);
        let has_new_image = observed.image.is_some() && observed.image != container.image;
        if has_new_image && matches!(observed.phase, Phase::Running { stopping: false, .. }) {
            plan.actions.push(Action::Restart(container.name.clone(), RestartCause::Image));
        }
    }
}

/// Starts each ephemeral container once, regardless of the state of the other containers.
fn start_ephemeral(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    for container in ephemeral_containers(pod) {
        let observed = state.container(&container.name);
        if matches!(observed.phase, Phase::Waiting { .. }) {
            start_when_due(&container.name, &observed, now, plan);
        }
    }
}

fn start_in_order(pod: &Pod, state: &PodState, now: Timestamp, plan: &mut Plan) {
    for (role, container) in containers(pod) {
        let observed = state.container(&container.name);
        let should_start = match &observed.phase {
            Phase::Waiting { .. } => true,
            Phase::Terminated(_) => should_restart(pod, role, container, &observed),
            Phase::Starting { .. } | Phase::Running { .. } => false,
        };
        if should_start {
            start_when_due(&container.name, &observed, now, plan);
        }
        // Later containers wait until init containers have succeeded and sidecars have started.
        let unblocks_next = match (role, &observed.phase) {
            (Role::App | Role::Ephemeral, _) => true,
            (Role::Init, Phase::Terminated(termination)) => termination.code == 0,
            (Role::Sidecar, Phase::Running { started, .. }) => *started,
            // A sidecar that crashes after initialization does not block the others.
            (Role::Sidecar, _) => observed.restart_count > 0 && is_initialized(pod, state),
            (Role::Init, _) => false,
        };
        if !unblocks_next {
            return;
        }
    }
}

/// Whether an app container has ever started, which implies that initialization is complete.
pub(crate) fn is_initialized(pod: &Pod, state: &PodState) -> bool {
    containers(pod).any(|(role, container)| {
        let observed = state.container(&container.name);
        role == Role::App
            && (observed.is_active()
                || observed.last_termination.is_some()
                || matches!(observed.phase, Phase::Terminated(_)))
    })
}

fn start_when_due(name: &str, state: &ContainerState, now: Timestamp, plan: &mut Plan) {
    match state.retry_at {
        Some(due_at) if due_at > now => plan.wake_no_later_than(due_at),
        _ => plan.actions.push(Action::Start(name.to_owned())),
    }
}

/// Stops app, init and ephemeral containers concurrently, then sidecars in reverse order.
fn stop_all(pod: &Pod, state: &PodState, plan: &mut Plan) {
    let grace_seconds = grace_period_seconds(pod, state);
    // Returns whether the container is still starting or running.
    let stop_if_active = |name: &str, plan: &mut Plan| match state.container(name).phase {
        Phase::Running { stopping: false, .. } => {
            plan.actions.push(Action::Stop { name: name.to_owned(), grace_seconds });
            true
        }
        Phase::Starting { image_pulled: false } => {
            plan.actions.push(Action::CancelStart(name.to_owned()));
            true
        }
        Phase::Running { .. } | Phase::Starting { .. } => true,
        _ => false,
    };
    let mut any_active = false;
    let non_sidecars = containers(pod).filter(|(role, _)| *role != Role::Sidecar).map(|(_, container)| &container.name);
    for name in non_sidecars.chain(ephemeral_containers(pod).map(|container| &container.name)) {
        any_active |= stop_if_active(name, plan);
    }
    let mut sidecars: Vec<_> = containers(pod).filter(|(role, _)| *role == Role::Sidecar).collect();
    while let Some((_, sidecar)) = sidecars.pop()
        && !any_active
    {
        any_active |= stop_if_active(&sidecar.name, plan);
    }
}
