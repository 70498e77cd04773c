//! A StatefulSet on a real node: names that last, an order and data that are kept, and a rollout that goes backwards.

use crate::stage;
use anyhow::{Result, ensure};

const STATEFUL: &str = include_str!("manifests/stateful.yaml");

#[test]
fn pods_of_a_stateful_set_keep_their_names() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("stateful", &["--hold", "3"])?;
    kubectl.apply(STATEFUL)?;
    kubectl.quiet(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    ensure!(kubectl.names(&["pods"])? == ["pod/db-0", "pod/db-1"], "named by their ordinals");
    let (first, second) = (kubectl.get("pod/db-0")?, kubectl.get("pod/db-1")?);
    let created = |pod: &serde_json::Value| pod["metadata"]["creationTimestamp"].as_str().map(str::to_owned);
    let ready = first["status"]["conditions"].as_array().and_then(|all| {
        all.iter().find(|one| one["type"] == "Ready").and_then(|one| one["lastTransitionTime"].as_str())
    });
    ensure!(created(&second).as_deref() >= ready, "the second came when the first was ready: {first} {second}");

    // Each has a name of its own in the DNS, through the headless Service.
    let ask = ["exec", "db-0", "--", "wget", "-qO-", "http://db-1.db:8080"];
    ensure!(kubectl.output(&ask)? == "db-1\n", "the second answers by its name");

    // An update replaces the last one first, and the names and what is on their claims stay.
    kubectl.quiet(&["exec", "db-0", "--", "sh", "-c", "hostname > /data/whose"])?;
    kubectl.quiet(&["set", "env", "statefulset/db", "GREETING=hello"])?;
    kubectl.quiet(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    let (newer, newest) = (kubectl.get("pod/db-1")?, kubectl.get("pod/db-0")?);
    ensure!(newer["metadata"]["uid"] != second["metadata"]["uid"], "it was replaced");
    ensure!(created(&newer) <= created(&newest), "the last one first: {newer} {newest}");
    ensure!(kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "hello\n", "the new template");
    ensure!(kubectl.output(&["exec", "db-0", "--", "cat", "/data/whose"])? == "db-0\n", "its own data");
    let history = kubectl.output(&["rollout", "history", "statefulset/db"])?;
    ensure!(history.lines().filter(|line| line.starts_with(['1', '2'])).count() == 2, "{history}");

    // Fewer: the last one goes. Back: the update is undone.
    kubectl.quiet(&["scale", "statefulset/db", "--replicas=1"])?;
    kubectl.wait(&["pod/db-1"], "--for=delete")?;
    kubectl.quiet(&["rollout", "undo", "statefulset/db"])?;
    kubectl.quiet(&["rollout", "status", "statefulset/db", "--timeout=120s"])?;
    ensure!(kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "\n", "the template before");

    kubectl.run_with(&["delete", "--wait=false", "-f", "-"], STATEFUL)?.ok()?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", "stateful"])?;
    stage.strike()
}
