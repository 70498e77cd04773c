//! The workspace controller: cleans up after the deletion of a user's account.
//!
//! A Workspace represents the account. The account's Cluster objects are stored in an isolated partition of the API
//! server (a *logical cluster*). `spec.cluster` is the name of that partition.
//!
//! The controller first deletes the Clusters. Each removal triggers another reconcile. When none are left, it purges
//! the partition and removes the Workspace's finalizer.

use crate::update::update_object;
use api::{Cluster, WORKSPACE_FINALIZER, Workspace};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, DeleteOptions, Informer, ListOptions, LogicalClusters, ObjectKey, Reconciler,
};
use scheduling::meta::name;
use std::sync::Arc;

pub(crate) struct WorkspaceReconciler {
    pub(crate) client: Client,
    pub(crate) workspaces: Informer<Workspace>,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
}

#[async_trait]
impl Reconciler for WorkspaceReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(workspace) = self.workspaces.store().get(key) else { return Ok(Action::Done) };
        let (Some(account), Some(_)) = (&workspace.spec.cluster, &workspace.metadata.deletion_timestamp) else {
            return Ok(Action::Done);
        };
        // The API server accepts no new Clusters in a terminating Workspace, so an empty list is final.
        let client = self.client.cluster(account.as_str());
        let clusters = match client.list::<Cluster>("", &ListOptions::default()).await {
            // An earlier attempt has purged the logical cluster.
            Err(error) if error.is_not_found() => Vec::new(),
            listed => listed?,
        };
        for cluster in clusters.iter().filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) {
            client.delete::<Cluster>("", name(&cluster.metadata), &DeleteOptions::default()).await?;
        }
        if !clusters.is_empty() {
            return Ok(Action::Done);
        }
        self.logical_clusters.purge(account).await?;
        let root = self.client.cluster(key.cluster.clone());
        update_object(&root, &key.name, workspace.metadata.uid.as_deref(), |workspace: &mut Workspace| {
            if let Some(finalizers) = &mut workspace.metadata.finalizers {
                finalizers.retain(|finalizer| finalizer != WORKSPACE_FINALIZER);
            }
        })
        .await?;
        tracing::info!(workspace = %key.name, "removed");
        Ok(Action::Done)
    }
}
