//! Decides which volumes of a cluster to create, expand and delete. Performs no I/O.
//!
//! A volume's data is a disk *image* on the host, named by its *handle* (`spec.csi.volumeHandle`). A new image is
//! *pending*, and is *committed* (made permanent) once its PersistentVolume exists. Capacity is limited per cluster and
//! per *account*, the tenant that owns the cluster. The volume controller executes the returned steps.

#[cfg(test)]
mod tests;

use crate::accounts::Budget;
use crate::files::Image;
use crate::objects::{
    self, FINALIZER, annotation, are_bound, claim_ref, handle_for, quantity, volume_handle, volume_name,
};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use node_api::volume::DRIVER;
use std::collections::BTreeMap;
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
pub(crate) struct Snapshot {
    pub claims: Vec<Arc<PersistentVolumeClaim>>,
    pub volumes: Vec<Arc<PersistentVolume>>,
    /// Images by handle. Usage is computed from these files, because tenants can edit the sizes in API objects.
    pub images: BTreeMap<String, Image>,
    pub max_bytes: u64,
    pub max_volumes: usize,
    /// The account's limit and the usage of its other clusters. `None` if the cluster belongs to no account.
    pub account: Option<Budget>,
}

#[derive(Debug, PartialEq)]
pub(crate) enum Step<'a> {
    /// Creates an image and its PersistentVolume.
    Provision { claim: &'a PersistentVolumeClaim, bytes: u64 },
    /// Grows an image and updates both objects.
    Expand { claim: &'a PersistentVolumeClaim, volume: &'a PersistentVolume, bytes: u64 },
    /// Records a warning on a claim.
    Reject { claim: &'a PersistentVolumeClaim, reason: &'static str, message: String },
    /// Commits a pending image whose PersistentVolume exists.
    Commit(&'a str),
    /// Removes a pending image that no claim needs.
    Discard(&'a str),
    /// Adds the finalizer to a PersistentVolume that a user has created.
    Adopt(&'a PersistentVolume),
    /// Removes a PersistentVolume and keeps its image.
    Retain(&'a PersistentVolume),
    /// Removes a PersistentVolume and its image.
    Delete(&'a PersistentVolume),
}

/// Returns the steps that finish interrupted provisioning, apply reclaim policies and satisfy claims, in that order.
pub(crate) fn plan(snapshot: &Snapshot) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    for (handle, _) in snapshot.images.iter().filter(|(_, image)| image.pending) {
        if snapshot.reference_count(handle) > 0 {
            steps.push(Step::Commit(handle));
        } else if !snapshot.claims.iter().any(|claim| needs_volume(claim) && handle_for(claim) == *handle) {
            steps.push(Step::Discard(handle));
        }
    }
    steps.extend(snapshot.volumes.iter().filter_map(|volume| plan_reclaim(snapshot, volume)));
    let mut usage =
        Usage { bytes: snapshot.images.values().map(|image| image.bytes).sum(), volumes: snapshot.images.len() };
    for claim in &snapshot.claims {
        let decide = if needs_volume(claim) { plan_provision } else { plan_expansion };
        steps.extend(decide(snapshot, claim, &mut usage));
    }
    steps
}

impl Snapshot {
    /// The number of PersistentVolumes with this handle.
    fn reference_count(&self, handle: &str) -> usize {
        self.volumes.iter().filter(|volume| volume_handle(volume) == Some(handle)).count()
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

fn plan_provision<'a>(snapshot: &'a Snapshot, claim: &'a PersistentVolumeClaim, usage: &mut Usage) -> Option<Step<'a>> {
    let (handle, bytes) = (handle_for(claim), image_bytes(claim));
    if let Some(image) = snapshot.images.get(&handle) {
        return (snapshot.reference_count(&handle) == 0).then_some(Step::Provision { claim, bytes: image.bytes });
    }
    Some(match unsupported_reason(claim).map(str::to_owned).or_else(|| usage.try_reserve(snapshot, bytes, 1).err()) {
        Some(message) => Step::Reject { claim, reason: PROVISIONING_FAILED, message },
        None => Step::Provision { claim, bytes },
    })
}

fn unsupported_reason(claim: &PersistentVolumeClaim) -> Option<&'static str> {
    let spec = claim.spec.as_ref()?;
    if spec.access_modes.iter().flatten().any(|mode| !mode.starts_with("ReadWriteOnce")) {
        Some("a volume attaches to one node at a time; use the access mode ReadWriteOnce or ReadWriteOncePod")
    } else if spec.volume_mode.as_deref() == Some("Block") {
        Some("volumeMode Block is not supported; use Filesystem")
    } else if spec.data_source.is_some() || spec.data_source_ref.is_some() {
        Some("cloning and snapshots are not supported; remove dataSource and dataSourceRef")
    } else if spec.selector.is_some() {
        Some("a claim with a selector binds only to an existing volume; remove the selector to provision one")
    } else if spec.volume_attributes_class_name.as_ref().is_some_and(|name| !name.is_empty()) {
        Some("volume attributes are not supported; remove volumeAttributesClassName")
    } else {
        None
    }
}

fn plan_expansion<'a>(snapshot: &'a Snapshot, claim: &'a PersistentVolumeClaim, usage: &mut Usage) -> Option<Step<'a>> {
    let capacity = objects::claim_capacity(claim);
    if capacity == 0 || objects::requested_bytes(claim) <= capacity {
        return None;
    }
    let volume = snapshot.volumes.iter().find(|volume| are_bound(volume, claim))?;
    let current_bytes = snapshot.images.get(volume_handle(volume)?)?.bytes;
    let bytes = image_bytes(claim).max(current_bytes);
    if bytes > current_bytes
        && let Err(message) = usage.try_reserve(snapshot, bytes - current_bytes, 0)
    {
        return Some(Step::Reject { claim, reason: RESIZE_FAILED, message });
    }
    let awaits_node =
        bytes == current_bytes && objects::volume_capacity(volume) == bytes && objects::is_resize_pending(claim);
    (!awaits_node).then_some(Step::Expand { claim, volume, bytes })
}

fn plan_reclaim<'a>(snapshot: &Snapshot, volume: &'a PersistentVolume) -> Option<Step<'a>> {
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
    if snapshot.claims.iter().any(|claim| are_bound(volume, claim)) {
        return None;
    }
    let owns_image = snapshot.images.contains_key(handle) && snapshot.reference_count(handle) == 1;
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
    fn try_reserve(&mut self, snapshot: &Snapshot, bytes: u64, volumes: usize) -> Result<(), String> {
        let mut message = if self.volumes + volumes > snapshot.max_volumes {
            format!("the cluster has the maximum of {} volumes; delete one", snapshot.max_volumes)
        } else if let Some(Budget { limit, used_elsewhere }) = snapshot.account
            && (used_elsewhere + self.bytes).saturating_add(bytes) > limit
        {
            let [requested, limit, used] = [bytes, limit, used_elsewhere + self.bytes].map(quantity);
            format!(
                "{requested} more would exceed the account's volume limit of {limit} ({used} in use across its clusters); \
                 delete a volume, or ask the operator to raise the limit"
            )
        } else if self.bytes.saturating_add(bytes) > snapshot.max_bytes {
            let [requested, limit, used] = [bytes, snapshot.max_bytes, self.bytes].map(quantity);
            format!(
                "{requested} more would exceed the cluster's storage limit of {limit} ({used} in use); delete a volume, or \
                 raise the limit with `cluster update --storage-limit` (at most `serve --max-cluster-storage`)"
            )
        } else {
            *self = Self { bytes: self.bytes + bytes, volumes: self.volumes + volumes };
            return Ok(());
        };
        let retained =
            snapshot.images.iter().filter(|(handle, image)| !image.pending && snapshot.reference_count(handle) == 0);
        let retained: Vec<&str> = retained.map(|(handle, _)| handle.as_str()).take(MAX_LISTED_HANDLES).collect();
        if !retained.is_empty() {
            message += &format!("; retained volumes without a PersistentVolume count too: {}", retained.join(", "));
        }
        Err(message)
    }
}
