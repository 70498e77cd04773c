//! Volume binding across the StatefulSet controller, the binder and the scheduler.

use super::*;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

fn names(claims: &[PersistentVolumeClaim]) -> Vec<&str> {
    claims.iter().filter_map(|claim| claim.metadata.name.as_deref()).collect()
}

#[tokio::test]
async fn stateful_set_claims_follow_retention_policy() {
    let env = TestEnv::start();
    let client = &env.client;
    let claims = || async { client.list::<PersistentVolumeClaim>("default", &ListOptions::default()).await.unwrap() };
    let mut set = workload("StatefulSet", 2, "one");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    env.create::<StatefulSet>(set).await;
    eventually!("a claim for each Pod", {
        env.set_pod_phases("Running").await;
        names(&claims().await) == ["data-web-0", "data-web-1"] && env.pods().await.len() == 2
    });
    client.patch::<StatefulSet>("default", "web", &Patch::Merge(json!({"spec": {"replicas": 1}}))).await.unwrap();
    eventually!("the claim is deleted with its Pod", {
        env.set_pod_phases("Running").await;
        names(&claims().await) == ["data-web-0"] && env.pods().await.len() == 1
    });
    let deleted_uid = claims().await[0].metadata.uid.clone();
    client.delete::<PersistentVolumeClaim>("default", "data-web-0", &DeleteOptions::default()).await.unwrap();
    client.delete::<Pod>("default", "web-0", &DeleteOptions::default()).await.unwrap();
    eventually!("both are recreated", {
        // The deleted claim is listed until its finalizer is removed.
        let claims = claims().await;
        names(&claims) == ["data-web-0"] && claims[0].metadata.uid != deleted_uid && env.pods().await.len() == 1
    });
    client.delete::<StatefulSet>("default", "web", &DeleteOptions::default()).await.unwrap();
    eventually!("the Pods are deleted", env.pods().await.is_empty());
    assert_eq!(names(&claims().await), ["data-web-0"], "the data stays");
    env.stop().await;
}

fn volume(name: &str, class: &str, node: Option<&str>) -> Value {
    let affinity = node.map(|node| {
        json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [
        {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}]}]}})
    });
    json!({"metadata": {"name": name}, "spec": {"capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce"],
        "storageClassName": class, "local": {"path": "/data"}, "nodeAffinity": affinity,
        "persistentVolumeReclaimPolicy": "Retain"}})
}

fn claim(name: &str, class: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"accessModes": ["ReadWriteOnce"],
        "storageClassName": class, "resources": {"requests": {"storage": "1Gi"}}}})
}

fn pod_with_claim(name: &str, claim: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"containers": [{"name": "c"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}})
}

impl TestEnv {
    async fn add_node(&self, name: &str) {
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": jiff::Timestamp::now()});
        self.create::<Node>(json!({"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "status": {"conditions": [ready], "allocatable": {"cpu": "4", "memory": "4Gi", "pods": "10"}}}))
            .await;
    }

    async fn phase<K: controller_runtime::ApiResource>(&self, namespace: &str, name: &str) -> String {
        let object = self.client.get::<K>(namespace, name).await.unwrap();
        let object = test_support::to_value(object).unwrap();
        object["status"]["phase"].as_str().unwrap_or_default().to_owned()
    }

    /// A Pod's node and the message of its `PodScheduled` condition.
    async fn placement(&self, name: &str) -> (String, String) {
        let pod = self.client.get::<Pod>("default", name).await.unwrap().unwrap();
        let conditions = pod.status.and_then(|status| status.conditions).unwrap_or_default();
        let message = conditions
            .into_iter()
            .find(|condition| condition.type_ == "PodScheduled")
            .and_then(|condition| condition.message);
        (pod.spec.unwrap().node_name.unwrap_or_default(), message.unwrap_or_default())
    }
}

#[tokio::test]
async fn claim_and_volume_are_protected_while_in_use() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<PersistentVolumeClaim>(claim("data", "")).await;
    env.create::<PersistentVolume>(volume("disk", "", None)).await;
    eventually!("bound", {
        env.phase::<PersistentVolumeClaim>("default", "data").await == "Bound"
            && env.phase::<PersistentVolume>("", "disk").await == "Bound"
    });
    env.add_node("n1").await;
    env.create::<Pod>(pod_with_claim("user", "data")).await;
    eventually!("the Pod has a node", env.placement("user").await.0 == "n1");

    let options = DeleteOptions::default();
    client.delete::<PersistentVolumeClaim>("default", "data", &options).await.unwrap();
    client.delete::<PersistentVolume>("", "disk", &options).await.unwrap();
    env.create::<PersistentVolumeClaim>(claim("other", "")).await;
    eventually!("the other one waits", env.phase::<PersistentVolumeClaim>("default", "other").await == "Pending");
    assert!(client.get::<PersistentVolumeClaim>("default", "data").await.unwrap().is_some(), "it is used");
    assert_eq!(env.phase::<PersistentVolume>("", "disk").await, "Bound");
    client.delete::<Pod>("default", "user", &options).await.unwrap();
    eventually!("both are deleted", {
        client.get::<PersistentVolumeClaim>("default", "data").await.unwrap().is_none()
            && client.get::<PersistentVolume>("", "disk").await.unwrap().is_none()
    });
    env.stop().await;
}

#[tokio::test]
async fn delayed_binding_schedules_pod_on_the_volumes_node() {
    let env = TestEnv::start();
    let class = json!({"metadata": {"name": "local"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    env.create::<StorageClass>(class).await;
    env.add_node("n1").await;
    env.add_node("n2").await;
    env.create::<PersistentVolumeClaim>(claim("data", "local")).await;
    env.create::<Pod>(pod_with_claim("user", "data")).await;
    let message = "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.";
    eventually!("the Pod is unschedulable", env.placement("user").await.1 == message);
    env.create::<PersistentVolume>(volume("on-n2", "local", Some("n2"))).await;
    eventually!("the Pod is on the volume's node", env.placement("user").await.0 == "n2");
    assert_eq!(env.phase::<PersistentVolumeClaim>("default", "data").await, "Bound");
    eventually!("the volume is Bound", env.phase::<PersistentVolume>("", "on-n2").await == "Bound");
    env.stop().await;
}
