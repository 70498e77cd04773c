//! The observed state of a Pod and its containers.

use super::admission::Refusal;
use super::ephemeral::{as_container, ephemeral_containers};
use super::resources::CgroupLimits;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};
use node_api::exhaustion::Exhaustion;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

/// The role of a container in its Pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// Runs to completion before the next container starts.
    Init,
    /// Starts in order with the init containers and keeps running.
    Sidecar,
    /// One of `spec.containers`.
    App,
    /// Added for debugging. Runs once and does not affect the Pod's phase or readiness.
    Ephemeral,
}

/// Returns a Pod's containers in start order, excluding ephemeral containers.
pub(crate) fn containers(pod: &Pod) -> impl Iterator<Item = (Role, &Container)> {
    let spec = pod.spec.as_ref();
    let init = spec.and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default().iter().map(|container| {
        let is_sidecar = container.restart_policy.as_deref() == Some("Always");
        (if is_sidecar { Role::Sidecar } else { Role::Init }, container)
    });
    let app = spec.map(|spec| spec.containers.as_slice()).unwrap_or_default();
    init.chain(app.iter().map(|container| (Role::App, container)))
}

/// Finds a container by name, including ephemeral containers.
pub(crate) fn find_container<'a>(pod: &'a Pod, name: &str) -> Option<(Role, Cow<'a, Container>)> {
    let regular = containers(pod).find(|(_, container)| container.name == name);
    regular.map(|(role, container)| (role, Cow::Borrowed(container))).or_else(|| {
        let ephemeral = ephemeral_containers(pod).find(|container| container.name == name)?;
        Some((Role::Ephemeral, Cow::Owned(as_container(ephemeral))))
    })
}

/// Whether the API object reports that the Pod has succeeded or failed.
pub(crate) fn has_terminal_phase(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}

/// The resources with which a container was started or last resized.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AppliedResources {
    pub(crate) requirements: ResourceRequirements,
    pub(crate) container_cgroup: CgroupLimits,
    pub(crate) pod_cgroup: CgroupLimits,
}

/// The details of a container's termination.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Terminated {
    pub(crate) id: String,
    pub(crate) code: i32,
    pub(crate) signal: Option<i32>,
    pub(crate) reason: String,
    pub(crate) message: String,
    pub(crate) started_at: Timestamp,
    pub(crate) finished_at: Timestamp,
}

/// The lifecycle phase of a container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the first start or for a retry.
    Waiting {
        /// The Kubernetes waiting reason. Empty before the first attempt.
        reason: String,
        message: String,
    },
    /// Being pulled or created.
    Starting {
        /// Whether the image and the awaited Services are available. After that, the start cannot be cancelled.
        image_pulled: bool,
    },
    Running {
        id: String,
        started_at: Timestamp,
        /// Whether the startup probe has succeeded. True if there is no startup probe.
        started: bool,
        /// Whether the readiness probe is succeeding. True if there is no readiness probe.
        ready: bool,
        /// A stop has been requested.
        stopping: bool,
    },
    Terminated(Terminated),
}

/// A change to the spec that takes effect only in a new container.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RestartCause {
    Image,
    Resize,
}

/// The observed state of a container.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct ContainerState {
    pub(crate) phase: Phase,
    /// The previous termination.
    pub(crate) last_termination: Option<Terminated>,
    pub(crate) restart_count: u32,
    /// Number of consecutive failed starts or early exits.
    pub(crate) consecutive_failures: u32,
    /// The earliest time of the next start.
    pub(crate) retry_at: Option<Timestamp>,
    pub(crate) image_id: String,
    /// The `image` of the spec with which the container was started. `None` before the first start.
    pub(crate) image: Option<String>,
    /// `None` before the first start.
    pub(crate) resources: Option<AppliedResources>,
    /// The container is being restarted to apply a new spec, regardless of its restart policy.
    pub(crate) restart_cause: Option<RestartCause>,
}

impl Default for ContainerState {
    fn default() -> Self {
        Self {
            phase: Phase::Waiting { reason: String::new(), message: String::new() },
            last_termination: None,
            restart_count: 0,
            consecutive_failures: 0,
            retry_at: None,
            image_id: String::new(),
            image: None,
            resources: None,
            restart_cause: None,
        }
    }
}

impl ContainerState {
    /// Whether the container is starting or running.
    pub(crate) fn is_active(&self) -> bool {
        matches!(self.phase, Phase::Starting { .. } | Phase::Running { .. })
    }
}

/// The state of the Pod's network and volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum SandboxPhase {
    #[default]
    None,
    Creating,
    /// Setup failed and will be retried at this time.
    Failed(Timestamp),
    Ready,
    Removing,
    /// Removed permanently.
    Removed,
}

/// The observed state of a Pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodState {
    pub(crate) sandbox: SandboxPhase,
    pub(crate) sandbox_failures: u32,
    pub(crate) pod_ip: Option<Ipv4Addr>,
    pub(crate) containers: BTreeMap<String, ContainerState>,
    /// When the node accepted the Pod (`status.startTime`).
    pub(crate) accepted_at: Option<Timestamp>,
    /// The reason and message of a permanent Pod-level failure.
    pub(crate) failure: Option<(String, String)>,
    /// How and when the Pod last exhausted the node.
    pub(crate) exhaustion: Option<(Exhaustion, Timestamp)>,
    /// Why the node has not admitted the requested resize.
    pub(crate) pending_resize: Option<Refusal>,
    /// The error of the last attempt to apply a resize, and the time of the next attempt.
    pub(crate) resize_error: Option<(String, Timestamp)>,
    /// The object is gone from the API server.
    pub(crate) removed_from_api: bool,
    /// The final status is written and the delete request has succeeded. A finalizer may still hold the object.
    pub(crate) delete_accepted: bool,
    /// The earliest time to retry the delete request.
    pub(crate) retry_delete_at: Option<Timestamp>,
}

impl PodState {
    /// Makes the failed starts due at `due_at`, because their cause may be fixed. The backoff after a crash remains.
    pub(crate) fn retry_failed_starts(&mut self, due_at: Timestamp) {
        if let SandboxPhase::Failed(retry_at) = &mut self.sandbox {
            *retry_at = due_at;
        }
        for container in self.containers.values_mut() {
            if matches!(container.phase, Phase::Waiting { .. }) && container.retry_at.is_some() {
                container.retry_at = Some(due_at);
            }
        }
    }

    /// Returns a container's state, or the default if it has none yet.
    pub(crate) fn container(&self, name: &str) -> ContainerState {
        self.containers.get(name).cloned().unwrap_or_default()
    }

    /// Whether no container is starting or running.
    pub(crate) fn is_idle(&self) -> bool {
        !self.containers.values().any(ContainerState::is_active)
    }
}
