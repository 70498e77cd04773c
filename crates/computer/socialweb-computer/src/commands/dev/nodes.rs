//! Releases the VMs when the `dev down` command stops the development environment. Resumes their clusters when the
//! `dev up` command starts it again.
//!
//! VMs normally outlive the server, so the development environment must stop them explicitly. Each VM has a NodeClaim
//! object. Clusters and NodeClaims are stored in *workspaces*, which are separate management APIs: one per user
//! account, and `root` for the operator.

use super::POLL_INTERVAL;
use super::environment::Environment;
use super::market::{BIDDER_HANDLES, bidder_paths};
use crate::commands::account::workspace_clients;
use anyhow::{Context, Result, anyhow};
use api::{Cluster, NodeClaim};
use compute_api::{MachineId, NodeProvider};
use controller_runtime::{Client, ListOptions, Patch};
use microvm::{HostOptions, HostProvider};
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;

/// Distinguishes the Clusters that `dev down` stopped from those that their owners stopped.
const RESUME_LABEL: &str = "socialweb.computer/resume-on-dev-up";
const RELEASE_TIMEOUT: Duration = Duration::from_secs(180);

/// Stops every cluster that has nodes, and waits until the server has flushed their volumes and released them.
pub(super) async fn stop_clusters(environment: &Environment) -> Result<()> {
    let release_all = async {
        for workspace in workspace_clients(&environment.connect().await?).await? {
            release_nodes(&workspace).await?;
        }
        Ok(())
    };
    tokio::time::timeout(RELEASE_TIMEOUT, release_all).await.context("the nodes were not released in time")?
}

async fn release_nodes(workspace: &Client) -> Result<()> {
    let stop = Patch::Merge(json!({"metadata": {"labels": {RESUME_LABEL: "true"}}, "spec": {"running": false}}));
    loop {
        let claims: Vec<NodeClaim> = workspace.list("", &ListOptions::default()).await?;
        if claims.is_empty() {
            return Ok(());
        }
        for claim in claims {
            let name = &claim.spec.cluster_name;
            let cluster = workspace.get::<Cluster>("", name).await?;
            if cluster.is_some_and(|cluster| cluster.is_running() && cluster.metadata.deletion_timestamp.is_none()) {
                workspace.patch::<Cluster>("", name, &stop).await?;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Starts the clusters that [`stop_clusters`] stopped.
pub(super) async fn resume_clusters(root: &Client) -> Result<()> {
    let resume = Patch::Merge(json!({"metadata": {"labels": {RESUME_LABEL: null}}, "spec": {"running": null}}));
    for workspace in workspace_clients(root).await? {
        for cluster in workspace.list::<Cluster>("", &ListOptions::labels(RESUME_LABEL)).await? {
            workspace.patch::<Cluster>("", &cluster.metadata.name.unwrap_or_default(), &resume).await?;
        }
    }
    Ok(())
}

/// Destroys the VMs that are left after the daemon has exited, for example after a crash.
pub(super) async fn destroy_machines(environment: &Environment) -> Result<()> {
    for (provider, ids) in list_machines(environment).await? {
        for id in ids {
            provider.release(&id).await.map_err(|error| anyhow!("cannot destroy VM {id}: {error}"))?;
        }
    }
    Ok(())
}

/// Whether VMs are left after the daemon has exited.
pub(super) async fn has_machines(environment: &Environment) -> Result<bool> {
    Ok(list_machines(environment).await?.iter().any(|(_, ids)| !ids.is_empty()))
}

/// Lists the VMs of the server and of the bidders. Bidders are the sample hosts that rent out VMs.
async fn list_machines(environment: &Environment) -> Result<Vec<(HostProvider, Vec<MachineId>)>> {
    let bidders = BIDDER_HANDLES.map(|handle| bidder_paths(environment, handle));
    let mut machines = Vec::new();
    for paths in bidders.iter().chain([&environment.server_paths]) {
        if !paths.state()?.join("machines").try_exists()? {
            continue;
        }
        // This provider starts no VM, so it never reads the agent.
        let options = HostOptions::new(paths.state()?, paths.cache()?, PathBuf::from("/dev/null"));
        let provider = HostProvider::open(options).await.context("cannot check for remaining VMs")?;
        let ids = provider.list().await.map_err(|error| anyhow!("cannot list the VMs: {error}"))?;
        machines.push((provider, ids));
    }
    Ok(machines)
}
