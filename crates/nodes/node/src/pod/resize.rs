//! Plans in-place changes to a running Pod's CPU and memory. Does no I/O.
//!
//! A resize passes three stages. The API object holds the *requested* resources. The Pod manager admits them, and gives
//! the worker a Pod with the *allocated* resources. The worker then updates the cgroups, and records them as *applied*.

use super::model::{AppliedResources, Phase, PodState, RestartCause, containers};
use super::plan::Action;
use super::resources::{cgroup_limits, parse_amount, pod_cgroup_limits};
use k8s_openapi::api::core::v1::{Container, Pod, ResourceRequirements};

/// Returns a copy of `pod` with the resources of `source`, which is another version of the same Pod.
pub(super) fn with_resources_of(pod: &Pod, source: &Pod) -> Pod {
    let mut pod = pod.clone();
    if let Some(spec) = &mut pod.spec {
        spec.resources = source.spec.as_ref().and_then(|spec| spec.resources.clone());
        let targets = spec.init_containers.iter_mut().flatten().chain(&mut spec.containers);
        for (target, (_, container)) in targets.zip(containers(source)) {
            target.resources.clone_from(&container.resources);
        }
    }
    pod
}

/// Returns the resources that a container should run with.
pub(super) fn allocated_resources(pod: &Pod, container: &Container) -> AppliedResources {
    AppliedResources {
        requirements: container.resources.clone().unwrap_or_default(),
        container_cgroup: cgroup_limits(pod, container),
        pod_cgroup: pod_cgroup_limits(pod),
    }
}

/// Whether a container does not have its allocated resources yet.
pub(super) fn is_in_progress(pod: &Pod, state: &PodState) -> bool {
    state.containers.values().any(|observed| observed.restart_cause == Some(RestartCause::Resize))
        || !resize_actions(pod, state).is_empty()
}

/// Returns an action for each running container whose applied resources differ from the allocated ones.
pub(super) fn resize_actions(pod: &Pod, state: &PodState) -> Vec<Action> {
    let action = |container: &Container| {
        let observed = state.containers.get(&container.name)?;
        let applied =
            observed.resources.as_ref().filter(|_| matches!(observed.phase, Phase::Running { stopping: false, .. }))?;
        let allocated = allocated_resources(pod, container);
        let must_restart = container.resize_policy.iter().flatten().any(|policy| {
            let resource = &policy.resource_name;
            policy.restart_policy == "RestartContainer"
                && amounts(&applied.requirements, resource) != amounts(&allocated.requirements, resource)
        });
        let name = container.name.clone();
        if must_restart {
            return Some(Action::Restart(name, RestartCause::Resize));
        }
        (*applied != allocated).then_some(Action::Resize(name))
    };
    containers(pod).filter_map(|(_, container)| action(container)).collect()
}

/// Returns the request and the limit of a resource.
fn amounts(requirements: &ResourceRequirements, resource: &str) -> [Option<i64>; 2] {
    [&requirements.requests, &requirements.limits].map(|quantities| parse_amount(quantities.as_ref(), resource))
}
