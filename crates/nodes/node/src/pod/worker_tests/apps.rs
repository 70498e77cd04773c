//! Tests the Pod annotations of apps.

use super::*;
use crate::net::controller::NetworkController;
use node_api::apps::{PROBE_EARLY_ANNOTATION, START_AFTER_ANNOTATION, USER_ANNOTATION};
use node_api::image_volumes;
use tokio::time::{Instant, sleep};

/// The cluster has the Service `db`, and the Node `other-node` besides this one.
fn start_annotated(key: &str, value: &str, spec: Value) -> (Harness, NetworkController) {
    let api = Arc::new(FakeApi { services: vec!["db"], nodes: vec!["other-node"], ..FakeApi::default() });
    let engine = Arc::new(FakeEngine::default());
    let dir = tempfile::tempdir().unwrap();
    let options = PodOptions { network_sync_timeout: Duration::ZERO, ..PodOptions::default() };
    let mut context = context(api.clone(), engine.clone(), options, dir.path());
    let network = NetworkController::new(context.client.clone());
    context.network = Some(network.clone());
    let mut pod = pod(spec);
    pod.metadata.namespace = Some("default".into());
    pod.metadata.annotations = Some([(key.to_owned(), value.to_owned())].into());
    let (desired, receiver) = watch::channel(DesiredPod { pod: Arc::new(pod), ..DesiredPod::default() });
    let task = tokio::spawn(run(Arc::new(context), receiver));
    (Harness { api, engine, desired, task, dir }, network)
}

fn endpoint_on(node: &str, is_ready: bool) -> Value {
    json!([{"addresses": ["10.244.0.2"], "nodeName": node, "conditions": {"ready": is_ready}}])
}

async fn assert_keeps_waiting(harness: &Harness, cause: &str) {
    sleep(Duration::from_secs(100)).await;
    let status = harness.api.status.lock().clone();
    assert_eq!(status["containerStatuses"][0]["state"]["waiting"]["reason"], "ContainerCreating", "{cause}");
}

#[tokio::test(start_paused = true)]
async fn only_the_first_start_waits_for_a_ready_endpoint_on_an_existing_node() {
    for node in ["n", "other-node"] {
        let (harness, network) = start_annotated(START_AFTER_ANNOTATION, "absent,db", single_container_spec("Always"));
        assert_keeps_waiting(&harness, "the Services are not synced").await;
        network.apply_test_service("web", endpoint_on(node, true));
        assert_keeps_waiting(&harness, "the watch has not delivered the Service").await;
        network.apply_test_service("db", endpoint_on("former-node", true));
        assert_keeps_waiting(&harness, "the slice is stale").await;
        network.apply_test_service("db", endpoint_on(node, false));
        assert_keeps_waiting(&harness, "the endpoint is not ready").await;
        assert_eq!(harness.engine.pull_count.load(Ordering::Relaxed), 1);

        let ready_at = Instant::now();
        network.apply_test_service("db", endpoint_on(node, true));
        harness.wait_for_starts(1).await;
        assert_eq!(ready_at.elapsed(), Duration::ZERO);
        assert_eq!(harness.engine.pull_count.load(Ordering::Relaxed), 2, "the image may have been collected");
        let mut events = harness.api.events.lock().clone();
        events.retain(|event| event["reason"] == "WaitingForService");
        let messages: Vec<_> = events.iter().map(|event| &event["message"]).collect();
        assert_eq!(messages, ["Waiting for a ready endpoint of the Service db"]);

        network.apply_test_service("db", json!([]));
        harness.engine.exit("1", 1);
        harness.wait_for_starts(2).await;
        harness.task.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_cancels_the_wait_for_a_service() {
    let (harness, network) = start_annotated(START_AFTER_ANNOTATION, "db", single_container_spec("Always"));
    network.apply_test_service("db", json!([]));
    assert_keeps_waiting(&harness, "the Service has no endpoint").await;
    harness.update_pod(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    harness.wait_for_deletion().await;
    assert_eq!(*harness.engine.start_count.borrow(), 0);
    harness.task.abort();
}

#[tokio::test]
async fn the_user_applies_to_the_first_container() {
    let spec = json!({"containers": [{"name": "first", "image": "i"}, {"name": "second", "image": "i"}]});
    let (harness, _) = start_annotated(USER_ANNOTATION, "www:staff", spec);
    harness.wait_for_starts(2).await;
    let users = harness.engine.image_users.lock().clone();
    assert_eq!([&users["first"], &users["second"]], ["www:staff", ""]);
    harness.task.abort();
}

#[tokio::test]
async fn the_user_is_validated_and_checked_against_run_as_non_root() {
    let long_name = "a".repeat(257);
    for (user, expected) in [("www", "non-numeric user (www)"), ("", "1 to 256 bytes"), (&long_name, "1 to 256 bytes")]
    {
        let spec = json!({"securityContext": {"runAsNonRoot": true}, "containers": [{"name": "c", "image": "i"}]});
        let (harness, _) = start_annotated(USER_ANNOTATION, user, spec);
        harness.wait_for_status(expected, |status| status.to_string().contains(expected)).await;
        harness.task.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_probe_runs_every_second_until_its_first_success() {
    for startup_probe in [Value::Null, json!({"exec": {"command": ["true"]}})] {
        let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 300});
        let container = json!({"name": "c", "image": "i", "startupProbe": startup_probe, "readinessProbe": probe});
        let (harness, _) = start_annotated(PROBE_EARLY_ANNOTATION, "true", json!({"containers": [container]}));
        harness.engine.failing_programs.lock().insert("check".into());
        sleep(Duration::from_secs(200)).await;
        harness.engine.failing_programs.lock().clear();
        let healthy_at = Instant::now();
        harness.wait_for_status("Ready", |status| status["containerStatuses"][0]["ready"] == true).await;
        assert!(healthy_at.elapsed() <= Duration::from_secs(1), "{:?}", healthy_at.elapsed());

        let probe_count = harness.engine.exec_count.load(Ordering::Relaxed);
        sleep(Duration::from_secs(200)).await;
        assert_eq!(harness.engine.exec_count.load(Ordering::Relaxed), probe_count);
        harness.task.abort();
    }
}

#[tokio::test]
async fn a_container_waits_for_a_mount_at_each_volume_of_its_image() {
    let container = json!({"name": "c", "image": "i", "volumeMounts": [{"name": "v", "mountPath": "/srv"}]});
    let spec = json!({"containers": [container], "volumes": [{"name": "v", "emptyDir": {}}]});
    for (exempt, must_wait) in [(r#"["/cache"]"#, true), (r#"["/cache", "/data"]"#, false)] {
        let (harness, _) = start_annotated(image_volumes::REQUIRE_ANNOTATION, exempt, spec.clone());
        let declared = ["/cache", "/data", "/srv/db"].map(|path| (path.to_owned(), json!({})));
        harness.engine.image_config.lock().volumes = declared.into();
        if must_wait {
            let message =
                image_volumes::Report::new(&["/cache", "/data", "/srv/db"], ["/cache", "/srv"]).unwrap().message();
            let waiting = json!({"reason": image_volumes::MISSING_REASON, "message": message});
            harness
                .wait_for_status("the wait", |status| status["containerStatuses"][0]["state"]["waiting"] == waiting)
                .await;
            assert_eq!(*harness.engine.start_count.borrow(), 0);
        } else {
            harness.wait_for_starts(1).await;
        }
        harness.task.abort();
    }
}
