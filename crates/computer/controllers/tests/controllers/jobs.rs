//! Jobs count each of their Pods once, and hold none that they do not count.

use super::*;
use std::collections::BTreeSet;

fn job(completions: i32) -> Value {
    json!({"metadata": {"name": "work", "namespace": "default"}, "spec": {
        "completions": completions, "parallelism": 1,
        "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}}}})
}

#[tokio::test]
async fn finished_pods_may_be_removed() {
    let stack = Stack::start();
    let client = &stack.client;
    stack.create::<Job>(job(4)).await;
    let mut seen = BTreeSet::new();
    eventually!("it completes", {
        stack.play("Succeeded").await;
        for name in stack.pods().await.into_iter().filter_map(|pod| pod.metadata.name) {
            let _ = client.delete::<Pod>("default", &name, &DeleteOptions::default()).await;
            seen.insert(name);
        }
        let status = client.get::<Job>("default", "work").await.unwrap().unwrap().status.unwrap_or_default();
        let complete = status.conditions.iter().flatten().any(|condition| condition.type_ == "Complete");
        assert!(!complete || status.succeeded == Some(4));
        complete
    });
    assert_eq!(seen.len(), 4);
    eventually!("they are gone", stack.pods().await.is_empty());
    stack.stop().await;
}

#[tokio::test]
async fn the_pods_of_a_job_that_is_gone_are_free() {
    let stack = Stack::start();
    let client = &stack.client;
    for policy in [Propagation::Orphan, Propagation::Background, Propagation::Foreground] {
        stack.create::<Job>(job(1)).await;
        eventually!("its Pod", stack.pods().await.len() == 1);
        let options = DeleteOptions::default().with_propagation(policy);
        client.delete::<Job>("default", "work", &options).await.unwrap();
        eventually!("it is gone", client.get::<Job>("default", "work").await.unwrap().is_none());
        if policy == Propagation::Orphan {
            eventually!(
                "nothing holds it",
                stack.pods().await[0].metadata.finalizers.iter().flatten().next().is_none()
            );
            let pod = stack.pods().await.remove(0).metadata.name.unwrap();
            client.delete::<Pod>("default", &pod, &DeleteOptions::default()).await.unwrap();
        }
        eventually!("its Pod is gone", stack.pods().await.is_empty());
    }
    stack.stop().await;
}

#[tokio::test]
async fn a_pod_that_never_ran_is_replaced_too() {
    let stack = Stack::start();
    let client = &stack.client;
    let mut job = job(1);
    job["spec"]["podReplacementPolicy"] = "Failed".into();
    stack.create::<Job>(job).await;
    eventually!("its Pod", stack.pods().await.len() == 1);
    let first = stack.pods().await.remove(0).metadata.name;
    client.delete::<Pod>("default", first.as_deref().unwrap(), &DeleteOptions::default()).await.unwrap();
    eventually!("another, and the failure is counted", {
        let pods = stack.pods().await;
        let status = client.get::<Job>("default", "work").await.unwrap().unwrap().status;
        pods.len() == 1 && pods[0].metadata.name != first && status.and_then(|status| status.failed) == Some(1)
    });
    stack.stop().await;
}
