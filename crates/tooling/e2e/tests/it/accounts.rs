//! Tests the limits that an account's clusters share, stopping a cluster, and revoking access.
//!
//! An account is a `Workspace` object in the server's management API (`root`). It has its own API endpoint, which holds
//! its `Cluster` objects. The operator changes its limits with annotations, and suspends it with the `denied`
//! annotation. The *gateway* is the HTTP API through which users get and revoke kubeconfigs; `revokeIdentity` revokes
//! all of a user's credentials.

use crate::volumes::{claim, count_cluster_directories, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::gateway::{GatewayEnv, User, local_network};
use e2e::{Artifacts, IMAGE, Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::time::Duration;

/// Creates a Workspace, and returns the operator's kubectl for it.
pub(crate) fn create_account(env: &TestEnv, name: &str) -> Result<Kubectl> {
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

fn cluster_manifest(name: &str, running: bool) -> String {
    json!({"apiVersion": "socialweb.computer/v1alpha1", "kind": "Cluster", "metadata": {"name": name},
        "spec": {"running": running}})
    .to_string()
}

/// Creates a cluster in an account, and returns a kubectl for the cluster.
pub(crate) fn create_cluster(account: &Kubectl, name: &str) -> Result<Kubectl> {
    account.apply(&cluster_manifest(name, true))?;
    connect(account, name)
}

/// Returns a kubectl with a new credential for a cluster of an account.
pub(crate) fn connect(account: &Kubectl, name: &str) -> Result<Kubectl> {
    let url = format!("/apis/socialweb.computer/v1alpha1/clusters/{name}/kubeconfig");
    let response: Value = serde_json::from_str(&account.run_with(&["create", "--raw", &url, "-f", "-"], "{}")?.ok()?)?;
    let path = account.kubeconfig().with_extension(name);
    fs::write(&path, response["status"]["kubeconfig"].as_str().context("the response has no kubeconfig")?)?;
    Ok(account.with_kubeconfig(path))
}

fn wait_for_output(kubectl: &Kubectl, arguments: &[&str], text: &str) -> Result<()> {
    until(text, WAIT_TIMEOUT, || Ok(kubectl.output(arguments)?.contains(text)))
        .with_context(|| kubectl.output(arguments).unwrap_or_default())
}

#[test]
fn revoking_a_kubeconfig_ends_all_of_its_streams() -> Result<()> {
    // Prints a line every second, both to the log and as an endless HTTP response.
    const SERVER_SCRIPT: &str = r#"mkdir -p /www/cgi-bin
        echo 'printf "Content-Type: text/plain\r\n\r\n"; while echo tick; do sleep 1; done' > /www/cgi-bin/ticks
        httpd -p 8080 -h /www
        while echo tick; do sleep 1; done"#;
    let network = local_network()?;
    let gateway = GatewayEnv::simulated(&network, &["--allow-anyone"])?;
    let owner = User::create(&network, "owner.test")?.tokens();
    let ((revoked, serial), (other, _)) = (gateway.cluster(&owner, "ci")?, gateway.cluster(&owner, "ci")?);
    revoked.run_ok(&["run", "web", "--image", IMAGE, "--command", "--", "sh", "-c", SERVER_SCRIPT])?;
    revoked.wait(&["pod/web"], "--for=condition=Ready")?;

    let shell_command = ["exec", "-i", "web", "--", "sh", "-c", "echo started; cat"];
    let mut unaffected = other.stream(&shell_command)?;
    unaffected.wait_for_output("started", WAIT_TIMEOUT)?;
    let mut streams = Vec::new();
    for (arguments, output) in [
        (&shell_command[..], "started"),
        (&["get", "--raw", "/api/v1/pods?watch=true"], "ADDED"),
        (&["logs", "-f", "web"], "tick"),
        (&["attach", "web"], "tick"),
        (&["port-forward", "web", ":8080"], "Forwarding from"),
        (&["get", "--raw", "/api/v1/namespaces/default/pods/web:8080/proxy/cgi-bin/ticks"], "tick"),
    ] {
        let stream = revoked.stream(arguments)?;
        stream.wait_for_output(output, WAIT_TIMEOUT)?;
        streams.push(stream);
    }

    gateway.call(&owner, "revokeKubeconfig", &json!({"name": "ci", "serial": serial}))?;
    for stream in streams {
        stream.wait(Duration::from_secs(10))?;
    }
    revoked.run(&["get", "pods"])?.expect_error("You must be logged in")?;
    unaffected.write_stdin("still open\n")?;
    unaffected.wait_for_output("still open", WAIT_TIMEOUT)?;

    gateway.call(&owner, "revokeIdentity", &json!({}))?;
    unaffected.wait(WAIT_TIMEOUT)?;
    gateway.env.wait_for_no_machines()?;
    gateway.env.teardown()
}

mod long {
    use super::*;

    #[test]
    fn clusters_share_their_accounts_limits_and_keep_data_while_stopped() -> Result<()> {
        // The limits are low, so that a third cluster, a second node and a second 64Mi volume each exceed one of them.
        let flags = ["--account-max-clusters=2", "--account-max-nodes=1", "--account-max-volume-size=100Mi"];
        let env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
        let root = env.root_kubectl();
        let annotate_account = |annotation: &str| root.run_ok(&["annotate", "workspace/first", annotation]);
        let (account, long_name) = (create_account(&env, "first")?, "x".repeat(63));
        // The second cluster is in a nested workspace, which shares the account's limits and suspension.
        let nested = crate::workspaces::create_at(&root, "root:first:nested")?;
        let (cluster, sibling_cluster) = (create_cluster(&account, "ci")?, create_cluster(&nested, &long_name)?);
        let other_accounts_cluster = create_cluster(&create_account(&env, "second")?, "ci")?;
        account
            .run_with(&["apply", "-f", "-"], cluster_manifest("third", true))?
            .expect_error("maximum of 2 cluster")?;

        // The volume limit covers all clusters of one account, and the operator can raise it.
        let pvc = claim("data", "64Mi").to_string();
        for kubectl in [&cluster, &other_accounts_cluster] {
            kubectl.apply(&pvc)?;
            wait_for_output(kubectl, &["get", "pvc"], "Bound")?;
        }
        sibling_cluster.apply(&pvc)?;
        wait_for_output(&sibling_cluster, &["events"], "account's volume limit of 100Mi (64Mi in use")?;
        annotate_account("socialweb.computer/max-volume-bytes=128Mi")?;
        wait_for_output(&sibling_cluster, &["get", "pvc"], "Bound")?;

        // The first cluster takes the account's only node.
        start(&cluster, &pod("writer", "data"))?;
        sibling_cluster.apply(&pod("waiting", "data").to_string())?;
        wait_for_output(&sibling_cluster, &["events"], "the account has its maximum of 1 node")?;
        let report = root.output(&["get", "--raw", "/apis/tenancy.kcp.io/v1alpha1/workspaces/first/usage"])?;
        let usage = &serde_json::from_str::<Value>(&report)?["usage"];
        ensure!(
            usage["clusters"] == 2 && usage["nodes"] == 1 && usage["volumeBytes"] == 128 << 20,
            "wrong usage: {report}"
        );

        // The write is not synced, so it survives only if stopping flushes the volume.
        shell(&cluster, "writer", "echo kept > /data/file")?;
        account.apply(&cluster_manifest("ci", false))?;
        wait_for_output(&account, &["get", "cluster/ci"], "Stopped")?;
        cluster.run(&["get", "pods"])?.expect_error("the cluster is stopped")?;
        sibling_cluster.wait(&["pod/waiting"], "--for=condition=Ready")?;

        // Suspending the account revokes access and releases its nodes, also across a restart.
        annotate_account("socialweb.computer/denied=Operator")?;
        env.crash();
        env.start()?;
        sibling_cluster.run(&["get", "pods"])?.expect_error("access is revoked")?;
        env.wait_for_no_machines()?;
        wait_for_output(&nested, &["get", "cluster", &long_name], "Suspended")?;
        annotate_account("socialweb.computer/denied-")?;
        account.apply(&cluster_manifest("ci", true))?;
        start(&cluster, &pod("reader", "data"))?;
        ensure!(shell(&cluster, "reader", "cat /data/file")? == "kept", "the volume lost its data");

        root.run_ok(&["delete", "workspace/first"])?;
        wait_for_output(&other_accounts_cluster, &["get", "pvc"], "Bound")?;
        ensure!(count_cluster_directories(&env) == 1, "the deleted account left files");
        env.teardown()
    }
}
