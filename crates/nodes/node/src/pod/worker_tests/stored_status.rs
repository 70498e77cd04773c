//! Tests that the stored status of a Pod follows its containers, over a network that loses and delays messages.
//!
//! The clock is paused, so a sleep lets the worker do all that it would do in that time.

use super::{FakeEngine, context};
use crate::pod::context::PodOptions;
use crate::pod::worker::{DesiredPod, run};
use async_trait::async_trait;
use bytes::Bytes;
use controller_runtime::{Body, BoxError, Transport};
use http_body_util::{BodyExt, Full};
use parking_lot::Mutex;
use rand::prelude::*;
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// Each container's readiness probe runs the program with its name.
const CONTAINERS: [&str; 2] = ["a", "b"];
const OTHER_CONDITION: &str = "example.com/Inspected";
const MAX_WRITE_DELAY_MILLIS: u64 = 8000;
/// Covers the longest delay of a write, the watch, a probe and a repair.
const SETTLE_TIME: Duration = Duration::from_secs(15);

/// The fate of one status write. After each but `None`, the client gets an error.
#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    LostRequest,
    LostResponse,
    DelayedWrite(Duration),
}

/// An API server with one Pod.
#[derive(Clone)]
struct Server(Arc<ServerState>);

struct ServerState {
    pod: watch::Sender<Value>,
    /// The faults of the next status writes.
    faults: Mutex<VecDeque<Fault>>,
    /// Is applied after each write of the node, as by a mutating webhook.
    mutation: Mutex<Option<Value>>,
    status_writes: AtomicU32,
    requests: AtomicU32,
}

impl Server {
    /// Applies strategic merge patches as one write, and returns the Pod. An unchanged Pod keeps its version.
    fn patch(&self, patches: &[Value]) -> Value {
        let definition = apimachinery::builtin::all().iter().find(|kind| kind.names.kind == "Pod").unwrap();
        self.0.pod.send_if_modified(|pod| {
            let merge =
                |pod: Value, patch| apimachinery::patch::strategic_merge(&pod, patch, &definition.schema).unwrap();
            let patched = patches.iter().fold(pod.clone(), merge);
            if patched == *pod {
                return false;
            }
            let version: u64 = pod["metadata"]["resourceVersion"].as_str().unwrap().parse().unwrap();
            *pod = patched;
            pod["metadata"]["resourceVersion"] = (version + 1).to_string().into();
            true
        });
        self.0.pod.borrow().clone()
    }

    fn patch_status(&self, status: Value) {
        self.patch(&[json!({"status": status})]);
    }

    fn write_from_node(&self, patch: Value) -> Result<Value, BoxError> {
        self.0.status_writes.fetch_add(1, Ordering::Relaxed);
        let patches: Vec<Value> = [patch].into_iter().chain(self.0.mutation.lock().clone()).collect();
        let fault = self.0.faults.lock().pop_front().unwrap_or(Fault::None);
        match fault {
            Fault::None => return Ok(self.patch(&patches)),
            Fault::LostRequest => {}
            Fault::LostResponse => drop(self.patch(&patches)),
            Fault::DelayedWrite(delay) => {
                let server = self.clone();
                tokio::spawn(async move {
                    sleep(delay).await;
                    server.patch(&patches);
                });
            }
        }
        Err("the connection was lost".into())
    }

    fn status(&self) -> Value {
        self.0.pod.borrow()["status"].clone()
    }

    fn has_condition(&self, type_: &str) -> bool {
        conditions::find_with_status(conditions::of_status(&self.status()), type_, "True").is_some()
    }

    fn status_writes(&self) -> u32 {
        self.0.status_writes.load(Ordering::Relaxed)
    }
}

#[async_trait]
impl Transport for Server {
    async fn send(&self, request: http::Request<Bytes>) -> Result<http::Response<Body>, BoxError> {
        self.0.requests.fetch_add(1, Ordering::Relaxed);
        let mut response = json!({"metadata": {"name": "event"}});
        if request.uri().path().ends_with("/pods/p/status") {
            response = self.write_from_node(serde_json::from_slice(request.body())?)?;
        }
        let body = Full::new(Bytes::from(response.to_string())).map_err(|never| match never {});
        Ok(http::Response::new(Body::new(body)))
    }
}

/// A worker whose Pod is running and ready.
struct Scene {
    server: Server,
    engine: Arc<FakeEngine>,
    _tasks: JoinSet<()>,
    _dir: tempfile::TempDir,
}

impl Scene {
    /// The worker sees each change of the Pod after `watch_delay`.
    async fn start(watch_delay: Duration) -> Self {
        let containers = CONTAINERS.map(|name| {
            let probe = json!({"exec": {"command": [name]}, "periodSeconds": 1, "failureThreshold": 1});
            json!({"name": name, "image": "i", "readinessProbe": probe})
        });
        let pod = json!({
            "metadata": {"name": "p", "namespace": "d", "uid": "u", "resourceVersion": "1"},
            "spec": {"containers": containers},
            "status": {"conditions": [{"type": OTHER_CONDITION, "status": "True"}]},
        });
        let to_desired =
            |pod: Value| DesiredPod { pod: Arc::new(test_support::from_value(pod).unwrap()), ..DesiredPod::default() };
        let (desired, receiver) = watch::channel(to_desired(pod.clone()));
        let server = Server(Arc::new(ServerState {
            pod: watch::Sender::new(pod),
            faults: Mutex::default(),
            mutation: Mutex::default(),
            status_writes: AtomicU32::default(),
            requests: AtomicU32::default(),
        }));
        let engine = Arc::new(FakeEngine::default());
        let dir = tempfile::tempdir().unwrap();
        // The crash backoff follows the real clock, so containers must restart without it.
        let options = PodOptions { backoff_reset_after: Duration::ZERO, ..PodOptions::default() };
        let context = context(Arc::new(server.clone()), engine.clone(), options, dir.path());

        let mut tasks = JoinSet::new();
        let mut changes = server.0.pod.subscribe();
        tasks.spawn(async move {
            while changes.changed().await.is_ok() {
                let pod = changes.borrow_and_update().clone();
                sleep(watch_delay).await;
                desired.send_replace(to_desired(pod));
            }
        });
        tasks.spawn(run(Arc::new(context), receiver));
        sleep(Duration::from_secs(5)).await;
        let scene = Self { server, engine, _tasks: tasks, _dir: dir };
        scene.assert_status_is_stored("the start");
        scene
    }

    fn toggle_probe(&self, container: &str) {
        let mut failing = self.engine.failing_programs.lock();
        if !failing.remove(container) {
            failing.insert(container.to_owned());
        }
    }

    fn crash(&self, container: &str) {
        let id = self.engine.container_ids.lock()[container].last().cloned().unwrap();
        self.engine.exit(&id, 1);
    }

    /// Compares the stored status with the engine, so that it does not depend on the worker's view.
    #[track_caller]
    fn assert_status_is_stored(&self, case: &str) {
        let status = self.server.status();
        let failing = self.engine.failing_programs.lock().clone();
        for (index, name) in CONTAINERS.into_iter().enumerate() {
            let ids = self.engine.container_ids.lock()[name].clone();
            let stored = &status["containerStatuses"][index];
            assert_eq!(stored["ready"], !failing.contains(name), "{case}: {status}");
            assert_eq!(stored["restartCount"], ids.len() - 1, "{case}: {status}");
            assert_eq!(stored["containerID"], format!("socialweb-node://{}", ids.last().unwrap()), "{case}: {status}");
            assert!(stored["state"]["running"].is_object(), "{case}: {status}");
        }
        assert_eq!(status["phase"], "Running", "{case}: {status}");
        for type_ in ["Ready", "ContainersReady"] {
            assert_eq!(self.server.has_condition(type_), failing.is_empty(), "{case}: {status}");
        }
        assert!(self.server.has_condition(OTHER_CONDITION), "{case}: {status}");
    }
}

fn random_fault(rng: &mut StdRng) -> Fault {
    match rng.random_range(0..5) {
        0 => Fault::LostRequest,
        1 => Fault::LostResponse,
        2 => Fault::DelayedWrite(Duration::from_millis(rng.random_range(0..MAX_WRITE_DELAY_MILLIS))),
        _ => Fault::None,
    }
}

#[tokio::test(start_paused = true)]
async fn the_stored_status_equals_the_nodes_once_the_faults_end() {
    let mut rng = StdRng::seed_from_u64(test_support::seed());
    for round in 0..test_support::rounds(20, 200) {
        let scene = Scene::start(Duration::from_millis(rng.random_range(0..1500))).await;
        scene.server.0.faults.lock().extend((0..200).map(|_| random_fault(&mut rng)));
        for step in 0..12 {
            let container = CONTAINERS[rng.random_range(0..CONTAINERS.len())];
            match rng.random_range(0..6) {
                0 => scene.crash(container),
                1 => drop(scene.server.patch(&[json!({"metadata": {"annotations": {"step": step.to_string()}}})])),
                _ => scene.toggle_probe(container),
            }
            sleep(Duration::from_millis(rng.random_range(0..2000))).await;
        }
        scene.server.0.faults.lock().clear();
        sleep(SETTLE_TIME).await;
        scene.assert_status_is_stored(&format!("round {round}"));

        let writes = scene.server.status_writes();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(scene.server.status_writes(), writes, "round {round}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_does_not_outlast_its_state() {
    for fault in [Fault::LostResponse, Fault::DelayedWrite(Duration::from_secs(6))] {
        let scene = Scene::start(Duration::ZERO).await;
        scene.toggle_probe("a");
        sleep(Duration::from_secs(2)).await;
        // The probe passes briefly, and each write of that state fails.
        scene.server.0.faults.lock().extend([fault; 100]);
        scene.toggle_probe("a");
        sleep(Duration::from_secs(2)).await;
        scene.toggle_probe("a");
        sleep(Duration::from_secs(2)).await;
        scene.server.0.faults.lock().clear();
        sleep(SETTLE_TIME).await;
        scene.assert_status_is_stored(&format!("{fault:?}"));
    }
}

#[tokio::test(start_paused = true)]
async fn another_clients_change_is_repaired_with_one_write() {
    let scene = Scene::start(Duration::from_secs(2)).await;
    for change in [
        json!({"conditions": [{"type": "Ready", "status": "False"}]}),
        json!({"conditions": [{"type": "ContainersReady", "$patch": "delete"}]}),
        json!({"containerStatuses": null}),
        json!({"phase": "Pending"}),
    ] {
        let writes = scene.server.status_writes();
        scene.server.patch_status(change.clone());
        sleep(SETTLE_TIME).await;
        scene.assert_status_is_stored(&change.to_string());
        assert_eq!(scene.server.status_writes(), writes + 1, "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn ready_follows_a_readiness_gate_at_once() {
    let scene = Scene::start(Duration::ZERO).await;
    scene.server.patch(&[json!({"spec": {"readinessGates": [{"conditionType": OTHER_CONDITION}]}})]);
    for is_open in [false, true, false] {
        let gate = json!({"type": OTHER_CONDITION, "status": conditions::status(is_open), "reason": "Inspected"});
        scene.server.patch_status(json!({"conditions": [gate]}));
        sleep(Duration::from_millis(100)).await;
        let status = scene.server.status();
        assert_eq!(scene.server.has_condition("Ready"), is_open, "{status}");
        assert!(scene.server.has_condition("ContainersReady"), "{status}");
        assert_eq!(conditions::find(conditions::of_status(&status), OTHER_CONDITION), Some(&gate));
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_pod_costs_no_request() {
    let scene = Scene::start(Duration::ZERO).await;
    let requests = scene.server.0.requests.load(Ordering::Relaxed);
    for change in [
        json!({"conditions": [{"type": "DisruptionTarget", "status": "True"}]}),
        json!({"message": "inspected", "nominatedNodeName": "n"}),
        // A terminal phase is final.
        json!({"phase": "Failed"}),
    ] {
        scene.server.patch_status(change.clone());
        sleep(Duration::from_secs(100)).await;
        assert_eq!(scene.server.0.requests.load(Ordering::Relaxed), requests, "{change}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_webhook_that_changes_the_status_causes_no_further_writes() {
    let scene = Scene::start(Duration::ZERO).await;
    *scene.server.0.mutation.lock() = Some(json!({"status": {"hostIP": "192.0.2.1"}}));
    let writes = scene.server.status_writes();
    scene.toggle_probe("a");
    sleep(SETTLE_TIME).await;
    scene.server.patch_status(json!({"message": "inspected"}));
    sleep(SETTLE_TIME).await;
    assert_eq!(scene.server.status()["hostIP"], "192.0.2.1");
    assert_eq!(scene.server.status_writes(), writes + 1);
}
