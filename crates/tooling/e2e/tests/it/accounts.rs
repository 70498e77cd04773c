//! Accounts: shared limits, stopped clusters and revocation.

use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;

/// Creates a Workspace, and returns the operator's kubectl for it.
fn create_account(env: &TestEnv, name: &str) -> Result<Kubectl> {
    let root = env.root_kubectl();
    root.apply(
        &json!({"apiVersion": "tenancy.kcp.io/v1alpha1", "kind": "Workspace", "metadata": {"name": name}}).to_string(),
    )?;
    let kubeconfig =
        fs::read_to_string(root.kubeconfig())?.replace("/clusters/root", &format!("/clusters/root:{name}"));
    let path = env.directory().join(name);
    fs::write(&path, kubeconfig)?;
    Ok(root.with_kubeconfig(path))
}

fn cluster(name: &str, running: bool) -> String {
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Cluster", "metadata": {"name": name},
        "spec": {"running": running}})
    .to_string()
}

fn create_cluster(account: &Kubectl, name: &str) -> Result<Kubectl> {
    account.apply(&cluster(name, true))?;
    let server = account.output(&["config", "view", "-o=jsonpath={.clusters[0].cluster.server}"])?;
    let url = format!("{server}/apis/socialweb.computer/v1alpha1/clusters/{name}/kubeconfig");
    let issued: Value = serde_json::from_str(&account.run_with(&["create", "--raw", &url, "-f", "-"], "{}")?.ok()?)?;
    let path = account.kubeconfig().with_extension(name);
    fs::write(&path, issued["status"]["kubeconfig"].as_str().context("the response has no kubeconfig")?)?;
    Ok(account.with_kubeconfig(path))
}

fn wait_for_output(kubectl: &Kubectl, arguments: &[&str], text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(kubectl.output(arguments)?.contains(text)))
        .with_context(|| kubectl.output(arguments).unwrap_or_default())
}

#[test]
fn clusters_share_their_accounts_limits_and_keep_data_while_stopped() -> Result<()> {
    let flags = ["--account-max-clusters=2", "--account-max-nodes=1", "--account-max-volume-size=100Mi"];
    let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let root = env.root_kubectl();
    let annotate = |annotation: &str| root.run_ok(&["annotate", "workspace/first", annotation]);
    let (account, long_name) = (create_account(&env, "first")?, "x".repeat(63));
    let (ci, sibling) = (create_cluster(&account, "ci")?, create_cluster(&account, &long_name)?);
    let unrelated = create_cluster(&create_account(&env, "second")?, "ci")?;
    account.run_with(&["apply", "-f", "-"], cluster("third", true))?.expect_error("maximum of 2 cluster")?;

    let volume = claim("data", "64Mi").to_string();
    for kubectl in [&ci, &unrelated] {
        kubectl.apply(&volume)?;
        wait_for_output(kubectl, &["get", "pvc"], "Bound")?;
    }
    sibling.apply(&volume)?;
    wait_for_output(&sibling, &["events"], "account's volume limit of 100Mi (64Mi in use")?;
    annotate("socialweb.computer/max-volume-bytes=128Mi")?;
    wait_for_output(&sibling, &["get", "pvc"], "Bound")?;

    start(&ci, &pod("writer", "data"))?;
    sibling.apply(&pod("waiting", "data").to_string())?;
    wait_for_output(&sibling, &["events"], "the account has its maximum of 1 node")?;
    let report = root.output(&["get", "--raw", "/apis/tenancy.kcp.io/v1alpha1/workspaces/first/usage"])?;
    let usage = &serde_json::from_str::<Value>(&report)?["usage"];
    ensure!(usage["clusters"] == 2 && usage["nodes"] == 1 && usage["volumeBytes"] == 128 << 20, "{report}");

    // The write is not synced, so it survives only if stopping flushes the volume.
    shell(&ci, "writer", "echo kept > /data/file")?;
    account.apply(&cluster("ci", false))?;
    wait_for_output(&account, &["get", "cluster/ci"], "Stopped")?;
    ci.run(&["get", "pods"])?.expect_error("the cluster is stopped")?;
    sibling.wait(&["pod/waiting"], "--for=condition=Ready")?;

    annotate("socialweb.computer/denied=Operator")?;
    env.crash();
    env.start()?;
    sibling.run(&["get", "pods"])?.expect_error("access is revoked")?;
    env.wait_for_no_machines()?;
    wait_for_output(&account, &["get", "cluster", &long_name], "Suspended")?;
    annotate("socialweb.computer/denied-")?;
    account.apply(&cluster("ci", true))?;
    start(&ci, &pod("reader", "data"))?;
    ensure!(shell(&ci, "reader", "cat /data/file")? == "kept", "the volume lost its data");

    root.run_ok(&["delete", "workspace/first"])?;
    wait_for_output(&unrelated, &["get", "pvc"], "Bound")?;
    ensure!(fs::read_dir(env.directory().join("state/clusters"))?.count() == 1, "the deleted account left files");
    env.teardown()
}
