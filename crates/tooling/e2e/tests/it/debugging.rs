//! A container is added to a running Pod to look into it.

use crate::stage;
use anyhow::{Result, ensure};
use e2e::PATIENCE;

const IMAGE: &str = "--image=localhost/busybox:1";
/// Answers, and tells which processes and whose network it sees.
const LOOK: &str = "read word; echo heard $word; ps; hostname -i; exit 3";

/// Two containers that see each other's processes, and a file in memory.
const SHARING: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: sharing}
spec:
  shareProcessNamespace: true
  containers:
  - {name: first, image: "localhost/busybox:1", command: [sh, -c, "echo written by the first >/dev/shm/word; exec sleep 4321"]}
  - {name: second, image: "localhost/busybox:1", command: [sleep, "4322"]}
"#;

/// Writes more than it may.
const GREEDY: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: greedy}
spec:
  volumes: [{name: cache, emptyDir: {sizeLimit: 1Mi}}]
  containers:
  - name: main
    image: localhost/busybox:1
    command: [sh, -c, "head -c 3000000 /dev/zero >/cache/file; exec sleep 4323"]
    volumeMounts: [{name: cache, mountPath: /cache}]
"#;

#[test]
fn a_running_pod_is_looked_into() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("debugged", &["--hold", "3"])?;
    kubectl.quiet(&["run", "web", IMAGE, "--command", "--", "sleep", "1234"])?;
    kubectl.wait(&["pod/web"], "--for=condition=Ready")?;

    kubectl.quiet(&["debug", "web", IMAGE, "-c", "once", "--", "echo", "seen in its log"])?;
    let ended =
        |number: usize| format!("--for=jsonpath={{.status.ephemeralContainerStatuses[{number}].state.terminated}}");
    kubectl.wait(&["pod/web"], &ended(0))?;
    let said = kubectl.output(&["logs", "web", "-c", "once"])?;
    ensure!(said == "seen in its log\n", "what it said stays: {said}");

    let look = ["debug", "web", IMAGE, "-c", "look", "--target=web", "-it", "--", "sh", "-c", LOOK];
    let mut attached = kubectl.stream(&look)?;
    attached.tell("hello\n")?;
    let seen = attached.hear("sleep 1234", PATIENCE)?;
    ensure!(seen.contains("heard hello"), "it is talked to: {seen}");
    kubectl.wait(&["pod/web"], &ended(1))?;
    let web = kubectl.get("pod/web")?;
    let address = web["status"]["podIP"].as_str().unwrap_or_default();
    attached.hear(address, PATIENCE)?;
    let status = &web["status"]["ephemeralContainerStatuses"][1];
    ensure!(status["state"]["terminated"]["exitCode"] == 3 && status["restartCount"] == 0, "it ran once: {status}");
    kubectl.wait(&["pod/web"], "--for=condition=Ready")?;
    ensure!(web["status"]["containerStatuses"][0]["restartCount"] == 0, "the Pod's own goes on: {web}");

    kubectl.apply(GREEDY)?;
    kubectl.apply(SHARING)?;
    kubectl.wait(&["pod/sharing"], "--for=condition=Ready")?;
    let seen = kubectl.output(&["exec", "sharing", "-c", "second", "--", "sh", "-c", "cat /dev/shm/word; ps"])?;
    ensure!(seen.contains("written by the first") && seen.contains("sleep 4321"), "memory and processes: {seen}");
    let of = |container| kubectl.output(&["exec", "sharing", "-c", container, "--", "readlink", "/proc/self/ns/ipc"]);
    ensure!(of("first")? == of("second")?, "messages are the Pod's");

    kubectl.wait(&["pod/greedy"], "--for=jsonpath={.status.phase}=Failed")?;
    let status = kubectl.get("pod/greedy")?["status"].take();
    let why = "Usage of EmptyDir volume \"cache\" exceeds the limit \"1Mi\". ";
    ensure!(status["reason"] == "Evicted" && status["message"] == why, "it took too much: {status}");

    kubectl.quiet(&["delete", "pod", "web", "sharing", "greedy", "--grace-period=1"])?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", "debugged"])?;
    stage.strike()
}
