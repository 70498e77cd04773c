//! Decides which images of a cluster to create, copy, expand and delete. Performs no I/O.
//!
//! A volume's data is a disk *image* on the host, named by its *handle* (`spec.csi.volumeHandle`). A new image is
//! *pending*, and is *committed* (made permanent) once its PersistentVolume exists. Capacity is limited per cluster and
//! per *account*, the tenant that owns the cluster. The volume controller executes the returned steps.

mod contents;
#[cfg(test)]
mod copy_tests;
pub(crate) mod growth;
mod sources;
#[cfg(test)]
mod tests;

use crate::accounts::Budget;
use crate::files::{Image, ImageState};
use crate::objects::{
    self, FINALIZER, VOLUME_MISSING, annotation, are_bound, claim_ref, handle_for, quantity, volume_handle, volume_name,
};
use crate::snapshots::objects::{Content, VolumeSnapshot, is_snapshot_handle};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use node_api::volume::DRIVER;
use sources::Sources;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The binder sets this annotation when a claim needs a new volume.
const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// Minimum size of an image. In a smaller ext4 file system, the journal would take most of the space.
const MIN_VOLUME_BYTES: u64 = 16 << 20;
const MAX_LISTED_HANDLES: usize = 5;

pub(crate) const PROVISIONING_FAILED: &str = "ProvisioningFailed";
pub(crate) const RESIZE_FAILED: &str = "VolumeResizeFailed";

/// The storage of one cluster.
#[derive(Debug)]
pub(crate) struct Inventory {
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
    pub snapshots: Vec<Arc<VolumeSnapshot>>,
    /// The VolumeSnapshotContents of this driver.
    pub contents: Vec<Arc<Content>>,
    /// Images by handle. Usage is computed from these files, because tenants can edit the sizes in API objects.
    pub images: BTreeMap<String, Image>,
    pub max_bytes: u64,
    pub max_volumes: usize,
    /// The account's limit and the usage of its other clusters. `None` if the cluster belongs to no account.
    pub account: Option<Budget>,
}

/// The object for which an image is copied.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Owner<'a> {
    Claim(&'a PersistentVolumeClaim),
    Content(&'a Content),
}

#[derive(Debug, PartialEq)]
pub(crate) enum Step<'a> {
    /// Creates an image and its PersistentVolume.
    Provision { claim: &'a PersistentVolumeClaim, bytes: u64 },
    /// Reserves an image for a copy of the image `source`, and starts the copy.
    Reserve { owner: Owner<'a>, source: String, bytes: u64 },
    /// Starts the copy for a reserved image, unless it is running.
    Copy(&'a str),
    /// Grows an image and updates both objects.
    Expand { claim: &'a PersistentVolumeClaim, volume: &'a PersistentVolume, bytes: u64 },
    /// Records a warning on a claim.
    Reject { claim: &'a PersistentVolumeClaim, reason: &'static str, message: String },
    /// Sets the condition of a bound claim whose volume has no image, unless the claim has it.
    ReportMissing(&'a PersistentVolumeClaim),
    /// Removes that condition.
    ReportFound(&'a PersistentVolumeClaim),
    /// Commits a pending image whose PersistentVolume exists.
    Commit(&'a str),
    /// Removes a pending or reserved image that no object needs.
    Discard(&'a str),
    /// Adds the finalizer to a PersistentVolume that a user has created.
    Adopt(&'a PersistentVolume),
    /// Removes a PersistentVolume and keeps its image.
    Retain(&'a PersistentVolume),
    /// Removes a PersistentVolume and its image.
    Delete(&'a PersistentVolume),
    /// Adds the finalizer to a content that the binder has not created.
    AdoptContent(&'a Content),
    /// Commits the image of a content, and reports that it is ready.
    CompleteContent(&'a Content),
    /// Records an error in the status of a content.
    FailContent { content: &'a Content, message: String },
    /// Removes the finalizers of a deleted content.
    ReleaseContent { content: &'a Content, deletes_image: bool },
}

/// Returns the steps that finish interrupted provisioning, apply reclaim policies, take snapshots and satisfy claims, in
/// that order.
pub(crate) fn plan(inventory: &Inventory) -> Vec<Step<'_>> {
    let claims = inventory.claims.iter().filter(|claim| needs_volume(claim));
    let contents = inventory.contents.iter().filter(|content| contents::needs_copy(content));
    let needed: BTreeSet<String> =
        claims.map(|claim| handle_for(claim)).chain(contents.map(|content| content.handle())).collect();
    let (mut steps, mut copy_sources) = (Vec::new(), BTreeSet::new());
    for (handle, image) in &inventory.images {
        match &image.state {
            ImageState::Committed => {}
            ImageState::Pending if inventory.reference_count(handle) > 0 => steps.push(Step::Commit(handle)),
            _ if !needed.contains(handle) => steps.push(Step::Discard(handle)),
            ImageState::Pending => {}
            ImageState::Reserved { source } => {
                copy_sources.insert(source.as_str());
                steps.push(Step::Copy(handle));
            }
        }
    }
    let mut usage =
        Usage { bytes: inventory.images.values().map(|image| image.bytes).sum(), volumes: inventory.images.len() };
    let mut requests = contents::plan(inventory, &copy_sources, &mut usage);
    let sources = Sources::new(inventory);
    for claim in &inventory.claims {
        requests.extend(if needs_volume(claim) {
            plan_provision(inventory, &sources, claim, &mut usage)
        } else {
            plan_expansion(inventory, claim, &mut usage)
        });
    }
    copy_sources.extend(requests.iter().filter_map(|step| match step {
        Step::Reserve { source, .. } => Some(source.as_str()),
        _ => None,
    }));
    copy_sources.extend(contents::awaited_volumes(inventory));
    // The source of a copy stays until the copy is complete.
    let reclaims = inventory.volumes.iter().filter_map(|volume| plan_reclaim(inventory, volume));
    steps.extend(reclaims.filter(|step| {
        !matches!(step, Step::Delete(volume) if volume_handle(volume).is_some_and(|handle| copy_sources.contains(handle)))
    }));
    steps.extend(requests);
    steps.extend(plan_conditions(inventory));
    steps
}

/// Returns the steps that keep the condition [`VOLUME_MISSING`] of each claim up to date.
fn plan_conditions(inventory: &Inventory) -> impl Iterator<Item = Step<'_>> {
    let without_image: BTreeMap<&str, &PersistentVolume> = inventory
        .volumes
        .iter()
        .filter(|volume| volume_handle(volume).is_some_and(|handle| !inventory.images.contains_key(handle)))
        .map(|volume| (objects::name(&volume.metadata), &**volume))
        .collect();
    inventory.claims.iter().filter_map(move |claim| {
        if without_image.get(volume_name(claim)).is_some_and(|volume| are_bound(volume, claim)) {
            Some(Step::ReportMissing(claim))
        } else {
            objects::has_condition(claim, VOLUME_MISSING).then_some(Step::ReportFound(claim))
        }
    })
}

impl Inventory {
    /// The number of PersistentVolumes with this handle.
    fn reference_count(&self, handle: &str) -> usize {
        self.volumes.iter().filter(|volume| volume_handle(volume) == Some(handle)).count()
    }

    fn committed_bytes(&self, handle: &str) -> Option<u64> {
        self.images.get(handle).filter(|image| image.state == ImageState::Committed).map(|image| image.bytes)
    }
}

fn needs_volume(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, PROVISIONER) == Some(DRIVER)
        && volume_name(claim).is_empty()
        && claim.metadata.deletion_timestamp.is_none()
}

fn image_bytes(claim: &PersistentVolumeClaim) -> u64 {
    objects::requested_bytes(claim).max(MIN_VOLUME_BYTES).next_multiple_of(1 << 20)
}

fn plan_provision<'a>(
    inventory: &'a Inventory,
    sources: &Sources<'_>,
    claim: &'a PersistentVolumeClaim,
    usage: &mut Usage,
) -> Option<Step<'a>> {
    let (handle, bytes) = (handle_for(claim), image_bytes(claim));
    if let Some(image) = inventory.images.get(&handle) {
        let is_complete = !matches!(image.state, ImageState::Reserved { .. });
        return (is_complete && inventory.reference_count(&handle) == 0)
            .then_some(Step::Provision { claim, bytes: image.bytes });
    }
    // The claim's volume exists, and has lost its image. A new image would be empty.
    if inventory.reference_count(&handle) > 0 {
        return None;
    }
    let source = match unsupported_reason(claim) {
        Some(reason) => Err(reason.to_owned()),
        None => objects::data_source(claim).map(|reference| sources.resolve(claim, reference, bytes)).transpose(),
    };
    Some(match source.and_then(|source| usage.try_reserve(inventory, bytes, 1).map(|()| source)) {
        Err(message) => Step::Reject { claim, reason: PROVISIONING_FAILED, message },
        Ok(Some(source)) => Step::Reserve { owner: Owner::Claim(claim), source, bytes },
        Ok(None) => Step::Provision { claim, bytes },
    })
}

fn unsupported_reason(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    if spec.selector.is_some() {
        Some("a claim with a selector binds only to an existing volume; remove the selector to provision one")
    } else if spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()) {
        Some("volume attributes are not supported; remove volumeAttributesClassName")
    } else {
        None
    }
}

fn plan_expansion<'a>(
    inventory: &'a Inventory,
    claim: &'a PersistentVolumeClaim,
    usage: &mut Usage,
) -> Option<Step<'a>> {
    let capacity = objects::claim_capacity(claim);
    if capacity == 0 || objects::requested_bytes(claim) <= capacity {
        return None;
    }
    let volume = inventory.volumes.iter().find(|volume| are_bound(volume, claim))?;
    let current_bytes =
        inventory.images.get(volume_handle(volume).filter(|handle| !is_snapshot_handle(handle))?)?.bytes;
    let bytes = image_bytes(claim).max(current_bytes);
    if bytes > current_bytes
        && let Err(message) = usage.try_reserve(inventory, bytes - current_bytes, 0)
    {
        return Some(Step::Reject { claim, reason: RESIZE_FAILED, message });
    }
    let awaits_node =
        bytes == current_bytes && objects::volume_capacity(volume) == bytes && objects::is_resize_pending(claim);
    (!awaits_node).then_some(Step::Expand { claim, volume, bytes })
}

fn plan_reclaim<'a>(inventory: &Inventory, volume: &'a PersistentVolume) -> Option<Step<'a>> {
    let handle = volume_handle(volume)?;
    let deleting = volume.metadata.deletion_timestamp.is_some();
    if !volume.metadata.finalizers.iter().flatten().any(|finalizer| finalizer == FINALIZER) {
        return (!deleting).then_some(Step::Adopt(volume));
    }
    let deletes_data = volume.spec.as_ref()?.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref());
    // If a user removes claimRef to reuse the volume, the phase stays Released for a moment, so check both.
    let released = phase == Some("Released") && claim_ref(volume).is_some_and(|claim| claim.uid.is_some());
    if phase == Some("Bound") || !(deleting || released && deletes_data) {
        return None;
    }
    if inventory.claims.iter().any(|claim| are_bound(volume, claim)) {
        return None;
    }
    let owns_image =
        inventory.images.contains_key(handle) && !is_snapshot_handle(handle) && inventory.reference_count(handle) == 1;
    Some(if deletes_data && owns_image { Step::Delete(volume) } else { Step::Retain(volume) })
}

/// The images of a cluster, including those that the plan adds.
struct Usage {
    bytes: u64,
    volumes: usize,
}

impl Usage {
    /// Adds `bytes` of capacity and a count of `volumes` to the usage. If that would exceed a limit, returns the
    /// message for the claim's Event instead.
    fn try_reserve(&mut self, inventory: &Inventory, bytes: u64, volumes: usize) -> Result<(), String> {
        let mut message = if self.volumes + volumes > inventory.max_volumes {
            format!("the cluster has the maximum of {} volumes; delete one", inventory.max_volumes)
        } else if let Some(Budget { limit, used_elsewhere }) = inventory.account
            && (used_elsewhere + self.bytes).saturating_add(bytes) > limit
        {
            let [requested, limit, used] = [bytes, limit, used_elsewhere + self.bytes].map(quantity);
            format!(
                "{requested} more would exceed the account's volume limit of {limit} ({used} in use across its clusters \
                 and its registry); delete a volume or an image, erase a deleted cluster (CLI: `cluster purge`), or ask the \
                 operator to raise the limit"
            )
        } else if self.bytes.saturating_add(bytes) > inventory.max_bytes {
            let [requested, limit, used] = [bytes, inventory.max_bytes, self.bytes].map(quantity);
            format!(
                "{requested} more would exceed the cluster's storage limit of {limit} ({used} in use); delete a volume, or \
                 raise the limit (CLI: `cluster update --storage-limit`, at most `serve --max-cluster-storage`)"
            )
        } else {
            *self = Self { bytes: self.bytes + bytes, volumes: self.volumes + volumes };
            return Ok(());
        };
        let (snapshots, volumes): (Vec<_>, Vec<_>) =
            inventory.images.iter().partition(|(handle, _)| is_snapshot_handle(handle));
        if !snapshots.is_empty() {
            let handles: Vec<&str> =
                snapshots.iter().map(|(handle, _)| handle.as_str()).take(MAX_LISTED_HANDLES).collect();
            message += &format!("; snapshots, retained ones included, count as volumes: {}", handles.join(", "));
        }
        let retained = volumes
            .into_iter()
            .filter(|(handle, image)| image.state == ImageState::Committed && inventory.reference_count(handle) == 0);
        let retained: Vec<&str> = retained.map(|(handle, _)| handle.as_str()).take(MAX_LISTED_HANDLES).collect();
        if !retained.is_empty() {
            message += &format!("; retained volumes without a PersistentVolume count too: {}", retained.join(", "));
        }
        Err(message)
    }
}
