//! Runs the Pod of `cloud check` on its node. [`node_api::cloud_check`] describes the Pod.

use super::{POLL_INTERVAL, working_claim};
use crate::remote::printable;
use anyhow::{Context, Result, bail};
use controller_runtime::Client;
use node_api::cloud_check::{AGENT_IN_POD, AGENT_ON_NODE, COMMAND, IMAGE};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const NAMESPACE_PATH: &str = "/api/v1/namespaces/default";
const NAME: &str = "check";
const VOLUME_PATH: &str = "/volume";
const TIMEOUT: Duration = Duration::from_secs(300);
/// The length of the text of the Pod or its node that an error quotes.
const MAX_QUOTED_CHARS: usize = 1000;

/// The steps that the Pod takes.
pub(super) struct Steps {
    /// False if the server offers no volumes.
    pub(super) writes_volume: bool,
    /// The name to resolve through cluster DNS.
    pub(super) host_name: Option<String>,
}

impl Steps {
    /// Describes the steps after the Pod has succeeded.
    pub(super) fn describe(&self) -> String {
        let volume =
            if self.writes_volume { "wrote to a volume" } else { "had no volume (--max-cluster-storage is 0)" };
        match &self.host_name {
            Some(name) => format!("its Pod {volume} and resolved {name}"),
            None => format!("its Pod {volume}; to test DNS too, pass --resolve"),
        }
    }
}

/// Waits until the Pod has succeeded. `root` has the claim of `node`, and `cluster` gets the Pod.
pub(super) async fn run(root: &Client, cluster: &Client, node: &str, steps: &Steps) -> Result<()> {
    if steps.writes_volume {
        let claim = json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": NAME},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}},
        });
        let path = format!("{NAMESPACE_PATH}/persistentvolumeclaims");
        cluster.post_json::<Value>(&path, &claim).await.context("cannot create the volume of the check")?;
    }
    let pods_path = format!("{NAMESPACE_PATH}/pods");
    cluster
        .post_json::<Value>(&pods_path, &manifest(node, steps))
        .await
        .context("cannot create the Pod of the check")?;

    let started = Instant::now();
    while started.elapsed() < TIMEOUT {
        let pod: Value = cluster.get_json(&format!("{pods_path}/{NAME}")).await?;
        match pod["status"]["phase"].as_str() {
            Some("Succeeded") => return Ok(()),
            Some("Failed") => bail!("the check has failed in its Pod: {}", explain(cluster).await?),
            _ => {}
        }
        working_claim(root, node).await?;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("the check has failed, because its Pod did not finish in {TIMEOUT:?}: {}", explain(cluster).await?)
}

fn manifest(node: &str, steps: &Steps) -> Value {
    let mut command = vec![AGENT_IN_POD, COMMAND, VOLUME_PATH];
    command.extend(steps.host_name.as_deref());
    let volume = if steps.writes_volume {
        json!({"name": "volume", "persistentVolumeClaim": {"claimName": NAME}})
    } else {
        json!({"name": "volume", "emptyDir": {}})
    };
    let container = json!({
        "name": NAME, "image": IMAGE, "imagePullPolicy": "IfNotPresent", "command": command,
        "volumeMounts": [
            {"name": "agent", "mountPath": AGENT_IN_POD, "readOnly": true},
            {"name": "volume", "mountPath": VOLUME_PATH},
        ],
    });
    json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": NAME},
        "spec": {
            // No other node matches, so the scaler buys no second VM for this Pod.
            "nodeSelector": {"kubernetes.io/hostname": node},
            "restartPolicy": "Never", "terminationGracePeriodSeconds": 1, "automountServiceAccountToken": false,
            "containers": [container],
            "volumes": [{"name": "agent", "hostPath": {"path": AGENT_ON_NODE, "type": "File"}}, volume],
        },
    })
}

/// Returns the Pod's output, or else the warnings about it and its volume.
async fn explain(cluster: &Client) -> Result<String> {
    // A container that has not started has no log.
    let log = cluster.get_text(&format!("{NAMESPACE_PATH}/pods/{NAME}/log?tailLines=10")).await;
    let mut text = log.unwrap_or_default();
    if text.trim().is_empty() {
        let events: Value = cluster.get_json(&format!("{NAMESPACE_PATH}/events?fieldSelector=type%3DWarning")).await?;
        let messages = events["items"].as_array().into_iter().flatten().filter_map(|event| event["message"].as_str());
        text = Vec::from_iter(messages).join("\n");
    }
    if text.trim().is_empty() {
        return Ok("it has no output and no warning; see the server's log".to_owned());
    }
    Ok(printable(text.trim()).chars().take(MAX_QUOTED_CHARS).collect())
}
