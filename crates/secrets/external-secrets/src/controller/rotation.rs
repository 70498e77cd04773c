//! Makes a change in a cluster's vault reach its ExternalSecrets before their next refresh.
//!
//! The reconciler marks the status of each affected ExternalSecret as outdated. That write is durable, and wakes the
//! cluster if it is hibernated. The reconciler reads through the API, which wakes no cluster, so a change that no
//! ExternalSecret uses leaves the cluster hibernated.

use super::{Context, ignore_deleted, store_key};
use crate::objects::{ClusterSecretStore, ExternalSecret, Object, SecretStore};
use crate::provider::full_path;
use crate::spec::{Refresh, Spec};
use crate::store_spec::StoreSpec;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, ClientError, Controller, ControllerOptions, ListOptions, ObjectKey, Patch, Reconciler,
};
use jiff::Timestamp;
use runtime::{BackoffOptions, TaskPolicy, TaskSet};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::broadcast::error::RecvError;

const WORKERS: usize = 2;

pub(super) fn start(context: Arc<Context>, tasks: &mut TaskSet) {
    // The name in a key is the path of the changed secret.
    let controller =
        Controller::new("secretrotations", ControllerOptions { workers: WORKERS, ..ControllerOptions::default() });
    let (queue, vaults, shutdown) = (controller.queue().clone(), context.vaults.clone(), tasks.shutdown().clone());
    let mut first_subscription = Some(vaults.subscribe());
    tasks.spawn("vault changes", TaskPolicy::Restart(BackoffOptions::default()), move || {
        let mut changes = first_subscription.take().unwrap_or_else(|| vaults.subscribe());
        let (queue, shutdown) = (queue.clone(), shutdown.clone());
        async move {
            loop {
                match shutdown.unless_triggered(changes.recv()).await {
                    Some(Ok(change)) => _ = queue.add(ObjectKey::new(change.cluster, "", change.path)),
                    Some(Err(RecvError::Lagged(count))) => {
                        tracing::warn!(
                            count,
                            "missed changes in clusters' vaults; they take effect at the next refresh"
                        );
                    }
                    Some(Err(RecvError::Closed)) | None => return Ok(()),
                }
            }
        }
    });
    controller.spawn(tasks, Arc::new(RotationReconciler(context)));
}

struct RotationReconciler(Arc<Context>);

#[async_trait]
impl Reconciler for RotationReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        ignore_deleted(self.mark_readers(&key.cluster, &key.name).await.map(|()| Action::Done))
    }
}

impl RotationReconciler {
    async fn mark_readers(&self, cluster: &Arc<str>, path: &str) -> Result<(), ClientError> {
        let (client, all) = (self.0.client.cluster(cluster.clone()), ListOptions::default());
        if self.0.has_own_operator(&client).await? {
            return Ok(());
        }
        let externals = client.list_without_managed_fields::<ExternalSecret>("", &all).await?;
        if externals.is_empty() {
            return Ok(());
        }
        let mut stores: Vec<Object> = client
            .list_without_managed_fields::<SecretStore>("", &all)
            .await?
            .into_iter()
            .map(|store| store.0)
            .collect();
        stores.extend(
            client.list_without_managed_fields::<ClusterSecretStore>("", &all).await?.into_iter().map(|store| store.0),
        );
        let mut directories = HashMap::new();
        for store in stores {
            if let Some(spec) = StoreSpec::parse(&store.spec).ok().filter(|spec| spec.vault.is_cluster_vault()) {
                directories.insert(ObjectKey::of(cluster.clone(), &store.metadata), spec.vault.path);
            }
        }
        // The value is unique, so that the write conflicts with a refresh that read the vault before this change.
        let outdated = format!("outdated-{}", Timestamp::now().as_nanosecond());
        let patch = Patch::Merge(json!({"status": {"syncedResourceVersion": outdated}}));
        let mut result = Ok(());
        for ExternalSecret(external) in externals {
            let key = ObjectKey::of(cluster.clone(), &external.metadata);
            if follows(&external, &key, path, &directories) {
                match client.patch_status::<ExternalSecret>(&key.namespace, &key.name, &patch).await {
                    // A webhook that rejects one object must not delay the others.
                    Err(error) if !error.is_not_found() => result = Err(error),
                    _ => {}
                }
            }
        }
        result
    }
}

/// Whether a change at `path` should refresh an ExternalSecret. `directories` has the `path` of each store that uses the
/// cluster's vault.
fn follows(external: &Object, key: &ObjectKey, path: &str, directories: &HashMap<ObjectKey, String>) -> bool {
    let Ok(spec) = Spec::parse(&external.spec) else { return false };
    if external.is_ready() && !matches!(spec.refresh(), Ok(Refresh::Every(_))) {
        return false;
    }
    let resolve = |store, relative: &str| Some(full_path(directories.get(&store_key(key, store))?, relative));
    spec.remote_refs().any(|(store, reference)| resolve(store, &reference.key).is_some_and(|read| read == path))
        || spec.finds().any(|(store, find)| resolve(store, &find.path).is_some_and(|prefix| path.starts_with(&prefix)))
}
