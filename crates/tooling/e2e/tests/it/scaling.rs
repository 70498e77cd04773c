//! The autoscaler adds the nodes that the scheduler needs, removes underused nodes, and reports why Pods stay Pending.

use crate::test_env;
use anyhow::{Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

/// Applies a workload whose Pods have one container with these resource requests, and the other fields of `pod_spec`.
fn apply_workload(
    kubectl: &Kubectl,
    kind: &str,
    name: &str,
    replicas: u32,
    requests: Value,
    mut pod_spec: Value,
) -> Result<()> {
    pod_spec["terminationGracePeriodSeconds"] = 1.into();
    pod_spec["containers"] = json!([{
        "name": "main", "image": "localhost/busybox:1", "command": ["sleep", "1000"], "resources": {"requests": requests},
    }]);
    let labels = json!({"app": name});
    let mut spec =
        json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec}});
    if kind != "DaemonSet" {
        spec["replicas"] = replicas.into();
    }
    kubectl.apply(&json!({"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": spec}).to_string())
}

/// Waits until all Pods are Ready and the sorted numbers of Pods per node equal `expected`.
fn wait_for_pods_per_node(kubectl: &Kubectl, expected: &[usize]) -> Result<()> {
    until(&format!("nodes with {expected:?} Pods"), WAIT_TIMEOUT, || {
        let (nodes, pods) = (kubectl.list(&["nodes"])?, kubectl.list(&["pods"])?);
        let count_pods =
            |node: &Value| pods.iter().filter(|pod| pod["spec"]["nodeName"] == node["metadata"]["name"]).count();
        let mut pod_counts: Vec<_> = nodes.iter().map(count_pods).collect();
        pod_counts.sort_unstable();
        Ok(pod_counts == expected && pods.iter().all(|pod| pod["status"]["containerStatuses"][0]["ready"] == true))
    })
}

/// Waits for an Event with this text on a Pod and on the Cluster.
fn wait_for_scale_up_event(env: &TestEnv, kubectl: &Kubectl, text: &str) -> Result<()> {
    let admin_kubeconfig_flag = format!("--kubeconfig={}", env.directory().join("state/admin.kubeconfig").display());
    until(text, WAIT_TIMEOUT, || {
        Ok(kubectl.output(&["get", "events", "--field-selector=reason=NotTriggerScaleUp"])?.contains(text)
            && kubectl
                .output(&["get", "events", "--field-selector=involvedObject.kind=Cluster", &admin_kubeconfig_flag])?
                .contains(text))
    })
}

fn clean_up(env: TestEnv) -> Result<()> {
    env.run(&["cluster", "delete", "dev"])?;
    env.teardown()
}

#[test]
fn nodes_are_consolidated_when_the_disruption_budget_allows_it() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    // The flags spread three Pods over two nodes, and let the autoscaler remove an unneeded node after two seconds.
    let kubectl = env.cluster("dev", &["--hold=2s", "--pods-per-node=1", "--max-nodes=2"])?;
    kubectl.run_ok(&["create", "poddisruptionbudget", "api", "--selector=app=api", "--min-available=3"])?;
    apply_workload(&kubectl, "Deployment", "api", 3, json!({}), json!({}))?;
    wait_for_pods_per_node(&kubectl, &[1, 2])?;
    let pods = kubectl.names(&["pods"])?;
    // All Pods now fit on one node, but the budget allows no eviction.
    env.run(&["cluster", "update", "dev", "--reset=pods-per-node"])?;
    let updated_at = Instant::now();
    until("three `--hold` periods to pass", WAIT_TIMEOUT, || {
        ensure!(kubectl.names(&["pods"])? == pods, "a Pod was evicted against the budget");
        Ok(updated_at.elapsed() > Duration::from_secs(6))
    })?;
    kubectl.run_ok(&["patch", "poddisruptionbudget/api", "--type=merge", "--patch", "spec: {minAvailable: 2}"])?;
    wait_for_pods_per_node(&kubectl, &[3])?;
    ensure!(
        kubectl.names(&["pods"])?.iter().filter(|pod| pods.contains(pod)).count() == 2,
        "expected exactly one Pod to be replaced"
    );
    clean_up(env)
}

#[test]
fn a_stateful_pod_is_replaced_soon_after_its_machine_is_killed() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster("dev", &[])?;
    apply_workload(&kubectl, "StatefulSet", "db", 1, json!({}), json!({}))?;
    wait_for_pods_per_node(&kubectl, &[1])?;
    let old_pod = kubectl.get("pod/db-0")?;
    env.wait_for_machine()?.kill()?;
    until("a replacement Pod", Duration::from_secs(30), || {
        Ok(kubectl.list(&["pods"])?.iter().any(|pod| pod["metadata"]["uid"] != old_pod["metadata"]["uid"]))
    })?;
    wait_for_pods_per_node(&kubectl, &[1])?;
    clean_up(env)
}

mod long {
    use super::*;

    #[test]
    fn pending_pods_are_explained_and_a_node_is_sized_for_its_pod() -> Result<()> {
        let env = test_env()?;
        // `--memory` fixes the node size, so the autoscaler cannot choose a larger node until the setting is reset.
        let kubectl = env.cluster("dev", &["--memory", "512Mi"])?;
        apply_workload(&kubectl, "Deployment", "fast", 1, json!({}), json!({"nodeSelector": {"tier": "fast"}}))?;
        wait_for_scale_up_event(&env, &kubectl, "new nodes do not have the label tier=fast")?;
        kubectl.run_ok(&["delete", "deployment/fast"])?;
        // These requests equal the allocatable resources of the next larger node size.
        let requests = json!({"cpu": "1", "memory": "925Mi", "ephemeral-storage": "17Gi"});
        apply_workload(&kubectl, "Deployment", "large", 1, requests, json!({}))?;
        wait_for_scale_up_event(&env, &kubectl, "the largest node has 421Mi left")?;
        ensure!(env.machines()?.is_empty(), "a VM started for a Pod that cannot run on it");

        env.run(&["cluster", "update", "dev", "--reset", "memory"])?;
        wait_for_pods_per_node(&kubectl, &[1])?;
        let status = &kubectl.list(&["nodes"])?[0]["status"];
        ensure!(status["allocatable"]["memory"] == "925Mi", "wrong node size: {status}");
        let meminfo = kubectl.output(&["exec", "deployment/large", "--", "head", "-n1", "/proc/meminfo"])?;
        let total_kib: u64 = meminfo.trim_matches(|c: char| !c.is_ascii_digit()).parse()?;
        ensure!(total_kib >> 10 >= 925 + 32, "less than 32 MiB is left for the node agent: {meminfo}");
        clean_up(env)
    }

    #[test]
    fn an_event_names_the_webhook_that_blocks_the_first_node() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("dev", &[])?;
        // The webhook must admit every Node, but its own Pod cannot run before a node exists.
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
        apply_workload(&kubectl, "Deployment", "policy", 1, json!({}), json!({}))?;
        wait_for_scale_up_event(&env, &kubectl, "failed calling webhook \"nodes.policy.test\"")?;
        clean_up(env)
    }

    #[test]
    fn scale_up_accounts_for_daemon_sets_and_anti_affinity() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("dev", &[])?;
        // A node has 421Mi of allocatable memory, so only one `cache` Pod fits next to the DaemonSet's Pod.
        apply_workload(&kubectl, "DaemonSet", "monitor", 0, json!({"memory": "100Mi"}), json!({}))?;
        apply_workload(&kubectl, "Deployment", "cache", 2, json!({"memory": "200Mi"}), json!({}))?;
        wait_for_pods_per_node(&kubectl, &[2, 2])?;
        // The `batch` Pods avoid the `cache` Pods, so they need a third node.
        let term = json!({"topologyKey": "kubernetes.io/hostname", "labelSelector": {"matchLabels": {"app": "cache"}}});
        let anti_affinity =
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
        apply_workload(&kubectl, "Deployment", "batch", 2, json!({}), anti_affinity)?;
        wait_for_pods_per_node(&kubectl, &[2, 2, 3])?;
        ensure!(env.machines()?.len() == 3, "expected three VMs");
        clean_up(env)
    }
}
