//! Tests the values with which the containers of a replacement Pod start after a sleep.

use super::*;
use node_api::start_values::{self, Digests};

const OLD_IN_BASE64: &str = "b2xk";
const NEW_IN_BASE64: &str = "bmV3";

/// Has the key `a` of the Secret `token` in a variable, in a file, and in a whole volume.
fn pod_spec() -> Value {
    let container = json!({"name": "c", "image": "i",
        "env": [{"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "token", "key": "a"}}}],
        "volumeMounts": [{"name": "v", "mountPath": "/file", "subPath": "a"}, {"name": "v", "mountPath": "/all"}]});
    let labels = json!({"items": [{"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}}]});
    json!({"restartPolicy": "Always", "containers": [container],
        "volumes": [{"name": "v", "secret": {"secretName": "token"}}, {"name": "info", "downwardAPI": labels}]})
}

/// A sleep has kept the old value. Without a `current` one, the Secret has been deleted.
fn start_replacement(current: Option<&str>) -> (Harness, PodViews) {
    let kept_secrets = HashMap::from([("token".to_owned(), json!({"a": OLD_IN_BASE64}))]);
    let api = Arc::new(FakeApi { kept_secrets, has_lost_a_request: AtomicBool::new(true), ..FakeApi::default() });
    if let Some(value) = current {
        api.secrets.lock().insert("token".to_owned(), json!({"a": value}));
    }
    let engine = Arc::new(FakeEngine::default());
    let dir = tempfile::tempdir().unwrap();
    let context = context(api.clone(), engine.clone(), PodOptions::default(), dir.path());
    let views = context.pod_views.clone();
    let owner = json!({"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": "r", "uid": "r", "controller": true});
    let metadata = json!({"name": "p", "namespace": "d", "uid": "u", "ownerReferences": [owner]});
    let pod: Pod = test_support::from_value(json!({"metadata": metadata, "spec": pod_spec()})).unwrap();
    let (desired, receiver) = watch::channel(DesiredPod { pod: Arc::new(pod), ..DesiredPod::default() });
    let task = tokio::spawn(run(Arc::new(context), receiver));
    (Harness { api, engine, desired, task, dir }, views)
}

/// Waits until the container runs, and returns the variable, the file, and the file in the whole volume.
async fn read_values(harness: &Harness, restart_count: u32) -> [String; 3] {
    let is_running = |status: &Value| {
        let container = &status["containerStatuses"][0];
        container["restartCount"] == restart_count && container["state"]["running"].is_object()
    };
    harness.wait_for_status("a running container", is_running).await;
    let variable = harness.engine.variables.lock()["TOKEN"].to_string_lossy().into_owned();
    let sources = harness.engine.mount_sources.lock().clone();
    let file = std::fs::read_to_string(&sources[Path::new("/file")]).unwrap();
    let in_volume = std::fs::read_to_string(sources[Path::new("/all")].join("a")).unwrap();
    [variable, file, in_volume]
}

fn digests_of(value: &str) -> Digests {
    let secret = json!({"data": {"a": value}});
    start_values::inputs(&pod_spec()).iter().map(|input| (input.id(), input.digest(&secret))).collect()
}

#[tokio::test(start_paused = true)]
async fn a_restart_long_after_the_wake_gets_the_current_values() {
    let (harness, views) = start_replacement(Some(NEW_IN_BASE64));
    assert_eq!(read_values(&harness, 0).await, ["old"; 3]);
    assert_eq!(views.get("d", "p", "u").unwrap().start_digests, digests_of(OLD_IN_BASE64));

    tokio::time::sleep(Duration::from_secs(150)).await;
    // This refreshes the volumes.
    harness.update_pod(|pod| pod.metadata.labels = Some([("key".to_owned(), "value".to_owned())].into()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    harness.engine.exit("1", 1);
    assert_eq!(read_values(&harness, 1).await, ["new"; 3]);
    assert_eq!(views.get("d", "p", "u").unwrap().start_digests, digests_of(NEW_IN_BASE64));
    harness.task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_container_that_exits_during_the_wake_gets_the_kept_values_again() {
    let (harness, _) = start_replacement(Some(NEW_IN_BASE64));
    read_values(&harness, 0).await;
    harness.engine.exit("1", 1);
    assert_eq!(read_values(&harness, 1).await, ["old"; 3]);
    harness.task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_container_that_keeps_failing_gets_the_current_values() {
    let values = crate::pod::start_values::StartValues::default();
    let uses_copies = [0, 1, 2, 3, 4].map(|attempt| values.uses_copies("c", attempt));
    assert_eq!(uses_copies, [true, true, true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn the_copy_replaces_a_deleted_secret_and_is_removed_with_the_pod() {
    let (harness, _) = start_replacement(None);
    assert_eq!(read_values(&harness, 0).await, ["old"; 3]);
    let kept_dir = harness.dir.path().join("pods/u/volumes/v.kept");
    assert!(kept_dir.exists());

    harness.update_pod(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.wait_for_deletion().await;
    assert!(!kept_dir.exists());
    harness.task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_deleted_secret_does_not_prevent_the_refresh_of_later_volumes() {
    let (harness, _) = start_replacement(None);
    read_values(&harness, 0).await;
    tokio::time::sleep(Duration::from_secs(150)).await;
    harness.update_pod(|pod| pod.metadata.labels = Some([("key".to_owned(), "value".to_owned())].into()));
    tokio::time::sleep(Duration::from_secs(1)).await;
    let labels = std::fs::read_to_string(harness.dir.path().join("pods/u/volumes/info/labels")).unwrap();
    assert_eq!(labels.trim(), r#"key="value""#);
    assert_eq!(read_values(&harness, 0).await, ["old"; 3]);
    harness.task.abort();
}
