//! The volume provisioner: computes the [`plan`] for each cluster and executes its steps.
//!
//! A volume is a disk image on the host. A new image is *pending*. It is *committed* (made permanent) once its
//! PersistentVolume exists.
//!
//! One provisioner serves all clusters. `logical_cluster` is a cluster's unique ID. The clusters of an *account* (a
//! tenant) share a capacity limit, so they are reconciled together under the account's ID. A cluster without an account
//! is reconciled under its own ID.

use crate::Options;
use crate::accounts::{Accounts, Budget, queue_key, used_bytes};
use crate::files::ImageFiles;
use crate::objects::{self, FINALIZER, PROVISIONED_BY, RESIZE_PENDING, name, quantity, volume_handle};
use crate::plan::{PROVISIONING_FAILED, RESIZE_FAILED, Snapshot, Step, plan};
use api::Cluster;
use api::account::{account_of, is_account_id};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, DeleteOptions, EventRecorder, Hibernation, ObjectKey, Patch, Reconciler, Store,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use node_api::volume::DRIVER;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Maps a cluster's ID to its storage limit in bytes, if it sets one.
#[derive(Clone, Default)]
pub(crate) struct StorageLimits(Arc<Mutex<BTreeMap<String, u64>>>);

impl StorageLimits {
    /// Records the limit of a changed `Cluster`. Returns the key to reconcile if the limit has changed, or if the
    /// cluster was added to or removed from an account.
    pub(crate) fn apply(&self, change: &Change<Cluster>) -> Option<ObjectKey> {
        let logical_cluster = change.object().status.logical_cluster.as_deref()?;
        let limit = change.after.as_ref().and_then(|cluster| cluster.spec.storage.limit_mi_b);
        let limit = limit.map(|mib| u64::try_from(mib).unwrap_or_default() << 20);
        let mut limits = self.0.lock();
        let previous = match limit {
            Some(limit) => limits.insert(logical_cluster.to_owned(), limit),
            None => limits.remove(logical_cluster),
        };
        let changes_account =
            account_of(logical_cluster).is_some() && change.before.is_some() != change.after.is_some();
        (previous != limit || changes_account).then(|| queue_key(logical_cluster))
    }

    fn get(&self, cluster: &str) -> u64 {
        self.0.lock().get(cluster).copied().unwrap_or(u64::MAX)
    }
}

pub(crate) struct Provisioner {
    pub client: Client,
    pub claims: Store<PersistentVolumeClaim>,
    pub volumes: Store<PersistentVolume>,
    pub limits: StorageLimits,
    pub accounts: Accounts,
    pub hibernation: Hibernation,
    pub events: EventRecorder,
    pub options: Options,
}

#[async_trait]
impl Reconciler for Provisioner {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        if is_account_id(&key.cluster) {
            self.reconcile_account(&key.cluster).await
        } else {
            self.reconcile_cluster(&key.cluster, None).await
        }
    }
}

impl Provisioner {
    /// Reconciles an account's clusters in turn, each against the capacity that the others leave free.
    async fn reconcile_account(&self, account: &str) -> Result<Action, BoxError> {
        let Some(limit) = self.accounts.limit(account) else { return Ok(Action::Done) };
        let clusters = self.accounts.logical_clusters(account);
        let mut account_bytes = used_bytes(&self.options.state_dir, &clusters).await?;
        let mut action = Action::Done;
        for cluster in &clusters {
            let cluster_bytes = || used_bytes(&self.options.state_dir, std::slice::from_ref(cluster));
            let used_elsewhere = account_bytes.saturating_sub(cluster_bytes().await?);
            let budget = Some(Budget { limit, used_elsewhere });
            if let retry @ Action::After(_) = self.reconcile_cluster(&cluster.as_str().into(), budget).await? {
                action = retry;
            }
            account_bytes = used_elsewhere + cluster_bytes().await?;
        }
        Ok(action)
    }

    async fn reconcile_cluster(&self, cluster: &Arc<str>, account: Option<Budget>) -> Result<Action, BoxError> {
        // The caches lack the claims and volumes of a hibernated cluster. Its images still count for its account.
        if !self.hibernation.is_loaded(cluster) {
            return Ok(Action::Done);
        }
        let (client, files) = (self.client.cluster(cluster.clone()), ImageFiles::new(&self.options, cluster));
        let files_to_list = files.clone();
        let snapshot = Snapshot {
            images: runtime::spawn_blocking(move || files_to_list.list()).await??,
            claims: self.claims.in_cluster(cluster),
            volumes: self.volumes.in_cluster(cluster),
            max_bytes: self.limits.get(cluster).min(self.options.max_cluster_bytes),
            max_volumes: self.options.max_cluster_volumes,
            account,
        };
        let mut action = Action::Done;
        for step in plan(&snapshot) {
            let Err(error) = self.execute(&client, &files, &step).await else { continue };
            action = Action::After(RETRY_INTERVAL);
            let message = runtime::error_chain(&*error);
            match step {
                Step::Provision { claim, .. } => self.events.warning(cluster, claim, PROVISIONING_FAILED, message),
                Step::Expand { claim, .. } => self.events.warning(cluster, claim, RESIZE_FAILED, message),
                Step::Delete(volume) => self.events.warning(cluster, volume, "VolumeFailedDelete", message),
                _ => tracing::warn!(%cluster, error = message, "cannot update a volume"),
            }
        }
        Ok(action)
    }

    async fn execute(&self, client: &Client, files: &ImageFiles, step: &Step<'_>) -> Result<(), BoxError> {
        match *step {
            Step::Provision { claim, bytes } => self.provision(client, files, claim, bytes).await?,
            Step::Expand { claim, volume, bytes } => expand(client, files, claim, volume, bytes).await?,
            Step::Reject { claim, reason, ref message } => {
                self.events.warning(client.cluster_name(), claim, reason, message)
            }
            Step::Commit(handle) => files.run_blocking(handle, ImageFiles::commit).await.map(drop)?,
            Step::Discard(handle) => files.run_blocking(handle, ImageFiles::discard_pending).await?,
            Step::Adopt(volume) => {
                let finalizers: Vec<&str> = other_finalizers(volume).chain([FINALIZER]).collect();
                let metadata = json!({"finalizers": finalizers, "annotations": {PROVISIONED_BY: DRIVER}});
                patch_metadata(client, volume, metadata).await?;
            }
            Step::Retain(volume) => remove_volume_object(client, volume).await?,
            Step::Delete(volume) => {
                // The cache may lag behind a user who has just changed the policy or bound the volume again.
                let live = client.get::<PersistentVolume>("", name(&volume.metadata)).await?;
                if live.is_some_and(|live| live.metadata.resource_version == volume.metadata.resource_version) {
                    files.run_blocking(volume_handle(volume).unwrap_or_default(), ImageFiles::delete).await?;
                    remove_volume_object(client, volume).await?;
                }
            }
        }
        Ok(())
    }

    async fn provision(
        &self,
        client: &Client,
        files: &ImageFiles,
        claim: &PersistentVolumeClaim,
        bytes: u64,
    ) -> Result<(), BoxError> {
        let class_name = objects::class_name(claim);
        let class = client.get::<StorageClass>("", class_name).await?.filter(|class| class.provisioner == DRIVER);
        let class =
            class.ok_or_else(|| format!("there is no StorageClass {class_name:?} with the provisioner {DRIVER}"))?;
        let volume = objects::new_volume(claim, &class, bytes)?;
        let handle = name(&volume.metadata);
        files.run_blocking(handle, move |files, handle| files.create(handle, bytes)).await?;
        match client.create(&volume).await {
            Err(error) if error.is_already_exists() => return Ok(()),
            created => self.volumes.observe(client.cluster_name(), &created?),
        }
        files.run_blocking(handle, ImageFiles::commit).await?;
        let message = format!("Successfully provisioned volume {handle}");
        self.events.normal(client.cluster_name(), claim, "ProvisioningSucceeded", message);
        Ok(())
    }
}

async fn expand(
    client: &Client,
    files: &ImageFiles,
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    bytes: u64,
) -> Result<(), BoxError> {
    files
        .run_blocking(volume_handle(volume).unwrap_or_default(), move |files, handle| files.grow(handle, bytes))
        .await?;
    let capacity = json!({"spec": {"capacity": {"storage": quantity(bytes)}}});
    client.patch::<PersistentVolume>("", name(&volume.metadata), &Patch::Merge(capacity)).await?;
    let message = "Waiting for a node that mounts the volume to grow its file system.";
    let pending = json!({"conditions": [{"type": RESIZE_PENDING, "status": "True", "message": message}]});
    patch_claim_status(client, claim, pending).await.map(drop)
}

/// Applies a strategic merge patch. Returns false if the claim has changed since it was read.
pub(crate) async fn patch_claim_status(
    client: &Client,
    claim: &PersistentVolumeClaim,
    status: Value,
) -> Result<bool, BoxError> {
    let patch =
        Patch::Strategic(json!({"metadata": {"resourceVersion": claim.metadata.resource_version}, "status": status}));
    let namespace = claim.metadata.namespace.as_deref().unwrap_or_default();
    ignore_conflict(client.patch_status::<PersistentVolumeClaim>(namespace, name(&claim.metadata), &patch).await)
}

/// Deletes a PersistentVolume, or removes the finalizer if it is being deleted.
async fn remove_volume_object(client: &Client, volume: &PersistentVolume) -> Result<(), BoxError> {
    if volume.metadata.deletion_timestamp.is_some() {
        return patch_metadata(client, volume, json!({"finalizers": other_finalizers(volume).collect::<Vec<_>>()}))
            .await;
    }
    let options =
        DeleteOptions::default().with_resource_version(volume.metadata.resource_version.clone().unwrap_or_default());
    ignore_conflict(client.delete::<PersistentVolume>("", name(&volume.metadata), &options).await).map(drop)
}

async fn patch_metadata(client: &Client, volume: &PersistentVolume, mut metadata: Value) -> Result<(), BoxError> {
    metadata["resourceVersion"] = json!(volume.metadata.resource_version);
    let patch = Patch::Merge(json!({"metadata": metadata}));
    ignore_conflict(client.patch::<PersistentVolume>("", name(&volume.metadata), &patch).await).map(drop)
}

fn other_finalizers(volume: &PersistentVolume) -> impl Iterator<Item = &str> {
    volume.metadata.finalizers.iter().flatten().map(String::as_str).filter(|finalizer| *finalizer != FINALIZER)
}

/// Returns whether a write was applied. A conflict or a missing object is not an error, because the change that caused
/// it triggers another reconcile.
fn ignore_conflict<T>(result: Result<T, controller_runtime::ClientError>) -> Result<bool, BoxError> {
    match result {
        Ok(_) => Ok(true),
        Err(error) if error.is_conflict() || error.is_not_found() => Ok(false),
        Err(error) => Err(error.into()),
    }
}
