//! Recovery after the server or a node's VM is killed.

use crate::{FAST_SCALE_DOWN, WEB, test_env};
use anyhow::{Context, Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;

/// Deletes the workload, waits for zero nodes and tears the environment down.
fn clean_up(env: TestEnv, kubectl: &Kubectl, cluster: &str) -> Result<()> {
    kubectl.run_with(&["delete", "-f", "-"], WEB)?.ok()?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", cluster])?;
    env.teardown()
}

/// Returns the Deployment's only Pod.
fn get_web_pod(kubectl: &Kubectl) -> Result<Value> {
    kubectl.list(&["pods", "-l", "app=web"])?.into_iter().next().context("the Deployment has no Pod")
}

fn container_status(pod: &Value) -> &Value {
    &pod["status"]["containerStatuses"][0]
}

#[test]
fn a_restarted_server_adopts_its_node_without_restarting_containers() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("survivor", FAST_SCALE_DOWN)?;
    kubectl.apply(WEB)?;
    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    let (machine, nodes_before, pod_before) =
        (env.wait_for_machine()?, kubectl.names(&["nodes"])?, get_web_pod(&kubectl)?);

    env.crash();
    env.start()?;
    let kubectl = env.kubectl("survivor")?;
    // `exec` succeeds once the node has reconnected to the API server.
    until("the node's new connection", WAIT_TIMEOUT, || {
        Ok(kubectl.run(&["exec", "deployment/web", "--", "true"])?.status.success())
    })?;
    kubectl.wait(&["node", "--all"], "--for=condition=Ready")?;
    let pod_after = get_web_pod(&kubectl)?;
    ensure!(pod_before["metadata"]["uid"] == pod_after["metadata"]["uid"], "the Pod was replaced");
    ensure!(
        container_status(&pod_before)["containerID"] == container_status(&pod_after)["containerID"],
        "the container was replaced: {pod_after}"
    );
    ensure!(container_status(&pod_after)["restartCount"] == 0, "the container restarted: {pod_after}");
    ensure!(kubectl.names(&["nodes"])? == nodes_before, "the node was replaced");
    let machines = env.machines()?;
    ensure!(machines.len() == 1 && machines[0].id() == machine.id(), "the VM was replaced: {machines:?}");
    ensure!(machines[0].process()? == machine.process()?, "QEMU was restarted");
    clean_up(env, &kubectl, "survivor")
}

mod long {
    use super::*;

    #[test]
    fn a_restarted_server_adopts_a_booting_vm() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("booting", FAST_SCALE_DOWN)?;
        kubectl.apply(WEB)?;
        let machine = env.wait_for_machine()?;
        until("the machine's process", WAIT_TIMEOUT, || Ok(machine.process()?.is_some()))?;
        // The VM can boot in the time that kubectl needs on a busy host, so only the log is read, and after the crash.
        env.crash();
        let log = std::fs::read_to_string(env.directory().join("serve.log"))?;
        ensure!(log.contains("claimed") && !log.contains("a node joined"), "the node joined before the crash");

        env.start()?;
        let kubectl = env.kubectl("booting")?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        let machines = env.machines()?;
        ensure!(machines.len() == 1 && machines[0].id() == machine.id(), "expected only the original VM: {machines:?}");
        clean_up(env, &kubectl, "booting")
    }

    #[test]
    fn a_killed_machine_is_replaced_and_its_pods_run_again() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("replaced", FAST_SCALE_DOWN)?;
        kubectl.apply(WEB)?;
        kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
        let (machine, nodes_before, pod_before) =
            (env.wait_for_machine()?, kubectl.names(&["nodes"])?, get_web_pod(&kubectl)?);

        machine.kill()?;
        until("the release of the killed VM", WAIT_TIMEOUT, || {
            Ok(env.machines()?.iter().all(|other| other.id() != machine.id()))
        })?;
        until("a replacement Pod", WAIT_TIMEOUT, || {
            let pods = kubectl.list(&["pods", "-l", "app=web"])?;
            Ok(pods.iter().any(|pod| pod["metadata"]["uid"] != pod_before["metadata"]["uid"]))
        })?;
        until("the Pod on another node", WAIT_TIMEOUT, || {
            let pods = kubectl.list(&["pods", "-l", "app=web"])?;
            let nodes = kubectl.names(&["nodes"])?;
            Ok(pods.len() == 1
                && container_status(&pods[0])["ready"] == true
                && nodes.len() == 1
                && nodes != nodes_before)
        })?;
        ensure!(env.machines()?.len() == 1, "expected exactly one replacement VM");
        ensure!(kubectl.output(&["exec", "deployment/web", "--", "echo", "back"])? == "back\n", "exec failed");
        clean_up(env, &kubectl, "replaced")
    }
}
