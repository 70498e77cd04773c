//! The workspace controller: deletes the contents of a Workspace that is being deleted.
//!
//! A workspace is an isolated partition of the API server (a *logical cluster*) that can contain Clusters and further
//! Workspaces. `spec.cluster` is the name of that partition.
//!
//! The controller first deletes those children. Each removal triggers another reconcile. When none are left, it purges
//! the partition and removes the Workspace's finalizer. Every step can be repeated after a crash.

use crate::update::update_object;
use api::{CLUSTER_FINALIZER, Cluster, WORKSPACE_FINALIZER, Workspace};
use async_trait::async_trait;
use controller_runtime::{
    Action, ApiResource, BoxError, Change, Client, DeleteOptions, Informer, ListOptions, LogicalClusters, ObjectKey,
    Patch, Reconciler, Store,
};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use parking_lot::Mutex;
use scheduling::meta::name;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Concurrent deletions share an fsync.
const CONCURRENT_DELETIONS: usize = 16;

/// The keys of the Workspaces that are being deleted, by logical cluster. Clones share the same state.
#[derive(Clone, Default)]
pub(crate) struct Terminating(Arc<Mutex<BTreeMap<String, ObjectKey>>>);

impl Terminating {
    /// Creates an index that the informer keeps up to date.
    pub(crate) fn new(workspaces: &Informer<Workspace>) -> Self {
        let index = Self::default();
        let keys = index.0.clone();
        workspaces.store().on_change(move |change| {
            let mut keys = keys.lock();
            if let Some(cluster) = change.before.as_ref().and_then(|workspace| workspace.spec.cluster.as_ref()) {
                keys.remove(cluster);
            }
            let terminating = change.after.as_ref().filter(|workspace| workspace.metadata.deletion_timestamp.is_some());
            keys.extend(terminating.and_then(|workspace| Some((workspace.spec.cluster.clone()?, change.key.clone()))));
        });
        index
    }

    /// Maps a change of an object to the Workspace that contains it, if that is being deleted.
    pub(crate) fn parent_of<K>(&self) -> impl Fn(&Change<K>) -> Vec<ObjectKey> + Send + Sync + use<K> {
        let keys = self.0.clone();
        move |change| keys.lock().get(&*change.key.cluster).cloned().into_iter().collect()
    }
}

pub(crate) struct WorkspaceReconciler {
    pub(crate) client: Client,
    pub(crate) workspaces: Informer<Workspace>,
    pub(crate) clusters: Informer<Cluster>,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
}

#[async_trait]
impl Reconciler for WorkspaceReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(workspace) = self.workspaces.store().get(key) else { return Ok(Action::Done) };
        let (Some(cluster), Some(_)) = (&workspace.spec.cluster, &workspace.metadata.deletion_timestamp) else {
            return Ok(Action::Done);
        };
        let client = self.client.cluster(cluster.as_str());
        let has_workspaces = delete_children(&client, self.workspaces.store(), WORKSPACE_FINALIZER).await?;
        let has_clusters = delete_children(&client, self.clusters.store(), CLUSTER_FINALIZER).await?;
        if has_workspaces || has_clusters {
            return Ok(Action::Done);
        }
        self.logical_clusters.purge(cluster).await?;
        let parent = self.client.cluster(key.cluster.clone());
        update_object(&parent, &key.name, workspace.metadata.uid.as_deref(), |workspace: &mut Workspace| {
            if let Some(finalizers) = &mut workspace.metadata.finalizers {
                finalizers.retain(|finalizer| finalizer != WORKSPACE_FINALIZER);
            }
        })
        .await?;
        tracing::info!(workspace = %key, "removed");
        Ok(Action::Done)
    }
}

/// The next step in the removal of a child object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Delete,
    /// Its own controller is deleting its data.
    Wait,
    /// Its data is gone. The finalizers of users must not block the deletion of the enclosing workspace or account.
    RemoveFinalizers,
}

fn next_step(metadata: &ObjectMeta, own_finalizer: &str) -> Step {
    if metadata.deletion_timestamp.is_none() {
        Step::Delete
    } else if metadata.finalizers.iter().flatten().any(|finalizer| finalizer == own_finalizer) {
        Step::Wait
    } else {
        Step::RemoveFinalizers
    }
}

/// Advances the deletion of all objects of a kind in the client's workspace. Returns whether there were any.
async fn delete_children<K: ApiResource>(client: &Client, cache: &Store<K>, finalizer: &str) -> Result<bool, BoxError> {
    let cached = cache.in_cluster(client.cluster_name());
    if !cached.is_empty() && cached.iter().all(|child| next_step(child.metadata(), finalizer) == Step::Wait) {
        return Ok(true);
    }
    // The API server accepts no new children in a terminating Workspace, so an empty list is final.
    let children = match client.list_without_managed_fields::<K>("", &ListOptions::default()).await {
        // An earlier attempt has purged the logical cluster.
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    let steps: Vec<_> = children.iter().map(|child| advance::<K>(client, child.metadata(), finalizer)).collect();
    stream::iter(steps).buffer_unordered(CONCURRENT_DELETIONS).try_collect::<()>().await?;
    Ok(!children.is_empty())
}

async fn advance<K: ApiResource>(client: &Client, child: &ObjectMeta, finalizer: &str) -> Result<(), BoxError> {
    let result = match next_step(child, finalizer) {
        Step::Wait => Ok(()),
        Step::Delete => client.delete::<K>("", name(child), &DeleteOptions::default()).await,
        Step::RemoveFinalizers => {
            let patch = Patch::Merge(json!({"metadata": {"uid": child.uid, "finalizers": null}}));
            client.patch::<K>("", name(child), &patch).await.map(drop)
        }
    };
    match result {
        Err(error) if !error.is_not_found() => Err(error.into()),
        _ => Ok(()),
    }
}
