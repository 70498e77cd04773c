//! The node authorizer: grants a node agent the permissions of a kubelet, limited to its own Node and Pods.
//!
//! This module does no I/O. For a conditional decision, the caller looks up the node's Pods.

mod references;

use super::attributes::Attributes;
use apimachinery::auth::{GROUP_NODES, UserInfo};
use apimachinery::status::ApiError;
use serde_json::Value;

/// The prefix of node user names.
pub(crate) const USER_PREFIX: &str = "system:node:";
/// Namespace of the nodes' leases.
const LEASE_NAMESPACE: &str = "kube-node-lease";

/// The node's name, if `user` is a node.
pub(crate) fn node_name(user: &UserInfo) -> Option<&str> {
    user.in_group(GROUP_NODES).then(|| user.name.strip_prefix(USER_PREFIX))?.filter(|name| !name.is_empty())
}

/// The decision of the node authorizer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Allowed.
    Allow,
    /// Allowed if the named Pod is bound to the node.
    IfOwnPod,
    /// Allowed if a Pod that is bound to the node refers to the named object.
    IfReferenced,
    /// Allowed if a Pod that is bound to the node uses the named volume's claim.
    IfClaimed,
    /// The node authorizer does not allow the request, but RBAC still may.
    NoOpinion,
}

/// Authorizes a request from `node`. `node_selector` is the value of `spec.nodeName` in the request's field selector.
pub(crate) fn decide(node: &str, attributes: &Attributes, node_selector: Option<&str>) -> Decision {
    if attributes.path.is_some() {
        return Decision::NoOpinion;
    }
    let is_read = matches!(attributes.verb.as_str(), "get" | "list" | "watch");
    let is_write = matches!(attributes.verb.as_str(), "update" | "patch");
    let full_resource = attributes.full_resource();
    match (attributes.group.as_str(), full_resource.as_str(), attributes.verb.as_str()) {
        ("", "services" | "endpoints" | "namespaces", _) if is_read => Decision::Allow,
        ("networking.k8s.io", "networkpolicies", _) if is_read => Decision::Allow,
        ("", "configmaps" | "secrets" | "serviceaccounts", _) if is_read && !attributes.name.is_empty() => {
            Decision::IfReferenced
        }
        ("", "persistentvolumeclaims", "get") => Decision::IfReferenced,
        ("", "persistentvolumes", "get") => Decision::IfClaimed,
        ("discovery.k8s.io", "endpointslices", _) if is_read => Decision::Allow,
        // The agent is also the network plugin, which routes to the other nodes' Pods.
        ("", "nodes", "list" | "watch") => Decision::Allow,
        // `check_body` verifies the name once the body has been read.
        ("", "nodes", "create") => Decision::Allow,
        ("", "nodes" | "nodes/status", _) if attributes.name == node && (is_read || is_write) => Decision::Allow,
        ("coordination.k8s.io", "leases", "create") if attributes.namespace == LEASE_NAMESPACE => Decision::Allow,
        ("coordination.k8s.io", "leases", "get" | "update" | "patch" | "delete")
            if attributes.namespace == LEASE_NAMESPACE && attributes.name == node =>
        {
            Decision::Allow
        }
        ("", "pods", "list" | "watch") if node_selector == Some(node) => Decision::Allow,
        ("", "pods", "get" | "delete" | "watch" | "list") if !attributes.name.is_empty() => Decision::IfOwnPod,
        ("", "pods/status", "get" | "update" | "patch") => Decision::IfOwnPod,
        // The TokenRequest handler verifies that the token is bound to one of the node's Pods.
        ("", "serviceaccounts/token", "create") => Decision::Allow,
        ("" | "events.k8s.io", "events", "create" | "patch" | "update") => Decision::Allow,
        // The agent authenticates and authorizes the clients of its kubelet port.
        ("authentication.k8s.io", "tokenreviews", "create") => Decision::Allow,
        ("authorization.k8s.io", "subjectaccessreviews", "create") => Decision::Allow,
        _ => Decision::NoOpinion,
    }
}

/// Whether `pod` references the requested object. It must be in the request's namespace.
pub(crate) fn is_referenced(pod: &Value, attributes: &Attributes) -> bool {
    references::references(pod, &attributes.resource, &attributes.name)
}

/// The attributes of a request to get the claim that is bound to `volume`.
pub(crate) fn claim_of(volume: &Value) -> Option<Attributes> {
    let claim = &volume["spec"]["claimRef"];
    Some(Attributes {
        verb: "get".into(),
        resource: "persistentvolumeclaims".into(),
        namespace: claim["namespace"].as_str()?.into(),
        name: claim["name"].as_str()?.into(),
        ..Attributes::default()
    })
}

/// Rejects a node's attempt to create a Node or a Lease with another name than its own.
pub(crate) fn check_body(node: &str, attributes: &Attributes, body: &[u8]) -> Result<(), ApiError> {
    let requires_own_name =
        attributes.verb == "create" && matches!(attributes.full_resource().as_str(), "nodes" | "leases");
    if !requires_own_name {
        return Ok(());
    }
    let object: Value = serde_json::from_slice(body).unwrap_or_default();
    let name = object["metadata"]["name"].as_str().unwrap_or_default();
    if name == node {
        return Ok(());
    }
    let message =
        format!("node {node:?} is not allowed to modify {} {name:?}", attributes.resource.trim_end_matches('s'));
    Err(ApiError::forbidden(&attributes.group, &attributes.resource, name, &message))
}

#[cfg(test)]
mod tests {

    use super::*;

    fn attributes(verb: &str, group: &str, resource: &str, namespace: &str, name: &str) -> Attributes {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        Attributes {
            verb: verb.into(),
            group: group.into(),
            resource: resource.into(),
            subresource: subresource.into(),
            namespace: namespace.into(),
            name: name.into(),
            ..Attributes::default()
        }
    }

    #[test]
    fn allows_only_the_granted_requests() {
        use Decision::{Allow, IfClaimed, IfOwnPod, IfReferenced, NoOpinion};
        let lease_group = "coordination.k8s.io";
        let table = [
            (attributes("patch", "", "nodes/status", "", "n1"), None, Allow),
            (attributes("patch", "", "nodes/status", "", "n2"), None, NoOpinion),
            (attributes("delete", "", "nodes", "", "n1"), None, NoOpinion),
            (attributes("watch", "", "nodes", "", "n1"), None, Allow),
            (attributes("get", "", "nodes", "", "n2"), None, NoOpinion),
            (attributes("list", "", "nodes", "", ""), None, Allow),
            (attributes("update", "", "nodes", "", "n2"), None, NoOpinion),
            (attributes("watch", "", "services", "", ""), None, Allow),
            (attributes("update", "", "services", "a", "s"), None, NoOpinion),
            (attributes("get", "", "secrets", "a", "s"), None, IfReferenced),
            (attributes("watch", "", "configmaps", "a", "c"), None, IfReferenced),
            (attributes("list", "", "secrets", "a", ""), None, NoOpinion),
            (attributes("get", "", "serviceaccounts", "a", "default"), None, IfReferenced),
            (attributes("create", "", "secrets", "a", ""), None, NoOpinion),
            (attributes("get", "", "persistentvolumeclaims", "a", "c"), None, IfReferenced),
            (attributes("list", "", "persistentvolumeclaims", "a", "c"), None, NoOpinion),
            (attributes("update", "", "persistentvolumeclaims", "a", "c"), None, NoOpinion),
            (attributes("get", "", "persistentvolumes", "", "v"), None, IfClaimed),
            (attributes("list", "", "persistentvolumes", "", "v"), None, NoOpinion),
            (attributes("list", "", "pods", "", ""), None, NoOpinion),
            (attributes("list", "", "pods", "", ""), Some("n1"), Allow),
            (attributes("watch", "", "pods", "", ""), Some("n2"), NoOpinion),
            (attributes("get", "", "pods", "a", "p"), None, IfOwnPod),
            (attributes("patch", "", "pods/status", "a", "p"), None, IfOwnPod),
            (attributes("patch", "", "pods", "a", "p"), None, NoOpinion),
            (attributes("create", "", "pods", "a", ""), None, NoOpinion),
            (attributes("create", "", "pods/exec", "a", "p"), None, NoOpinion),
            (attributes("create", "", "serviceaccounts/token", "a", "default"), None, Allow),
            (attributes("update", lease_group, "leases", "kube-node-lease", "n1"), None, Allow),
            (attributes("update", lease_group, "leases", "kube-node-lease", "n2"), None, NoOpinion),
            (attributes("update", lease_group, "leases", "default", "n1"), None, NoOpinion),
            (attributes("create", "", "events", "a", ""), None, Allow),
            (attributes("create", "authentication.k8s.io", "tokenreviews", "", ""), None, Allow),
            (attributes("create", "authorization.k8s.io", "subjectaccessreviews", "", ""), None, Allow),
            (attributes("create", "rbac.authorization.k8s.io", "clusterroles", "", ""), None, NoOpinion),
        ];
        for (attributes, selector, expected) in table {
            assert_eq!(decide("n1", &attributes, selector), expected, "{attributes:?}");
        }
    }

    #[test]
    fn a_node_can_create_only_its_own_node() {
        let create = attributes("create", "", "nodes", "", "");
        assert!(check_body("n1", &create, br#"{"metadata":{"name":"n1"}}"#).is_ok());
        assert_eq!(check_body("n1", &create, br#"{"metadata":{"name":"n2"}}"#).unwrap_err().code, 403);
        assert_eq!(check_body("n1", &create, b"rubbish").unwrap_err().code, 403);
        assert!(check_body("n1", &attributes("create", "", "events", "a", ""), b"{}").is_ok());
    }

    #[test]
    fn a_node_user_needs_both_the_group_and_the_prefix() {
        let mut user = UserInfo { name: "system:node:n1".into(), ..UserInfo::default() };
        assert_eq!(node_name(&user), None);
        user.groups.push(GROUP_NODES.into());
        assert_eq!(node_name(&user), Some("n1"));
        user.name = "n1".into();
        assert_eq!(node_name(&user), None);
    }
}
