//! Job tracking: each Pod is counted once, and no tracking finalizer is left behind.

use super::*;
use std::collections::BTreeSet;

fn job(completions: i32) -> Value {
    json!({"metadata": {"name": "work", "namespace": "default"}, "spec": {
        "completions": completions, "parallelism": 1,
        "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}}}})
}

#[tokio::test]
async fn deleted_finished_pods_are_counted_once() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<Job>(job(4)).await;
    let mut seen = BTreeSet::new();
    eventually!("it completes", {
        env.set_pod_phases("Succeeded").await;
        for name in env.pods().await.into_iter().filter_map(|pod| pod.metadata.name) {
            let _ = client.delete::<Pod>("default", &name, &DeleteOptions::default()).await;
            seen.insert(name);
        }
        let status = client.get::<Job>("default", "work").await.unwrap().unwrap().status.unwrap_or_default();
        let complete = status.conditions.iter().flatten().any(|condition| condition.type_ == "Complete");
        assert!(!complete || status.succeeded == Some(4));
        complete
    });
    assert_eq!(seen.len(), 4);
    eventually!("they are gone", env.pods().await.is_empty());
    env.stop().await;
}

#[tokio::test]
async fn deleting_a_job_removes_tracking_finalizers() {
    let env = TestEnv::start();
    let client = &env.client;
    for policy in [Propagation::Orphan, Propagation::Background, Propagation::Foreground] {
        env.create::<Job>(job(1)).await;
        eventually!("the Pod is created", env.pods().await.len() == 1);
        let options = DeleteOptions::default().with_propagation(policy);
        client.delete::<Job>("default", "work", &options).await.unwrap();
        eventually!("it is gone", client.get::<Job>("default", "work").await.unwrap().is_none());
        if policy == Propagation::Orphan {
            eventually!(
                "the finalizer is removed",
                env.pods().await[0].metadata.finalizers.iter().flatten().next().is_none()
            );
            let pod = env.pods().await.remove(0).metadata.name.unwrap();
            client.delete::<Pod>("default", &pod, &DeleteOptions::default()).await.unwrap();
        }
        eventually!("its Pod is gone", env.pods().await.is_empty());
    }
    env.stop().await;
}

#[tokio::test]
async fn deleted_pending_pod_is_replaced_and_counted_as_failed() {
    let env = TestEnv::start();
    let client = &env.client;
    let mut job = job(1);
    job["spec"]["podReplacementPolicy"] = "Failed".into();
    env.create::<Job>(job).await;
    eventually!("the Pod is created", env.pods().await.len() == 1);
    let first = env.pods().await.remove(0).metadata.name;
    client.delete::<Pod>("default", first.as_deref().unwrap(), &DeleteOptions::default()).await.unwrap();
    eventually!("the Pod is replaced and the failure is counted", {
        let pods = env.pods().await;
        let status = client.get::<Job>("default", "work").await.unwrap().unwrap().status;
        pods.len() == 1 && pods[0].metadata.name != first && status.and_then(|status| status.failed) == Some(1)
    });
    env.stop().await;
}

#[tokio::test]
async fn an_orphaned_pod_is_adopted_and_a_relabelled_pod_is_released() {
    let env = TestEnv::start();
    let mut job = job(1);
    job["spec"]["selector"] = json!({"matchLabels": {"app": "work"}});
    job["spec"]["template"]["metadata"] = json!({"labels": {"app": "work"}});
    env.create::<Job>(job).await;
    eventually!("the Pod is created", env.pods().await.len() == 1);
    let name = env.pods().await.remove(0).metadata.name.unwrap();
    let metadata = async || env.client.get::<Pod>("default", &name).await.unwrap().unwrap().metadata;
    let clear = |field: &str| Patch::Merge(json!({"metadata": {field: null}}));

    env.client.patch::<Pod>("default", &name, &clear("ownerReferences")).await.unwrap();
    eventually!("the Pod is adopted", metadata().await.owner_references.is_some());
    assert_eq!(metadata().await.finalizers.unwrap(), ["batch.kubernetes.io/job-tracking"]);
    assert_eq!(env.pods().await.len(), 1);

    env.client.patch::<Pod>("default", &name, &clear("labels")).await.unwrap();
    eventually!(
        "the Pod is released and replaced",
        metadata().await.owner_references.is_none() && env.pods().await.len() == 2
    );
    env.stop().await;
}
