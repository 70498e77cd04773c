//! Ephemeral containers (`kubectl debug`), namespaces shared within a Pod, and emptyDir size limits.

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Result, ensure};
use e2e::{WAIT_TIMEOUT, until};

const IMAGE_FLAG: &str = "--image=localhost/busybox:1";
/// Echoes one line of input, then prints the visible processes and the IP address.
const DEBUG_SCRIPT: &str = "read word; echo received $word; ps; hostname -i; exit 3";

/// A Pod whose two containers share a PID namespace and `/dev/shm`.
const SHARED_NAMESPACES_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: sharing}
spec:
  shareProcessNamespace: true
  containers:
  - {name: first, image: "localhost/busybox:1", command: [sh, -c, "echo written by the first >/dev/shm/word; exec sleep 4321"]}
  - {name: second, image: "localhost/busybox:1", command: [sleep, "4322"]}
"#;

/// A Pod that exceeds the `sizeLimit` of its emptyDir.
const OVER_LIMIT_POD: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: over-limit}
spec:
  volumes: [{name: cache, emptyDir: {sizeLimit: 1Mi}}]
  containers:
  - name: main
    image: localhost/busybox:1
    command: [sh, -c, "head -c 3000000 /dev/zero >/cache/file; exec sleep 4323"]
    volumeMounts: [{name: cache, mountPath: /cache}]
"#;

mod long {
    use super::*;

    #[test]
    fn debug_containers_shared_namespaces_and_size_limits_work() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("debugged", FAST_SCALE_DOWN)?;
        kubectl.run_ok(&["run", "web", IMAGE_FLAG, "--command", "--", "sleep", "1234"])?;
        kubectl.wait(&["pod/web"], "--for=condition=Ready")?;

        kubectl.run_ok(&["debug", "web", IMAGE_FLAG, "-c", "once", "--", "echo", "seen in its log"])?;
        let terminated_condition =
            |index: usize| format!("--for=jsonpath={{.status.ephemeralContainerStatuses[{index}].state.terminated}}");
        kubectl.wait(&["pod/web"], &terminated_condition(0))?;
        let log = kubectl.output(&["logs", "web", "-c", "once"])?;
        ensure!(log == "seen in its log\n", "unexpected log: {log}");

        // `--target` joins the PID namespace of the main container, so `ps` shows its `sleep 1234`.
        let debug_arguments =
            ["debug", "web", IMAGE_FLAG, "-c", "shell", "--target=web", "-it", "--", "sh", "-c", DEBUG_SCRIPT];
        let mut attached = kubectl.stream(&debug_arguments)?;
        attached.write_stdin("hello\n")?;
        let output = attached.wait_for_output("sleep 1234", WAIT_TIMEOUT)?;
        ensure!(output.contains("received hello"), "stdin was not delivered: {output}");
        kubectl.wait(&["pod/web"], &terminated_condition(1))?;
        let web = kubectl.get("pod/web")?;
        let pod_ip = web["status"]["podIP"].as_str().unwrap_or_default();
        attached.wait_for_output(pod_ip, WAIT_TIMEOUT)?;
        let status = &web["status"]["ephemeralContainerStatuses"][1];
        ensure!(
            status["state"]["terminated"]["exitCode"] == 3 && status["restartCount"] == 0,
            "expected one run with exit code 3: {status}"
        );
        kubectl.wait(&["pod/web"], "--for=condition=Ready")?;
        ensure!(web["status"]["containerStatuses"][0]["restartCount"] == 0, "the main container restarted: {web}");

        kubectl.apply(OVER_LIMIT_POD)?;
        kubectl.apply(SHARED_NAMESPACES_POD)?;
        kubectl.wait(&["pod/sharing"], "--for=condition=Ready")?;
        until("the first container's file and process in the second container", WAIT_TIMEOUT, || {
            let output =
                kubectl.output(&["exec", "sharing", "-c", "second", "--", "sh", "-c", "cat /dev/shm/word; ps"])?;
            Ok(output.contains("written by the first") && output.contains("sleep 4321"))
        })?;
        let ipc_namespace =
            |container| kubectl.output(&["exec", "sharing", "-c", container, "--", "readlink", "/proc/self/ns/ipc"]);
        ensure!(ipc_namespace("first")? == ipc_namespace("second")?, "the IPC namespace is not shared");

        kubectl.wait(&["pod/over-limit"], "--for=jsonpath={.status.phase}=Failed")?;
        let status = kubectl.get("pod/over-limit")?["status"].take();
        let message = "Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". ";
        ensure!(status["reason"] == "Evicted" && status["message"] == message, "expected an eviction: {status}");

        kubectl.run_ok(&["delete", "pod", "web", "sharing", "over-limit", "--grace-period=1"])?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "debugged"])?;
        env.teardown()
    }
}
