//! The scaler starts the nodes that the scheduler needs, consolidates them, and explains Pods that stay pending.

use crate::test_env;
use anyhow::{Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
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
    until(&format!("nodes with {expected:?} Pods"), WAIT_TIMEOUT, || {
        let (nodes, pods) = (kubectl.list(&["nodes"])?, kubectl.list(&["pods"])?);
        let load = |node: &Value| pods.iter().filter(|pod| pod["spec"]["nodeName"] == node["metadata"]["name"]).count();
        let mut loads: Vec<_> = nodes.iter().map(load).collect();
        loads.sort_unstable();
        Ok(loads == expected && pods.iter().all(|pod| pod["status"]["containerStatuses"][0]["ready"] == true))
    })
}

/// Waits for an Event with this text on a Pod and on the Cluster.
fn wait_for_explanation(env: &TestEnv, kubectl: &Kubectl, text: &str) -> Result<()> {
    let admin = format!("--kubeconfig={}", env.directory().join("state/admin.kubeconfig").display());
    until(text, WAIT_TIMEOUT, || {
        Ok(kubectl.output(&["get", "events", "--field-selector=reason=NotTriggerScaleUp"])?.contains(text)
            && kubectl
                .output(&["get", "events", "--field-selector=involvedObject.kind=Cluster", &admin])?
                .contains(text))
    })
}

fn finish(env: TestEnv) -> Result<()> {
    env.run(&["cluster", "delete", "dev"])?;
    env.teardown()
}

#[test]
fn scale_up_accounts_for_daemon_sets_and_anti_affinity() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("dev", &[])?;
    apply(&kubectl, "DaemonSet", "monitor", 0, json!({"memory": "100Mi"}), json!({}))?;
    apply(&kubectl, "Deployment", "cache", 2, json!({"memory": "200Mi"}), json!({}))?;
    wait_for_loads(&kubectl, &[2, 2])?;
    let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "cache"}}});
    let anti_affinity =
        json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    apply(&kubectl, "Deployment", "batch", 2, json!({}), anti_affinity)?;
    wait_for_loads(&kubectl, &[2, 2, 3])?;
    ensure!(env.machines()?.len() == 3);
    finish(env)
}

#[test]
fn pending_pods_are_explained_and_a_node_is_sized_for_its_pod() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("dev", &["--memory", "512Mi"])?;
    apply(&kubectl, "Deployment", "fast", 1, json!({}), json!({"nodeSelector": {"tier": "fast"}}))?;
    wait_for_explanation(&env, &kubectl, "new nodes do not have the label tier=fast")?;
    kubectl.run_ok(&["delete", "deployment/fast"])?;
    // Exactly the allocatable resources of the second size.
    let requests = json!({"cpu": "1", "memory": "925Mi", "ephemeral-storage": "17Gi"});
    apply(&kubectl, "Deployment", "large", 1, requests, json!({}))?;
    wait_for_explanation(&env, &kubectl, "the largest node has 421Mi left")?;
    ensure!(env.machines()?.is_empty());

    env.run(&["cluster", "update", "dev", "--reset", "memory"])?;
    wait_for_loads(&kubectl, &[1])?;
    let status = &kubectl.list(&["nodes"])?[0]["status"];
    ensure!(status["allocatable"]["memory"] == "925Mi", "{status}");
    let meminfo = kubectl.output(&["exec", "deployment/large", "--", "head", "-n1", "/proc/meminfo"])?;
    let total_kib: u64 = meminfo.trim_matches(|c: char| !c.is_ascii_digit()).parse()?;
    ensure!(total_kib >> 10 >= 925 + 32, "the agent also needs memory: {meminfo}");
    finish(env)
}

#[test]
fn nodes_are_consolidated_when_the_disruption_budget_allows_it() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("dev", &["--hold=2s", "--pods-per-node=1", "--max-nodes=2"])?;
    kubectl.run_ok(&["create", "poddisruptionbudget", "api", "--selector=app=api", "--min-available=3"])?;
    apply(&kubectl, "Deployment", "api", 3, json!({}), json!({}))?;
    wait_for_loads(&kubectl, &[1, 2])?;
    let pods = kubectl.names(&["pods"])?;
    env.run(&["cluster", "update", "dev", "--reset=pods-per-node"])?;
    let updated = Instant::now();
    until("three holds without an eviction", WAIT_TIMEOUT, || {
        ensure!(kubectl.names(&["pods"])? == pods, "a Pod was evicted against the budget");
        Ok(updated.elapsed() > Duration::from_secs(6))
    })?;
    kubectl.run_ok(&["patch", "poddisruptionbudget/api", "--type=merge", "--patch", "spec: {minAvailable: 2}"])?;
    wait_for_loads(&kubectl, &[3])?;
    ensure!(kubectl.names(&["pods"])?.iter().filter(|pod| pods.contains(pod)).count() == 2, "one Pod moved");
    finish(env)
}

#[test]
fn a_stateful_pod_is_replaced_soon_after_its_machine_is_killed() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("dev", &[])?;
    apply(&kubectl, "StatefulSet", "db", 1, json!({}), json!({}))?;
    wait_for_loads(&kubectl, &[1])?;
    let before = kubectl.get("pod/db-0")?;
    env.wait_for_machine()?.kill()?;
    until("a replacement Pod", Duration::from_secs(30), || {
        Ok(kubectl.list(&["pods"])?.iter().any(|pod| pod["metadata"]["uid"] != before["metadata"]["uid"]))
    })?;
    wait_for_loads(&kubectl, &[1])?;
    finish(env)
}

#[test]
fn an_event_names_the_webhook_that_blocks_the_first_node() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("dev", &[])?;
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
    wait_for_explanation(&env, &kubectl, "failed calling webhook \"nodes.policy.test\"")?;
    finish(env)
}
