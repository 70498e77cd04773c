//! A node is drained: a disruption budget is asked, and what is evicted comes again on another node.

use crate::stage;
use anyhow::{Result, ensure};
use e2e::{PATIENCE, until};
use serde_json::Value;

const WEB: &str = "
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

#[test]
fn a_budget_stands_in_the_way_of_a_drain() -> Result<()> {
    let stage = stage()?;
    let kubectl = stage.cluster("draining", &["--hold", "3"])?;
    kubectl.apply(WEB)?;
    kubectl.quiet(&["rollout", "status", "deployment/web", "--timeout=120s"])?;
    kubectl.quiet(&["create", "poddisruptionbudget", "web", "--selector=app=web", "--min-available=2"])?;
    kubectl.until("poddisruptionbudget/web", |budget| budget["status"]["currentHealthy"] == 2)?;

    let node = kubectl.names(&["nodes"])?.concat();
    let drain = ["drain", node.as_str(), "--timeout=5s"];
    kubectl.run(&drain)?.refused("Cannot evict pod as it would violate the pod's disruption budget.")?;
    ensure!(kubectl.get(&node)?["spec"]["unschedulable"] == true, "it is cordoned");
    ensure!(kubectl.names(&["pods"])?.len() == 2, "nothing was evicted");

    kubectl.quiet(&["patch", "poddisruptionbudget/web", "--type=merge", "--patch", "spec: {minAvailable: 0}"])?;
    kubectl.until("poddisruptionbudget/web", |budget| budget["status"]["disruptionsAllowed"] == 2)?;
    kubectl.quiet(&["drain", node.as_str(), "--timeout=60s"])?;
    until("the evicted Pods' successors to run on another node", PATIENCE, || {
        let pods = kubectl.list(&["pods"])?;
        let elsewhere = |pod: &Value| {
            pod["status"]["phase"] == "Running" && pod["spec"]["nodeName"] != node.trim_start_matches("node/")
        };
        Ok(pods.len() == 2 && pods.iter().all(elsewhere))
    })?;
    until("the drained node to go", PATIENCE, || Ok(!kubectl.names(&["nodes"])?.contains(&node)))?;

    // The machine of a node that is deleted goes with it, and the work asks for another.
    let (node, machine) = (kubectl.names(&["nodes"])?.concat(), stage.machine()?.id());
    kubectl.quiet(&["delete", node.as_str()])?;
    until("the end of its machine", PATIENCE, || Ok(stage.machines()?.iter().all(|other| other.id() != machine)))?;
    until("another node", PATIENCE, || Ok(!kubectl.names(&["nodes"])?.is_empty()))?;

    kubectl.quiet(&["delete", "deployment", "web"])?;
    stage.no_machine()?;
    stage.run(&["cluster", "delete", "draining"])?;
    stage.strike()
}
