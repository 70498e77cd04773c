//! Gives a node the copy of a ConfigMap or Secret that a sleep has kept for one of its Pods.

use super::call::ResourceCall;
use crate::auth::authorization::{Attributes, node};
use crate::registry::Registry;
use crate::storage::Target;
use crate::storage::kinds::{core, is_core};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use node_api::revision;
use node_api::start_values::{Kind, Object, RELOAD_ON_WAKE_ANNOTATION};
use serde_json::{Value, json};

/// Returns `None` if the request gets the current object.
pub(super) async fn find(
    call: &ResourceCall<'_>,
    target: &Target<'_>,
    pod_name: &str,
) -> Result<Option<Value>, ApiError> {
    let (Some(node_name), Some(namespace)) = (node::node_name(call.user), target.namespace) else { return Ok(None) };
    // A cluster's administrator may impersonate a node.
    if call.headers.contains_key("impersonate-user") {
        return Ok(None);
    }
    let mut kinds = [Kind::ConfigMap, Kind::Secret].into_iter();
    let kind = kinds.find(|kind| is_core(target.kind.resource(), kind.resource()));
    let Some(object) = kind.and_then(|kind| Object::new(kind, target.name)) else { return Ok(None) };
    let cluster = target.record.name.as_str();
    let Some(pod) = call.registry.get(cluster, &core("pods"), Some(namespace), pod_name).await? else {
        return Ok(None);
    };
    let Some(revision) = revision_if_entitled(&pod, node_name, &object) else { return Ok(None) };
    let Some(mut copy) = call.registry.find_kept_values(cluster, &object.path(namespace), &revision).await? else {
        return Ok(None);
    };
    if !has_controller(call.registry, cluster, namespace, &pod).await? {
        return Ok(None);
    }
    copy["apiVersion"] = json!("v1");
    copy["kind"] = json!(target.kind.gvk.kind);
    copy["metadata"] = json!({"name": object.name, "namespace": namespace});
    Ok(Some(copy))
}

/// Returns the revision of `pod` if its copy of `object` may be sent to the node.
fn revision_if_entitled(pod: &Value, node_name: &str, object: &Object) -> Option<String> {
    let attributes =
        Attributes { resource: object.kind.resource().into(), name: object.name.clone(), ..Attributes::default() };
    let reloads = pod["metadata"]["annotations"][RELOAD_ON_WAKE_ANNOTATION] == "true";
    if reloads || pod["spec"]["nodeName"] != node_name || !node::is_referenced(pod, &attributes) {
        return None;
    }
    revision::of_pod(pod)
}

/// Whether the controller that `pod` names exists. A copy outlives its workload and its namespace until the wake, and
/// the creator of a Pod can name any controller.
async fn has_controller(registry: &Registry, cluster: &str, namespace: &str, pod: &Value) -> Result<bool, ApiError> {
    let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    let Some(owner) = owners.find(|owner| owner["controller"] == true) else { return Ok(false) };
    let (group, resource) = match owner["kind"].as_str() {
        Some("ReplicaSet") => ("apps", "replicasets"),
        Some("StatefulSet") => ("apps", "statefulsets"),
        Some("DaemonSet") => ("apps", "daemonsets"),
        Some("ReplicationController") => ("", "replicationcontrollers"),
        _ => return Ok(false),
    };
    let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
    let name = owner["name"].as_str().unwrap_or_default();
    let controller = registry.get(cluster, &resource, Some(namespace), name).await?;
    Ok(controller.is_some_and(|controller| controller["metadata"]["uid"] == owner["uid"]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_of_a_replacement_that_refers_to_the_object_gets_its_copy() {
        let pod = json!({
            "metadata": {"name": "web-a", "ownerReferences": [{"kind": "ReplicaSet", "uid": "r", "controller": true}]},
            "spec": {"nodeName": "n1", "containers": [{"envFrom": [{"secretRef": {"name": "x"}}]}]},
        });
        let secret = Object::new(Kind::Secret, "x").unwrap();
        assert_eq!(revision_if_entitled(&pod, "n1", &secret).as_deref(), Some("r//"));
        assert_eq!(revision_if_entitled(&pod, "n2", &secret), None);
        for (kind, name) in [(Kind::Secret, "y"), (Kind::ConfigMap, "x")] {
            assert_eq!(revision_if_entitled(&pod, "n1", &Object::new(kind, name).unwrap()), None);
        }
        for (field, value) in [
            ("annotations", json!({RELOAD_ON_WAKE_ANNOTATION: "true"})),
            ("ownerReferences", json!([{"kind": "Job", "uid": "r", "controller": true}])),
            ("ownerReferences", json!([])),
        ] {
            let mut other = pod.clone();
            other["metadata"][field] = value;
            assert_eq!(revision_if_entitled(&other, "n1", &secret), None, "{other}");
        }
    }
}
