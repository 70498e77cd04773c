//! Tests the Pod lifecycle against a fake engine and a fake API server.

use super::context::{Context, PodOptions};
use super::engine::Engine;
use super::views::Views;
use super::worker::{Desired, run};
use crate::container::{ContainerSpec, ExitStatus, Started};
use crate::events::{EventOptions, recorder};
use crate::image::{ImageConfig, PreparedImage, RegistryAuth};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Client, Transport};
use http_body_util::{BodyExt, Full};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use oci::registry::Warn;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// Records the latest status and whether the Pod was deleted.
#[derive(Default)]
struct FakeApi {
    status: Mutex<Value>,
    /// Number of status writes to fail.
    failures: AtomicU32,
    deleted: watch::Sender<bool>,
    seen: watch::Sender<Value>,
}

#[async_trait]
impl Transport for FakeApi {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let path = request.uri().path().to_owned();
        let mut response = json!({"metadata": {"name": "x"}});
        let mut code = http::StatusCode::OK;
        let decrement = |left: u32| left.checked_sub(1);
        if !path.ends_with("/pods/p/status") {
            if path.ends_with("/pods/p") && request.method() == http::Method::DELETE {
                self.deleted.send_replace(true);
            }
        } else if self.failures.fetch_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok() {
            code = http::StatusCode::INTERNAL_SERVER_ERROR;
        } else {
            let patch: Value = serde_json::from_slice(request.body())?;
            *self.status.lock().unwrap() = patch["status"].clone();
            self.seen.send_replace(patch["status"].clone());
            response = json!({"metadata": {"name": "p"}, "status": patch["status"]});
        }
        let body = Full::new(Bytes::from(response.to_string())).map_err(|never| match never {});
        Ok(http::Response::builder().status(code).body(Body::new(body))?)
    }
}

/// An engine whose containers exit on request.
#[derive(Default)]
struct FakeEngine {
    exit_codes: Mutex<HashMap<String, watch::Sender<Option<i32>>>>,
    started: watch::Sender<u32>,
    /// IPC and PID namespaces that the newest container joined.
    joined: Mutex<[Option<PathBuf>; 2]>,
    /// Whether a pause container is running.
    pause_running: watch::Sender<bool>,
    image_missing: bool,
    /// Whether containers ignore the stop signal.
    ignores_stop: AtomicBool,
}

impl FakeEngine {
    fn exit(&self, id: &str, code: i32) {
        self.exit_codes.lock().unwrap()[id].send_replace(Some(code));
    }
}

#[async_trait]
impl Engine for FakeEngine {
    async fn find_image(&self, _: &str) -> Result<Option<PreparedImage>, String> {
        Ok(None)
    }

    async fn pull_image(&self, _: &str, _: Vec<RegistryAuth>, _: Warn<'_>) -> Result<PreparedImage, String> {
        if self.image_missing {
            return Err("not there".into());
        }
        Ok(PreparedImage {
            id: "sha256:1".into(),
            repo_digest: None,
            config: ImageConfig::default(),
            layers: Vec::new(),
            size: 0,
        })
    }

    async fn start(&self, spec: &ContainerSpec) -> Result<Started, String> {
        *self.joined.lock().unwrap() = [spec.ipc_namespace.clone(), spec.pid_namespace.clone()];
        let mut id = String::new();
        self.started.send_modify(|count| {
            *count += 1;
            id = count.to_string();
        });
        self.exit_codes.lock().unwrap().insert(id.clone(), watch::Sender::new(None));
        Ok(Started { id, pid: 1 })
    }

    async fn pause(&self, _: String, _: Option<PathBuf>, _: PathBuf) -> Result<String, String> {
        self.pause_running.send_replace(true);
        Ok("pause".into())
    }

    fn namespace(&self, id: &str, kind: &str) -> Result<PathBuf, String> {
        Ok(format!("{id}/{kind}").into())
    }

    fn writable_layer(&self, _: &str) -> Option<PathBuf> {
        None
    }

    async fn wait(&self, id: &str) -> Option<ExitStatus> {
        let mut exit = self.exit_codes.lock().unwrap().get(id)?.subscribe();
        let code = (*exit.wait_for(Option::is_some).await.ok()?)?;
        Some(ExitStatus { code, signal: None, oom_killed: false, finished_at: Timestamp::now() })
    }

    fn stop(&self, id: &str) {
        if !self.ignores_stop.load(Ordering::Relaxed) {
            self.exit(id, 143);
        }
    }

    fn kill(&self, id: &str) {
        self.exit(id, 137);
    }

    async fn remove(&self, id: &str) {
        if id == "pause" {
            self.pause_running.send_replace(false);
        }
    }

    async fn run(&self, _: &str, _: Vec<String>, _: Duration) -> Result<(i32, String), String> {
        Ok((0, String::new()))
    }
}

struct Harness {
    api: Arc<FakeApi>,
    engine: Arc<FakeEngine>,
    desired: watch::Sender<Desired>,
    task: tokio::task::JoinHandle<()>,
    dir: tempfile::TempDir,
}

fn pod(spec: Value) -> Pod {
    test_support::from_value(json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": spec})).unwrap()
}

fn harness(spec: Value, image_missing: bool) -> Harness {
    let api = Arc::new(FakeApi::default());
    let engine = Arc::new(FakeEngine { image_missing, ..FakeEngine::default() });
    let dir = tempfile::tempdir().unwrap();
    let client = Client::new(api.clone(), "c");
    let (recorder, events) = recorder(client.clone(), "n".into(), EventOptions::default());
    tokio::spawn(events);
    let context = Context {
        client,
        engine: engine.clone(),
        networks: None,
        services: None,
        persistent: None,
        recorder,
        views: Views::default(),
        options: PodOptions { retry: Duration::from_millis(10), ..PodOptions::default() },
        node: "n".into(),
        host: "10.0.2.15".into(),
        domain: "cluster.local".into(),
        dns: "10.96.0.10".into(),
        cpus: 1,
        memory: 1 << 28,
        root: dir.path().join("pods"),
        log_root: dir.path().join("logs"),
    };
    let (desired, receiver) = watch::channel(Desired { pod: Arc::new(pod(spec)), gone: false, evicted: None });
    let task = tokio::spawn(run(Arc::new(context), receiver));
    Harness { api, engine, desired, task, dir }
}

const TIMEOUT: Duration = Duration::from_secs(20);

impl Harness {
    async fn status(&self, description: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let mut seen = self.api.seen.subscribe();
        match tokio::time::timeout(TIMEOUT, seen.wait_for(|status| predicate(status))).await {
            Ok(status) => status.unwrap().clone(),
            Err(_) => panic!("{description} was not seen; last: {}", self.api.status.lock().unwrap()),
        }
    }

    fn change(&self, edit: impl FnOnce(&mut Pod)) {
        self.desired.send_modify(|desired| edit(Arc::make_mut(&mut desired.pod)));
    }

    async fn deleted(&self) {
        let mut deleted = self.api.deleted.subscribe();
        tokio::time::timeout(TIMEOUT, deleted.wait_for(|deleted| *deleted)).await.unwrap().unwrap();
    }

    async fn started(&self, count: u32) {
        let mut started = self.engine.started.subscribe();
        tokio::time::timeout(TIMEOUT, started.wait_for(|now| *now >= count)).await.unwrap().unwrap();
    }
}

fn simple(policy: &str) -> Value {
    json!({
        "restartPolicy": policy, "volumes": [{"name": "v", "emptyDir": {}}],
        "containers": [{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
    })
}

#[tokio::test]
async fn a_pod_runs_restarts_and_is_deleted() {
    let harness = harness(simple("Always"), false);
    let status = harness.status("Ready", |status| status["phase"] == "Running").await;
    assert_eq!(status["containerStatuses"][0]["ready"], true);
    assert_eq!(status["containerStatuses"][0]["imageID"], "sha256:1");
    assert!(harness.dir.path().join("pods/u/volumes/v").is_dir());
    harness.engine.exit("1", 3);
    harness.started(2).await;
    let status = harness
        .status("the restart", |status| {
            let container = &status["containerStatuses"][0];
            container["restartCount"] == 1 && container["state"]["running"].is_object()
        })
        .await;
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
    harness.engine.exit("2", 4);
    harness
        .status("CrashLoopBackOff", |status| {
            status["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
        })
        .await;
    harness.change(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.deleted().await;
    harness.desired.send_modify(|desired| desired.gone = true);
    tokio::time::timeout(TIMEOUT, harness.task).await.unwrap().unwrap();
    assert!(!harness.dir.path().join("pods/u").exists());
}

#[tokio::test]
async fn final_status_is_written_before_deletion() {
    let harness = harness(simple("Never"), false);
    harness.status("Running", |status| status["phase"] == "Running").await;
    harness.api.failures.store(20, Ordering::Relaxed);
    harness.change(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.deleted().await;
    assert_eq!(harness.api.status.lock().unwrap()["phase"], "Failed");
    // The worker still handles updates while a finalizer holds the Pod.
    harness.change(|pod| pod.metadata.generation = Some(2));
    harness.status("the change", |status| status["observedGeneration"] == 2).await;
    harness.desired.send_modify(|desired| desired.gone = true);
    tokio::time::timeout(TIMEOUT, harness.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn exit_code_sets_the_phase_without_restarts() {
    for (code, phase) in [(0, "Succeeded"), (1, "Failed")] {
        let harness = harness(simple("Never"), false);
        harness.status("Running", |status| status["phase"] == "Running").await;
        harness.engine.exit("1", code);
        let status = harness.status(phase, |status| status["phase"] == phase).await;
        assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], code);
        // After a forced deletion, the worker exits without sending its own delete request.
        harness.desired.send_modify(|desired| desired.gone = true);
        tokio::time::timeout(TIMEOUT, harness.task).await.unwrap().unwrap();
        assert!(!*harness.api.deleted.borrow());
    }
}

#[tokio::test]
async fn ephemeral_container_joins_its_target() {
    let harness = harness(simple("Always"), false);
    harness.status("Running", |status| status["phase"] == "Running").await;
    for (id, added, joined) in [
        ("2", json!([{"name": "a", "image": "i"}]), [None, None]),
        (
            "3",
            json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i", "targetContainerName": "c"}]),
            [None, Some("1/pid".into())],
        ),
    ] {
        let mut spec = simple("Always");
        spec["ephemeralContainers"] = added.clone();
        harness.desired.send_modify(|desired| desired.pod = Arc::new(pod(spec)));
        let newest = added.as_array().unwrap().len() - 1;
        let state = |status: &Value| status["ephemeralContainerStatuses"][newest]["state"].clone();
        harness.status("the ephemeral container", |status| state(status)["running"].is_object()).await;
        assert_eq!(*harness.engine.joined.lock().unwrap(), joined);
        harness.engine.exit(id, 3);
        let status = harness.status("termination", |status| state(status)["terminated"]["exitCode"] == 3).await;
        assert_eq!(status["containerStatuses"][0]["ready"], true);
    }
    assert_eq!(*harness.engine.started.borrow(), 3);
    harness.task.abort();
}

#[tokio::test]
async fn terminating_container_stays_ready_until_exit() {
    let harness = harness(simple("Always"), false);
    harness.status("Running", |status| status["phase"] == "Running").await;
    harness.engine.ignores_stop.store(true, Ordering::Relaxed);
    harness.change(|pod| {
        pod.metadata.deletion_timestamp = Some(Time(Timestamp::now()));
        pod.metadata.deletion_grace_period_seconds = Some(1);
    });
    let ended = |status: &Value| {
        let container = &status["containerStatuses"][0];
        assert!(container["state"]["running"].is_null() || container["ready"] == true, "{container}");
        container["state"]["terminated"]["exitCode"] == 137
    };
    harness.status("termination", ended).await;
}

#[tokio::test]
async fn containers_join_the_namespaces_in_the_pod_spec() {
    for (field, joined) in [
        ("shareProcessNamespace", [None, Some("pause/pid".into())]),
        ("hostPID", [None, Some("/proc/self/ns/pid".into())]),
        ("hostIPC", [Some("/proc/self/ns/ipc".into()), None]),
    ] {
        let mut spec = simple("Always");
        spec[field] = json!(true);
        let harness = harness(spec, false);
        harness.status("Running", |status| status["phase"] == "Running").await;
        assert_eq!(*harness.engine.joined.lock().unwrap(), joined, "{field}");
        assert_eq!(*harness.engine.pause_running.borrow(), field == "shareProcessNamespace");
        harness.desired.send_modify(|desired| desired.gone = true);
        tokio::time::timeout(TIMEOUT, harness.task).await.unwrap().unwrap();
        assert!(!*harness.engine.pause_running.borrow(), "the pause container is removed");
    }
}

#[tokio::test]
async fn failed_pull_backs_off() {
    let harness = harness(simple("Always"), true);
    for reason in ["ErrImagePull", "ImagePullBackOff"] {
        let status = harness
            .status(reason, |status| status["containerStatuses"][0]["state"]["waiting"]["reason"] == reason)
            .await;
        assert_eq!(status["phase"], "Pending");
    }
    harness.task.abort();
}

#[tokio::test]
async fn pod_with_pre_stop_hook_receives_the_stop_signal() {
    let spec =
        json!({"containers": [{"name": "c", "image": "i", "lifecycle": {"preStop": {"exec": {"command": ["x"]}}}}]});
    let harness = harness(spec, false);
    harness.status("Running", |status| status["phase"] == "Running").await;
    harness.change(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    let status =
        harness.status("termination", |status| status["containerStatuses"][0]["state"]["terminated"].is_object()).await;
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], 143);
    harness.desired.send_modify(|desired| desired.gone = true);
    tokio::time::timeout(TIMEOUT, harness.task).await.unwrap().unwrap();
}
