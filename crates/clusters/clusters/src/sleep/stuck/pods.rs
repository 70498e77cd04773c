//! Reads from a Pod whether it has run, and why its node cannot start it.

use k8s_openapi::api::core::v1::{ContainerStateWaiting, ContainerStatus, Pod, Taint};
use node_api::wire_messages::{self, ImageFailure};
use scheduling::taints::UNSCHEDULABLE;

fn containers(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status
        .iter()
        .flat_map(|status| status.init_container_statuses.iter().chain(&status.container_statuses))
        .flatten()
}

fn waiting_state(container: &ContainerStatus) -> Option<&ContainerStateWaiting> {
    container.state.as_ref()?.waiting.as_ref()
}

/// Whether no container has started, including init containers and debugging sessions.
pub(super) fn has_never_run(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let mut all_containers = containers(pod).chain(status.ephemeral_container_statuses.iter().flatten());
    status.phase.as_deref() == Some("Pending")
        && all_containers.all(|container| {
            let has_exited = container.last_state.as_ref().is_some_and(|state| state.terminated.is_some());
            waiting_state(container).is_some() && container.restart_count == 0 && !has_exited
        })
}

/// Whether the Pod's current node has written its status.
pub(super) fn is_accepted(pod: &Pod) -> bool {
    pod.status.as_ref().is_some_and(|status| status.start_time.is_some())
}

pub(super) fn tolerates_cordon(pod: &Pod) -> bool {
    let cordon = Taint { key: UNSCHEDULABLE.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    let mut tolerations = pod.spec.iter().flat_map(|spec| spec.tolerations.iter().flatten());
    tolerations.any(|toleration| scheduling::tolerates(toleration, &cordon))
}

/// Whether the last attempt to start a container lacked a ConfigMap, a Secret or a key.
pub(super) fn reports_missing_reference(pod: &Pod) -> bool {
    containers(pod).filter_map(waiting_state).any(|waiting| {
        let message = waiting.message.as_deref().unwrap_or_default();
        waiting.reason.as_deref() == Some("CreateContainerConfigError") && wire_messages::is_missing_reference(message)
    })
}

/// Describes a value or a user with which the node cannot start a container.
pub(super) fn configuration_failure(pod: &Pod) -> Option<String> {
    containers(pod).find_map(|status| {
        let waiting = waiting_state(status)?;
        let message = waiting.message.as_deref()?;
        let is_permanent = waiting.reason.as_deref() == Some("CreateContainerConfigError")
            && wire_messages::is_invalid_configuration(message);
        is_permanent.then(|| format!("a valid configuration of container {}: {message}", status.name))
    })
}

/// Describes an image that the user must fix. An unavailable registry does not count.
pub(super) fn image_failure(pod: &Pod) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    containers(pod).find_map(|status| {
        let waiting = waiting_state(status)?;
        if !matches!(waiting.reason.as_deref()?, "ErrImagePull" | "ImagePullBackOff" | "ErrImageNeverPull") {
            return None;
        }
        let message = waiting.message.as_deref()?;
        let description = match wire_messages::image_failure(message)? {
            ImageFailure::InvalidName => "whose name is invalid",
            ImageFailure::NotFound => "which does not exist",
            ImageFailure::Denied => "which does not exist or needs a pull secret",
            ImageFailure::NotPresent => "which is not present and may not be pulled",
            ImageFailure::ForbiddenRegistry => "whose registry is not allowed",
        };
        let mut specs = spec.init_containers.iter().flatten().chain(&spec.containers);
        let image = specs.find(|container| container.name == status.name)?.image.as_deref()?;
        // The user may have changed the image since the pull.
        (image == status.image).then(|| format!("image {image}, {description}"))
    })
}
