//! Tests failed pulls of images.

use super::*;

#[tokio::test]
async fn failed_pull_backs_off() {
    let harness = start_worker(single_container_spec("Always"), true);
    for reason in ["ErrImagePull", "ImagePullBackOff"] {
        let status = harness
            .wait_for_status(reason, |status| status["containerStatuses"][0]["state"]["waiting"]["reason"] == reason)
            .await;
        assert_eq!(status["phase"], "Pending");
    }
    harness.task.abort();
}

#[tokio::test]
async fn an_unavailable_registry_keeps_its_reason_during_the_back_off() {
    let containers = ["a", "b"].map(|name| json!({"name": name, "image": "i"}));
    let spec = json!({"containers": containers});
    let unavailable = start_worker(spec.clone(), false);
    unavailable.engine.registry_unavailable.store(true, Ordering::Relaxed);
    let has_reason = |status: &Value, reason: &str| {
        (0..2).all(|index| status["containerStatuses"][index]["state"]["waiting"]["reason"] == reason)
    };
    unavailable.wait_for_status("the failure", |status| has_reason(status, "RegistryUnavailable")).await;

    // A pull that is refused later shows that the back-off has begun.
    let refused = start_worker(spec, true);
    refused.wait_for_status("the back-off", |status| has_reason(status, "ImagePullBackOff")).await;
    let status = unavailable.api.status.lock().clone();
    assert!(has_reason(&status, "RegistryUnavailable"), "{status}");

    // A new generation ends the back-off.
    unavailable.engine.registry_unavailable.store(false, Ordering::Relaxed);
    unavailable.update_pod(|pod| pod.metadata.generation = Some(100));
    unavailable.wait_for_status("Running", |status| status["phase"] == "Running").await;
    unavailable.task.abort();
    refused.task.abort();
}

#[tokio::test(start_paused = true)]
async fn each_unusable_pull_secret_gets_an_event() {
    let names = ["valid", "absent", "broken"].map(|name| json!({"name": name}));
    let harness = start_worker(json!({"imagePullSecrets": names, "containers": [{"name": "c", "image": "i"}]}), false);
    for (name, config) in [("valid", r#"{"auths": {"docker.io": {"registrytoken": "t"}}}"#), ("broken", "{")] {
        let data = json!({".dockerconfigjson": k8s_openapi::ByteString(config.into())});
        harness.api.secrets.lock().insert(name.to_owned(), data);
    }
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    assert_eq!(*harness.engine.credentials.lock(), [RegistryAuth::Bearer("t".into())]);
    let events = harness.api.events.lock().clone();
    let warnings = events.iter().filter(|event| event["reason"] == "FailedToRetrieveImagePullSecret");
    let messages: Vec<_> = warnings.map(|event| event["message"].as_str().unwrap()).collect();
    let expected = [
        r#"Cannot read the image pull secret "absent": it does not exist in the Pod's namespace"#,
        r#"Cannot read the image pull secret "broken": its .dockerconfigjson is not valid JSON"#,
    ];
    assert_eq!(messages, expected);
    harness.task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_refused_pull_is_temporary_if_the_server_has_failed_to_send_a_pull_secret() {
    for (secret, reason) in [("unavailable", "RegistryUnavailable"), ("absent", "ErrImagePull")] {
        let spec = json!({"imagePullSecrets": [{"name": secret}], "containers": [{"name": "c", "image": "i"}]});
        let harness = start_worker(spec, true);
        let has_reason = |status: &Value| status["containerStatuses"][0]["state"]["waiting"]["reason"] == reason;
        harness.wait_for_status(reason, has_reason).await;
        harness.task.abort();
    }
}
