//! ClusterRole aggregation.

use super::*;
use k8s_openapi::api::rbac::v1::ClusterRole;

#[tokio::test]
async fn aggregated_role_tracks_selected_roles() {
    let env = TestEnv::start();
    let client = &env.client;
    let aggregation = json!({"clusterRoleSelectors": [{"matchLabels": {"part-of": "monitoring"}}]});
    env.create::<ClusterRole>(json!({"metadata": {"name": "monitoring"}, "aggregationRule": aggregation})).await;
    for resource in ["pods", "services"] {
        let rule = json!({"verbs": ["get"], "apiGroups": [""], "resources": [resource]});
        let metadata = json!({"name": resource, "labels": {"part-of": "monitoring"}});
        env.create::<ClusterRole>(json!({"metadata": metadata, "rules": [rule]})).await;
    }
    let resources = async || {
        let role = client.get::<ClusterRole>("", "monitoring").await.unwrap().unwrap();
        role.rules.into_iter().flatten().flat_map(|rule| rule.resources.unwrap_or_default()).collect::<Vec<_>>()
    };
    eventually!("both rules are aggregated", resources().await == ["pods", "services"]);
    client.delete::<ClusterRole>("", "pods", &DeleteOptions::default()).await.unwrap();
    eventually!("one is left", resources().await == ["services"]);
    env.stop().await;
}
