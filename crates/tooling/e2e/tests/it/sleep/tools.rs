//! A tool that uses the API of a sleeping cluster succeeds, or learns which command wakes the cluster.

use super::operators::{ensure_stays_asleep, memo};
use super::{CLUSTER, delete_cluster};
use anyhow::{Context, Result, ensure};
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const WAKE_COMMAND: &str = "cluster wake";

fn web_manifest() -> String {
    let (metadata, labels) = (json!({"name": "web"}), json!({"app": "web"}));
    let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "9999"]});
    let pod_spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata,
        "spec": {"selector": labels, "ports": [{"port": 443}]}});
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod_spec}}});
    format!("{service}\n{deployment}")
}

/// The steps of a CI job.
fn apply_and_wait(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(&web_manifest())?;
    kubectl.run_ok(&["rollout", "status", "deployment/web", &format!("--timeout={}s", WAIT_TIMEOUT.as_secs())])
}

fn sleep_until_pods_are_stopped(env: &TestEnv, kubectl: &Kubectl) -> Result<()> {
    // The server may not have noticed yet that the last watch has ended.
    until("the sleep", WAIT_TIMEOUT, || Ok(env.run(&["cluster", "sleep", CLUSTER]).is_ok()))?;
    kubectl.until("deployment/web", |web| web["status"]["readyReplicas"].is_null())
}

fn sleep_phase(env: &TestEnv) -> Result<Value> {
    Ok(env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?["status"]["sleep"]["phase"].take())
}

#[test]
fn waiting_for_a_rollout_wakes_the_cluster_and_an_unchanged_apply_does_not() -> Result<()> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    apply_and_wait(&kubectl)?;
    sleep_until_pods_are_stopped(&env, &kubectl)?;
    kubectl.apply(&web_manifest())?;
    let reasons = kubectl.run(&["get", "deployment/web", "-o=jsonpath={.status.conditions[*].reason}"])?;
    ensure!(reasons.output.contains("NewReplicaSetAvailable"), "the rollout has begun again: {}", reasons.output);
    ensure!(reasons.errors.contains(WAKE_COMMAND), "no warning: {}", reasons.errors);

    env.run(&["cluster", "update", CLUSTER, "--sleep-wake-on-writes=false"])?;
    kubectl.run(&["rollout", "status", "deployment/web", "--timeout=3s"])?.expect_error(WAKE_COMMAND)?;
    env.run(&["cluster", "update", CLUSTER, "--reset=sleep-wake-on-writes"])?;
    ensure_stays_asleep(&env)?;

    apply_and_wait(&kubectl)?;
    delete_cluster(env)
}

#[test]
fn a_user_who_can_only_read_does_not_wake_the_cluster() -> Result<()> {
    let (env, kubectl) = start_with_conversion_webhook()?;
    let resources = "--resource=deployments.apps,memos.example.test";
    kubectl.run_ok(&["create", "role", "reader", "--verb=get,list,watch", resources])?;
    kubectl.run_ok(&["create", "rolebinding", "reader", "--role=reader", "--user=reader"])?;
    sleep_until_pods_are_stopped(&env, &kubectl)?;
    kubectl.run(&["--as=reader", "rollout", "status", "deployment/web", "--timeout=2s"])?.expect_error(WAKE_COMMAND)?;
    kubectl.run(&["--as=reader", "get", "memos.v2.example.test", "a"])?.expect_error(WAKE_COMMAND)?;
    ensure_stays_asleep(&env)?;
    delete_cluster(env)
}

/// Starts a cluster with a Memo whose version `v2` needs the Service `web`. Its simulated Pod does not listen, so the call
/// that follows a wake is refused.
fn start_with_conversion_webhook() -> Result<(TestEnv, Kubectl)> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let version = |name: &str| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema});
    let webhook = json!({"conversionReviewVersions": ["v1"],
        "clientConfig": {"service": {"namespace": "default", "name": "web"}}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "memos.example.test"},
        "spec": {"group": "example.test", "scope": "Namespaced", "names": {"plural": "memos", "kind": "Memo"},
            "versions": [version("v1"), version("v2")], "conversion": {"strategy": "Webhook", "webhook": webhook}}});
    kubectl.apply(&crd.to_string())?;
    kubectl.wait(&["crd/memos.example.test"], "--for=condition=Established")?;
    kubectl.apply(&memo("a", "one"))?;
    apply_and_wait(&kubectl)?;
    Ok((env, kubectl))
}

fn ensure_only_a_conversion_wakes(env: &TestEnv, kubectl: &Kubectl) -> Result<()> {
    kubectl.run_ok(&["get", "--raw=/apis/example.test/v1/namespaces/default/memos/a"])?;
    ensure_stays_asleep(env)?;
    kubectl.run(&["get", "memos.v2.example.test", "a"])?.expect_error("refused")?;
    ensure!(sleep_phase(env)? != "Asleep", "the conversion did not wake the cluster");
    Ok(())
}

#[test]
fn a_conversion_webhook_wakes_its_cluster_in_the_mode_stop() -> Result<()> {
    let (env, kubectl) = start_with_conversion_webhook()?;
    sleep_until_pods_are_stopped(&env, &kubectl)?;
    ensure_only_a_conversion_wakes(&env, &kubectl)?;
    delete_cluster(env)
}

mod long {
    use super::*;
    use crate::sleep::start_cluster_with_flags;
    use e2e::Mode;
    use jiff::{SignedDuration, Timestamp};
    use std::io::{BufRead, BufReader};
    use std::process::{Command, Stdio};

    #[test]
    fn a_conversion_webhook_wakes_its_cluster_in_the_mode_suspend() -> Result<()> {
        let (env, kubectl) = start_with_conversion_webhook()?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend"])?;
        env.run(&["cluster", "sleep", CLUSTER])?;
        // The Deployment keeps its status, so this needs no wake.
        apply_and_wait(&kubectl)?;
        ensure_only_a_conversion_wakes(&env, &kubectl)?;
        delete_cluster(env)
    }

    /// The node stamps each line of a log. The smallest age of a line on arrival is at least the lag of the node's clock.
    #[test]
    fn the_clock_is_right_soon_after_a_resume() -> Result<()> {
        let (env, kubectl, _) = start_cluster_with_flags(Mode::Vms, &[])?;
        env.run(&["cluster", "update", CLUSTER, "--sleep-mode=suspend", "--memory=256Mi"])?;
        let script = "trap exit TERM; while true; do echo tick; sleep 0.13; done";
        kubectl.run_ok(&["run", "ticker", "--image", IMAGE, "--command", "--", "sh", "-c", script])?;
        kubectl.wait(&["pod/ticker"], "--for=condition=Ready")?;
        env.run(&["cluster", "sleep", CLUSTER])?;
        env.run(&["cluster", "wake", CLUSTER])?;

        let mut logs = Command::new(kubectl.program())
            .args(["logs", "ticker", "--follow", "--timestamps", "--tail=1", "--request-timeout=30s"])
            .env_clear()
            .env("HOME", env.directory())
            .env("KUBECONFIG", kubectl.kubeconfig())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = logs.stdout.take().context("kubectl has no output")?;
        let age_of = |line: String| {
            let written_at: Timestamp = line.split(' ').next()?.parse().ok()?;
            Some(Timestamp::now().duration_since(written_at))
        };
        let mut ages = Vec::new();
        let is_right = BufReader::new(output).lines().map_while(std::io::Result::ok).filter_map(age_of).any(|age| {
            ages.push(age);
            age.abs() <= SignedDuration::from_millis(100)
        });
        logs.kill()?;
        logs.wait()?;
        ensure!(is_right, "the lines arrived with these ages: {ages:?}");
        delete_cluster(env)
    }
}
