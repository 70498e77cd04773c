//! Shapes that are cheap to send, and would make a controller or an endpoint compute for a long time.

use super::Scene;
use super::client::{CLUSTER_ROLES, CRDS, JOBS, any_content, crd, idle_job, workload};
use anyhow::Result;
use serde_json::{Value, json};

/// Two of each object, so that both of the server's workers would be blocked.
const COPIES: [&str; 2] = ["first", "second"];

/// Indexed Jobs whose status lists two billion indexes.
pub(super) fn job_indexes(scene: &Scene<'_>) -> Result<()> {
    for name in COPIES {
        scene.heavy.create(JOBS, &idle_job(name, i32::MAX))?;
        let status = json!({"status": {"completedIndexes": format!("0-{}", i32::MAX - 2)}});
        scene.heavy.patch(&format!("{JOBS}/{name}/status"), &status)?.ok()?;
    }
    // The controller counts the indexes.
    COPIES.iter().try_for_each(|name| {
        scene.heavy.wait_for(&format!("{JOBS}/{name}"), |job| job["status"]["succeeded"] == i32::MAX - 1)
    })
}

/// Workloads that ask for two billion Pods. A quota keeps the controllers from creating them.
pub(super) fn large_counts(scene: &Scene<'_>) -> Result<()> {
    scene.heavy.create("/api/v1/namespaces", &json!({"metadata": {"name": "counts"}}))?;
    let quota = json!({"metadata": {"name": "pods"}, "spec": {"hard": {"pods": "3"}}});
    scene.heavy.create("/api/v1/namespaces/counts/resourcequotas", &quota)?;
    let mut job = idle_job("job", i32::MAX);
    (job["spec"]["completionMode"], job["spec"]["parallelism"]) = ("NonIndexed".into(), i32::MAX.into());
    let stateful = json!({"replicas": i32::MAX, "podManagementPolicy": "Parallel", "ordinals": {"start": i32::MAX}});
    for (group, resource, object) in [
        ("apps", "deployments", workload("deployment", json!({"replicas": i32::MAX}))),
        ("apps", "statefulsets", workload("ordinals", stateful)),
        (
            "apps",
            "statefulsets",
            workload("parallel", json!({"replicas": i32::MAX, "podManagementPolicy": "Parallel"})),
        ),
        ("batch", "jobs", job),
    ] {
        scene.heavy.create(&format!("/apis/{group}/v1/namespaces/counts/{resource}"), &object)?;
    }
    scene
        .heavy
        .wait_for("/api/v1/namespaces/counts/pods", |list| list["items"].as_array().is_some_and(|pods| pods.len() == 3))
}

/// Aggregates 60,000 rules in each of two workspaces.
pub(super) fn role_aggregation(scene: &Scene<'_>) -> Result<()> {
    for name in COPIES {
        let workspace = scene.account.create_workspace(name)?;
        for part in 0..4 {
            let rule = |index| json!({"nonResourceURLs": [format!("/{part}/{index}")], "verbs": ["get"]});
            let rules: Vec<Value> = (0..15_000).map(rule).collect();
            let metadata = json!({"name": format!("part-{part}"), "labels": {"part-of": "all"}});
            workspace.create(CLUSTER_ROLES, &json!({"metadata": metadata, "rules": rules}))?;
        }
        let aggregation = json!({"clusterRoleSelectors": [{"matchLabels": {"part-of": "all"}}]});
        workspace.create(CLUSTER_ROLES, &json!({"metadata": {"name": "all"}, "aggregationRule": aggregation}))?;
    }
    Ok(())
}

/// Objects whose validation compares each of their items with thousands of schemas, sent at the same time.
pub(super) fn costly_validation(scene: &Scene<'_>) -> Result<()> {
    let items = json!({"type": "integer", "allOf": vec![json!({}); 10_000]});
    let schema = json!({"type": "object", "properties": {"numbers": {"type": "array", "items": items}}});
    scene.heavy.create(CRDS, &crd("example.com", "Product", schema))?;
    let heavy = &scene.heavy;
    let send = |name: &str| {
        let object = json!({"metadata": {"name": name}, "numbers": vec![1; 20_000]});
        heavy.post("/apis/example.com/v1/products", &object)?.refused(&[422], "cost limit")
    };
    std::thread::scope(|threads| {
        let requests = COPIES.map(|name| threads.spawn(move || send(name)));
        requests.into_iter().try_for_each(|request| request.join().expect("the request does not panic"))
    })
}

/// A JSON patch in which each operation doubles the object.
pub(super) fn doubling_patch(scene: &Scene<'_>) -> Result<()> {
    scene.heavy.create(CRDS, &crd("example.com", "Double", any_content()))?;
    scene.heavy.create("/apis/example.com/v1/doubles", &json!({"metadata": {"name": "x"}, "a": [{"b": 1}]}))?;
    let patch = json!(vec![json!({"op": "copy", "from": "/a", "path": "/a/-"}); 60]).to_string();
    let reply = scene.heavy.send("PATCH", "/apis/example.com/v1/doubles/x", "application/json-patch+json", patch)?;
    reply.refused(&[413, 422], "")
}
