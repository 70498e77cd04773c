//! Runs all controllers against an in-memory API server. The tests simulate the nodes.

#![allow(clippy::unwrap_used, reason = "test helpers panic on failure")]

use bytes::Bytes;
use controller_runtime::{
    Body, BoxError, Client, DeleteOptions, FakeApi, InformerOptions, Informers, ListOptions, Patch, Propagation,
    Transport,
};
use http::{Request, Response};
use k8s_openapi::api::apps::v1::{DaemonSet, Deployment, ReplicaSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, Node, Pod, ServiceAccount};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

struct TestEnv {
    client: Client,
    tasks: TaskSet,
}

/// A `FakeApi` that also supports the Pod `binding` subresource.
struct FakeApiWithBinding(FakeApi);

#[async_trait::async_trait]
impl Transport for FakeApiWithBinding {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        if let Some(pod) = request.uri().path().strip_suffix("/binding").map(str::to_owned) {
            let binding: Value = serde_json::from_slice(request.body())?;
            let patch = json!({"metadata": {"uid": binding["metadata"]["uid"]},
                "spec": {"nodeName": binding["target"]["name"]}});
            *request.method_mut() = http::Method::PATCH;
            *request.uri_mut() = pod.parse()?;
            *request.body_mut() = patch.to_string().into();
        }
        self.0.send(request).await
    }
}

impl TestEnv {
    fn start() -> Self {
        Self::start_on(Arc::new(FakeApiWithBinding(FakeApi::default())))
    }

    fn start_on(api: Arc<dyn Transport>) -> Self {
        let client = Client::new(api, "one");
        let mut tasks = TaskSet::new(Shutdown::new());
        let options = controllers::Options::new(apimachinery::builtin::definitions(), "test-ca");
        let informers = Arc::new(Informers::new(&client, InformerOptions::default()));
        controllers::run(&client, &informers, options, &mut tasks);
        informers.start(&mut tasks);
        Self { client, tasks }
    }

    async fn stop(self) {
        self.tasks.shutdown().trigger();
        self.tasks.join(test_support::WAIT_TIMEOUT).await.unwrap();
    }

    async fn create<K: controller_runtime::ApiResource>(&self, value: Value) -> K {
        self.client.create(&test_support::from_value::<K>(value).unwrap()).await.unwrap()
    }

    async fn pods(&self) -> Vec<Pod> {
        self.client.list("default", &ListOptions::default()).await.unwrap()
    }

    /// Sets the phase and readiness of every Pod, as a node would.
    async fn set_pod_phases(&self, phase: &str) {
        for pod in self.pods().await {
            let status = json!({"status": {"phase": phase, "conditions": [{
                "type": "Ready", "status": if phase == "Running" { "True" } else { "False" },
                "lastTransitionTime": "2026-01-01T00:00:00Z"}]}});
            let _ = self
                .client
                .patch_status::<Pod>("default", pod.metadata.name.as_deref().unwrap(), &Patch::Merge(status))
                .await;
        }
    }
}

/// Polls until a condition is true, or panics after a timeout.
macro_rules! eventually {
    ($description:expr, $condition:expr) => {{
        let wait = test_support::Wait::new($description);
        loop {
            if $condition {
                break;
            }
            let interval = wait.next_interval(&false).unwrap();
            tokio::time::sleep(interval).await;
        }
    }};
}

fn workload(kind: &str, replicas: i32, image: &str) -> Value {
    json!({"metadata": {"name": "web", "namespace": "default"}, "kind": kind, "spec": {
        "replicas": replicas, "progressDeadlineSeconds": 600, "selector": {"matchLabels": {"app": "web"}},
        "template": {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": image}]}}}})
}

mod cluster_roles;
mod custom_resources;
mod disruption;
mod endpoints;
mod jobs;
mod large_templates;
mod namespaces;
mod requests;
mod secrets;
mod volumes;

#[tokio::test]
async fn deployment_rolls_out_rolls_back_scales_and_is_deleted() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<Deployment>(workload("Deployment", 3, "one")).await;
    let deployment = || async { client.get::<Deployment>("default", "web").await.unwrap().unwrap() };
    let is_rolled_out = |object: &Deployment, replicas: i32| {
        let status = object.status.clone().unwrap_or_default();
        status.observed_generation == object.metadata.generation
            && status.updated_replicas == Some(replicas)
            && status.available_replicas == Some(replicas)
            && status.replicas == Some(replicas)
    };
    eventually!("three Pods", {
        env.set_pod_phases("Running").await;
        is_rolled_out(&deployment().await, 3)
    });
    let image = |image: &str| {
        Patch::Strategic(json!({"spec": {"template": {"metadata": {"labels": {"app": "web"}},
        "spec": {"containers": [{"name": "c", "image": image}]}}}}))
    };
    client.patch::<Deployment>("default", "web", &image("two")).await.unwrap();
    eventually!("all replaced", {
        env.set_pod_phases("Running").await;
        is_rolled_out(&deployment().await, 3)
            && env
                .pods()
                .await
                .iter()
                .all(|pod| pod.spec.as_ref().unwrap().containers[0].image.as_deref() == Some("two"))
    });
    assert_eq!(deployment().await.metadata.annotations.unwrap()["deployment.kubernetes.io/revision"], "2");
    client.patch::<Deployment>("default", "web", &image("one")).await.unwrap();
    eventually!("the rollback becomes revision 3", {
        env.set_pod_phases("Running").await;
        let current = deployment().await;
        is_rolled_out(&current, 3) && current.metadata.annotations.unwrap()["deployment.kubernetes.io/revision"] == "3"
    });
    assert_eq!(client.list::<ReplicaSet>("default", &ListOptions::default()).await.unwrap().len(), 2);
    client.patch::<Deployment>("default", "web", &Patch::Merge(json!({"spec": {"replicas": 1}}))).await.unwrap();
    eventually!("scaled down", {
        env.set_pod_phases("Running").await;
        is_rolled_out(&deployment().await, 1) && env.pods().await.len() == 1
    });

    let options = DeleteOptions::default().with_propagation(Propagation::Foreground);
    client.delete::<Deployment>("default", "web", &options).await.unwrap();
    eventually!("everything is gone", {
        env.pods().await.is_empty()
            && client.list::<ReplicaSet>("default", &ListOptions::default()).await.unwrap().is_empty()
            && client.get::<Deployment>("default", "web").await.unwrap().is_none()
    });
    env.stop().await;
}

#[tokio::test]
async fn orphan_deletion_keeps_pods_and_background_deletion_removes_them() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<ReplicaSet>(workload("ReplicaSet", 2, "one")).await;
    eventually!("two Pods", env.pods().await.len() == 2);
    let orphan = DeleteOptions::default().with_propagation(Propagation::Orphan);
    client.delete::<ReplicaSet>("default", "web", &orphan).await.unwrap();
    eventually!("it is gone", client.get::<ReplicaSet>("default", "web").await.unwrap().is_none());
    let orphans = env.pods().await;
    assert!(orphans.len() == 2 && orphans.iter().all(|pod| pod.metadata.owner_references.is_none()));
    env.create::<ReplicaSet>(workload("ReplicaSet", 2, "one")).await;
    eventually!("they are adopted", env.pods().await.iter().all(|pod| pod.metadata.owner_references.is_some()));
    assert_eq!(env.pods().await.len(), 2);
    let background = DeleteOptions::default().with_propagation(Propagation::Background);
    client.delete::<ReplicaSet>("default", "web", &background).await.unwrap();
    eventually!("they are gone", env.pods().await.is_empty());
    env.stop().await;
}

#[tokio::test]
async fn daemon_set_runs_one_pod_per_node() {
    let env = TestEnv::start();
    let client = &env.client;
    let mut set = workload("DaemonSet", 0, "one");
    set["spec"].as_object_mut().unwrap().remove("replicas");
    env.create::<DaemonSet>(set).await;
    for name in ["n1", "n2"] {
        let heartbeat = jiff::Timestamp::now();
        let ready = json!({"type": "Ready", "status": "True", "lastHeartbeatTime": heartbeat});
        env.create::<Node>(json!({"metadata": {"name": name}, "status": {"conditions": [ready]}})).await;
    }
    eventually!("one Pod on each", {
        env.set_pod_phases("Running").await;
        let set = client.get::<DaemonSet>("default", "web").await.unwrap().unwrap();
        set.status.is_some_and(|status| status.number_available == Some(2) && status.desired_number_scheduled == 2)
    });
    client.delete::<Node>("", "n1", &DeleteOptions::default()).await.unwrap();
    eventually!("one Pod is left", env.pods().await.len() == 1);
    env.stop().await;
}

#[tokio::test]
async fn a_pod_waits_for_a_node_that_is_yet_to_join() {
    let env = TestEnv::start();
    for name in ["early", "deleted"] {
        env.create::<Pod>(json!({"metadata": {"name": name, "namespace": "default"},
                "spec": {"nodeName": "late", "containers": [{"name": "c"}]}}))
            .await;
    }
    env.client.delete::<Pod>("default", "deleted", &DeleteOptions::default()).await.unwrap();
    eventually!("the deleted Pod is gone", env.pods().await.len() < 2);
    assert_eq!(env.pods().await[0].metadata.name.as_deref(), Some("early"));
    env.stop().await;
}

#[tokio::test]
async fn a_job_completes_and_expires() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<Job>(json!({"metadata": {"name": "work", "namespace": "default"}, "spec": {
            "completions": 3, "parallelism": 2, "ttlSecondsAfterFinished": 3,
            "template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c"}]}}}}))
        .await;
    eventually!("the Job starts", env.pods().await.len() == 2);
    eventually!("it completes", {
        env.set_pod_phases("Succeeded").await;
        let job = client.get::<Job>("default", "work").await.unwrap();
        let conditions = job.and_then(|job| job.status?.conditions).unwrap_or_default();
        conditions.iter().any(|condition| condition.type_ == "Complete" && condition.status == "True")
    });
    eventually!("it expires with its Pods", {
        client.get::<Job>("default", "work").await.unwrap().is_none() && env.pods().await.is_empty()
    });
    env.stop().await;
}

#[tokio::test]
async fn namespace_gets_defaults_and_is_emptied_on_deletion() {
    let env = TestEnv::start();
    let client = &env.client;
    env.create::<Namespace>(json!({"metadata": {"name": "team"}})).await;
    eventually!("the default account exists", client.get::<ServiceAccount>("team", "default").await.unwrap().is_some());
    eventually!("the CA bundle exists", {
        let config_map = client.get::<ConfigMap>("team", "kube-root-ca.crt").await.unwrap();
        config_map.and_then(|config_map| config_map.data).is_some_and(|data| data["ca.crt"] == "test-ca")
    });
    client
        .patch::<ConfigMap>("team", "kube-root-ca.crt", &Patch::Merge(json!({"data": {"ca.crt": "forged"}})))
        .await
        .unwrap();
    eventually!("the CA bundle is restored", {
        let config_map = client.get::<ConfigMap>("team", "kube-root-ca.crt").await.unwrap();
        config_map.and_then(|config_map| config_map.data).is_some_and(|data| data["ca.crt"] == "test-ca")
    });
    env.create::<ConfigMap>(
        json!({"metadata": {"name": "held", "namespace": "team", "finalizers": ["example.com/hold"]}}),
    )
    .await;
    client.delete::<Namespace>("", "team", &DeleteOptions::default()).await.unwrap();
    eventually!("the remaining finalizers are reported", {
        let object = client.get::<Namespace>("", "team").await.unwrap();
        let conditions = object.and_then(|object| object.status?.conditions).unwrap_or_default();
        conditions
            .iter()
            .any(|condition| condition.type_ == "NamespaceFinalizersRemaining" && condition.status == "True")
    });
    assert!(client.get::<ServiceAccount>("team", "default").await.unwrap().is_none());
    client.patch::<ConfigMap>("team", "held", &Patch::Merge(json!({"metadata": {"finalizers": []}}))).await.unwrap();
    eventually!("it is gone", client.get::<Namespace>("", "team").await.unwrap().is_none());
    env.stop().await;
}
