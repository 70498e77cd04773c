//! Tests the grace period and the stop signal.

use super::*;

fn spec_with_long_grace_period() -> Value {
    let mut spec = single_container_spec("Always");
    spec["terminationGracePeriodSeconds"] = json!(600);
    spec
}

#[tokio::test]
async fn terminating_container_stays_ready_until_exit() {
    let harness = start_worker(spec_with_long_grace_period(), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    harness.engine.ignores_stop.store(true, Ordering::Relaxed);
    harness.update_pod(|pod| {
        pod.metadata.deletion_timestamp = Some(Time(Timestamp::now()));
        pod.metadata.deletion_grace_period_seconds = Some(1);
    });
    let was_killed = |status: &Value| {
        let container = &status["containerStatuses"][0];
        assert!(container["state"]["running"].is_null() || container["ready"] == true, "{container}");
        container["state"]["terminated"]["exitCode"] == 137
    };
    harness.wait_for_status("termination", was_killed).await;
}

#[tokio::test]
async fn a_second_deletion_shortens_the_grace_period() {
    for force in [false, true] {
        let harness = start_worker(spec_with_long_grace_period(), false);
        harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
        harness.engine.ignores_stop.store(true, Ordering::Relaxed);
        harness.update_pod(|pod| {
            pod.metadata.deletion_timestamp = Some(Time(Timestamp::now()));
            pod.metadata.deletion_grace_period_seconds = Some(600);
        });
        let timeout = WAIT_TIMEOUT;
        let mut signalled = harness.engine.signalled.subscribe();
        tokio::time::timeout(timeout, signalled.wait_for(|signalled| *signalled)).await.unwrap().unwrap();
        if force {
            harness.desired.send_modify(|desired| desired.removed_from_api = true);
        } else {
            harness.update_pod(|pod| pod.metadata.deletion_grace_period_seconds = Some(1));
        }
        assert_eq!(tokio::time::timeout(timeout, harness.engine.wait("1")).await.unwrap().unwrap().code, 137);
        harness.task.abort();
    }
}

#[tokio::test]
async fn pod_with_pre_stop_hook_receives_the_stop_signal() {
    let spec =
        json!({"containers": [{"name": "c", "image": "i", "lifecycle": {"preStop": {"exec": {"command": ["x"]}}}}]});
    let harness = start_worker(spec, false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    harness.update_pod(|pod| pod.metadata.deletion_timestamp = Some(Time(Timestamp::now())));
    let status = harness
        .wait_for_status("termination", |status| status["containerStatuses"][0]["state"]["terminated"].is_object())
        .await;
    assert_eq!(status["containerStatuses"][0]["state"]["terminated"]["exitCode"], 143);
    harness.desired.send_modify(|desired| desired.removed_from_api = true);
    tokio::time::timeout(WAIT_TIMEOUT, harness.task).await.unwrap().unwrap();
}
