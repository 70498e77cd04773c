//! The order of namespace deletion, and the status of ResourceQuotas.

use super::*;
use k8s_openapi::api::core::v1::ResourceQuota;

#[tokio::test]
async fn other_objects_are_deleted_only_after_the_pods_are_gone() {
    let env = TestEnv::start();
    let client = &env.client;
    // The fake API server ignores `spec.finalizers`, so the namespace needs a finalizer in its metadata too.
    let metadata = json!({"name": "team", "finalizers": ["example.com/hold"]});
    env.create::<Namespace>(json!({"metadata": metadata, "spec": {"finalizers": ["kubernetes"]}})).await;
    env.create::<Pod>(json!({"metadata": {"name": "web", "namespace": "team", "finalizers": ["example.com/hold"]}}))
        .await;
    env.create::<ConfigMap>(json!({"metadata": {"name": "settings", "namespace": "team"}})).await;
    let config_map_exists = async || client.get::<ConfigMap>("team", "settings").await.unwrap().is_some();

    client.delete::<Namespace>("", "team", &DeleteOptions::default()).await.unwrap();
    eventually!("the controller reports the remaining Pod", {
        let status = client.get::<Namespace>("", "team").await.unwrap().unwrap().status;
        status.is_some_and(|status| status.conditions.is_some())
    });
    assert!(config_map_exists().await);
    client.patch::<Pod>("team", "web", &Patch::Merge(json!({"metadata": {"finalizers": null}}))).await.unwrap();
    eventually!("the ConfigMap is deleted", !config_map_exists().await);
    env.stop().await;
}

#[tokio::test(start_paused = true)]
async fn overwritten_limits_in_a_quota_status_are_reset_after_a_delay() {
    let env = TestEnv::start();
    env.create::<ResourceQuota>(
        json!({"metadata": {"name": "q", "namespace": "default"}, "spec": {"hard": {"pods": "1"}}}),
    )
    .await;
    let overwrite = Patch::Merge(json!({"status": {"hard": {"pods": "9"}}}));
    env.client.patch_status::<ResourceQuota>("default", "q", &overwrite).await.unwrap();
    // The controller resets the status after 30 seconds, which is between the two checks.
    for expected in ["9", "1"] {
        tokio::time::sleep(Duration::from_secs(20)).await;
        let quota = env.client.get::<ResourceQuota>("default", "q").await.unwrap().unwrap();
        assert_eq!(quota.status.unwrap().hard.unwrap()["pods"].0, expected);
    }
    env.stop().await;
}
