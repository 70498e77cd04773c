//! Pods that need more memory than their node has are reported, evicted and moved to larger nodes.

use crate::test_env;
use anyhow::{Result, ensure};
use e2e::{Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};

const EXHAUSTED: &str = "socialweb.computer/NodeExhausted";
/// Needs more than the 421Mi of the smallest node, and less than the 925Mi of the next.
const ALLOCATE_500_MIB: &str = "dd if=/dev/zero of=/dev/null bs=500M count=1 && echo allocated && exec sleep 1000";

fn pod_spec(script: &str, resources: Value) -> Value {
    json!({
        "terminationGracePeriodSeconds": 1,
        "containers": [{
            "name": "main", "image": "localhost/busybox:1", "command": ["sh", "-c", script], "resources": resources,
            "volumeMounts": [{"name": "cache", "mountPath": "/cache"}],
        }],
        "volumes": [{"name": "cache", "emptyDir": {"medium": "Memory"}}],
    })
}

fn run_once(kubectl: &Kubectl, name: &str, mut spec: Value) -> Result<Value> {
    spec["restartPolicy"] = "Never".into();
    kubectl.apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}).to_string())?;
    let pod = format!("pod/{name}");
    kubectl.until(&pod, |pod| pod["status"]["phase"] == "Failed")?;
    kubectl.get(&pod)
}

fn deploy(kubectl: &Kubectl, spec: Value) -> Result<()> {
    let labels = json!({"app": "large"});
    let spec = json!({"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}});
    let deployment =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "large"}, "spec": spec});
    kubectl.apply(&deployment.to_string())
}

fn has_condition(object: &Value, type_: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == type_ && condition["status"] == "True")
}

fn wait_for_event(kubectl: &Kubectl, reason: &str, text: &str) -> Result<()> {
    let selector = format!("--field-selector=reason={reason}");
    until(&format!("a {reason} Event"), WAIT_TIMEOUT, || {
        Ok(kubectl.output(&["get", "events", &selector])?.contains(text))
    })
}

mod extended {
    use super::*;

    fn wait_for_allocation(kubectl: &Kubectl) -> Result<()> {
        until("the Pod to get its memory", WAIT_TIMEOUT, || {
            Ok(kubectl.output(&["logs", "--selector=app=large"]).is_ok_and(|log| log.contains("allocated")))
        })
    }

    #[test]
    fn a_pod_without_resources_moves_to_a_larger_node_and_starts_on_one_after_a_restart() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("dev", &["--hold=2s"])?;
        deploy(&kubectl, pod_spec(ALLOCATE_500_MIB, json!({})))?;
        wait_for_event(&kubectl, "MovedToLargerNode", "ran out of memory for Deployment/large")?;
        wait_for_allocation(&kubectl)?;
        kubectl.run_ok(&["delete", "deployment/large", "--cascade=foreground"])?;
        env.wait_for_no_machines()?;

        env.crash();
        env.start()?;
        let kubectl = env.kubectl("dev")?;
        deploy(&kubectl, pod_spec(ALLOCATE_500_MIB, json!({})))?;
        until("a node", WAIT_TIMEOUT, || Ok(!kubectl.names(&["nodes"])?.is_empty()))?;
        let nodes = kubectl.list(&["nodes"])?;
        ensure!(nodes.iter().all(|node| node["status"]["allocatable"]["memory"] == "925Mi"), "{nodes:?}");
        wait_for_allocation(&kubectl)?;
        env.run(&["cluster", "delete", "dev"])?;
        env.teardown()
    }
}

mod long {
    use super::*;

    #[test]
    fn a_node_survives_its_pods_and_reports_that_it_is_too_small() -> Result<()> {
        let env = test_env()?;
        let kubectl = env.cluster("dev", &["--memory=512Mi", "--max-nodes=1"])?;
        let limited = run_once(&kubectl, "limited", pod_spec(ALLOCATE_500_MIB, json!({"limits": {"memory": "48Mi"}})))?;
        ensure!(limited["status"]["containerStatuses"][0]["state"]["terminated"]["reason"] == "OOMKilled", "{limited}");
        ensure!(!has_condition(&limited, EXHAUSTED), "the node is blamed for the Pod's own limit: {limited}");

        // The limit exceeds the largest size, and the Pod runs nevertheless.
        let resources = json!({"requests": {"memory": "16Mi"}, "limits": {"memory": "2Gi"}});
        let killed = run_once(&kubectl, "killed", pod_spec(ALLOCATE_500_MIB, resources))?;
        ensure!(has_condition(&killed, EXHAUSTED), "{killed}");
        wait_for_event(&kubectl, "NodeTooSmall", "cluster update --memory")?;
        until("the Scaling condition", WAIT_TIMEOUT, || {
            Ok(env.run(&["cluster", "get", "dev"])?.contains("node is too small"))
        })?;

        // This Pod grows slowly enough to be evicted before the kernel kills it.
        let script =
            "dd if=/dev/zero of=/cache/a bs=1M count=370; while sleep 1; do head -c 2000000 /dev/zero >>/cache/a; done";
        let evicted = run_once(&kubectl, "evicted", pod_spec(script, json!({})))?;
        ensure!(evicted["status"]["reason"] == "Evicted" && has_condition(&evicted, EXHAUSTED), "{evicted}");
        let node = format!("node/{}", limited["spec"]["nodeName"].as_str().unwrap());
        kubectl.until(&node, |node| has_condition(node, "MemoryPressure") && has_condition(node, "Ready"))?;

        // A new Pod of the same name is now too large for this node, so the scaler asks for a larger one.
        env.run(&["cluster", "update", "dev", "--reset=memory", "--max-nodes=2"])?;
        kubectl.until(&node, |node| node["metadata"]["labels"]["socialweb.computer/max-memory"] == "7885Mi")?;
        kubectl.run_ok(&["delete", "pod/evicted"])?;
        kubectl.run_ok(&["run", "evicted", "--image=localhost/busybox:1", "--", "sleep", "1000"])?;
        until("a larger NodeClaim", WAIT_TIMEOUT, || {
            Ok(env.root_kubectl().list(&["nodeclaims"])?.iter().any(|claim| claim["spec"]["memoryMiB"] == 1024))
        })?;
        env.run(&["cluster", "delete", "dev"])?;
        env.teardown()
    }
}
