//! The retained log of a finished Pod, in the directory that the replicas share.

use super::fleet::{Fleet, Tenant};
use anyhow::{Result, ensure};
use e2e::IMAGE;
use e2e::gateway::string;
use serde_json::json;
use std::fs;

const OUTPUT: &str = "result: 42\n";

/// Creates a finished Pod whose node is gone. No VM runs, so this writes the log as the collector does.
pub(crate) fn create(fleet: &Fleet, tenant: &Tenant) -> Result<()> {
    let spec = json!({"nodeName": "gone", "restartPolicy": "Never", "containers": [{"name": "main", "image": IMAGE}]});
    let kubectl = &tenant.kubectl;
    kubectl
        .apply(&json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "job"}, "spec": spec}).to_string())?;
    let container = json!({"name": "main", "image": IMAGE, "imageID": "", "ready": false, "restartCount": 0,
        "state": {"terminated": {"exitCode": 0}}});
    let status = json!({"status": {"phase": "Succeeded", "containerStatuses": [container]}}).to_string();
    kubectl.run_ok(&["patch", "pod/job", "--subresource=status", "--type=merge", "-p", &status])?;
    let uid = string(&kubectl.get("pod/job")?["metadata"]["uid"])?;
    let cluster_dir =
        fleet.replicas[0].env.directory().join(format!("state/clusters/{}", tenant.clients[0].cluster_name()));
    let pod_dir = cluster_dir.join("logs").join(uid);
    fs::create_dir_all(&pod_dir)?;
    fs::write(pod_dir.join("main.log"), format!("pod-log/1 complete\n2026-01-01T00:00:00.000000000Z {OUTPUT}"))?;
    check(tenant)
}

pub(crate) fn check(tenant: &Tenant) -> Result<()> {
    let log = tenant.kubectl.output(&["logs", "job"])?;
    ensure!(log == OUTPUT, "the retained log has changed: {log:?}");
    Ok(())
}
