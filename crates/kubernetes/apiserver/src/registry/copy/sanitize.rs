//! Decides which objects a copy of a cluster gets, and removes their ties to the source's nodes and credentials.

use super::ObjectPath;
use crate::auth::authentication::tokens;
use crate::storage::encoding::Stored;
use crate::storage::{Definitions, meta};
use apimachinery::builtin::{has_status_rules, repair_status};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use node_api::apps::NOT_COPIED_ANNOTATION;
use serde_json::{Value, json};

const BOOTSTRAP_TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";
const SELECTED_NODE_ANNOTATION: &str = "volume.kubernetes.io/selected-node";

/// Whether objects of `<group or "core">/<resource>` are copied. The others describe the source's nodes, history or CA.
pub(super) fn is_copied(kind: &str) -> bool {
    !matches!(
        kind,
        "core/nodes"
            | "core/events"
            | "storage.k8s.io/csinodes"
            | "storage.k8s.io/volumeattachments"
            | "certificates.k8s.io/certificatesigningrequests"
    )
}

/// Returns the copy of a stored value, or `None` to omit it. Invalid fields of its status are reset.
pub(super) fn stored(
    definitions: &Definitions,
    path: ObjectPath<'_>,
    value: &Bytes,
) -> Result<Option<Bytes>, ApiError> {
    let is_omitted = match path.kind {
        "coordination.k8s.io/leases" => path.relative.starts_with("kube-node-lease/"),
        // Without a stored version, the cluster serves a default one that has its own client CA.
        "core/configmaps" => path.relative == "kube-system/extension-apiserver-authentication",
        kind => !is_copied(kind),
    };
    if is_omitted {
        return Ok(None);
    }
    let Some(object) = Stored::decode(value)?.object() else { return Ok(Some(value.clone())) };
    let (group, resource) = path.group_and_resource();
    let resource = GroupResource { group: group.to_owned(), resource: resource.to_owned() };
    let Some(kind) = definitions.resource(&resource) else { return Ok(Some(value.clone())) };
    let edit: Option<fn(Value) -> Option<Value>> = match path.kind {
        "core/pods" => Some(pod),
        "batch/jobs" if object.may_contain_field(NOT_COPIED_ANNOTATION) => Some(unless_marked),
        "core/secrets" if object.field("type") != Some("Opaque") => Some(secret),
        "core/services" | "networking.k8s.io/ingresses" if object.may_contain_field("ingress") => Some(load_balancer),
        "core/persistentvolumeclaims" => Some(claim),
        _ if has_status_rules(&kind.gvk) => None,
        _ => return Ok(Some(value.clone())),
    };
    let mut object = match object.parse() {
        Ok(object) => object,
        // An unreadable object that needs no edit does not prevent the copy.
        Err(_) if edit.is_none() => return Ok(Some(value.clone())),
        Err(error) => return Err(error),
    };
    if !repair_status(&kind.gvk, &mut object) && edit.is_none() {
        return Ok(Some(value.clone()));
    }
    Ok(edit.unwrap_or(Some)(object).map(|object| kind.encode(&object).bytes()))
}

/// Omits a Job or a Pod whose command must not run again in the copy.
fn unless_marked(object: Value) -> Option<Value> {
    (object["metadata"]["annotations"][NOT_COPIED_ANNOTATION] != "true").then_some(object)
}

/// Keeps a finished Pod, and omits a running one that its controller will replace. Any other Pod is scheduled again.
fn pod(pod: Value) -> Option<Value> {
    let mut pod = unless_marked(pod)?;
    // Ephemeral containers are debugging sessions, and a new Pod cannot have any.
    meta::object_mut(&mut pod, "spec").remove("ephemeralContainers");
    meta::object_mut(&mut pod, "status").remove("ephemeralContainerStatuses");
    if matches!(meta::string_field(&pod["status"], "phase"), "Succeeded" | "Failed") {
        return Some(pod);
    }
    let is_bound = !meta::string_field(&pod["spec"], "nodeName").is_empty();
    let mut owners = pod["metadata"]["ownerReferences"].as_array().into_iter().flatten();
    if meta::is_deleting(&pod) || is_bound && owners.any(|owner| owner["controller"] == true) {
        return None;
    }
    meta::object_mut(&mut pod, "spec").remove("nodeName");
    let qos_class = pod["status"].get("qosClass").cloned();
    pod["status"] = json!({"phase": "Pending"});
    meta::set(meta::object_mut(&mut pod, "status"), "qosClass", qos_class);
    Some(pod)
}

/// Removes the credentials for the source's API. A ServiceAccount token is issued again when the copy is staged.
fn secret(mut secret: Value) -> Option<Value> {
    if secret["type"] == tokens::SECRET_TYPE {
        meta::object_mut(&mut secret, "data").remove("token");
    }
    (secret["type"] != BOOTSTRAP_TOKEN_TYPE).then_some(secret)
}

/// Removes the source's public address from a Service or an Ingress.
fn load_balancer(mut object: Value) -> Option<Value> {
    meta::object_mut(&mut object, "status").insert("loadBalancer".into(), json!({}));
    Some(object)
}

fn claim(mut claim: Value) -> Option<Value> {
    let metadata = meta::metadata_mut(&mut claim);
    if let Some(annotations) = metadata.get_mut("annotations").and_then(Value::as_object_mut)
        && annotations.remove(SELECTED_NODE_ANNOTATION).is_some()
        && annotations.is_empty()
    {
        metadata.remove("annotations");
    }
    Some(claim)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_unfinished_pod_stays_bound_to_a_node_of_the_source() {
        let source = |phase: &str, node: Option<&str>, metadata: Value| json!({"metadata": metadata, "spec": {"nodeName": node}, "status": {"phase": phase, "podIP": "10.0.0.1"}});
        let owned = || json!({"ownerReferences": [{"controller": true}]});
        let pending = |metadata| Some(json!({"metadata": metadata, "spec": {}, "status": {"phase": "Pending"}}));
        let finished = source("Succeeded", Some("a"), owned());
        for (source, expected) in [
            (source("Running", Some("a"), owned()), None),
            (source("Running", Some("a"), json!({"deletionTimestamp": "2026-01-01T00:00:00Z"})), None),
            (source("Running", Some("a"), json!({})), pending(json!({}))),
            (source("Pending", None, owned()), pending(owned())),
            (source("Pending", None, json!({"annotations": {NOT_COPIED_ANNOTATION: "true"}})), None),
            (finished.clone(), Some(finished)),
        ] {
            assert_eq!(pod(source), expected);
        }
    }
}
