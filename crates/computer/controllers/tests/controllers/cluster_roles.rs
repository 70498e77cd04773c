//! ClusterRoles show what they gather.

use super::*;
use k8s_openapi::api::rbac::v1::ClusterRole;

#[tokio::test]
async fn a_role_shows_what_it_gathers() {
    let stack = Stack::start();
    let client = &stack.client;
    let gathers = json!({"clusterRoleSelectors": [{"matchLabels": {"part-of": "monitoring"}}]});
    stack.create::<ClusterRole>(json!({"metadata": {"name": "monitoring"}, "aggregationRule": gathers})).await;
    for resource in ["pods", "services"] {
        let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
        let metadata = json!({"name": resource, "labels": {"part-of": "monitoring"}});
        stack.create::<ClusterRole>(json!({"metadata": metadata, "rules": [rule]})).await;
    }
    let shown = async || {
        let role = client.get::<ClusterRole>("", "monitoring").await.unwrap().unwrap();
        role.rules.into_iter().flatten().flat_map(|rule| rule.resources.unwrap_or_default()).collect::<Vec<_>>()
    };
    eventually!("both are there", shown().await == ["pods", "services"]);
    client.delete::<ClusterRole>("", "pods", &DeleteOptions::default()).await.unwrap();
    eventually!("one is left", shown().await == ["services"]);
    stack.stop().await;
}
