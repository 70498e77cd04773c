//! The properties of a Pod that decide whether the scaler may evict it, as far as they depend on no other object.

use k8s_openapi::api::core::v1::Pod;
use scheduling::meta::{annotation, controller_of};
use scheduling::pods::{custom_scheduler, is_daemon, is_terminating};

const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
pub(crate) const DO_NOT_DISRUPT: &str = "karpenter.sh/do-not-disrupt";

/// Whether the Pod needs a replacement elsewhere if its node is removed.
pub(crate) fn needs_replacement(pod: &Pod) -> bool {
    !is_daemon(pod) && !is_terminating(pod)
}

pub(crate) fn controller_uid(pod: &Pod) -> Option<&str> {
    controller_of(&pod.metadata).map(|owner| owner.uid.as_str())
}

/// Whether a controller can replace the Pod without losing work or data. This does not consider the Pod's PVCs.
pub(crate) fn is_replaceable(pod: &Pod) -> bool {
    let is_replicated = controller_of(&pod.metadata)
        .is_some_and(|owner| matches!(&*owner.kind, "ReplicaSet" | "StatefulSet" | "ReplicationController"));
    let is_safe = may_lose_local_data(pod) || !has_local_volume(pod);
    is_replicated && is_safe && may_be_disrupted(pod) && custom_scheduler(pod).is_none()
}

pub(crate) fn may_lose_local_data(pod: &Pod) -> bool {
    annotation(&pod.metadata, SAFE_TO_EVICT) == Some("true")
}

/// Whether no annotation forbids the Pod's eviction.
pub(crate) fn may_be_disrupted(pod: &Pod) -> bool {
    annotation(&pod.metadata, SAFE_TO_EVICT).is_none_or(|value| value == "true")
        && annotation(&pod.metadata, DO_NOT_DISRUPT) != Some("true")
}

fn has_local_volume(pod: &Pod) -> bool {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).any(|volume| {
        volume.host_path.is_some()
            || volume.ephemeral.is_some()
            || volume.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref() != Some("Memory"))
    })
}

pub(crate) fn is_available(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    !is_terminating(pod) && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}
