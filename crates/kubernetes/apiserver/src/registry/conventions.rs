//! Per-kind differences in the verbs of the built-in Kubernetes kinds, matching kube-apiserver.
//!
//! All other kinds behave like custom resources and need no entry here.

use crate::storage::Kind;
use apimachinery::definition::GroupResource;

const JOB_ORPHAN_WARNING: &str = "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background \
                               to remove them or set propagationPolicy=Orphan to suppress this warning";

/// Whether the kind maintains `metadata.generation`.
pub(crate) fn has_generation(kind: &Kind) -> bool {
    let GroupResource { group, resource } = kind.resource();
    match group.as_str() {
        _ if !kind.is_built_in() => true,
        "admissionregistration.k8s.io" | "apiextensions.k8s.io" | "flowcontrol.apiserver.k8s.io" => true,
        "networking.k8s.io" => true,
        "apps" | "batch" | "policy" => kind.subresources.status,
        "resource.k8s.io" => matches!(resource.as_str(), "deviceclasses" | "resourceslices"),
        "" => matches!(resource.as_str(), "pods" | "replicationcontrollers"),
        _ => false,
    }
}

/// Whether an update creates the object if it does not exist.
pub(crate) fn allows_create_on_update(group: &str, resource: &str) -> bool {
    match group {
        "" => matches!(resource, "endpoints" | "events" | "limitranges" | "services"),
        "coordination.k8s.io" => resource == "leases",
        "events.k8s.io" | "rbac.authorization.k8s.io" => true,
        "node.k8s.io" => resource == "runtimeclasses",
        _ => false,
    }
}

/// Whether an update may leave out the resource version.
pub(crate) fn allows_unconditional_update(kind: &Kind) -> bool {
    let GroupResource { group, resource } = kind.resource();
    kind.is_built_in()
        && match group.as_str() {
            "admissionregistration.k8s.io" => resource.ends_with("policies"),
            "coordination.k8s.io" | "node.k8s.io" | "policy" => false,
            "storage.k8s.io" => !(resource.starts_with("csi") || resource == "volumeattachments"),
            _ => true,
        }
}

/// Whether a delete responds with the removed object instead of a `Status`.
pub(crate) fn delete_returns_object(kind: &Kind) -> bool {
    kind.resource().group.is_empty()
        && matches!(kind.resource().resource.as_str(), "pods" | "services" | "serviceaccounts")
}

/// Whether the default propagation policy is `Orphan`. These kinds predate garbage collection.
pub(crate) fn orphans_by_default(kind: &Kind) -> bool {
    let GroupResource { group, resource } = kind.resource();
    matches!((group.as_str(), resource.as_str()), ("batch", "jobs") | ("", "replicationcontrollers"))
}

/// The warning for a delete request that specifies no propagation policy.
pub(crate) fn default_propagation_warning(kind: &Kind) -> Option<String> {
    (kind.resource().resource == "jobs" && orphans_by_default(kind)).then(|| JOB_ORPHAN_WARNING.to_owned())
}
