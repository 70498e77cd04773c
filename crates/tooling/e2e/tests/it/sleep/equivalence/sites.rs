//! Sites that respond with the version of their image, so that a test can change everything around that image.

use crate::images::{BUSYBOX_SCRIPT, create_layer};
use crate::volumes::shell;
use anyhow::Result;
use e2e::{Kubectl, Registry, TestEnv, WAIT_TIMEOUT, until};
use serde_json::json;

pub(super) const IMPORTED_IMAGE: &str = "localhost/site:1";
pub(super) const PULL_SECRET: &str = "login";

/// Pushes a version as `latest`, and returns the image's name.
pub(super) fn push(env: &TestEnv, registry: &Registry, version: u32) -> Result<String> {
    let script = format!("{BUSYBOX_SCRIPT}; mkdir www; printf {version} > www/index.html");
    let layer = create_layer(env, &format!("site-{version}"), &script)?;
    let config = json!({"Cmd": ["sh", "-c", "trap exit TERM; busybox httpd -f -h /www & wait"]});
    registry.push("site:latest", &[&layer], &config)
}

/// Deploys version 1 as `tagged` and `restarted`, which pull it, and as `imported`. Returns the name of the pulled image.
pub(super) fn deploy(env: &TestEnv, kubectl: &Kubectl, registry: &Registry) -> Result<String> {
    let image = push(env, registry, 1)?;
    let archive = env.directory().join("site.tar");
    registry.save(&image, &archive, IMPORTED_IMAGE)?;
    env.run(&["admin", "image", "import", &archive.to_string_lossy()])?;
    registry.create_secret(kubectl, PULL_SECRET)?;
    for (name, image) in [("tagged", image.as_str()), ("restarted", image.as_str()), ("imported", IMPORTED_IMAGE)] {
        let labels = json!({"app": name});
        let probe =
            json!({"tcpSocket": {"port": 80}, "periodSeconds": 1, "timeoutSeconds": 20, "failureThreshold": 20});
        let container = json!({"name": "site", "image": image, "readinessProbe": probe});
        let spec = json!({"containers": [container], "imagePullSecrets": [{"name": PULL_SECRET}]});
        let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name},
            "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": spec}}});
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"selector": labels, "ports": [{"port": 80}]}});
        kubectl.apply(&json!({"apiVersion": "v1", "kind": "List", "items": [deployment, service]}).to_string())?;
    }
    Ok(image)
}

/// Sends one request to each site.
pub(super) fn get_versions(kubectl: &Kubectl) -> Result<String> {
    let script =
        r#"for site in tagged restarted imported; do printf "$site="; wget -qO- "http://$site/"; printf ' '; done"#;
    shell(kubectl, "peer-0", script)
}

/// Restarts the site `restarted`, and waits until its old Pod is gone.
pub(super) fn restart(kubectl: &Kubectl) -> Result<()> {
    let list_pods = || kubectl.names(&["pods", "--selector=app=restarted"]);
    let old_pods = list_pods()?;
    kubectl.run_ok(&["rollout", "restart", "deployment/restarted"])?;
    until("the end of the rollout", WAIT_TIMEOUT, || Ok(!list_pods()?.iter().any(|pod| old_pods.contains(pod))))
}

pub(super) fn count_requests(registry: &Registry) -> Result<usize> {
    Ok(registry.requests("GET", "")? + registry.requests("HEAD", "")?)
}
