//! Ephemeral containers, which `kubectl debug` adds to a running Pod.

use k8s_openapi::api::core::v1::{Container, EphemeralContainer, Pod};

/// The ephemeral containers of a Pod.
pub(crate) fn ephemeral_containers(pod: &Pod) -> impl Iterator<Item = &EphemeralContainer> {
    pod.spec.iter().flat_map(|spec| spec.ephemeral_containers.iter().flatten())
}

/// Converts an ephemeral container to a `Container` without ports, probes, hooks or resources.
pub(crate) fn as_container(ephemeral: &EphemeralContainer) -> Container {
    let source = ephemeral.clone();
    Container {
        args: source.args,
        command: source.command,
        env: source.env,
        env_from: source.env_from,
        image: source.image,
        image_pull_policy: source.image_pull_policy,
        name: source.name,
        security_context: source.security_context,
        stdin: source.stdin,
        stdin_once: source.stdin_once,
        termination_message_path: source.termination_message_path,
        termination_message_policy: source.termination_message_policy,
        tty: source.tty,
        volume_devices: source.volume_devices,
        volume_mounts: source.volume_mounts,
        working_dir: source.working_dir,
        ..Container::default()
    }
}
