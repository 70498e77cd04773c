//! Scales a cluster from zero nodes to a running workload and back, and runs the common kubectl commands on the way.

use crate::{FAST_SCALE_DOWN, WEB, test_env};
use anyhow::{Result, ensure};
use e2e::{Kubectl, TestEnv, WAIT_TIMEOUT, until};
use std::fs;

const ECHO_POD: &str = include_str!("manifests/echo.yaml");
const OVERSIZED_POD: &str = include_str!("manifests/impossible.yaml");
const NO_NODES_MESSAGE: &str = "no nodes available to schedule pods";

#[test]
fn a_cluster_scales_from_zero_and_back() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("lifecycle", FAST_SCALE_DOWN)?;
    ensure!(kubectl.names(&["nodes"])?.is_empty(), "the new cluster has nodes");
    ensure!(kubectl.output(&["get", "namespaces"])?.contains("kube-system"), "kube-system is missing");

    check_pending_pod(&kubectl)?;
    kubectl.apply(WEB)?;
    let machine = env.wait_for_machine()?;

    kubectl.wait(&["deployment/web"], "--for=condition=Available")?;
    ensure!(kubectl.names(&["nodes"])?.len() == 1, "expected one node");
    ensure!(env.machines()?.len() == 1 && env.wait_for_machine()?.id() == machine.id(), "expected only the first VM");
    check_port_forward_and_logs(&kubectl)?;
    check_exec(&kubectl)?;
    check_cp(&env, &kubectl)?;
    check_attach(&kubectl)?;
    check_scale_and_restart(&kubectl)?;

    kubectl.run_with(&["delete", "-f", "-"], WEB)?.ok()?;
    kubectl.run_ok(&["delete", "pod", "echo", "--grace-period=1"])?;
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    env.wait_for_no_machines()?;
    ensure!(
        kubectl.names(&["ns"])?.contains(&"namespace/default".to_owned()),
        "the API lists no namespaces at zero nodes"
    );
    env.run(&["cluster", "delete", "lifecycle"])?;
    env.teardown()
}

/// A Pending Pod produces the same messages as in Kubernetes. The Pod is too large for any node, because a node would
/// otherwise start before the checks finish.
fn check_pending_pod(kubectl: &Kubectl) -> Result<()> {
    kubectl.apply(OVERSIZED_POD)?;
    let pod = "pod/impossible";
    let unassigned_error = "pod impossible does not have a host assigned";
    kubectl.run(&["exec", pod, "--", "true"])?.expect_error(unassigned_error)?;
    ensure!(kubectl.output(&["logs", pod])?.is_empty(), "expected an empty log");
    kubectl.run(&["port-forward", pod, ":8080"])?.expect_error("pod is not running. Current status=Pending")?;
    until("a FailedScheduling event", WAIT_TIMEOUT, || {
        Ok(kubectl
            .output(&["get", "events", "--field-selector", "reason=FailedScheduling"])?
            .contains(NO_NODES_MESSAGE))
    })?;
    kubectl.until(pod, |pod| {
        let conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
        let mut scheduled = conditions.filter(|condition| condition["type"] == "PodScheduled");
        pod["status"]["phase"] == "Pending"
            && scheduled.any(|condition| condition["status"] == "False" && condition["reason"] == "Unschedulable")
    })?;
    ensure!(kubectl.names(&["nodes"])?.is_empty(), "a node started for an oversized Pod");
    kubectl.run_ok(&["delete", pod])
}

fn check_port_forward_and_logs(kubectl: &Kubectl) -> Result<()> {
    let logs = kubectl.stream(&["logs", "-f", "deployment/web", "--since=1h"])?;
    logs.wait_for_output("listening", WAIT_TIMEOUT)?;
    let forward = kubectl.port_forward("service/web", 80)?;
    let page = forward.page()?;
    ensure!(
        page.starts_with("HTTP/1.1 200 OK") && page.contains("a page from a ConfigMap"),
        "unexpected response: {page}"
    );
    let response = forward.exchange(b"GET /followed HTTP/1.0\r\n\r\n")?;
    ensure!(response.starts_with(b"HTTP/1.1 404"), "expected 404");
    // This line is written after `logs -f` has started.
    logs.wait_for_output("404", WAIT_TIMEOUT)?;
    let tail = kubectl.output(&["logs", "deployment/web", "--tail=1", "--timestamps"])?;
    // As in Kubernetes, a readiness probe can add a line while the log is being read.
    let has_timestamps = tail.lines().all(|line| line.starts_with("20"));
    ensure!(has_timestamps && matches!(tail.lines().count(), 1 | 2), "expected the last line with a timestamp: {tail}");
    Ok(())
}

fn check_exec(kubectl: &Kubectl) -> Result<()> {
    let greeting = kubectl.output(&["exec", "deployment/web", "--", "sh", "-c", "echo $GREETING"])?;
    ensure!(greeting == "good morning\n", "wrong variable from the ConfigMap: {greeting:?}");
    let page = kubectl.output(&["exec", "deployment/web", "--", "wget", "-qO-", "http://web"])?;
    ensure!(page == "a page from a ConfigMap\n", "wrong page from the Service: {page:?}");

    let input = "one\ntwo\nthree\n".repeat(10_000);
    let line_count = kubectl.run_with(&["exec", "-i", "deployment/web", "--", "wc", "-l"], &input)?.ok()?;
    ensure!(line_count.trim() == "30000", "stdin was truncated: {line_count}");

    // The request has 60,000 bytes, and its encoding for the node twice as many.
    let quotes = "\"".repeat(20_000);
    let echoed = kubectl.output(&["exec", "deployment/web", "--", "echo", &quotes])?;
    ensure!(echoed.trim() == quotes, "a long argument was changed");

    let result = kubectl.run(&["exec", "deployment/web", "--", "sh", "-c", "echo out; echo err >&2; exit 7"])?;
    ensure!(result.status.code() == Some(7), "wrong exit code: {result:?}");
    ensure!(result.output == "out\n" && result.errors.starts_with("err\n"), "stdout and stderr are mixed: {result:?}");
    kubectl
        .run(&["exec", "deployment/web", "--", "no-such-program"])?
        .expect_error("exec: \"no-such-program\": executable file not found in $PATH")?;
    kubectl
        .run(&["exec", "deployment/web", "-c", "no-such", "--", "true"])?
        .expect_error("container no-such is not valid for pod")?;
    Ok(())
}

fn check_cp(env: &TestEnv, kubectl: &Kubectl) -> Result<()> {
    let content: Vec<u8> = (0..200_000_u32).flat_map(u32::to_le_bytes).collect();
    fs::write(env.directory().join("sent"), &content)?;
    let pods = kubectl.names(&["pods", "-l", "app=web"])?;
    let remote_path = format!("{}:/tmp/copy", pods[0].trim_start_matches("pod/"));
    kubectl.run_ok(&["cp", "sent", &remote_path])?;
    kubectl.run_ok(&["cp", &remote_path, "returned"])?;
    ensure!(fs::read(env.directory().join("returned"))? == content, "the copied file differs");
    Ok(())
}

fn check_attach(kubectl: &Kubectl) -> Result<()> {
    check_attach_with(kubectl, Kubectl::stream_over_spdy)?;
    kubectl.run_ok(&["delete", "pod/echo"])?;
    check_attach_with(kubectl, Kubectl::stream)?;

    // Without `stdinOnce`, the end of the input ends only the session.
    kubectl.run_ok(&["delete", "pod/echo"])?;
    kubectl.apply(&ECHO_POD.replace("stdinOnce: true", "stdinOnce: false"))?;
    kubectl.wait(&["pod/echo"], "--for=condition=Ready")?;
    kubectl.run_with(&["attach", "-i", "echo"], "last input\n")?.ok()?;
    ensure!(kubectl.get("pod/echo")?["status"]["phase"] == "Running", "the container ended with the session");
    Ok(())
}

fn check_attach_with(kubectl: &Kubectl, stream: fn(&Kubectl, &[&str]) -> Result<e2e::Streaming>) -> Result<()> {
    kubectl.apply(ECHO_POD)?;
    kubectl.wait(&["pod/echo"], "--for=condition=Ready")?;
    let mut attached = stream(kubectl, &["attach", "-i", "echo"])?;
    attached.write_stdin("attached input\n")?;
    attached.wait_for_output("attached input", WAIT_TIMEOUT)?;
    attached.close_stdin();
    attached.wait(WAIT_TIMEOUT)?;
    // stdinOnce: the container's stdin closes when the first client detaches.
    kubectl.wait(&["pod/echo"], "--for=jsonpath={.status.phase}=Succeeded")?;
    ensure!(kubectl.output(&["logs", "echo"])? == "attached input\n", "the attached output is missing from the log");
    Ok(())
}

fn check_scale_and_restart(kubectl: &Kubectl) -> Result<()> {
    let rollout_status = ["rollout", "status", "deployment/web"];
    kubectl.run_ok(&["scale", "deployment/web", "--replicas=2"])?;
    kubectl.run_ok(&rollout_status)?;
    let old_pods = kubectl.names(&["pods", "-l", "app=web"])?;
    ensure!(old_pods.len() == 2, "expected two replicas: {old_pods:?}");
    kubectl.run_ok(&["rollout", "restart", "deployment/web"])?;
    ensure!(kubectl.output(&rollout_status)?.contains("successfully rolled out"), "the rollout failed");
    until("the deletion of the old Pods", WAIT_TIMEOUT, || {
        let current_pods = kubectl.names(&["pods", "-l", "app=web"])?;
        Ok(current_pods.len() == 2 && old_pods.iter().all(|old| !current_pods.contains(old)))
    })
}
