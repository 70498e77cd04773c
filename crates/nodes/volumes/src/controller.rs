//! The volume provisioner: computes the [`plan`] for each cluster and executes its steps.
//!
//! A volume is a disk image on the host. A new image is *pending*. It is *committed* (made permanent) once its
//! PersistentVolume exists.
//!
//! One provisioner serves all clusters. `logical_cluster` is a cluster's unique ID. The clusters of an *account* (a
//! tenant) share a capacity limit, so they are reconciled together under the account's ID. A cluster without an account
//! is reconciled under its own ID.

use crate::Options;
use crate::accounts::{Accounts, Budget, account_bytes, has_other_charges, queue_key, used_bytes};
use crate::files::{Format, ImageFiles, ImageState};
use crate::objects::{self, FINALIZER, PROVISIONED_BY, RESIZE_PENDING, VOLUME_MISSING, name, quantity, volume_handle};
use crate::patches::{self, ignore_conflict};
use crate::plan::{Inventory, Owner, PROVISIONING_FAILED, RESIZE_FAILED, Step, plan};
use crate::snapshots::objects::{
    Content, UPSTREAM_CONTENT_FINALIZER, VolumeSnapshot, error_status, is_snapshot_handle,
};
use crate::suspended_nodes::SuspendedClusters;
use crate::usage::PendingReports;
use api::Cluster;
use api::account::{account_of, is_account_id};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, DeleteOptions, EventRecorder, Hibernation, ObjectKey, Patch, Queue, Reconciler,
    Store,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use node_api::volume::DRIVER;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How often a cluster is planned again while it waits for a change that no watch reports: the end of its account's
/// [other charges](has_other_charges), free space on the host's disk, or the return of a missing image.
const STORAGE_POLL_INTERVAL: Duration = Duration::from_secs(30);
const MISSING_MESSAGE: &str = "The host has no image with the volumeHandle of this claim's volume. Ask the operator \
                               to check the server (CLI: `doctor`), or restore the cluster from a backup.";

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
    pub snapshots: Store<VolumeSnapshot>,
    pub contents: Store<Content>,
    /// The queue of the controller that copies images.
    pub copies: Queue<ObjectKey>,
    pub limits: StorageLimits,
    pub suspended_clusters: SuspendedClusters,
    pub reports: Arc<PendingReports>,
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
        let mut account_bytes = account_bytes(&self.options.state_dir, account, &clusters).await?;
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
        let inventory = Inventory {
            images: runtime::spawn_blocking(move || files_to_list.list()).await??,
            claims: self.claims.in_cluster(cluster),
            volumes: self.volumes.in_cluster(cluster),
            snapshots: self.snapshots.in_cluster(cluster),
            contents: self
                .contents
                .in_cluster(cluster)
                .into_iter()
                .filter(|content| content.has_built_in_driver())
                .collect(),
            max_bytes: self.limits.get(cluster).min(self.options.max_cluster_bytes),
            max_volumes: self.options.max_cluster_volumes,
            account,
        };
        let steps = plan(&inventory);
        let mut action = Action::Done;
        if steps.iter().any(|step| matches!(step, Step::ReportMissing(_))) {
            action = Action::After(STORAGE_POLL_INTERVAL);
        }
        if steps.iter().any(|step| matches!(step, Step::Reject { .. }))
            && let Some(account) = account_of(cluster)
            && has_other_charges(&self.options.state_dir, account, &self.accounts.logical_clusters(account)).await?
        {
            action = Action::After(STORAGE_POLL_INTERVAL);
        }
        // A failure must not prevent the steps, which may free space on a full disk.
        if let Err(error) = self.record_images(cluster, &inventory).await {
            tracing::warn!(%cluster, %error, "cannot record the images of volumes");
            action = Action::After(RETRY_INTERVAL);
        }
        for step in &steps {
            // The change would make the saved memory unusable. The request wakes the cluster.
            if matches!(step, Step::Expand { .. }) && self.suspended_clusters.contains(cluster) {
                continue;
            }
            let Err(error) = self.execute(&client, &files, step).await else { continue };
            action = Action::After(RETRY_INTERVAL);
            let message = runtime::error_chain(&*error);
            match *step {
                Step::Provision { claim, .. } | Step::Reserve { owner: Owner::Claim(claim), .. } => {
                    self.events.warning(cluster, claim, PROVISIONING_FAILED, message)
                }
                Step::Reserve { owner: Owner::Content(content), .. } => {
                    if let Err(error) = report_content_error(&client, content, &message).await {
                        tracing::debug!(%cluster, error = runtime::error_chain(&*error), "cannot report a failed snapshot");
                    }
                }
                Step::ReleaseContent { content, .. } => {
                    self.events.warning(cluster, content, "SnapshotDeleteError", message)
                }
                Step::Expand { claim, .. } => self.events.warning(cluster, claim, RESIZE_FAILED, message),
                Step::Delete(volume) | Step::Retain(volume) => {
                    self.events.warning(cluster, volume, "VolumeFailedDelete", message)
                }
                _ => tracing::warn!(%cluster, error = message, "cannot update a volume"),
            }
        }
        match self.track_usage(&client, &inventory, &steps).await {
            Ok(true) if matches!(action, Action::Done) => action = Action::After(STORAGE_POLL_INTERVAL),
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(%cluster, error = runtime::error_chain(&*error), "cannot record the use of volumes");
                action = Action::After(RETRY_INTERVAL);
            }
        }
        Ok(action)
    }

    /// Records the committed images that lack a record, for example after a crash.
    async fn record_images(&self, cluster: &str, inventory: &Inventory) -> io::Result<()> {
        let committed = inventory.images.iter().filter(|(_, image)| image.state == ImageState::Committed);
        let handles: Vec<&str> = committed.map(|(handle, _)| handle.as_str()).collect();
        if handles.is_empty() {
            return Ok(());
        }
        self.options.records.record_images(cluster, &handles).await
    }

    /// Makes an image permanent, records that it must exist, and returns its size.
    async fn commit(&self, client: &Client, files: &ImageFiles, handle: &str) -> io::Result<u64> {
        let bytes = files.run_blocking(handle, ImageFiles::commit).await?;
        self.options.records.record_images(client.cluster_name(), &[handle]).await?;
        Ok(bytes)
    }

    /// Removes the record first, so that a concurrent backup does not take the image for a missing one.
    async fn delete(&self, client: &Client, files: &ImageFiles, handle: &str) -> io::Result<()> {
        self.options.records.forget_image(client.cluster_name(), handle).await?;
        files.run_blocking(handle, ImageFiles::delete).await
    }

    /// Removes the record of an image that is missing, because the user deletes its object.
    async fn forget_if_missing(&self, client: &Client, files: &ImageFiles, handle: &str) -> io::Result<()> {
        if !stored_files::is_valid_handle(handle)
            || files.run_blocking(handle, |files, handle| files.path(handle)?.try_exists()).await?
        {
            return Ok(());
        }
        self.options.records.require_mounted().await?;
        self.options.records.forget_image(client.cluster_name(), handle).await
    }

    async fn execute(&self, client: &Client, files: &ImageFiles, step: &Step<'_>) -> Result<(), BoxError> {
        if matches!(step, Step::Provision { .. } | Step::Reserve { .. }) {
            self.options.records.require_mounted().await?;
        }
        match *step {
            Step::Provision { claim, bytes } => self.provision(client, files, claim, bytes).await?,
            Step::Expand { claim, volume, bytes } => {
                // A truncated image that has grown again would count as intact.
                let image = stored_files::image_name(volume_handle(volume).unwrap_or_default());
                if self.options.records.truncated_images(client.cluster_name()).await?.contains(&image) {
                    return Err("the volume's image is truncated; restore the cluster from a backup".into());
                }
                expand(client, files, claim, volume, bytes).await?
            }
            Step::Reject { claim, reason, ref message } => {
                self.events.warning(client.cluster_name(), claim, reason, message)
            }
            Step::ReportMissing(claim) => self.report_missing(client, claim).await?,
            Step::ReportFound(claim) => {
                let status = json!({"conditions": [{"type": VOLUME_MISSING, "$patch": "delete"}]});
                patch_claim_status(client, claim, status).await?;
            }
            Step::Commit(handle) => self.commit(client, files, handle).await.map(drop)?,
            Step::Discard(handle) => files.run_blocking(handle, ImageFiles::discard_pending).await?,
            Step::Reserve { owner, ref source, bytes } => self.reserve(client, files, owner, source, bytes).await?,
            Step::Copy(handle) => self.start_copy(client, handle),
            Step::Adopt(volume) => {
                let mut patch = patches::add_finalizer(volume);
                patch["metadata"]["annotations"] = json!({PROVISIONED_BY: DRIVER});
                patches::merge(client, volume, patch).await?;
            }
            Step::Retain(volume) => {
                let handle = volume_handle(volume).unwrap_or_default();
                let volumes = self.volumes.in_cluster(client.cluster_name());
                if volumes.iter().filter(|other| volume_handle(other) == Some(handle)).count() <= 1 {
                    self.forget_if_missing(client, files, handle).await?;
                }
                remove_volume_object(client, volume).await?;
            }
            Step::Delete(volume) => {
                // The cache may lag behind a user who has just changed the policy or bound the volume again.
                if patches::is_unchanged(client, volume).await? {
                    self.delete(client, files, volume_handle(volume).unwrap_or_default()).await?;
                    remove_volume_object(client, volume).await?;
                }
            }
            Step::AdoptContent(content) => {
                patches::merge(client, content, patches::add_finalizer(content)).await.map(drop)?
            }
            Step::CompleteContent(content) => {
                let bytes = self.commit(client, files, &content.handle()).await?;
                complete_content(client, content, bytes).await?;
            }
            Step::FailContent { content, ref message } => report_content_error(client, content, message).await?,
            Step::ReleaseContent { content, deletes_image } => {
                if patches::is_unchanged(client, content).await? {
                    if deletes_image {
                        self.delete(client, files, &content.handle()).await?;
                    } else if is_snapshot_handle(&content.handle()) {
                        self.forget_if_missing(client, files, &content.handle()).await?;
                    }
                    let patch = patches::remove_finalizers(content, &[FINALIZER, UPSTREAM_CONTENT_FINALIZER]);
                    patches::merge(client, content, patch).await?;
                }
            }
        }
        Ok(())
    }

    async fn report_missing(&self, client: &Client, claim: &PersistentVolumeClaim) -> Result<(), BoxError> {
        if objects::has_condition(claim, VOLUME_MISSING) {
            return Ok(());
        }
        let condition = json!({
            "type": VOLUME_MISSING, "status": "True", "reason": "ImageNotFound", "message": MISSING_MESSAGE,
            "lastTransitionTime": format!("{:.0}", jiff::Timestamp::now()),
        });
        if patch_claim_status(client, claim, json!({"conditions": [condition]})).await? {
            self.events.warning(client.cluster_name(), claim, VOLUME_MISSING, MISSING_MESSAGE);
        }
        Ok(())
    }

    async fn reserve(
        &self,
        client: &Client,
        files: &ImageFiles,
        owner: Owner<'_>,
        source: &str,
        bytes: u64,
    ) -> Result<(), BoxError> {
        let handle = match owner {
            Owner::Claim(claim) => objects::handle_for(claim),
            Owner::Content(content) => content.handle(),
        };
        let source = source.to_owned();
        files.run_blocking(&handle, move |files, handle| files.reserve(handle, &source, bytes)).await?;
        if let Owner::Claim(claim) = owner {
            self.events.normal(client.cluster_name(), claim, "Provisioning", "Copying the data of the source");
        }
        self.start_copy(client, &handle);
        Ok(())
    }

    fn start_copy(&self, client: &Client, handle: &str) {
        self.copies.add(ObjectKey::new(client.cluster_name().clone(), "", handle));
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
        // The image of a claim with a source is complete by now.
        if objects::data_source(claim).is_none() {
            let format = if objects::is_block(claim) { Format::Zeros } else { Format::Ext4 };
            files.run_blocking(handle, move |files, handle| files.create(handle, bytes, format)).await?;
        }
        match client.create(&volume).await {
            Err(error) if error.is_already_exists() => return Ok(()),
            created => self.volumes.observe(client.cluster_name(), &created?),
        }
        self.commit(client, files, handle).await?;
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
    let message = if objects::is_block(claim) {
        "Waiting for a node that attaches the volume to report its new size."
    } else {
        "Waiting for a node that mounts the volume to grow its file system."
    };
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
        return patches::merge(client, volume, patches::remove_finalizers(volume, &[FINALIZER])).await.map(drop);
    }
    let options =
        DeleteOptions::default().with_resource_version(volume.metadata.resource_version.clone().unwrap_or_default());
    ignore_conflict(client.delete::<PersistentVolume>("", name(&volume.metadata), &options).await).map(drop)
}

async fn complete_content(client: &Client, content: &Content, bytes: u64) -> Result<(), BoxError> {
    let handle = content.handle();
    let now = i64::try_from(jiff::Timestamp::now().as_nanosecond()).ok();
    let status = json!({
        "readyToUse": true, "snapshotHandle": handle, "restoreSize": bytes, "error": null,
        "creationTime": content.status["creationTime"].as_i64().or(now),
    });
    patches::merge_status(client, content, status).await.map(drop)
}

/// Records an error in the status of a content, from which the binder copies it to the VolumeSnapshot.
pub(crate) async fn report_content_error(client: &Client, content: &Content, message: &str) -> Result<(), BoxError> {
    if content.is_ready() || content.error_message() != Some(message) {
        patches::merge_status(client, content, error_status(message)).await?;
    }
    Ok(())
}
