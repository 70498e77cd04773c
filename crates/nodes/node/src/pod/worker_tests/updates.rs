//! Tests changes of a running Pod.

use super::*;

#[tokio::test]
async fn resize_is_retried_and_follows_the_resize_policy() {
    let requests = |cpu: &str, memory: &str| json!({"cpu": cpu, "memory": memory});
    let spec = |requests: &Value| {
        let policy = json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
        json!({"containers": [{"name": "c", "image": "i", "resizePolicy": policy, "resources": {"requests": requests}}]})
    };
    let harness = start_worker(spec(&requests("1", "2Mi")), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;

    harness.engine.refuses_resize.store(true, Ordering::Relaxed);
    harness.update_pod(|current| *current = pod(spec(&requests("1", "1Mi"))));
    // The resize condition follows the five standard Pod conditions.
    let status = harness.wait_for_status("the error", |status| status["conditions"][5]["reason"] == "Error").await;
    assert_eq!(status["conditions"][5]["type"], "PodResizeInProgress");
    assert_eq!(status["containerStatuses"][0]["allocatedResources"]["memory"], "1Mi");
    assert_eq!(status["containerStatuses"][0]["resources"]["requests"]["memory"], "2Mi");

    harness.engine.refuses_resize.store(false, Ordering::Relaxed);
    for (requests, restarts) in [(requests("1", "1Mi"), 0), (requests("2", "1Mi"), 1), (requests("3", "1Mi"), 2)] {
        harness.update_pod(|current| *current = pod(spec(&requests)));
        let is_resized = |status: &Value| {
            status["containerStatuses"][0]["resources"]["requests"] == requests && status["conditions"][5].is_null()
        };
        let container = harness.wait_for_status("the resize", is_resized).await["containerStatuses"][0].take();
        assert_eq!((&container["restartCount"], &container["ready"]), (&json!(restarts), &json!(true)));
    }
    harness.task.abort();
}

#[tokio::test]
async fn changing_the_image_restarts_the_container() {
    let harness = start_worker(single_container_spec("Never"), false);
    harness.wait_for_status("Running", |status| status["phase"] == "Running").await;
    harness.update_pod(|pod| pod.spec.as_mut().unwrap().containers[0].image = Some("new".into()));
    let status = harness.wait_for_status("the image", |status| status["containerStatuses"][0]["image"] == "new").await;
    assert_eq!(status["containerStatuses"][0]["restartCount"], 1);
    harness.wait_for_starts(2).await;
    harness.task.abort();
}

#[tokio::test(start_paused = true)]
async fn a_change_of_labels_or_annotations_refreshes_the_volumes_at_once() {
    let items = ["labels", "annotations"]
        .map(|field| json!({"path": field, "fieldRef": {"fieldPath": format!("metadata.{field}")}}));
    let mut spec = single_container_spec("Always");
    spec["volumes"][0] = json!({"name": "v", "downwardAPI": {"items": items}});
    let harness = start_worker(spec, false);
    let entry = |value: &str| Some([("key".to_owned(), value.to_owned())].into());
    let read_after_a_second = async |file: &str| {
        tokio::time::sleep(Duration::from_secs(1)).await;
        std::fs::read_to_string(harness.dir.path().join("pods/u/volumes/v").join(file)).unwrap()
    };

    // The worker starts the setup with the unchanged Pod.
    tokio::task::yield_now().await;
    harness.update_pod(|pod| pod.metadata.labels = entry("first"));
    assert_eq!(read_after_a_second("labels").await.trim(), r#"key="first""#);
    harness.update_pod(|pod| pod.metadata.labels = entry("second"));
    assert_eq!(read_after_a_second("labels").await.trim(), r#"key="second""#);
    harness.update_pod(|pod| pod.metadata.annotations = entry("third"));
    assert_eq!(read_after_a_second("annotations").await, "key=\"third\"\nkubernetes.io/config.source=\"api\"");
    harness.task.abort();
}
