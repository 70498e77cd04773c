//! The scaler starts the nodes that the scheduler needs, consolidates them, and explains Pods that stay pending.

use crate::stage;
use anyhow::{Result, ensure};
use e2e::{Kubectl, PATIENCE, Stage, until};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Applies a workload whose Pods have these requests and further fields.
fn apply(kubectl: &Kubectl, kind: &str, name: &str, replicas: u32, requests: Value, mut pod: Value) -> Result<()> {
    pod["terminationGracePeriodSeconds"] = 1.into();
    pod["containers"] = json!([{
        "name": "main", "image": "localhost/busybox:1", "command": ["sleep", "1000"], "resources": {"requests": requests},
    }]);
    let labels = json!({"app": name});
    let mut spec =
        json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}});
    if kind != "DaemonSet" {
        spec["replicas"] = replicas.into();
    }
    kubectl.apply(&json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string())
}

/// Waits until all Pods are Ready, and the nodes have these numbers of Pods, in ascending order.
fn wait_for_loads(kubectl: &Kubectl, expected: &[usize]) -> Result<()> {
    until(&format!("nodes with {expected:?} Pods"), PATIENCE, || {
        let (nodes, pods) = (kubectl.list(&["nodes"])?, kubectl.list(&["pods"])?);
        let load = |node: &Value| pods.iter().filter(|pod| pod["spec"]["nodeName"] == node["metadata"]["name"]).count();
        let mut loads: Vec<_> = nodes.iter().map(load).collect();
        loads.sort_unstable();
        Ok(loads == expected && pods.iter().all(|pod| pod["status"]["containerStatuses"][0]["ready"] == true))
    })
}

/// Waits for an Event with this text on a Pod and on the Cluster.
fn wait_for_explanation(stage: &Stage, kubectl: &Kubectl, text: &str) -> Result<()> {
    let admin = format!("--kubeconfig={}", stage.directory().join("state/admin.kubeconfig").display());
    until(text, PATIENCE, || {
        Ok(kubectl.output(&["get", "events", "--field-selector=reason=NotTriggerScaleUp"])?.contains(text)
            && kubectl
                .output(&["get", "events", "--field-selector=involvedObject.kind=Cluster", &admin])?
                .contains(text))
    })
}

fn finish(stage: Stage) -> Result<()> {
    stage.run(&["cluster", "delete", "dev"])?;
    stage.strike()
}

#[test]
fn daemon_sets_get_their_room_and_anti_affinity_gets_its_nodes() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("dev", &[])?;
    apply(&kubectl, "DaemonSet", "monitor", 0, json!({"memory": "100Mi"}), json!({}))?;
    apply(&kubectl, "Deployment", "cache", 2, json!({"memory": "200Mi"}), json!({}))?;
    wait_for_loads(&kubectl, &[2, 2])?;
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "cache"}}});
    let apart = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    apply(&kubectl, "Deployment", "batch", 2, json!({}), apart)?;
    wait_for_loads(&kubectl, &[2, 2, 3])?;
    ensure!(stage.machines()?.len() == 3);
    finish(stage)
}

#[test]
fn pending_pods_are_explained_and_a_node_is_sized_for_its_pod() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("dev", &["--memory", "512Mi"])?;
    apply(&kubectl, "Deployment", "fast", 1, json!({}), json!({"nodeSelector": {"tier": "fast"}}))?;
    wait_for_explanation(&stage, &kubectl, "new nodes do not have the label tier=fast")?;
    kubectl.quiet(&["delete", "deployment/fast"])?;
    // Exactly the allocatable resources of the second size.
    let requests = json!({"cpu": "1", "memory": "925Mi", "ephemeral-storage": "17Gi"});
    apply(&kubectl, "Deployment", "large", 1, requests, json!({}))?;
    wait_for_explanation(&stage, &kubectl, "the largest node has 421Mi left")?;
    ensure!(stage.machines()?.is_empty());

    stage.run(&["cluster", "update", "dev", "--reset", "memory"])?;
    wait_for_loads(&kubectl, &[1])?;
    let status = &kubectl.list(&["nodes"])?[0]["status"];
    ensure!(status["allocatable"]["memory"] == "925Mi", "{status}");
    let meminfo = kubectl.output(&["exec", "deployment/large", "--", "head", "-n1", "/proc/meminfo"])?;
    let total_kib: u64 = meminfo.trim_matches(|c: char| !c.is_ascii_digit()).parse()?;
    ensure!(total_kib >> 10 >= 925 + 32, "the agent also needs memory: {meminfo}");
    finish(stage)
}

#[test]
fn nodes_are_consolidated_when_the_disruption_budget_allows_it() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("dev", &["--hold=2s", "--pods-per-node=1", "--max-nodes=2"])?;
    kubectl.quiet(&["create", "poddisruptionbudget", "api", "--selector=app=api", "--min-available=3"])?;
    apply(&kubectl, "Deployment", "api", 3, json!({}), json!({}))?;
    wait_for_loads(&kubectl, &[1, 2])?;
    let pods = kubectl.names(&["pods"])?;
    stage.run(&["cluster", "update", "dev", "--reset=pods-per-node"])?;
    let updated = Instant::now();
    until("three holds without an eviction", PATIENCE, || {
        ensure!(kubectl.names(&["pods"])? == pods, "a Pod was evicted against the budget");
        Ok(updated.elapsed() > Duration::from_secs(6))
    })?;
    kubectl.quiet(&["patch", "poddisruptionbudget/api", "--type=merge", "--patch", "spec: {minAvailable: 2}"])?;
    wait_for_loads(&kubectl, &[3])?;
    ensure!(kubectl.names(&["pods"])?.iter().filter(|pod| pods.contains(pod)).count() == 2, "one Pod moved");
    finish(stage)
}

#[test]
fn a_stateful_pod_is_replaced_soon_after_its_machine_is_killed() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("dev", &[])?;
    apply(&kubectl, "StatefulSet", "db", 1, json!({}), json!({}))?;
    wait_for_loads(&kubectl, &[1])?;
    let before = kubectl.get("pod/db-0")?;
    stage.machine()?.kill()?;
    until("a replacement Pod", Duration::from_secs(30), || {
        Ok(kubectl.list(&["pods"])?.iter().any(|pod| pod["metadata"]["uid"] != before["metadata"]["uid"]))
    })?;
    wait_for_loads(&kubectl, &[1])?;
    finish(stage)
}

#[test]
fn a_webhook_that_keeps_the_first_node_out_is_named() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("dev", &[])?;
    let webhook = json!({
        "name": "nodes.policy.test", "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "clientConfig": {"service": {"namespace": "default", "name": "policy"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["*"], "operations": ["*"], "resources": ["nodes"]}],
    });
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
        "metadata": {"name": "policy"}, "webhooks": [webhook],
    });
    kubectl.apply(&configuration.to_string())?;
    apply(&kubectl, "Deployment", "policy", 1, json!({}), json!({}))?;
    wait_for_explanation(&stage, &kubectl, "failed calling webhook \"nodes.policy.test\"")?;
    finish(stage)
}
