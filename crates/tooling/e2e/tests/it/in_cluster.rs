//! In-cluster API access through the `kubernetes` Service, with a ServiceAccount's token and CA.

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{WAIT_TIMEOUT, until};
use std::fs;
use std::net::TcpListener;

/// A privileged Pod that tries to make the agent's binary non-executable through the node's `/proc`.
const CHMOD_AGENT_POD: &str = r#"{apiVersion: v1, kind: Pod, metadata: {name: chmod-agent}, spec: {restartPolicy: Never, containers: [{
  name: main, image: "localhost/busybox:1", securityContext: {privileged: true}, volumeMounts: [{name: node, mountPath: /node}],
  command: [sh, -c, "cd /node/proc; for pid in [0-9]*; do
    case $(readlink $pid/exe) in *socialweb-node) chmod 0 $pid/exe;; esac; done; exit 1"]
}], volumes: [{name: node, hostPath: {path: /}}]}}"#;

const INSTALL_KUBECTL_SCRIPT: &str = "cat > /tmp/kubectl && chmod +x /tmp/kubectl";

mod long {
    use super::*;

    #[test]
    fn a_pod_uses_the_api_with_its_service_account() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("inside", FAST_SCALE_DOWN)?;
        kubectl.run_ok(&["create", "serviceaccount", "robot"])?;
        kubectl.run_ok(&["create", "rolebinding", "robot", "--clusterrole=edit", "--serviceaccount=default:robot"])?;
        let pod_overrides = r#"{"spec": {"serviceAccountName": "robot", "terminationGracePeriodSeconds": 1}}"#;
        for name in ["robot", "neighbour"] {
            let arguments = [
                "run",
                name,
                "--image=localhost/busybox:1",
                "--overrides",
                pod_overrides,
                "--command",
                "--",
                "sleep",
                "1000",
            ];
            kubectl.run_ok(&arguments)?;
        }
        kubectl.wait(&["pod", "--all"], "--for=condition=Ready")?;
        // Copy kubectl into the Pod, where it uses the in-cluster configuration.
        kubectl
            .run_with(&["exec", "-i", "robot", "--", "sh", "-c", INSTALL_KUBECTL_SCRIPT], fs::read(kubectl.program())?)?
            .ok()?;
        let kubectl_in_pod =
            |arguments: &[&str]| kubectl.run(&[&["exec", "robot", "--", "/tmp/kubectl"], arguments].concat());

        // Even a privileged Pod cannot modify the node agent.
        kubectl.apply(CHMOD_AGENT_POD)?;
        kubectl.wait(&["pod/chmod-agent"], "--for=jsonpath={.status.phase}=Failed")?;
        let result = kubectl.output(&["logs", "chmod-agent"])?;
        ensure!(result.contains("/exe: Read-only file system"), "the agent's binary is not read-only: {result}");

        // Pods reach the API server on the host's loopback interface, but must not reach other ports there.
        let host_listener = TcpListener::bind("127.0.0.1:0")?;
        let connect_script = format!("nc -w 3 10.0.2.2 {} </dev/null", host_listener.local_addr()?.port());
        host_listener.set_nonblocking(true)?;
        kubectl.run(&["exec", "robot", "--", "sh", "-c", &connect_script])?;
        ensure!(
            host_listener.accept().is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock),
            "a Pod reached a loopback port of the host"
        );

        let whoami = kubectl_in_pod(&["auth", "whoami", "-o", "jsonpath={.status.userInfo.username}"])?.ok()?;
        ensure!(whoami == "system:serviceaccount:default:robot", "unexpected user: {whoami}");
        let listing = kubectl_in_pod(&["get", "pods,nodes", "-o", "name"])?;
        ensure!(
            listing.output.contains("pod/robot") && listing.output.contains("pod/neighbour"),
            "Pods are missing: {listing:?}"
        );
        listing.expect_error("nodes is forbidden: User \"system:serviceaccount:default:robot\"")?;
        kubectl_in_pod(&["create", "configmap", "made-inside", "--from-literal=key=value"])?.ok()?;
        ensure!(kubectl.get("configmap/made-inside")?["data"]["key"] == "value", "wrong ConfigMap data");
        let result = kubectl_in_pod(&["exec", "neighbour", "--", "sh", "-c", "echo nested exec; exit 4"])?;
        ensure!(result.output == "nested exec\n" && !result.status.success(), "wrong nested exec result: {result:?}");
        let watch =
            kubectl.stream(&["exec", "robot", "--", "/tmp/kubectl", "get", "configmaps", "--watch", "-o", "name"])?;
        watch.wait_for_output("configmap/made-inside", WAIT_TIMEOUT)?;
        kubectl.run_ok(&["create", "configmap", "seen-inside"])?;
        watch.wait_for_output("configmap/seen-inside", WAIT_TIMEOUT).context("the Pod's watch missed an event")?;
        drop(watch);

        kubectl.run_ok(&["delete", "pod", "robot", "neighbour", "chmod-agent"])?;
        until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "inside"])?;
        env.teardown()
    }
}
