//! Budgets without Pods, and of Pods whose controller is a custom resource.

use super::*;
use k8s_openapi::api::core::v1::Event;
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

#[tokio::test]
async fn budget_uses_scale_subresource_of_custom_controller() {
    let env = TestEnv::start();
    let client = &env.client;
    let scale = json!({"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"});
    for (kind, plural, subresources) in [("Herd", "herds", json!({"scale": scale})), ("Hermit", "hermits", json!({}))] {
        env.create::<CustomResourceDefinition>(json!({
            "metadata": {"name": format!("{plural}.example.com")},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                "versions": [{"name": "v1", "served": true, "storage": true, "subresources": subresources}]},
        }))
        .await;
        let api_kind = controller_runtime::ApiKind {
            group: "example.com".into(),
            version: "v1".into(),
            kind: kind.into(),
            plural: plural.into(),
            namespaced: true,
        };
        let owner = json!({"metadata": {"name": plural}, "spec": {"replicas": 5}});
        let owner = client.dynamic(api_kind).create("default", &owner).await.unwrap();
        let reference = json!({"apiVersion": "example.com/v1", "kind": kind, "name": plural,
            "uid": owner["metadata"]["uid"], "controller": true});
        let metadata = json!({"name": plural, "namespace": "default", "labels": {"app": plural},
            "ownerReferences": [reference]});
        env.create::<Pod>(json!({"metadata": metadata, "spec": {"containers": []}})).await;
        let selector = json!({"matchLabels": {"app": plural}});
        env.create::<PodDisruptionBudget>(json!({"metadata": {"name": plural, "namespace": "default"},
                "spec": {"maxUnavailable": 2, "selector": selector}}))
            .await;
    }
    let status = async |name: &str| -> PodDisruptionBudgetStatus {
        client.get::<PodDisruptionBudget>("default", name).await.unwrap().unwrap().status.unwrap_or_default()
    };
    eventually!("the status reflects the scale", {
        let status = status("herds").await;
        (status.expected_pods, status.desired_healthy) == (Some(5), Some(3))
    });
    eventually!("the missing subresource is reported", {
        let conditions = status("hermits").await.conditions.unwrap_or_default();
        conditions.iter().any(|condition| {
            condition.reason == "SyncFailed"
                && condition.message == "hermits.example.com does not implement the scale subresource"
        })
    });
    env.stop().await;
}

#[tokio::test]
async fn a_budget_that_selects_no_pod_gets_an_event() {
    let env = TestEnv::start();
    env.create::<PodDisruptionBudget>(json!({"metadata": {"name": "typo", "namespace": "default"},
            "spec": {"minAvailable": 1, "selector": {"matchLabels": {"app": "none"}}}}))
        .await;
    eventually!("the Event", {
        let events = env.client.list::<Event>("default", &ListOptions::default()).await.unwrap();
        events.iter().any(|event| {
            event.reason.as_deref() == Some("NoPods") && event.involved_object.name.as_deref() == Some("typo")
        })
    });
    env.stop().await;
}
