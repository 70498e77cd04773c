//! Blocks the outbound connections of the clusters in a drill copy, which has the credentials of the original's apps.

use anyhow::{Context, Result};
use api::Cluster;
use api::outbound::{self, Outbound};
use controller_runtime::{Client, ListOptions, Patch};
use replicas::{Shard, Shards};
use serde_json::json;

/// Marks a Cluster that a drill copy has blocked, so that a restart does not undo `--outbound allow`.
const BLOCKED_ANNOTATION: &str = "socialweb.computer/blocked-by-drill";
/// Names the workspace of a Cluster in a list across workspaces.
const WORKSPACE_ANNOTATION: &str = "kcp.io/cluster";

/// Blocks each cluster in `shards` once. It must return before their controllers start.
pub(crate) async fn block_clusters(client: &Client, shards: Shards) -> Result<()> {
    let clusters = client.list::<Cluster>("", &ListOptions::default()).await;
    for cluster in clusters.context("cannot list the clusters of the drill copy")? {
        let name = cluster.metadata.name.unwrap_or_default();
        let annotations = cluster.metadata.annotations.unwrap_or_default();
        let workspace = annotations.get(WORKSPACE_ANNOTATION).context("a listed cluster has no workspace")?;
        let logical_cluster = cluster.status.logical_cluster.as_ref().unwrap_or(workspace);
        if annotations.contains_key(BLOCKED_ANNOTATION) || !shards.contains(Shard::of(logical_cluster)) {
            continue;
        }
        let changes = json!({outbound::ANNOTATION: Outbound::Block, BLOCKED_ANNOTATION: "true"});
        let patch = Patch::Merge(json!({"metadata": {"annotations": changes}}));
        let patched = client.cluster(workspace.as_str()).patch::<Cluster>("", &name, &patch).await;
        patched.with_context(|| format!("cannot block the outbound connections of the cluster {name}"))?;
    }
    Ok(())
}
