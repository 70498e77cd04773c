//! The built-in metrics API: `kubectl top`, and a HorizontalPodAutoscaler that adds and removes Pods and nodes.

use crate::test_env;
use anyhow::{Context, Result, ensure};
use e2e::{WAIT_TIMEOUT, until};

/// Each replica needs a node of its own, and is busy while the file `/tmp/busy` exists.
const WORKER: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: worker}
spec:
  selector: {matchLabels: {app: worker}}
  template:
    metadata: {labels: {app: worker}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: main
          image: localhost/busybox:1
          command: [sh, -c, "until [ -e /tmp/busy ]; do sleep 3; done; while [ -e /tmp/busy ]; do :; done; sleep 9999"]
          resources: {requests: {cpu: 200m, memory: 300Mi}, limits: {cpu: 400m}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: worker}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: worker}
  maxReplicas: 2
  behavior: {scaleDown: {stabilizationWindowSeconds: 0}}
  metrics:
    - {type: Resource, resource: {name: cpu, target: {type: Utilization, averageUtilization: 50}}}
    - {type: Resource, resource: {name: memory, target: {type: Utilization, averageUtilization: 50}}}
"#;

mod long {
    use super::*;

    #[test]
    fn load_adds_a_replica_and_a_node_and_both_are_removed_afterwards() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("dev", &["--hold", "3", "--memory", "512Mi"])?;
        ensure!(kubectl.list(&["nodes.metrics.k8s.io"])?.is_empty(), "a cluster without nodes has no metrics");
        kubectl.apply(WORKER)?;
        kubectl.wait(&["deployment/worker"], "--for=condition=Available")?;
        let first_pod = kubectl.names(&["pods"])?.remove(0);
        let wait_for_replicas_and_nodes = |count: usize| {
            until(&format!("{count} replicas and nodes"), WAIT_TIMEOUT, || {
                Ok(kubectl.get("deployment/worker")?["status"]["readyReplicas"] == count
                    && env.machines()?.len() == count)
            })
        };

        kubectl.run_ok(&["exec", &first_pod, "--", "touch", "/tmp/busy"])?;
        wait_for_replicas_and_nodes(2)?;
        let row = kubectl.output(&["top", "pod", first_pod.trim_start_matches("pod/"), "--no-headers"])?;
        let millicores: u32 = row.split_whitespace().nth(1).context("no CPU column")?.trim_end_matches('m').parse()?;
        ensure!((50..=600).contains(&millicores), "the busy Pod should use about its limit of 400m: {row}");
        let nodes = kubectl.output(&["top", "nodes", "--no-headers"])?;
        ensure!(
            nodes.lines().filter(|row| row.contains("Mi")).count() == 2,
            "both nodes should report their memory: {nodes}"
        );

        kubectl.run_ok(&["exec", &first_pod, "--", "rm", "/tmp/busy"])?;
        wait_for_replicas_and_nodes(1)?;
        env.run(&["cluster", "delete", "dev"])?;
        env.teardown()
    }
}
