//! The ClusterRoles that give `view`, `edit` and `admin` access to the API.

use crate::crds::{GROUP, PLURALS};
use serde_json::{Value, json};

/// Adds the roles to the objects that every cluster starts with, and their rules to the aggregated roles among those.
///
/// `edit` cannot write a ClusterSecretStore, which can read the cluster's whole vault and any namespace's Secrets.
pub fn add_roles(base_objects: &mut Vec<Value>) {
    let read = json!({"apiGroups": [GROUP], "resources": PLURALS, "verbs": ["get", "list", "watch"]});
    let write = json!({
        "apiGroups": [GROUP], "resources": ["externalsecrets", "secretstores"],
        "verbs": ["create", "delete", "deletecollection", "patch", "update"],
    });
    for (name, rule, aggregates) in
        [("view", read, &["view", "edit", "admin"][..]), ("edit", write, &["edit", "admin"])]
    {
        for role in base_objects.iter_mut().filter(|object| object["kind"] == "ClusterRole") {
            if aggregates.iter().any(|aggregate| role["metadata"]["name"] == *aggregate)
                && let Some(Value::Array(rules)) = role.get_mut("rules")
            {
                rules.push(rule.clone());
            }
        }
        base_objects.push(json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
            "metadata": {
                "name": format!("system:external-secrets:{name}"),
                "labels": {format!("rbac.authorization.k8s.io/aggregate-to-{name}"): "true"},
            },
            "rules": [rule],
        }));
    }
}
