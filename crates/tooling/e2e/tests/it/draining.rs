//! `kubectl drain` respects PodDisruptionBudgets, and evicted Pods are replaced on another node.

use crate::FAST_SCALE_DOWN;
use anyhow::{Result, ensure};
use e2e::{TestEnv, WAIT_TIMEOUT, until};
use serde_json::Value;

const DEPLOYMENT: &str = "
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{name: web, image: 'localhost/busybox:1', command: [sleep, '1000']}]
";

mod long {
    use super::*;

    #[test]
    fn a_disruption_budget_blocks_a_drain() -> Result<()> {
        let env = TestEnv::simulated(&[])?;
        let kubectl = env.cluster("draining", FAST_SCALE_DOWN)?;
        kubectl.apply(DEPLOYMENT)?;
        kubectl.run_ok(&["rollout", "status", "deployment/web"])?;
        kubectl.run_ok(&["create", "poddisruptionbudget", "web", "--selector=app=web", "--min-available=2"])?;
        kubectl.until("poddisruptionbudget/web", |budget| budget["status"]["currentHealthy"] == 2)?;

        let node = kubectl.names(&["nodes"])?.concat();
        let drain_arguments = ["drain", node.as_str(), "--timeout=5s"];
        kubectl
            .run(&drain_arguments)?
            .expect_error("Cannot evict pod as it would violate the pod's disruption budget.")?;
        ensure!(kubectl.get(&node)?["spec"]["unschedulable"] == true, "the node is not cordoned");
        ensure!(kubectl.names(&["pods"])?.len() == 2, "a Pod was evicted");

        kubectl.run_ok(&["patch", "poddisruptionbudget/web", "--type=merge", "--patch", "spec: {minAvailable: 0}"])?;
        kubectl.until("poddisruptionbudget/web", |budget| budget["status"]["disruptionsAllowed"] == 2)?;
        kubectl.run_ok(&["drain", node.as_str()])?;
        until("the replacement Pods to run on another node", WAIT_TIMEOUT, || {
            let pods = kubectl.list(&["pods"])?;
            let runs_on_another_node = |pod: &Value| {
                pod["status"]["phase"] == "Running" && pod["spec"]["nodeName"] != node.trim_start_matches("node/")
            };
            Ok(pods.len() == 2 && pods.iter().all(runs_on_another_node))
        })?;
        until("the removal of the drained node", WAIT_TIMEOUT, || Ok(!kubectl.names(&["nodes"])?.contains(&node)))?;

        // Deleting a Node releases its VM, and the replacement Pods start a new node.
        let (node, machine_id) = (kubectl.names(&["nodes"])?.concat(), env.wait_for_machine()?.id());
        kubectl.run_ok(&["delete", node.as_str()])?;
        until("the release of the VM", WAIT_TIMEOUT, || {
            Ok(env.machines()?.iter().all(|other| other.id() != machine_id))
        })?;
        until("another node", WAIT_TIMEOUT, || Ok(!kubectl.names(&["nodes"])?.is_empty()))?;

        kubectl.run_ok(&["delete", "deployment", "web"])?;
        env.wait_for_no_machines()?;
        env.run(&["cluster", "delete", "draining"])?;
        env.teardown()
    }
}
