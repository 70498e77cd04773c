//! A client inside a Pod: the API at the `kubernetes` Service, with the ServiceAccount's token and CA.

use crate::stage;
use anyhow::{Context, Result, ensure};
use e2e::{PATIENCE, until};
use std::fs;
use std::net::TcpListener;

/// Somebody who sees the node's processes, which a container may by a trick, tries to end the agent's use.
const VANDAL: &str = r#"{apiVersion: v1, kind: Pod, metadata: {name: vandal}, spec: {restartPolicy: Never, containers: [{
  name: main, image: "localhost/busybox:1", securityContext: {privileged: true}, volumeMounts: [{name: node, mountPath: /node}],
  command: [sh, -c, "cd /node/proc; for one in [0-9]*; do
    case $(readlink $one/exe) in *socialweb-node) chmod 0 $one/exe;; esac; done; exit 1"]
}], volumes: [{name: node, hostPath: {path: /}}]}}"#;

const RECEIVE: &str = "cat > /tmp/kubectl && chmod +x /tmp/kubectl";

#[test]
fn a_pod_uses_the_api_with_its_own_account() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("inside", &["--hold", "3"])?;
    kubectl.quiet(&["create", "serviceaccount", "robot"])?;
    kubectl.quiet(&["create", "rolebinding", "robot", "--clusterrole=edit", "--serviceaccount=default:robot"])?;
    let account = r#"{"spec": {"serviceAccountName": "robot", "terminationGracePeriodSeconds": 1}}"#;
    for name in ["robot", "neighbour"] {
        let run =
            ["run", name, "--image=localhost/busybox:1", "--overrides", account, "--command", "--", "sleep", "1000"];
        kubectl.quiet(&run)?;
    }
    kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
    // The same stock kubectl, which finds its cluster as every client inside one does.
    kubectl.run_with(&["exec", "-i", "robot", "--", "sh", "-c", RECEIVE], fs::read(kubectl.program())?)?.ok()?;
    let inside = |arguments: &[&str]| kubectl.run(&[&["exec", "robot", "--", "/tmp/kubectl"], arguments].concat());

    kubectl.apply(VANDAL)?;
    kubectl.wait(&["pod/vandal"], "--for=jsonpath={.status.phase}=Failed")?;
    let said = kubectl.output(&["logs", "vandal"])?;
    ensure!(said.contains("/exe: Read-only file system"), "nobody changes the agent's program: {said}");

    // Where the API server is, other things may listen for their own machine only.
    let private = TcpListener::bind("127.0.0.1:0")?;
    let reach = format!("nc -w 3 10.0.2.2 {} </dev/null", private.local_addr()?.port());
    private.set_nonblocking(true)?;
    kubectl.run(&["exec", "robot", "--", "sh", "-c", &reach])?;
    ensure!(private.accept().is_err(), "a Pod reaches what listens on the host's loopback");

    let whoami = inside(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"])?.ok()?;
    ensure!(whoami == "system:serviceaccount:default:robot", "it is its ServiceAccount: {whoami}");
    let seen = inside(&["get", "pods,nodes", "-o", "name"])?;
    ensure!(seen.output.contains("pod/robot") && seen.output.contains("pod/neighbour"), "it sees the Pods: {seen:?}");
    seen.refused("nodes is forbidden: User \"system:serviceaccount:default:robot\"")?;
    inside(&["create", "configmap", "made-inside", "--from-literal=key=value"])?.ok()?;
    ensure!(kubectl.get("configmap/made-inside")?["data"]["key"] == "value", "what it makes is there");
    let said = inside(&["exec", "neighbour", "--", "sh", "-c", "echo through two; exit 4"])?;
    ensure!(said.output == "through two\n" && !said.status.success(), "an upgraded connection from inside: {said:?}");
    let watch =
        kubectl.stream(&["exec", "robot", "--", "/tmp/kubectl", "get", "configmaps", "--watch", "-o", "name"])?;
    watch.hear("configmap/made-inside", PATIENCE)?;
    kubectl.quiet(&["create", "configmap", "seen-inside"])?;
    watch.hear("configmap/seen-inside", PATIENCE).context("a watch from inside")?;
    drop(watch);

    kubectl.quiet(&["delete", "pod", "robot", "neighbour", "vandal"])?;
    until("zero nodes", PATIENCE, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", "inside"])?;
    stage.strike()
}
