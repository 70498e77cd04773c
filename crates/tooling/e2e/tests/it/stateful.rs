//! A StatefulSet on a real node: stable names, ordered startup, persistent data, rolling update and rollback.

use crate::test_env;
use anyhow::{Result, ensure};

const STATEFUL: &str = include_str!("manifests/stateful.yaml");

#[test]
fn pods_of_a_stateful_set_keep_their_names() -> Result<()> {
    let env = test_env()?;
    let kubectl = env.cluster("stateful", &["--hold", "3"])?;
    kubectl.apply(STATEFUL)?;
    kubectl.run_ok(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    ensure!(kubectl.names(&["pods"])? == ["pod/db-0", "pod/db-1"], "unexpected Pod names");
    let (first, second) = (kubectl.get("pod/db-0")?, kubectl.get("pod/db-1")?);
    let created = |pod: &serde_json::Value| pod["metadata"]["creationTimestamp"].as_str().map(str::to_owned);
    let ready = first["status"]["conditions"].as_array().and_then(|conditions| {
        conditions
            .iter()
            .find(|condition| condition["type"] == "Ready")
            .and_then(|condition| condition["lastTransitionTime"].as_str())
    });
    ensure!(created(&second).as_deref() >= ready, "db-1 was created before db-0 was Ready: {first} {second}");

    // The headless Service gives each Pod a DNS name.
    let fetch = ["exec", "db-0", "--", "wget", "-qO-", "http://db-1.db:8080"];
    ensure!(kubectl.output(&fetch)? == "db-1\n", "db-1.db resolved to the wrong Pod");

    // A rolling update starts at the highest ordinal, and preserves names and volume data.
    kubectl.run_ok(&["exec", "db-0", "--", "sh", "-c", "hostname > /data/owner"])?;
    kubectl.run_ok(&["set", "env", "statefulset/db", "GREETING=hello"])?;
    kubectl.run_ok(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    let (new_second, new_first) = (kubectl.get("pod/db-1")?, kubectl.get("pod/db-0")?);
    ensure!(new_second["metadata"]["uid"] != second["metadata"]["uid"], "db-1 was not replaced");
    ensure!(created(&new_second) <= created(&new_first), "db-0 was updated before db-1: {new_second} {new_first}");
    ensure!(
        kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "hello\n",
        "the update was not applied"
    );
    ensure!(kubectl.output(&["exec", "db-0", "--", "cat", "/data/owner"])? == "db-0\n", "the volume lost its data");
    let history = kubectl.output(&["rollout", "history", "statefulset/db"])?;
    ensure!(history.lines().filter(|line| line.starts_with(['1', '2'])).count() == 2, "{history}");

    // Scaling down removes the highest ordinal. A rollback restores the previous template.
    kubectl.run_ok(&["scale", "statefulset/db", "--replicas=1"])?;
    kubectl.wait(&["pod/db-1"], "--for=delete")?;
    kubectl.run_ok(&["rollout", "undo", "statefulset/db"])?;
    kubectl.run_ok(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    ensure!(
        kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "\n",
        "the update was not rolled back"
    );

    kubectl.run_with(&["delete", "--wait=false", "-f", "-"], STATEFUL)?.ok()?;
    env.wait_for_no_machines()?;
    env.run(&["cluster", "delete", "stateful"])?;
    env.teardown()
}
