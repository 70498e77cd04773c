//! Work that cannot start lets a cluster sleep, and runs once the user has supplied what it waits for.

use super::{CLUSTER, delete_cluster, enable_sleep, start_cluster};
use anyhow::{Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{IMAGE, Mode, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

pub(super) const CREATE_SECRET: [&str; 5] = ["create", "secret", "generic", "token", "--from-literal=A=b"];

fn spec_with_secret() -> Value {
    let container = json!({"name": "main", "image": IMAGE, "command": ["true"],
        "envFrom": [{"secretRef": {"name": "token"}}]});
    json!({"restartPolicy": "Never", "containers": [container]})
}

pub(super) fn job() -> String {
    let spec = json!({"backoffLimit": 0, "template": {"spec": spec_with_secret()}});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": "report"}, "spec": spec}).to_string()
}

fn bare_pod(spec: &Value) -> String {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "bare"}, "spec": spec}).to_string()
}

fn wait_for_description(env: &TestEnv, text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", CLUSTER])?.contains(text)))
}

fn check_missing_secret(mode_flag: &str) -> Result<()> {
    let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hibernate-after=1s")?;
    kubectl.apply(&job())?;
    kubectl.apply(&bare_pod(&spec_with_secret()))?;
    until("both Pods on a node", WAIT_TIMEOUT, || {
        Ok(kubectl.list(&["pods"])?.iter().filter(|pod| pod["spec"]["nodeName"].is_string()).count() == 2)
    })?;
    let names = kubectl.names(&["pods"])?;
    env.run(&["cluster", "update", CLUSTER, "--sleep-after=2s", mode_flag])?;
    wait_until_asleep(&env, CLUSTER)?;
    wait_for_description(&env, "Pod default/bare waits for Secret token")?;
    wait_for_description(&env, "Hibernated=True")?;

    kubectl.run_ok(&CREATE_SECRET)?;
    kubectl.wait(&["job/report"], "--for=condition=Complete")?;
    kubectl.until("pod/bare", |pod| pod["status"]["phase"] == "Succeeded")?;
    ensure!(kubectl.names(&["pods"])? == names, "the sleep replaced a Pod");
    delete_cluster(env)
}

#[test]
fn a_secret_wakes_the_stopped_pods_that_wait_for_it() -> Result<()> {
    check_missing_secret("--sleep-mode=stop")
}

mod long {
    use super::*;

    #[test]
    fn a_refused_job_and_a_gated_pod_sleep_until_they_can_start() -> Result<()> {
        let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hold=1h")?;
        kubectl.run_ok(&CREATE_SECRET)?;
        let mut spec = spec_with_secret();
        spec["schedulingGates"] = json!([{"name": "example.com/approval"}]);
        kubectl.apply(&bare_pod(&spec))?;
        kubectl.run_ok(&["create", "quota", "none", "--hard=pods=0"])?;
        kubectl.until("resourcequota/none", |quota| quota["status"]["hard"]["pods"] == "0")?;
        kubectl.apply(&job())?;
        enable_sleep(&env)?;
        wait_until_asleep(&env, CLUSTER)?;
        wait_for_description(&env, "Job default/report waits for admission")?;
        kubectl.run_ok(&["delete", "resourcequota/none"])?;
        kubectl.wait(&["job/report"], "--for=condition=Complete")?;

        wait_until_asleep(&env, CLUSTER)?;
        wait_for_description(&env, "scheduling gate example.com/approval")?;
        kubectl.run_ok(&["patch", "pod/bare", "--type=merge", "--patch", r#"{"spec": {"schedulingGates": null}}"#])?;
        kubectl.until("pod/bare", |pod| pod["status"]["phase"] == "Succeeded")?;
        delete_cluster(env)
    }

    #[test]
    fn a_secret_wakes_the_suspended_pods_that_wait_for_it() -> Result<()> {
        check_missing_secret("--sleep-mode=suspend")
    }

    #[test]
    fn a_key_wakes_the_deployment_that_waits_for_it() -> Result<()> {
        let (env, kubectl, _) = start_cluster(Mode::InProcess, "--hold=1h")?;
        kubectl.run_ok(&CREATE_SECRET)?;
        let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
            "env": [{"name": "B", "valueFrom": {"secretKeyRef": {"name": "token", "key": "B"}}}]});
        let template = json!({"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [container]}});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {"selector": {"matchLabels": {"app": "web"}}, "template": template}});
        kubectl.apply(&deployment.to_string())?;
        enable_sleep(&env)?;
        wait_until_asleep(&env, CLUSTER)?;
        wait_for_description(&env, "waits for key B of Secret token")?;

        env.run(&["cluster", "update", CLUSTER, "--sleep-after=1h"])?;
        kubectl.run_ok(&["patch", "secret/token", "--patch", r#"{"stringData": {"B": "c"}}"#])?;
        kubectl.until("deployment/web", |deployment| deployment["status"]["readyReplicas"] == 1)?;
        delete_cluster(env)
    }
}
