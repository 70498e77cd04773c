//! Finished Pods and their logs outlive their node.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const JOB: &str = r#"
apiVersion: batch/v1
kind: Job
metadata: {name: report}
spec:
  template:
    spec:
      restartPolicy: Never
      initContainers: [{name: setup, image: 'localhost/busybox:1', command: [echo, prepared]}]
      containers: [{name: main, image: 'localhost/busybox:1', command: [printf, 'one\n\ntwo words\nend']}]
"#;
/// Writes 5 MB, which is more than is retained, and fails.
const VERBOSE_SCRIPT: &str = "yes $(printf %0999d 0) | head -n 5000; echo last; exit 1";

/// Reads the Job's log once with each of several `kubectl logs` flags.
fn read_logs(kubectl: &Kubectl) -> Result<Vec<String>> {
    let flags = ["-f", "--tail=2", "--limit-bytes=2", "--container=setup", "--since=1h", "--timestamps"];
    flags.iter().map(|flag| kubectl.output(&["logs", "job/report", flag])).collect()
}

fn is_token_valid(kubectl: &Kubectl, token: &str) -> Result<bool> {
    let review =
        json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenReview", "spec": {"token": token.trim()}});
    let arguments = ["create", "--filename=-", "--output=jsonpath={.status.authenticated}"];
    Ok(kubectl.run_with(&arguments, review.to_string())?.ok()? == "true")
}

#[test]
fn logs_are_served_at_zero_nodes_and_after_a_restart() -> Result<()> {
    let env = test_env()?;
    // The long `--hold` keeps the idle node running, so that the first reads come from the node.
    let kubectl = env.cluster("batch", &["--hold", "10m"])?;
    kubectl.apply(JOB)?;
    kubectl.wait(&["job/report"], "--for=condition=Complete")?;
    let logs_from_node = read_logs(&kubectl)?;
    ensure!(
        logs_from_node[..4] == ["one\n\ntwo words\nend", "two words\nend", "on", "prepared\n"],
        "the node returned wrong logs: {logs_from_node:?}"
    );
    let pod = kubectl.output(&["get", "pods", "--output=jsonpath=--bound-object-name={.items[0].metadata.name}"])?;
    let token = kubectl.output(&["create", "token", "default", "--bound-object-kind=Pod", &pod])?;
    ensure!(is_token_valid(&kubectl, &token)?, "the Pod's token is invalid while its node runs");
    kubectl.run_ok(&[
        "run",
        "verbose",
        "--image=localhost/busybox:1",
        "--restart=Never",
        "--command",
        "--",
        "sh",
        "-c",
        VERBOSE_SCRIPT,
    ])?;
    // With `--hold=0`, the node is released as soon as the Pod finishes.
    let cluster: Value = serde_json::from_str(&env.run(&["cluster", "update", "batch", "--hold=0", "-o=json"])?)?;
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    ensure!(read_logs(&kubectl)? == logs_from_node, "the logs changed at zero nodes");
    ensure!(!is_token_valid(&kubectl, &token)?, "the Pod's token has outlived its node");

    env.crash();
    env.start()?;
    ensure!(read_logs(&kubectl)? == logs_from_node, "the logs changed after a restart");
    ensure!(kubectl.output(&["logs", "job/report", "--since=1s"])?.is_empty(), "--since did not filter out old lines");
    let verbose_log = kubectl.run(&["logs", "verbose"])?;
    ensure!(
        verbose_log.errors.contains("only the end of this log was retained"),
        "no truncation warning: {}",
        verbose_log.errors
    );
    ensure!(
        verbose_log.output.ends_with("0\nlast\n") && (4_000_000..4 << 20).contains(&verbose_log.output.len()),
        "expected the last 4 MiB of the log"
    );
    kubectl.run(&["logs", "verbose", "--previous"])?.expect_error("was not retained")?;

    // `logicalCluster` is the cluster's unique name on the server.
    let logical_cluster = cluster["status"]["logicalCluster"].as_str().context("no logical cluster")?;
    let logs_dir = env.directory().join("state/clusters").join(logical_cluster).join("logs");
    ensure!(logs_dir.read_dir()?.count() == 2, "expected retained logs for two Pods");
    kubectl.run_ok(&["delete", "job/report", "pod/verbose"])?;
    until("the deletion of the Pods and their logs", WAIT_TIMEOUT, || {
        Ok(!logs_dir.exists() && kubectl.names(&["pods"])?.is_empty())
    })?;
    env.teardown()
}
