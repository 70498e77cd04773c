//! The scheduler preempts a low-priority Pod that holds a resource which a high-priority Pod needs.

use anyhow::{Result, ensure};
use e2e::TestEnv;
use serde_json::json;

/// A Pod that needs one unit of an extended resource. Its finalizer keeps it visible after preemption.
fn pod_manifest(name: &str, priority_class: &str) -> String {
    let container = json!({
        "name": "main", "image": "localhost/busybox:1", "command": ["sleep", "1000"],
        "resources": {"limits": {"example.com/dongle": 1}},
    });
    let spec =
        json!({"priorityClassName": priority_class, "terminationGracePeriodSeconds": 1, "containers": [container]});
    let metadata = json!({"name": name, "finalizers": ["example.com/inspect"]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
}

mod long {
    use super::*;

    #[test]
    fn a_high_priority_pod_takes_an_extended_resource_from_a_low_priority_pod() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("dev", &[])?;
        kubectl.run_ok(&["run", "unrelated", "--image=localhost/busybox:1", "--", "sleep", "1000"])?;
        kubectl.wait(&["pod/unrelated"], "--for=condition=Ready")?;
        let node = kubectl.names(&["nodes"])?.remove(0);
        let one_dongle = json!({"example.com/dongle": "1"});
        let patch = json!({"status": {"capacity": one_dongle, "allocatable": one_dongle}}).to_string();
        kubectl.run_ok(&["patch", &node, "--subresource=status", "--patch", &patch])?;
        kubectl.apply(&pod_manifest("low", ""))?;
        kubectl.wait(&["pod/low"], "--for=condition=Ready")?;

        kubectl.run_ok(&["create", "priorityclass", "urgent", "--value=1000"])?;
        kubectl.apply(&pod_manifest("high", "urgent"))?;
        kubectl.wait(&["pod/high"], "--for=condition=Ready")?;
        let reason_path = r#"--output=jsonpath={.status.conditions[?(@.type=="DisruptionTarget")].reason}"#;
        assert_eq!(kubectl.output(&["get", "pod/low", reason_path])?, "PreemptionByScheduler");
        ensure!(
            kubectl.get("pod/unrelated")?["metadata"]["deletionTimestamp"].is_null(),
            "too many Pods were preempted"
        );
        env.run(&["cluster", "delete", "dev"])?;
        env.teardown()
    }
}
