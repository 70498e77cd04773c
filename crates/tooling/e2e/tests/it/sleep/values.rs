//! A sleep does not change the values that containers have read from ConfigMaps and Secrets.

use super::{CLUSTER, delete_cluster, enable_sleep};
use anyhow::{Context, Result, ensure};
use e2e::ingress::wait_until_asleep;
use e2e::{IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;

const RELOAD_PATCH: &str = r#"patch deployment web -p {"spec":{"template":{"metadata":{"annotations":{"socialweb.computer/reload-on-wake":"true"}}}}}"#;

/// Starts a Pod with the Secret `token` in a variable, and the ConfigMap `files` both as a file and as a whole volume.
fn start() -> Result<(TestEnv, Kubectl)> {
    let env = TestEnv::simulated(&[])?;
    let kubectl = env.cluster(CLUSTER, &[])?;
    run(&kubectl, "create secret generic token --from-literal=a=old")?;
    run(&kubectl, "create configmap files --from-literal=a=old")?;
    let labels = json!({"app": "web"});
    let container = json!({"name": "main", "image": IMAGE, "command": ["sleep", "9999"],
        "env": [{"name": "TOKEN", "valueFrom": {"secretKeyRef": {"name": "token", "key": "a"}}}],
        "volumeMounts": [{"name": "files", "mountPath": "/file", "subPath": "a"}, {"name": "files", "mountPath": "/all"}]});
    let spec = json!({"containers": [container], "terminationGracePeriodSeconds": 1,
        "volumes": [{"name": "files", "configMap": {"name": "files"}}]});
    let web = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
    kubectl.apply(&web.to_string())?;
    run(&kubectl, "rollout status deployment/web")?;
    Ok((env, kubectl))
}

fn run(kubectl: &Kubectl, command: &str) -> Result<()> {
    kubectl.run_ok(&command.split(' ').collect::<Vec<_>>())
}

fn set_token(kubectl: &Kubectl, key: &str, value: &str) -> Result<()> {
    kubectl.run_ok(&["patch", "secret/token", "-p", &json!({"stringData": {key: value}}).to_string()])
}

fn set_file(kubectl: &Kubectl, key: &str, value: &str) -> Result<()> {
    kubectl.run_ok(&["patch", "configmap/files", "-p", &json!({"data": {key: value}}).to_string()])
}

fn roll_out(kubectl: &Kubectl, command: &str) -> Result<()> {
    run(kubectl, command)?;
    run(kubectl, "rollout status deployment/web")?;
    until("the end of the old Pod", WAIT_TIMEOUT, || Ok(kubectl.names(&["pods"])?.len() == 1))
}

fn sleep(env: &TestEnv) -> Result<()> {
    env.run(&["cluster", "sleep", CLUSTER])?;
    env.wait_for_no_machines()
}

fn expect_refusal(env: &TestEnv, cause: &str) -> Result<()> {
    let error = env.run(&["cluster", "sleep", CLUSTER]).err().with_context(|| format!("slept despite: {cause}"))?;
    ensure!(format!("{error:#}").contains(cause), "expected {cause:?} in: {error:#}");
    Ok(())
}

/// Compares the variable, the file, and the file in the whole volume.
fn expect_values(kubectl: &Kubectl, expected: [&str; 3]) -> Result<()> {
    for (script, expected) in ["echo $TOKEN", "cat /file", "cat /all/a"].into_iter().zip(expected) {
        let output = kubectl.output(&["exec", "deployment/web", "--", "sh", "-c", script])?;
        ensure!(output.trim() == expected, "`{script}` printed {output:?}, not {expected:?}");
    }
    Ok(())
}

#[test]
fn an_edit_of_a_consumed_key_prevents_sleep_until_it_is_undone() -> Result<()> {
    let (env, kubectl) = start()?;
    set_file(&kubectl, "a", "new")?;
    expect_refusal(&env, "ConfigMap files has changed since Pod web-")?;
    set_file(&kubectl, "a", "old")?;
    set_file(&kubectl, "b", "new")?;
    expect_refusal(&env, "ConfigMap files has changed since Pod web-")?;
    run(&kubectl, r#"patch configmap/files -p {"data":{"b":null,"renewed.crt":"new"}}"#)?;
    set_token(&kubectl, "unused", "new")?;
    set_token(&kubectl, "a", "new")?;
    enable_sleep(&env)?;
    let condition = "(KeptAwake) Deployment default/web could not start again: Secret token has changed since Pod web-";
    until(condition, WAIT_TIMEOUT, || Ok(env.run(&["cluster", "get", CLUSTER])?.contains(condition)))?;
    set_token(&kubectl, "a", "old")?;
    wait_until_asleep(&env, CLUSTER)?;
    delete_cluster(env)
}

#[test]
fn an_edit_during_the_sleep_applies_only_at_a_rollout() -> Result<()> {
    let (env, kubectl) = start()?;
    sleep(&env)?;
    set_token(&kubectl, "a", "new")?;
    set_file(&kubectl, "a", "new")?;
    env.stop()?;
    env.start()?;
    env.run(&["cluster", "wake", CLUSTER])?;
    expect_values(&kubectl, ["old"; 3])?;
    expect_refusal(&env, "Secret token has changed")?;

    roll_out(&kubectl, "rollout restart deployment/web")?;
    expect_values(&kubectl, ["new"; 3])?;
    sleep(&env)?;
    delete_cluster(env)
}

#[test]
fn a_wake_needs_no_object_that_was_deleted_during_the_sleep() -> Result<()> {
    let (env, kubectl) = start()?;
    sleep(&env)?;
    run(&kubectl, "delete secret/token configmap/files")?;
    let pod = kubectl.list(&["pods"])?.pop().context("the Pod has no replacement")?;
    let pod_name = pod["metadata"]["name"].as_str().context("the Pod has no name")?;
    let read_copy = format!("get --raw /api/v1/namespaces/default/secrets/token?keptFor={pod_name}");
    let error = run(&kubectl, &read_copy).err().context("the cluster's owner has read the copy")?;
    ensure!(format!("{error:#}").contains("NotFound"), "{error:#}");
    let as_node = format!("{read_copy} --as=system:node:other --as-group=system:nodes");
    let error = run(&kubectl, &as_node).err().context("a node without the Pod has read the copy")?;
    ensure!(format!("{error:#}").contains("Forbidden"), "{error:#}");

    env.run(&["cluster", "wake", CLUSTER])?;
    expect_values(&kubectl, ["old"; 3])?;
    expect_refusal(&env, "ConfigMap files is missing")?;
    delete_cluster(env)
}

#[test]
fn an_annotated_pod_gets_the_current_values_at_a_wake() -> Result<()> {
    let (env, kubectl) = start()?;
    roll_out(&kubectl, RELOAD_PATCH)?;
    set_token(&kubectl, "a", "new")?;
    sleep(&env)?;
    set_file(&kubectl, "a", "new")?;
    env.run(&["cluster", "wake", CLUSTER])?;
    expect_values(&kubectl, ["new"; 3])?;
    delete_cluster(env)
}
