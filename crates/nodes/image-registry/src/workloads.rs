//! Finds the names of a registry's images in Kubernetes objects.

use registry_protocol::LOADED_IMAGE_ANNOTATION;
use serde_json::Value;

/// The resources with a Pod or a Pod template, and their kinds. ReplicaSets and ControllerRevisions hold the targets of
/// rollbacks. A policy of `cluster load` names an image for Pods that do not exist yet.
pub const KINDS: [(&str, &str); 10] = [
    ("apps/deployments", "Deployment"),
    ("apps/statefulsets", "StatefulSet"),
    ("apps/daemonsets", "DaemonSet"),
    ("batch/cronjobs", "CronJob"),
    ("batch/jobs", "Job"),
    ("core/replicationcontrollers", "ReplicationController"),
    ("core/pods", "Pod"),
    ("apps/replicasets", "ReplicaSet"),
    ("apps/controllerrevisions", "ControllerRevision"),
    ("admissionregistration.k8s.io/mutatingadmissionpolicies", "MutatingAdmissionPolicy"),
];
/// The places of a Pod's spec in those kinds.
const POD_SPECS: [&str; 4] =
    ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec", "/data/spec/template/spec"];
const MAX_NAME_BYTES: usize = 512;

/// Returns the names of an object's images.
pub fn all_image_names(object: &Value) -> Vec<String> {
    let mut images = Vec::new();
    for spec in POD_SPECS.iter().filter_map(|pointer| object.pointer(pointer)) {
        let items = |field: &'static str| spec[field].as_array().into_iter().flatten();
        let containers = ["containers", "initContainers", "ephemeralContainers"].into_iter().flat_map(items);
        let volumes = items("volumes").map(|volume| &volume["image"]["reference"]);
        let references = containers.map(|container| &container["image"]).chain(volumes).filter_map(Value::as_str);
        images.extend(references.map(str::to_owned));
    }
    images.extend(object["metadata"]["annotations"][LOADED_IMAGE_ANNOTATION].as_str().map(str::to_owned));
    images
}

/// Returns `reference` without its host, whichever that is.
pub fn name_on_any_host(reference: &str) -> Option<String> {
    let (_, name) = reference.trim().split_once('/')?;
    (name.len() <= MAX_NAME_BYTES).then(|| name.to_owned())
}

/// Returns `reference` without its host, if it has a digest. Its host can be an earlier one of the gateway.
pub fn pinned_name(reference: &str) -> Option<String> {
    name_on_any_host(reference).filter(|name| name.contains('@'))
}

/// Returns `reference` without its host, if that is one of `hosts`.
pub fn own_image_name(reference: &str, hosts: &[String]) -> Option<String> {
    let (host, name) = reference.trim().split_once('/')?;
    let is_own = hosts.iter().any(|own| own.eq_ignore_ascii_case(host));
    (is_own && name.len() <= MAX_NAME_BYTES).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_names_an_image_under_any_host() {
        assert_eq!(pinned_name("earlier.test:8443/web@sha256:ab").as_deref(), Some("web@sha256:ab"));
        assert_eq!(pinned_name("other.test/web:1"), None);
        assert_eq!(name_on_any_host("earlier.test/shop/web:1").as_deref(), Some("shop/web:1"));
    }

    #[test]
    fn a_policy_of_cluster_load_needs_its_image() {
        let policy = serde_json::json!({"metadata": {"annotations": {LOADED_IMAGE_ANNOTATION: "own.test/web:1"}}});
        assert_eq!(all_image_names(&policy), ["own.test/web:1"]);
    }
}
