//! Finished Pods and their logs outlive their node.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::Value;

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
const VERBOSE: &str = "yes $(printf %0999d 0) | head -n 5000; echo last; exit 1";

fn read_logs(kubectl: &Kubectl) -> Result<Vec<String>> {
    let flags = ["-f", "--tail=2", "--limit-bytes=2", "--container=setup", "--since=1h", "--timestamps"];
    flags.iter().map(|flag| kubectl.output(&["logs", "job/report", flag])).collect()
}

#[test]
fn logs_are_served_at_zero_nodes_and_after_a_restart() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("batch", &["--hold", "10m"])?;
    kubectl.apply(JOB)?;
    kubectl.wait(&["job/report"], "--for=condition=Complete")?;
    let from_node = read_logs(&kubectl)?;
    ensure!(from_node[..4] == ["one\n\ntwo words\nend\n", "two words\nend\n", "on", "prepared\n"], "{from_node:?}");
    kubectl.run_ok(&[
        "run",
        "verbose",
        "--image=localhost/busybox:1",
        "--restart=Never",
        "--command",
        "--",
        "sh",
        "-c",
        VERBOSE,
    ])?;
    let cluster: Value = serde_json::from_str(&env.run(&["cluster", "update", "batch", "--hold=0", "-o=json"])?)?;
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    ensure!(read_logs(&kubectl)? == from_node, "at zero nodes");

    env.crash();
    env.start()?;
    ensure!(read_logs(&kubectl)? == from_node, "after a restart");
    ensure!(kubectl.output(&["logs", "job/report", "--since=1s"])?.is_empty());
    let verbose = kubectl.run(&["logs", "verbose"])?;
    ensure!(verbose.errors.contains("only the end of this log was retained"), "{}", verbose.errors);
    ensure!(verbose.output.ends_with("0\nlast\n") && (4_000_000..4 << 20).contains(&verbose.output.len()));
    kubectl.run(&["logs", "verbose", "--previous"])?.expect_error("was not retained")?;

    let logical = cluster["status"]["logicalCluster"].as_str().context("no logical cluster")?;
    let logs = env.directory().join("state/clusters").join(logical).join("logs");
    ensure!(logs.read_dir()?.count() == 2);
    kubectl.run_ok(&["delete", "job/report", "pod/verbose"])?;
    until("the deletion of the Pods and their logs", WAIT_TIMEOUT, || {
        Ok(!logs.exists() && kubectl.names(&["pods"])?.is_empty())
    })?;
    env.teardown()
}
