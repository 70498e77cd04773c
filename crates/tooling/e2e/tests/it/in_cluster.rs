//! In-cluster API access through the `kubernetes` Service, with a ServiceAccount's token and CA.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{WAIT_TIMEOUT, until};
use std::fs;
use std::net::TcpListener;

/// A privileged Pod that tries to make the agent's binary non-executable through the node's `/proc`.
const CHMOD_AGENT_POD: &str = r#"{apiVersion: v1, kind: Pod, metadata: {name: chmod-agent}, spec: {restartPolicy: Never, containers: [{
  name: main, image: "localhost/busybox:1", securityContext: {privileged: true}, volumeMounts: [{name: node, mountPath: /node}],
  command: [sh, -c, "cd /node/proc; for one in [0-9]*; do
    case $(readlink $one/exe) in *socialweb-node) chmod 0 $one/exe;; esac; done; exit 1"]
}], volumes: [{name: node, hostPath: {path: /}}]}}"#;

const INSTALL_KUBECTL: &str = "cat > /tmp/kubectl && chmod +x /tmp/kubectl";

#[test]
fn a_pod_uses_the_api_with_its_service_account() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("inside", &["--hold", "3"])?;
    kubectl.run_ok(&["create", "serviceaccount", "robot"])?;
    kubectl.run_ok(&["create", "rolebinding", "robot", "--clusterrole=edit", "--serviceaccount=default:robot"])?;
    let account = r#"{"spec": {"serviceAccountName": "robot", "terminationGracePeriodSeconds": 1}}"#;
    for name in ["robot", "neighbour"] {
        let run =
            ["run", name, "--image=localhost/busybox:1", "--overrides", account, "--command", "--", "sleep", "1000"];
        kubectl.run_ok(&run)?;
    }
    kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
    // Copy kubectl into the Pod, where it uses the in-cluster configuration.
    kubectl
        .run_with(&["exec", "-i", "robot", "--", "sh", "-c", INSTALL_KUBECTL], fs::read(kubectl.program())?)?
        .ok()?;
    let kubectl_in_pod =
        |arguments: &[&str]| kubectl.run(&[&["exec", "robot", "--", "/tmp/kubectl"], arguments].concat());

    kubectl.apply(CHMOD_AGENT_POD)?;
    kubectl.wait(&["pod/chmod-agent"], "--for=jsonpath={.status.phase}=Failed")?;
    let result = kubectl.output(&["logs", "chmod-agent"])?;
    ensure!(result.contains("/exe: Read-only file system"), "the agent's binary is not read-only: {result}");

    // Pods reach the API server on the host's loopback interface, but must not reach other ports there.
    let private = TcpListener::bind("127.0.0.1:0")?;
    let connect = format!("nc -w 3 10.0.2.2 {} </dev/null", private.local_addr()?.port());
    private.set_nonblocking(true)?;
    kubectl.run(&["exec", "robot", "--", "sh", "-c", &connect])?;
    ensure!(
        private.accept().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock),
        "a Pod reached a loopback port of the host"
    );

    let whoami = kubectl_in_pod(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"])?.ok()?;
    ensure!(whoami == "system:serviceaccount:default:robot", "unexpected user: {whoami}");
    let listed = kubectl_in_pod(&["get", "pods,nodes", "-o", "name"])?;
    ensure!(
        listed.output.contains("pod/robot") && listed.output.contains("pod/neighbour"),
        "Pods are missing: {listed:?}"
    );
    listed.expect_error("nodes is forbidden: User \"system:serviceaccount:default:robot\"")?;
    kubectl_in_pod(&["create", "configmap", "made-inside", "--from-literal=key=value"])?.ok()?;
    ensure!(kubectl.get("configmap/made-inside")?["data"]["key"] == "value", "wrong ConfigMap data");
    let result = kubectl_in_pod(&["exec", "neighbour", "--", "sh", "-c", "echo nested exec; exit 4"])?;
    ensure!(result.output == "nested exec\n" && !result.status.success(), "exec from inside the Pod: {result:?}");
    let watch =
        kubectl.stream(&["exec", "robot", "--", "/tmp/kubectl", "get", "configmaps", "--watch", "-o", "name"])?;
    watch.wait_for_output("configmap/made-inside", WAIT_TIMEOUT)?;
    kubectl.run_ok(&["create", "configmap", "seen-inside"])?;
    watch.wait_for_output("configmap/seen-inside", WAIT_TIMEOUT).context("a watch from inside")?;
    drop(watch);

    kubectl.run_ok(&["delete", "pod", "robot", "neighbour", "chmod-agent"])?;
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", "inside"])?;
    env.teardown()
}
