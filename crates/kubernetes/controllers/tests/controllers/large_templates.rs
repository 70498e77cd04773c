//! Tests of workloads whose templates the informer caches hold packed.

use super::*;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::ReplicationController;

const VOLUMES: usize = 100;

fn large_workload(kind: &str) -> Value {
    let mut workload = workload(kind, 1, "one");
    let (name, spec) = (kind.to_lowercase(), &mut workload["spec"]);
    spec["selector"]["matchLabels"]["app"] = name.clone().into();
    spec["template"]["metadata"]["labels"]["app"] = name.clone().into();
    spec["template"]["spec"]["volumes"] =
        (0..VOLUMES).map(|number| json!({"name": format!("v{number}"), "emptyDir": {}})).collect();
    workload["metadata"]["name"] = name.into();
    workload
}

#[tokio::test]
async fn each_kind_of_workload_creates_pods_with_the_whole_template() {
    let env = TestEnv::start();
    let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": jiff::Timestamp::now()});
    env.create::<Node>(json!({"metadata": {"name": "n1"}, "status": {"conditions": [ready]}})).await;
    env.create::<Deployment>(large_workload("Deployment")).await;
    env.create::<StatefulSet>(large_workload("StatefulSet")).await;
    env.create::<DaemonSet>(large_workload("DaemonSet")).await;
    let mut controller = large_workload("ReplicationController");
    controller["spec"]["selector"] = controller["spec"]["selector"]["matchLabels"].take();
    env.create::<ReplicationController>(controller).await;
    let mut cron_job = large_workload("CronJob");
    cron_job["spec"] = json!({
        "schedule": "@every 1s", "concurrencyPolicy": "Forbid",
        "jobTemplate": {"spec": {"template": cron_job["spec"]["template"]}},
    });
    env.create::<CronJob>(cron_job).await;

    eventually!("one Pod of each", env.pods().await.len() == 5);
    env.set_pod_phases("Running").await;
    eventually!("the Deployment recognizes its ReplicaSet", {
        let deployment = env.client.get::<Deployment>("default", "deployment").await.unwrap().unwrap();
        deployment
            .status
            .is_some_and(|status| status.available_replicas == Some(1) && status.updated_replicas == Some(1))
    });
    for pod in env.pods().await {
        assert_eq!(pod.spec.unwrap().volumes.unwrap().len(), VOLUMES, "{:?}", pod.metadata.name);
    }
    assert_eq!(env.client.list::<ControllerRevision>("default", &ListOptions::default()).await.unwrap().len(), 2);
    env.stop().await;
}
