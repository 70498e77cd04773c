//! Gives the clusters in a drill copy the protections of a fork, because they have the data and the credentials of the
//! original's apps.

use anyhow::{Context, Result};
use api::Cluster;
use api::access::{AccessMode, MODE_ANNOTATION};
use api::outbound::{self, Outbound};
use controller_runtime::{Client, ListOptions, Patch};
use deploy::isolation::Change;
use replicas::{Shard, Shards};
use serde_json::json;

/// Marks a Cluster that a drill copy has blocked, so that a restart does not undo what its owner has allowed.
const BLOCKED_ANNOTATION: &str = "socialweb.computer/blocked-by-drill";
/// Names the workspace of a Cluster in a list across workspaces.
const WORKSPACE_ANNOTATION: &str = "kcp.io/cluster";

/// Makes each cluster in `shards` private, blocks its connections and suspends its CronJobs, once. It must return before their controllers start.
pub(crate) async fn block_clusters(client: &Client, shards: Shards) -> Result<()> {
    let clusters = client.list::<Cluster>("", &ListOptions::default()).await;
    for cluster in clusters.context("cannot list the clusters of the drill copy")? {
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let annotations = cluster.metadata.annotations.clone().unwrap_or_default();
        let workspace = annotations.get(WORKSPACE_ANNOTATION).context("a listed cluster has no workspace")?;
        let logical_cluster = cluster.status.logical_cluster.as_ref().unwrap_or(workspace);
        if annotations.contains_key(BLOCKED_ANNOTATION) || !shards.contains(Shard::of(logical_cluster)) {
            continue;
        }
        let workspace = client.cluster(workspace.as_str());
        if cluster.status.logical_cluster.is_some() {
            let change = Change { outbound: Some(Outbound::Block), suspend_cron_jobs: Some(true) };
            // A tenant's admission webhook can refuse this, which must not keep the server from starting.
            if let Err(error) = change.apply(&workspace, &client.cluster(logical_cluster.as_str()), &cluster).await {
                tracing::warn!(cluster = name, %error, "cannot suspend the CronJobs of a cluster in the drill copy");
            }
        }
        let changes = json!({
            outbound::ANNOTATION: Outbound::Block,
            MODE_ANNOTATION: AccessMode::Private.as_str(),
            BLOCKED_ANNOTATION: "true",
        });
        let patch = Patch::Merge(json!({"metadata": {"annotations": changes}}));
        let patched = workspace.patch::<Cluster>("", name, &patch).await;
        patched.with_context(|| format!("cannot protect the cluster {name} of the drill copy"))?;
    }
    Ok(())
}
