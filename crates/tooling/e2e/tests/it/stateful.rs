//! A StatefulSet on a real node: stable names, ordered startup, persistent data, rolling update and rollback.

use crate::{FAST_SCALE_DOWN, test_env};
use anyhow::{Result, ensure};

const STATEFUL_SET: &str = include_str!("manifests/stateful.yaml");

mod long {
    use super::*;

    #[test]
    fn stateful_set_pods_keep_their_names_and_data_across_updates() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("stateful", FAST_SCALE_DOWN)?;
        kubectl.apply(STATEFUL_SET)?;
        kubectl.run_ok(&["rollout", "status", "statefulset/db"])?;
        ensure!(kubectl.names(&["pods"])? == ["pod/db-0", "pod/db-1"], "unexpected Pod names");
        let (pod_0, pod_1) = (kubectl.get("pod/db-0")?, kubectl.get("pod/db-1")?);
        let created_at = |pod: &serde_json::Value| pod["metadata"]["creationTimestamp"].as_str().map(str::to_owned);
        let pod_0_ready_at = pod_0["status"]["conditions"].as_array().and_then(|conditions| {
            conditions
                .iter()
                .find(|condition| condition["type"] == "Ready")
                .and_then(|condition| condition["lastTransitionTime"].as_str())
        });
        ensure!(
            created_at(&pod_1).as_deref() >= pod_0_ready_at,
            "db-1 was created before db-0 was Ready: {pod_0} {pod_1}"
        );

        // The headless Service gives each Pod a DNS name.
        let fetch_from_pod_1 = ["exec", "db-0", "--", "wget", "-qO-", "http://db-1.db:8080"];
        ensure!(kubectl.output(&fetch_from_pod_1)? == "db-1\n", "db-1.db resolved to the wrong Pod");

        // A rolling update starts at the highest ordinal, and preserves names and volume data.
        kubectl.run_ok(&["exec", "db-0", "--", "sh", "-c", "hostname > /data/owner"])?;
        kubectl.run_ok(&["set", "env", "statefulset/db", "GREETING=hello"])?;
        kubectl.run_ok(&["rollout", "status", "statefulset/db"])?;
        let (new_pod_1, new_pod_0) = (kubectl.get("pod/db-1")?, kubectl.get("pod/db-0")?);
        ensure!(new_pod_1["metadata"]["uid"] != pod_1["metadata"]["uid"], "db-1 was not replaced");
        ensure!(
            created_at(&new_pod_1) <= created_at(&new_pod_0),
            "db-0 was updated before db-1: {new_pod_1} {new_pod_0}"
        );
        ensure!(
            kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "hello\n",
            "the update was not applied"
        );
        ensure!(kubectl.output(&["exec", "db-0", "--", "cat", "/data/owner"])? == "db-0\n", "the volume lost its data");
        let history = kubectl.output(&["rollout", "history", "statefulset/db"])?;
        ensure!(
            history.lines().filter(|line| line.starts_with(['1', '2'])).count() == 2,
            "expected two revisions: {history}"
        );

        // Scaling down removes the highest ordinal. A rollback restores the previous template.
        kubectl.run_ok(&["scale", "statefulset/db", "--replicas=1"])?;
        kubectl.wait(&["pod/db-1"], "--for=delete")?;
        kubectl.run_ok(&["rollout", "undo", "statefulset/db"])?;
        kubectl.run_ok(&["rollout", "status", "statefulset/db"])?;
        ensure!(
            kubectl.output(&["exec", "db-0", "--", "sh", "-c", "echo $GREETING"])? == "\n",
            "the update was not rolled back"
        );

        kubectl.run_with(&["delete", "--wait=false", "-f", "-"], STATEFUL_SET)?.ok()?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "stateful"])?;
        env.teardown()
    }
}
