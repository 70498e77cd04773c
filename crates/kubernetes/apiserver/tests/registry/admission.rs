//! Built-in admission plugins, and the number of store reads that they need.

use crate::support::*;
use serde_json::{Value, json};

const NAMESPACES: &str = "/api/v1/namespaces";
const LIMIT_RANGES: &str = "/api/v1/namespaces/default/limitranges";

/// Returns the number of store reads for one request.
async fn count_store_reads(harness: &Harness, request_line: &str, body: Value) -> usize {
    let before = harness.store.reads();
    let response = harness.call("a", request_line, body).await;
    assert!(response.code < 300, "{}", response.body);
    harness.store.reads() - before
}

#[tokio::test]
async fn store_reads_per_request_are_bounded() {
    let harness = Harness::new().await;
    // One read each for the cluster, the namespace, the admission configuration, PriorityClasses, LimitRanges, the
    // ServiceAccount, the object's key and quotas.
    assert_eq!(count_store_reads(&harness, &format!("create {PODS}"), pod("x")).await, 8);
    assert_eq!(count_store_reads(&harness, &format!("create {CONFIG_MAPS}"), config_map("x")).await, 5);
    let status = json!({"metadata": {"name": "x"}, "status": {"phase": "Running"}});
    assert_eq!(count_store_reads(&harness, &format!("update {PODS}/x/status"), status).await, 3);
    let map = config_map("x");
    assert_eq!(count_store_reads(&harness, &format!("update {CONFIG_MAPS}/x"), map).await, 3);
    assert_eq!(count_store_reads(&harness, &format!("delete {CONFIG_MAPS}/x"), Value::Null).await, 4);
}

#[tokio::test]
async fn limit_ranges_set_defaults_and_enforce_limits() {
    let harness = Harness::new().await;
    let limits = json!([
        {"type": "Container", "default": {"cpu": "500m"}, "defaultRequest": {"cpu": "100m"}, "max": {"cpu": "1"}},
        {"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}},
    ]);
    let range = json!({"metadata": {"name": "l"}, "spec": {"limits": limits}});
    harness.call("a", &format!("create {LIMIT_RANGES}"), range).await.expect(201);
    let created = harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let resources = &created["spec"]["containers"][0]["resources"];
    assert_eq!(*resources, json!({"limits": {"cpu": "500m"}, "requests": {"cpu": "100m"}}));
    assert_eq!(created["status"]["qosClass"], "Burstable", "the QoS class reflects the defaults");
    let mut oversized_pod = pod("y");
    oversized_pod["spec"]["containers"][0]["resources"] = json!({"limits": {"cpu": "2"}});
    let error_text = harness.call("a", &format!("create {PODS}"), oversized_pod).await.expect_error(403, "Forbidden");
    assert_eq!(error_text, "pods \"y\" is forbidden: maximum cpu usage per Container is 1, but limit is 2");
    let claim = json!({
        "metadata": {"name": "c"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}},
    });
    let claims = "/api/v1/namespaces/default/persistentvolumeclaims";
    let error_text = harness.call("a", &format!("create {claims}"), claim).await.expect_error(403, "Forbidden");
    assert!(
        error_text.ends_with("maximum storage usage per PersistentVolumeClaim is 1Gi, but request is 2Gi"),
        "{error_text}"
    );
    // Other namespaces are unaffected.
    harness.call("a", "create /api/v1/namespaces/kube-system/pods", pod("x")).await.expect(201);
}

#[tokio::test]
async fn pod_security_follows_namespace_labels() {
    let harness = Harness::new().await;
    let namespace = |labels: Value| json!({"metadata": {"name": "n", "labels": labels}});
    let (enforce, warn) = ("pod-security.kubernetes.io/enforce", "pod-security.kubernetes.io/warn");
    let invalid_label = harness.call("a", &format!("create {NAMESPACES}"), namespace(json!({enforce: "high"}))).await;
    assert_eq!(
        invalid_label.expect_error(422, "Invalid"),
        "Namespace \"n\" is invalid: metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: \"high\": \
         must be one of privileged, baseline, restricted"
    );
    harness.call("a", &format!("create {NAMESPACES}"), namespace(json!({}))).await.expect(201);
    let pods = format!("{NAMESPACES}/n/pods");
    let privileged = |name: &str| {
        let mut pod = pod(name);
        pod["spec"]["hostPID"] = true.into();
        pod
    };
    harness.call("a", &format!("create {pods}"), privileged("old")).await.expect(201);
    let labels = json!({"metadata": {"labels": {enforce: "baseline", warn: "restricted"}}});
    let tightened = harness.patch("a", &format!("{NAMESPACES}/n"), "merge", labels.clone()).await;
    let existing_pods_warning = "299 - \"existing pods in namespace \\\"n\\\" violate the new PodSecurity \
        enforce level \\\"baseline:latest\\\"\"";
    assert_eq!(tightened.warnings, [existing_pods_warning, "299 - \"old: host namespaces\""]);
    assert!(harness.patch("a", &format!("{NAMESPACES}/n"), "merge", labels).await.warnings.is_empty());

    let rejected = harness.call("a", &format!("create {pods}"), privileged("x")).await.expect_error(403, "Forbidden");
    assert_eq!(
        rejected,
        "pods \"x\" is forbidden: violates PodSecurity \"baseline:latest\": host namespaces (hostPID=true)"
    );
    let warned = harness.call("a", &format!("create {pods}"), pod("x")).await;
    assert_eq!((warned.code, warned.warnings.len()), (201, 1));
    assert!(
        warned.warnings[0].contains("would violate PodSecurity \\\"restricted:latest\\\": allowPrivilegeEscalation")
    );

    let mut workload = deployment("d");
    workload["spec"]["template"]["spec"]["hostPID"] = true.into();
    let deployments = "/apis/apps/v1/namespaces/n/deployments";
    let warned = harness.call("a", &format!("create {deployments}"), workload.clone()).await;
    assert_eq!((warned.code, warned.warnings.len()), (201, 1), "{}", warned.body);
    assert_eq!(harness.call("a", &format!("update {deployments}/d"), workload).await.warnings.len(), 1);
    // Pod Security skips updates that change no relevant field.
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    assert!(harness.patch("a", &format!("{pods}/old"), "merge", label).await.warnings.is_empty());
    let image = json!({"spec": {"containers": [{"name": "c", "image": "other"}]}});
    harness.patch("a", &format!("{pods}/old"), "strategic", image).await.expect_error(403, "Forbidden");
}

#[tokio::test]
async fn class_defaults_and_node_taints_are_applied() {
    let harness = Harness::new().await;
    let runtime = json!({"metadata": {"name": "vm"}, "handler": "vm", "overhead": {"podFixed": {"memory": "64Mi"}}});
    harness.call("a", "create /apis/node.k8s.io/v1/runtimeclasses", runtime).await.expect(201);
    let priority = json!({"metadata": {"name": "usual"}, "value": 7, "globalDefault": true});
    let priorities = "/apis/scheduling.k8s.io/v1/priorityclasses";
    harness.call("a", &format!("create {priorities}"), priority).await.expect(201);
    let second = json!({"metadata": {"name": "second"}, "value": 8, "globalDefault": true});
    let error_text = harness.call("a", &format!("create {priorities}"), second).await.expect_error(403, "Forbidden");
    assert!(
        error_text.ends_with("PriorityClass usual is already marked as default. Only one default can exist"),
        "{error_text}"
    );
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    harness.patch("a", &format!("{priorities}/usual"), "merge", label).await.expect(200);
    let mut sandboxed = pod("x");
    sandboxed["spec"]["runtimeClassName"] = "vm".into();
    let created = harness.call("a", &format!("create {PODS}"), sandboxed.clone()).await.expect(201);
    assert_eq!(created["spec"]["overhead"], json!({"memory": "64Mi"}));
    assert_eq!((&created["spec"]["priorityClassName"], &created["spec"]["priority"]), (&json!("usual"), &json!(7)));
    sandboxed["spec"]["runtimeClassName"] = "none".into();
    let error_text = harness.call("a", &format!("create {PODS}"), sandboxed).await.expect_error(403, "Forbidden");
    assert_eq!(error_text, "pods \"x\" is forbidden: pod rejected: RuntimeClass \"none\" not found");

    let node = harness.call("a", "create /api/v1/nodes", json!({"metadata": {"name": "n"}})).await.expect(201);
    assert_eq!(node["spec"]["taints"], json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]));

    let annotations = json!({"ingressclass.kubernetes.io/is-default-class": "true"});
    let class =
        json!({"metadata": {"name": "web", "annotations": annotations}, "spec": {"controller": "example.com/web"}});
    harness.call("a", "create /apis/networking.k8s.io/v1/ingressclasses", class).await.expect(201);
    let backend = json!({"service": {"name": "s", "port": {"number": 80}}});
    let ingress = json!({"metadata": {"name": "i"}, "spec": {"defaultBackend": backend}});
    let ingresses = "/apis/networking.k8s.io/v1/namespaces/default/ingresses";
    let ingress = harness.call("a", &format!("create {ingresses}"), ingress).await.expect(201);
    assert_eq!(ingress["spec"]["ingressClassName"], "web");
}
