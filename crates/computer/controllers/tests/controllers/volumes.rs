//! Volumes from a claim to a Pod: StatefulSets, claims, the binder and the scheduler.

use super::*;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;

fn names(claims: &[PersistentVolumeClaim]) -> Vec<&str> {
    claims.iter().filter_map(|claim| claim.metadata.name.as_deref()).collect()
}

#[tokio::test]
async fn a_stateful_set_makes_claims_and_they_go_with_whom_it_says() {
    let stack = Stack::start();
    let client = &stack.client;
    let claims = || async { client.list::<PersistentVolumeClaim>("default", &ListOptions::default()).await.unwrap() };
    let mut set = workload("StatefulSet", 2, "one");
    set["spec"]["persistentVolumeClaimRetentionPolicy"] = json!({"whenScaled": "Delete", "whenDeleted": "Retain"});
    set["spec"]["volumeClaimTemplates"] = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    stack.create::<StatefulSet>(set).await;
    eventually!("a claim for each Pod", {
        stack.play("Running").await;
        names(&claims().await) == ["data-web-0", "data-web-1"] && stack.pods().await.len() == 2
    });
    client.patch::<StatefulSet>("default", "web", &Patch::Merge(json!({"spec": {"replicas": 1}}))).await.unwrap();
    eventually!("the claim goes with its Pod", {
        stack.play("Running").await;
        names(&claims().await) == ["data-web-0"] && stack.pods().await.len() == 1
    });
    let deleted = claims().await[0].metadata.uid.clone();
    client.delete::<PersistentVolumeClaim>("default", "data-web-0", &DeleteOptions::default()).await.unwrap();
    client.delete::<Pod>("default", "web-0", &DeleteOptions::default()).await.unwrap();
    eventually!("both are made anew", {
        // The deleted claim is listed until its finalizer is removed.
        let claims = claims().await;
        names(&claims) == ["data-web-0"] && claims[0].metadata.uid != deleted && stack.pods().await.len() == 1
    });
    client.delete::<StatefulSet>("default", "web", &DeleteOptions::default()).await.unwrap();
    eventually!("its Pods go", stack.pods().await.is_empty());
    assert_eq!(names(&claims().await), ["data-web-0"], "the data stays");
    stack.stop().await;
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

fn user(name: &str, claim: &str) -> Value {
    json!({"metadata": {"name": name, "namespace": "default"}, "spec": {"containers": [{"name": "c"}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim}}]}})
}

impl Stack {
    async fn node(&self, name: &str) {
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

    /// The node of a Pod, and why it has none.
    async fn place(&self, name: &str) -> (String, String) {
        let pod = self.client.get::<Pod>("default", name).await.unwrap().unwrap();
        let conditions = pod.status.and_then(|status| status.conditions).unwrap_or_default();
        let why = conditions.into_iter().find(|known| known.type_ == "PodScheduled").and_then(|known| known.message);
        (pod.spec.unwrap().node_name.unwrap_or_default(), why.unwrap_or_default())
    }
}

#[tokio::test]
async fn a_claim_has_its_volume_as_long_as_it_lives() {
    let stack = Stack::start();
    let client = &stack.client;
    stack.create::<PersistentVolumeClaim>(claim("data", "")).await;
    stack.create::<PersistentVolume>(volume("disk", "", None)).await;
    eventually!("bound", {
        stack.phase::<PersistentVolumeClaim>("default", "data").await == "Bound"
            && stack.phase::<PersistentVolume>("", "disk").await == "Bound"
    });
    stack.node("n1").await;
    stack.create::<Pod>(user("user", "data")).await;
    eventually!("the Pod has a node", stack.place("user").await.0 == "n1");

    let options = DeleteOptions::default();
    client.delete::<PersistentVolumeClaim>("default", "data", &options).await.unwrap();
    client.delete::<PersistentVolume>("", "disk", &options).await.unwrap();
    stack.create::<PersistentVolumeClaim>(claim("other", "")).await;
    eventually!("the other one waits", stack.phase::<PersistentVolumeClaim>("default", "other").await == "Pending");
    assert!(client.get::<PersistentVolumeClaim>("default", "data").await.unwrap().is_some(), "it is used");
    assert_eq!(stack.phase::<PersistentVolume>("", "disk").await, "Bound");
    client.delete::<Pod>("default", "user", &options).await.unwrap();
    eventually!("both go", {
        client.get::<PersistentVolumeClaim>("default", "data").await.unwrap().is_none()
            && client.get::<PersistentVolume>("", "disk").await.unwrap().is_none()
    });
    stack.stop().await;
}

#[tokio::test]
async fn a_claim_that_waits_for_its_pod_gets_a_volume_where_that_fits() {
    let stack = Stack::start();
    let class = json!({"metadata": {"name": "local"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer"});
    stack.create::<StorageClass>(class).await;
    stack.node("n1").await;
    stack.node("n2").await;
    stack.create::<PersistentVolumeClaim>(claim("data", "local")).await;
    stack.create::<Pod>(user("user", "data")).await;
    let why = "0/2 nodes are available: 2 node(s) didn't find available persistent volumes to bind.";
    eventually!("it says what it lacks", stack.place("user").await.1 == why);
    stack.create::<PersistentVolume>(volume("there", "local", Some("n2"))).await;
    eventually!("it is where its volume is", stack.place("user").await.0 == "n2");
    assert_eq!(stack.phase::<PersistentVolumeClaim>("default", "data").await, "Bound");
    eventually!("the volume says so", stack.phase::<PersistentVolume>("", "there").await == "Bound");
    stack.stop().await;
}
