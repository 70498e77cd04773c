//! The writes that a Pod receives from its controller, the scheduler, its node and a user.

use super::{Cost, InProcessServer, SAMPLES};
use anyhow::Result;
use serde_json::{Value, json};

const COLLECTION_PATH: &str = "/clusters/root/api/v1/namespaces/default/pods";
const TIME: &str = "2026-01-01T00:00:00Z";

/// Returns the lowest cost of each write among several Pods.
pub(super) fn measure(server: &InProcessServer) -> Result<Vec<Cost>> {
    let mut lowest_costs = measure_pod(server, "pod-0")?;
    for number in 1..=SAMPLES {
        for (lowest, cost) in lowest_costs.iter_mut().zip(measure_pod(server, &format!("pod-{number}"))?) {
            if cost.allocated_bytes < lowest.allocated_bytes {
                *lowest = cost;
            }
        }
    }
    Ok(lowest_costs)
}

fn measure_pod(server: &InProcessServer, name: &str) -> Result<Vec<Cost>> {
    let binding_path = format!("{COLLECTION_PATH}/{name}/binding");
    let status_path = format!("{COLLECTION_PATH}/{name}/status");
    let apply_path = format!("{COLLECTION_PATH}/{name}?fieldManager=benchmark");
    let mut with_status = pod(name);
    with_status["status"] = status(2);
    let mut with_label = pod(name);
    with_label["metadata"]["labels"]["tier"] = "front".into();

    let create = server.measure_request("Pod create", "POST", COLLECTION_PATH, &pod(name))?;
    let binding = server.measure_request("Pod binding", "POST", &binding_path, &json!({"target": {"name": "node"}}))?;
    // The measured writes find a complete status and its field manager.
    server.send("PATCH", &status_path, &json!({"status": status(0)}))?;
    let patch = server.measure_request("Pod status patch", "PATCH", &status_path, &json!({"status": status(1)}))?;
    let update = server.measure_request("Pod status update", "PUT", &status_path, &with_status)?;
    let apply = server.measure_request("Pod apply", "PATCH", &apply_path, &with_label)?;
    Ok(vec![create, binding, patch, update, apply])
}

fn pod(name: &str) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "web"}},
        "spec": {"containers": [{
            "name": "web", "image": "nginx:1", "ports": [{"containerPort": 80}],
            "env": [{"name": "MODE", "value": "production"}, {"name": "PORT", "value": "80"}],
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}},
            "readinessProbe": {"httpGet": {"path": "/", "port": 80}},
        }]},
    })
}

fn status(restart_count: u64) -> Value {
    let conditions = ["PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady"]
        .map(|name| json!({"type": name, "status": "True", "lastTransitionTime": TIME}));
    json!({
        "phase": "Running", "podIP": "10.244.0.2", "hostIP": "10.0.2.15", "startTime": TIME, "conditions": conditions,
        "containerStatuses": [{
            "name": "web", "image": "nginx:1", "imageID": "nginx", "ready": true, "restartCount": restart_count,
            "state": {"running": {"startedAt": TIME}},
        }],
    })
}
