//! Matches PersistentVolumes to claims. Shared by the volume binder and the scheduler.
//!
//! Source: the Kubernetes documentation of PersistentVolumes, "Binding" and "Reserving a
//! PersistentVolume".

use crate::matching::satisfies_term;
use crate::meta::{annotation, labels, name, uid};
use apimachinery::quantity::Quantity;
use apimachinery::selector::LabelSelector;
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, Pod, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Claim annotation that marks a completed binding. Such a claim is never bound to another volume.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// Annotation on a claim or volume whose binding was set by a controller instead of the user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// Claim annotation with the node for which to provision a volume.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The name prefix of in-tree provisioners, none of which is supported.
pub const IN_TREE_PREFIX: &str = "kubernetes.io/";
/// The legacy annotation that preceded `storageClassName`.
const LEGACY_CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The storage class of a claim, or an empty string.
pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let from_spec = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&claim.metadata, LEGACY_CLASS_ANNOTATION).or(from_spec).unwrap_or_default()
}

/// Whether a claim specifies a storage class, including the empty one.
pub fn specifies_class(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, LEGACY_CLASS_ANNOTATION).is_some()
        || claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_some())
}

fn class_of_volume(volume: &PersistentVolume) -> &str {
    let from_spec = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&volume.metadata, LEGACY_CLASS_ANNOTATION).or(from_spec).unwrap_or_default()
}

/// The claim's `spec.volumeName`, or an empty string.
pub fn volume_of(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Whether a claim has been bound.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, BIND_COMPLETED).is_some() && !volume_of(claim).is_empty()
}

/// Whether the volume's `claimRef` refers to the claim.
pub fn is_reserved_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(expected) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    expected.name == claim.metadata.name
        && expected.namespace == claim.metadata.namespace
        && expected.uid.as_deref().is_none_or(|expected| expected.is_empty() || expected == uid(&claim.metadata))
}

fn storage_quantity(amounts: Option<&BTreeMap<String, resource::Quantity>>) -> Quantity {
    let amount = amounts.and_then(|amounts| amounts.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).unwrap_or(Quantity::ZERO)
}

/// The claim's storage request.
pub(crate) fn size_of(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage_quantity(resources.and_then(|resources| resources.requests.as_ref()))
}

fn capacity(volume: &PersistentVolume) -> Quantity {
    storage_quantity(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

fn access_modes(volume: &PersistentVolume) -> &[String] {
    volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default()
}

/// Whether the volume and the claim have different `volumeMode`s.
pub fn differs_in_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let or_default = |mode: Option<&str>| mode.unwrap_or("Filesystem").to_owned();
    or_default(volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()))
        != or_default(claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()))
}

/// Returns upstream's message if the volume does not satisfy the claim.
pub fn mismatch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let attributes = |name: Option<&str>| name.unwrap_or_default().to_owned();
    let (volume_spec, expected) = (volume.spec.as_ref(), claim.spec.as_ref());
    let reason = if volume.metadata.deletion_timestamp.is_some() {
        return Some(format!("the volume is marked for deletion {:?}", name(&volume.metadata)));
    } else if capacity(volume) < size_of(claim) {
        "requested PV is too small"
    } else if class_of_volume(volume) != class_of(claim) {
        "storageClassName does not match"
    } else if attributes(volume_spec.and_then(|spec| spec.volume_attributes_class_name.as_deref()))
        != attributes(expected.and_then(|spec| spec.volume_attributes_class_name.as_deref()))
    {
        "volumeAttributesClassName does not match"
    } else if differs_in_mode(volume, claim) {
        "incompatible volumeMode"
    } else if !has_access_modes(volume, expected) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(reason.to_owned())
}

fn has_access_modes(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaimSpec>) -> bool {
    claim
        .and_then(|claim| claim.access_modes.as_ref())
        .into_iter()
        .flatten()
        .all(|mode| access_modes(volume).contains(mode))
}

/// Whether a volume can be used on a node.
pub fn is_accessible_from(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| required.node_selector_terms.iter().any(|term| satisfies_term(node, term)))
}

/// The context in which a volume is matched.
#[derive(Clone, Copy, Debug)]
pub enum MatchMode<'a> {
    /// The binder, for a claim with immediate binding.
    Binder,
    /// The binder, for a `WaitForFirstConsumer` claim. Only a pre-bound volume matches.
    PreBoundOnly,
    /// The scheduler, for a node.
    Scheduler(&'a Node),
}

/// Finds the best volume for a claim: a pre-bound one if it exists, otherwise the closest available match.
pub fn best_match<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    mode: MatchMode<'_>,
) -> Option<&'a Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.map(|selector| {
        let value = serde_json::to_value(selector).unwrap_or_default();
        LabelSelector::from_object(&value).unwrap_or_else(|_| LabelSelector::nothing())
    });
    let mut best: Option<(_, &Arc<PersistentVolume>)> = None;
    for volume in volumes {
        let usable = capacity(volume) >= size_of(claim) && volume.metadata.deletion_timestamp.is_none();
        if !usable || differs_in_mode(volume, claim) || !has_access_modes(volume, claim.spec.as_ref()) {
            continue;
        }
        let reachable = match mode {
            MatchMode::Scheduler(node) => is_accessible_from(volume, node),
            _ => true,
        };
        if is_reserved_for(volume, claim) {
            return reachable.then_some(volume);
        }
        let is_available = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
            && volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available");
        if matches!(mode, MatchMode::PreBoundOnly)
            || !is_available
            || !reachable
            || mismatch(volume, claim).is_some()
            || selector.as_ref().is_some_and(|selector| !selector.matches(labels(&volume.metadata)))
        {
            continue;
        }
        // The binder prefers the fewest access modes, then the smallest size. The scheduler considers only size.
        let mode_count = if matches!(mode, MatchMode::Scheduler(_)) { 0 } else { access_modes(volume).len() };
        let rank = (mode_count, capacity(volume), name(&volume.metadata));
        if best.as_ref().is_none_or(|(best_rank, _)| rank < *best_rank) {
            best = Some((rank, volume));
        }
    }
    best.map(|(_, volume)| volume)
}

/// The name of the claim behind a Pod volume, if any.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    volume.ephemeral.as_ref().map(|_| format!("{}-{}", name(&pod.metadata), volume.name))
}

/// The names of the claims that a Pod uses.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> + '_ {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| claim_of(pod, volume))
}
