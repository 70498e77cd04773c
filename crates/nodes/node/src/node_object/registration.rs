//! Creates the Node, and keeps its stored status equal to the machine's.

use super::{MachineInfo, NodeOptions, build_node, build_status, now_rfc3339, preserve_transition_times};
use crate::stored_status::AcknowledgedWrite;
use crate::watch::Change;
use controller_runtime::{ApiKind, Client, ClientError, Patch};
use k8s_openapi::api::core::v1::Node;
use node_api::BootConfig;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use tokio::time::Instant;

/// This node's object, as a watch of Nodes last showed it. Clones share it.
#[derive(Clone)]
pub(crate) struct WatchedNode {
    name: String,
    latest: Arc<Mutex<Node>>,
}

impl WatchedNode {
    pub(crate) fn apply(&self, change: &Change<Node>) {
        let nodes = match change {
            Change::Listed(nodes) => nodes.as_slice(),
            Change::Applied(node) => std::slice::from_ref(node),
            Change::Deleted(_) => return,
        };
        if let Some(own) = nodes.iter().find(|node| node.metadata.name.as_ref() == Some(&self.name)) {
            self.latest.lock().clone_from(own);
        }
    }

    fn has_overwritten(&self, write: &AcknowledgedWrite) -> bool {
        let node = self.latest.lock();
        write.is_overwritten_by(node.metadata.resource_version.as_deref(), &node.status)
    }
}

/// The registered Node, and the state of its status writes.
pub(crate) struct Registration {
    pub(crate) uid: String,
    pub(crate) watched: WatchedNode,
    /// `None` after a write that failed.
    last_write: Option<AcknowledgedWrite>,
    written_at: Instant,
    pending_writes: u32,
}

impl Registration {
    /// Creates or updates the Node.
    pub(crate) async fn create(
        client: &Client,
        config: &BootConfig,
        machine: &MachineInfo,
        options: &NodeOptions,
    ) -> Result<Self, ClientError> {
        let nodes = client.dynamic(ApiKind::of::<Node>());
        let desired = build_node(config, machine, options, &now_rfc3339());
        let (stored, has_status) = match nodes.create("", &desired).await {
            Ok(stored) => {
                let has_status = stored["status"]["nodeInfo"]["bootID"] == desired["status"]["nodeInfo"]["bootID"];
                (stored, has_status)
            }
            Err(error) if error.is_already_exists() => {
                let patch = json!({"metadata": {"labels": desired["metadata"]["labels"]}, "spec": desired["spec"]});
                (nodes.patch("", &config.node_name, &Patch::Strategic(patch)).await?, false)
            }
            Err(error) => return Err(error),
        };
        let mut registration = Self {
            uid: stored["metadata"]["uid"].as_str().unwrap_or_default().to_owned(),
            watched: WatchedNode { name: config.node_name.clone(), latest: Arc::default() },
            last_write: has_status.then(|| acknowledge(&desired["status"], &stored)),
            written_at: Instant::now(),
            pending_writes: 0,
        };
        registration.sync_status(client, config, machine, options).await?;
        Ok(registration)
    }

    /// Makes the next `count` calls of [`Self::sync_status`] write. A failed one does not count.
    pub(super) fn request_writes(&mut self, count: u32) {
        self.pending_writes = self.pending_writes.max(count);
    }

    /// Writes the whole status if a write was requested or is due, or if the stored status may differ.
    pub(super) async fn sync_status(
        &mut self,
        client: &Client,
        config: &BootConfig,
        machine: &MachineInfo,
        options: &NodeOptions,
    ) -> Result<(), ClientError> {
        let is_stored = self.last_write.as_ref().is_some_and(|write| !self.watched.has_overwritten(write));
        if is_stored && self.pending_writes == 0 && self.written_at.elapsed() < options.status_interval {
            return Ok(());
        }
        let nodes = client.dynamic(ApiKind::of::<Node>());
        let mut status = build_status(config, machine, options, &now_rfc3339());
        if let Some(old) = nodes.get("", &config.node_name).await? {
            preserve_transition_times(&mut status, &old["status"]);
        }
        let patch = Patch::Strategic(json!({"status": status}));
        self.last_write = None;
        let stored = nodes.patch_subresource("", &config.node_name, "status", &patch).await?;
        self.last_write = Some(acknowledge(&status, &stored));
        self.written_at = Instant::now();
        self.pending_writes = self.pending_writes.saturating_sub(1);
        Ok(())
    }
}

fn acknowledge(status: &Value, response: &Value) -> AcknowledgedWrite {
    AcknowledgedWrite::new(status, response["metadata"]["resourceVersion"].as_str(), &response["status"])
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::FakeApi;

    #[tokio::test]
    async fn the_status_is_written_again_only_if_the_stored_one_differs() {
        let client = Client::new(Arc::new(FakeApi::default()), "c");
        let nodes = client.dynamic(ApiKind::of::<Node>());
        let config: BootConfig = test_support::from_value(json!({
            "server": "", "cluster": "c", "nodeName": "n", "certificateAuthority": "", "podCidr": "10.244.0.0/24",
            "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16", "clusterDns": "10.96.0.10",
            "clusterDomain": "cluster.local",
        }))
        .unwrap();
        let machine = MachineInfo::observe("10.244.0.1".into(), "/");
        let options = NodeOptions::default();
        let mut registration = Registration::create(&client, &config, &machine, &options).await.unwrap();
        for (change, is_written) in [
            (json!({"capacity": {"example.com/dongle": "1"}}), false),
            (json!({"conditions": [{"type": "Ready", "status": "Unknown"}]}), true),
            (json!({"capacity": {"example.com/dongle": "2"}}), false),
            (json!({"allocatable": {"pods": "1"}}), true),
        ] {
            let patch = Patch::Merge(json!({"status": change}));
            let changed = nodes.patch_subresource("", "n", "status", &patch).await.unwrap();
            registration.watched.apply(&Change::Applied(test_support::from_value(changed).unwrap()));
            let previous_write = registration.written_at;
            registration.sync_status(&client, &config, &machine, &options).await.unwrap();
            assert_eq!(registration.written_at != previous_write, is_written, "{change}");

            let status = nodes.get("", "n").await.unwrap().unwrap()["status"].take();
            assert!(
                conditions::find_with_status(conditions::of_status(&status), "Ready", "True").is_some(),
                "{status}"
            );
            assert_eq!(status["allocatable"]["pods"], options.max_pods.to_string());
            assert!(status["capacity"]["example.com/dongle"].is_string(), "{status}");
        }
    }
}
