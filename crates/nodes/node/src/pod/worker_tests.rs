//! Tests the Pod lifecycle against a fake engine and a fake API server.
//!
//! Each test runs a *worker*, the node agent's task that reconciles one Pod. The *engine* is the worker's interface to
//! images and containers, like the kubelet's CRI.

mod apps;
mod kept_values;
mod probes;
mod pulls;
mod stored_status;
mod termination;
mod updates;

use super::context::{Context, PodOptions};
use super::engine::Engine;
use super::probe::run_periodically;
use super::views::PodViews;
use super::worker::{DesiredPod, ProbeKind, Report, run};
use crate::container::memory::NodeOomKills;
use crate::container::{ContainerSpec, ExitStatus, PodSettings, Resources, Started};
use crate::events::{EventOptions, recorder};
use crate::image::{KeptImage, PreparedImage, PullError, PullPolicy, RegistryAuth};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Client, Transport};
use http_body_util::{BodyExt, Full};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use oci::ImageConfig;
use oci::registry::Warn;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use test_support::WAIT_TIMEOUT;
use tokio::sync::watch;

/// Records the latest status and whether the Pod was deleted.
#[derive(Default)]
struct FakeApi {
    status: Mutex<Value>,
    status_count: AtomicU32,
    /// Number of status writes to fail.
    remaining_failures: AtomicU32,
    /// If set, requests for the Pod are forbidden, and a list returns these Pods.
    forbidden_with_list: Mutex<Option<Value>>,
    forbidden_count: watch::Sender<u32>,
    deleted: watch::Sender<bool>,
    status_updates: watch::Sender<Value>,
    /// The data of each Secret. The first request for a Secret gets no response.
    secrets: Mutex<HashMap<String, Value>>,
    /// The data of the copies that a sleep has kept.
    kept_secrets: HashMap<String, Value>,
    has_lost_a_request: AtomicBool,
    events: Mutex<Vec<Value>>,
    /// The names of the Services and the Nodes that exist.
    services: Vec<&'static str>,
    nodes: Vec<&'static str>,
}

#[async_trait]
impl Transport for FakeApi {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        let path = request.uri().path().to_owned();
        let mut response = json!({"metadata": {"name": "x"}});
        let mut code = http::StatusCode::OK;
        let decrement = |left: u32| left.checked_sub(1);
        if let Some(pods) = self.forbidden_with_list.lock().clone().filter(|_| path.contains("/pods")) {
            response = json!({"metadata": {}, "items": pods});
            if path.contains("/pods/p") {
                code = http::StatusCode::FORBIDDEN;
                self.forbidden_count.send_modify(|count| *count += 1);
            }
        } else if path.ends_with("/secrets/unavailable") {
            code = http::StatusCode::SERVICE_UNAVAILABLE;
        } else if let Some((_, name)) = path.split_once("/secrets/") {
            if !self.has_lost_a_request.swap(true, Ordering::Relaxed) {
                return Err("the connection was lost".into());
            }
            let copy = self.kept_secrets.get(name).filter(|_| request.uri().query() == Some("keptFor=p"));
            match (copy, self.secrets.lock().get(name)) {
                (Some(data), _) => response = json!({"metadata": {"name": name}, "data": data}),
                (None, Some(data)) => {
                    response = json!({"metadata": {"name": name, "resourceVersion": "1"}, "data": data})
                }
                (None, None) => code = http::StatusCode::NOT_FOUND,
            }
        } else if let Some((_, name)) = path.split_once("/services/") {
            if !self.services.contains(&name) {
                code = http::StatusCode::NOT_FOUND;
            }
        } else if path.ends_with("/nodes") {
            let query = request.uri().query().unwrap_or_default();
            let selected = self.nodes.iter().filter(|name| query.contains(**name));
            let items: Vec<_> = selected.map(|name| json!({"metadata": {"name": name}})).collect();
            response = json!({"metadata": {}, "items": items});
        } else if path.ends_with("/events") {
            self.events.lock().push(serde_json::from_slice(request.body())?);
        } else if !path.ends_with("/pods/p/status") {
            if path.ends_with("/pods/p") && request.method() == http::Method::DELETE {
                self.deleted.send_replace(true);
            }
        } else if self.remaining_failures.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement).is_ok() {
            code = http::StatusCode::INTERNAL_SERVER_ERROR;
        } else {
            let patch: Value = serde_json::from_slice(request.body())?;
            self.status_count.fetch_add(1, Ordering::Relaxed);
            *self.status.lock() = patch["status"].clone();
            self.status_updates.send_replace(patch["status"].clone());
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
    start_count: watch::Sender<u32>,
    /// The IDs that each container has had, oldest first.
    container_ids: Mutex<HashMap<String, Vec<String>>>,
    /// IPC and PID namespaces that the newest container joined.
    joined_namespaces: Mutex<[Option<PathBuf>; 2]>,
    /// Whether a pause container is running.
    pause_running: watch::Sender<bool>,
    /// The configuration of every image.
    image_config: Mutex<ImageConfig>,
    /// The `USER` of each container's image.
    image_users: Mutex<HashMap<String, String>>,
    /// The variables of the newest container.
    variables: Mutex<HashMap<String, OsString>>,
    /// The source of each mount of the newest container, by its target.
    mount_sources: Mutex<HashMap<PathBuf, PathBuf>>,
    pull_count: AtomicU32,
    image_missing: bool,
    registry_unavailable: AtomicBool,
    /// The credentials of the latest pull.
    credentials: Mutex<Vec<RegistryAuth>>,
    /// Whether containers ignore the stop signal.
    ignores_stop: AtomicBool,
    /// Whether a container has received the stop signal.
    signalled: watch::Sender<bool>,
    refuses_resize: AtomicBool,
    /// Number of commands that fail before the first one succeeds.
    failing_execs: u32,
    /// Programs that always fail.
    failing_programs: Mutex<HashSet<String>>,
    exec_count: AtomicU32,
}

impl FakeEngine {
    fn exit(&self, id: &str, code: i32) {
        self.exit_codes.lock()[id].send_replace(Some(code));
    }
}

#[async_trait]
impl Engine for FakeEngine {
    async fn find_image(&self, _: &str) -> Result<Option<PreparedImage>, PullError> {
        Ok(None)
    }

    async fn find_kept_image(&self, _: String, _: &str, _: PullPolicy) -> Result<Option<KeptImage>, PullError> {
        Ok(None)
    }

    async fn pull_image(
        &self,
        _: &str,
        credentials: Vec<RegistryAuth>,
        _: Warn<'_>,
    ) -> Result<PreparedImage, PullError> {
        *self.credentials.lock() = credentials;
        self.pull_count.fetch_add(1, Ordering::Relaxed);
        if self.registry_unavailable.load(Ordering::Relaxed) {
            return Err(PullError::Temporary("cannot talk to r.test".into()));
        }
        if self.image_missing {
            return Err(PullError::Other("not there".into()));
        }
        Ok(PreparedImage {
            id: "sha256:1".into(),
            repo_digest: None,
            config: self.image_config.lock().clone(),
            layers: Vec::new(),
            size: 0,
        })
    }

    fn is_image_mounted(&self, _: &Path) -> bool {
        false
    }

    async fn mount_image(&self, _: PreparedImage, _: PathBuf) -> Result<(), String> {
        Ok(())
    }

    fn resize(&self, _: &str, _: &Resources, _: &Resources) -> Result<(), String> {
        if self.refuses_resize.load(Ordering::Relaxed) { Err("memory in use".into()) } else { Ok(()) }
    }

    async fn start(&self, spec: &ContainerSpec, settings: &PodSettings) -> Result<Started, String> {
        *self.variables.lock() = settings.invocation.iter().flat_map(|invocation| invocation.env.clone()).collect();
        *self.mount_sources.lock() =
            spec.mounts.iter().map(|mount| (mount.target.clone(), mount.source.join(&mount.sub_path))).collect();
        *self.joined_namespaces.lock() = [spec.ipc_namespace.clone(), spec.pid_namespace.clone()];
        self.image_users.lock().insert(spec.name.clone(), spec.image.config.user.clone());
        let mut id = String::new();
        self.start_count.send_modify(|count| {
            *count += 1;
            id = count.to_string();
        });
        self.exit_codes.lock().insert(id.clone(), watch::Sender::new(None));
        self.container_ids.lock().entry(spec.name.clone()).or_default().push(id.clone());
        Ok(Started { id, pid: 1 })
    }

    async fn start_pause_container(&self, _: String, _: Option<PathBuf>, _: PathBuf) -> Result<String, String> {
        self.pause_running.send_replace(true);
        Ok("pause".into())
    }

    fn namespace_path(&self, id: &str, kind: &str) -> Result<PathBuf, String> {
        Ok(format!("{id}/{kind}").into())
    }

    fn writable_layer(&self, _: &str) -> Option<PathBuf> {
        None
    }

    fn node_oom_kills(&self, _: &str) -> Option<NodeOomKills> {
        None
    }

    async fn wait(&self, id: &str) -> Option<ExitStatus> {
        let mut exit = self.exit_codes.lock().get(id)?.subscribe();
        let code = (*exit.wait_for(Option::is_some).await.ok()?)?;
        Some(ExitStatus { code, signal: None, oom_killed: false, finished_at: Timestamp::now() })
    }

    fn stop(&self, id: &str) {
        self.signalled.send_replace(true);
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

    async fn exec(&self, _: &str, command: Vec<String>, _: Duration) -> Result<(i32, String), String> {
        let earlier_execs = self.exec_count.fetch_add(1, Ordering::Relaxed);
        let fails = earlier_execs < self.failing_execs || self.failing_programs.lock().contains(&command[0]);
        Ok((i32::from(fails), String::new()))
    }
}

struct Harness {
    api: Arc<FakeApi>,
    engine: Arc<FakeEngine>,
    desired: watch::Sender<DesiredPod>,
    task: tokio::task::JoinHandle<()>,
    dir: tempfile::TempDir,
}

fn pod(spec: Value) -> Pod {
    test_support::from_value(json!({"metadata": {"name": "p", "namespace": "d", "uid": "u"}, "spec": spec})).unwrap()
}

fn start_worker(spec: Value, image_missing: bool) -> Harness {
    let api = Arc::new(FakeApi::default());
    let engine = Arc::new(FakeEngine { image_missing, ..FakeEngine::default() });
    let dir = tempfile::tempdir().unwrap();
    let options = PodOptions { retry_delay: Duration::from_millis(10), ..PodOptions::default() };
    let context = context(api.clone(), engine.clone(), options, dir.path());
    let (desired, receiver) = watch::channel(DesiredPod { pod: Arc::new(pod(spec)), ..DesiredPod::default() });
    let task = tokio::spawn(run(Arc::new(context), receiver));
    Harness { api, engine, desired, task, dir }
}

fn context(api: Arc<dyn Transport>, engine: Arc<FakeEngine>, options: PodOptions, dir: &Path) -> Context {
    let client = Client::new(api, "c");
    let (recorder, events) = recorder(client.clone(), "n".into(), EventOptions::default());
    tokio::spawn(events);
    Context {
        client,
        engine,
        pod_networks: None,
        network: None,
        persistent_volumes: None,
        recorder,
        pod_views: PodViews::default(),
        options,
        node_name: "n".into(),
        host_ip: "10.0.2.15".into(),
        cluster_domain: "cluster.local".into(),
        cluster_dns: "10.96.0.10".into(),
        node_cpus: 1,
        node_memory_bytes: 1 << 28,
        pods_dir: dir.join("pods"),
        log_root: dir.join("logs"),
    }
}

impl Harness {
    async fn wait_for_status(&self, description: &str, predicate: impl Fn(&Value) -> bool) -> Value {
        let mut status_updates = self.api.status_updates.subscribe();
        match tokio::time::timeout(WAIT_TIMEOUT, status_updates.wait_for(|status| predicate(status))).await {
            Ok(status) => status.unwrap().clone(),
            Err(_) => panic!("{description} was not seen; last: {}", self.api.status.lock()),
        }
    }

    fn update_pod(&self, edit: impl FnOnce(&mut Pod)) {
        self.desired.send_modify(|desired| edit(Arc::make_mut(&mut desired.pod)));
    }

    async fn wait_for_deletion(&self) {
        let mut deleted = self.api.deleted.subscribe();
        tokio::time::timeout(WAIT_TIMEOUT, deleted.wait_for(|deleted| *deleted)).await.unwrap().unwrap();
    }

    async fn wait_for_starts(&self, count: u32) {
        let mut start_count = self.engine.start_count.subscribe();
        tokio::time::timeout(WAIT_TIMEOUT, start_count.wait_for(|current| *current >= count)).await.unwrap().unwrap();
    }
}

fn single_container_spec(policy: &str) -> Value {
    json!({
        "restartPolicy": policy, "volumes": [{"name": "v", "emptyDir": {}}],
        "containers": [{"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/v"}]}],
    })
}

#[tokio::test]
async fn a_pod_runs_restarts_and_is_deleted() {
    let harness = start_worker(single_container_spec("Always"), false);
    let status = harness.wait_for_status("Ready", |status| status["phase"] == "Running").await;
    assert_eq!(status["containerStatuses"][0]["ready"], true);
    assert_eq!(status["containerStatuses"][0]["imageID"], "sha256:1");
    assert!(harness.dir.path().join("pods/u/volumes/v").is_dir());
    harness.engine.exit("1", 3);
    harness.wait_for_starts(2).await;
    let status = harness
        .wait_for_status("the restart", |status| {
            let container = &status["containerStatuses"][0];
            container["restartCount"] == 1 && container["state"]["running"].is_object()
        })
        .await;
    assert_eq!(status["containerStatuses"][0]["lastState"]["terminated"]["exitCode"], 3);
    harness.engine.exit("2", 4);
    harness
        .wait_for_status("CrashLoopBackOff", |status| {
            status["containerStatuses"][0]["state"]["waiting"]["reason"] == "CrashLoopBackOff"
        })
        .await;
    harness.update_pod(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.wait_for_deletion().await;
    harness.desired.send_modify(|desired| desired.removed_from_api = true);
    tokio::time::timeout(WAIT_TIMEOUT, harness.task).await.unwrap().unwrap();
    assert!(!harness.dir.path().join("pods/u").exists());
}

#[tokio::test(start_paused = true)]
async fn a_quick_start_writes_the_status_twice() {
    let harness = start_worker(single_container_spec("Always"), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    assert_eq!(harness.api.status_count.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn a_forbidden_status_write_is_retried_only_while_the_pod_exists() {
    let pod_with_uid = |uid: &str| json!([{"metadata": {"name": "p", "uid": uid}}]);
    for (pods, is_retried) in [(pod_with_uid("u"), true), (pod_with_uid("replacement"), false), (json!([]), false)] {
        let harness = start_worker(single_container_spec("Always"), false);
        harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
        *harness.api.forbidden_with_list.lock() = Some(pods.clone());
        harness.update_pod(|pod| pod.metadata.generation = Some(2));
        let mut count = harness.api.forbidden_count.subscribe();
        let timeout = if is_retried { WAIT_TIMEOUT } else { Duration::from_millis(500) };
        let retried = tokio::time::timeout(timeout, count.wait_for(|count| *count > 5)).await.is_ok();
        assert_eq!(retried, is_retried, "{pods}");
    }
}

#[tokio::test]
async fn final_status_is_written_before_deletion() {
    let harness = start_worker(single_container_spec("Never"), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    harness.api.remaining_failures.store(20, Ordering::Relaxed);
    harness.update_pod(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.wait_for_deletion().await;
    assert_eq!(harness.api.status.lock()["phase"], "Failed");
    // The worker still handles updates while a finalizer holds the Pod.
    harness.update_pod(|pod| pod.metadata.generation = Some(2));
    harness.wait_for_status("the change", |status| status["observedGeneration"] == 2).await;
    harness.desired.send_modify(|desired| desired.removed_from_api = true);
    tokio::time::timeout(WAIT_TIMEOUT, harness.task).await.unwrap().unwrap();
}

#[tokio::test]
async fn exit_code_sets_the_phase_without_restarts() {
    for (code, phase) in [(0, "Succeeded"), (1, "Failed")] {
        let harness = start_worker(single_container_spec("Never"), false);
        harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
        harness.engine.exit("1", code);
        let status = harness.wait_for_status(phase, |status| status["phase"] == phase).await;
        assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], code);
        // After a forced deletion, the worker exits without sending its own delete request.
        harness.desired.send_modify(|desired| desired.removed_from_api = true);
        tokio::time::timeout(WAIT_TIMEOUT, harness.task).await.unwrap().unwrap();
        assert!(!*harness.api.deleted.borrow());
    }
}

#[tokio::test]
async fn ephemeral_container_joins_its_target() {
    let harness = start_worker(single_container_spec("Always"), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    for (id, ephemeral, joined_namespaces) in [
        ("2", json!([{"name": "a", "image": "i"}]), [None, None]),
        (
            "3",
            json!([{"name": "a", "image": "i"}, {"name": "b", "image": "i", "targetContainerName": "c"}]),
            [None, Some("1/pid".into())],
        ),
    ] {
        let mut spec = single_container_spec("Always");
        spec["ephemeralContainers"] = ephemeral.clone();
        harness.desired.send_modify(|desired| desired.pod = Arc::new(pod(spec)));
        let newest = ephemeral.as_array().unwrap().len() - 1;
        let state = |status: &Value| status["ephemeralContainerStatuses"][newest]["state"].clone();
        harness.wait_for_status("the ephemeral container", |status| state(status)["running"].is_object()).await;
        assert_eq!(*harness.engine.joined_namespaces.lock(), joined_namespaces);
        harness.engine.exit(id, 3);
        let status =
            harness.wait_for_status("termination", |status| state(status)["terminated"]["exitCode"] == 3).await;
        assert_eq!(status["containerStatuses"][0]["ready"], true);
    }
    assert_eq!(*harness.engine.start_count.borrow(), 3);
    harness.task.abort();
}

/// The grace period is longer than any wait of a test.
#[tokio::test]
async fn containers_join_the_namespaces_in_the_pod_spec() {
    for (field, joined_namespaces) in [
        ("shareProcessNamespace", [None, Some("pause/pid".into())]),
        ("hostPID", [None, Some("/proc/self/ns/pid".into())]),
        ("hostIPC", [Some("/proc/self/ns/ipc".into()), None]),
    ] {
        let mut spec = single_container_spec("Always");
        spec[field] = json!(true);
        let harness = start_worker(spec, false);
        harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
        assert_eq!(*harness.engine.joined_namespaces.lock(), joined_namespaces, "{field}");
        assert_eq!(*harness.engine.pause_running.borrow(), field == "shareProcessNamespace");
        harness.desired.send_modify(|desired| desired.removed_from_api = true);
        tokio::time::timeout(WAIT_TIMEOUT, harness.task).await.unwrap().unwrap();
        assert!(!*harness.engine.pause_running.borrow(), "the pause container is removed");
    }
}
