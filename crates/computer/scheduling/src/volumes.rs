//! Which volume suits a claim. Without I/O; the binder and the scheduler ask the same.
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

/// On a claim: it was bound once. Its volume is its for good, or it is lost.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or a volume: it was not its user who named the other one.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node for which a volume is to be made.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// Prefix of what would make volumes within Kubernetes itself; nothing does.
pub const WITHIN: &str = "kubernetes.io/";
/// Where the class was said before there was a field.
const CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// The storage class of a claim; empty when it wants none.
pub fn class_of(claim: &PersistentVolumeClaim) -> &str {
    let own = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&claim.metadata, CLASS).or(own).unwrap_or_default()
}

/// Whether a claim says which class it wants, be it none.
pub fn says_class(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, CLASS).is_some()
        || claim.spec.as_ref().is_some_and(|spec| spec.storage_class_name.is_some())
}

fn class_of_volume(volume: &PersistentVolume) -> &str {
    let own = volume.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(&volume.metadata, CLASS).or(own).unwrap_or_default()
}

/// The volume that a claim names; empty when it names none.
pub fn volume_of(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Whether a claim has been bound.
pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    annotation(&claim.metadata, BIND_COMPLETED).is_some() && !volume_of(claim).is_empty()
}

/// Whether a volume is bound to a claim or kept for it.
pub fn is_for(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let Some(wanted) = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()) else { return false };
    wanted.name == claim.metadata.name
        && wanted.namespace == claim.metadata.namespace
        && wanted.uid.as_deref().is_none_or(|wanted| wanted.is_empty() || wanted == uid(&claim.metadata))
}

fn storage(amounts: Option<&BTreeMap<String, resource::Quantity>>) -> Quantity {
    let amount = amounts.and_then(|amounts| amounts.get("storage"));
    amount.and_then(|amount| Quantity::parse(&amount.0).ok()).unwrap_or(Quantity::ZERO)
}

/// How much a claim asks for.
pub fn size_of(claim: &PersistentVolumeClaim) -> Quantity {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    storage(resources.and_then(|resources| resources.requests.as_ref()))
}

fn capacity(volume: &PersistentVolume) -> Quantity {
    storage(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

fn modes(volume: &PersistentVolume) -> &[String] {
    volume.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default()
}

/// Whether one is a file system and the other is not.
pub fn differs_in_mode(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let of = |mode: Option<&str>| mode.unwrap_or("Filesystem").to_owned();
    of(volume.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()))
        != of(claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()))
}

/// What of a volume does not suit a claim, in upstream's words.
pub fn shortcoming(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<String> {
    let attributes = |name: Option<&str>| name.unwrap_or_default().to_owned();
    let (of, wanted) = (volume.spec.as_ref(), claim.spec.as_ref());
    let why = if volume.metadata.deletion_timestamp.is_some() {
        return Some(format!("the volume is marked for deletion {:?}", name(&volume.metadata)));
    } else if capacity(volume) < size_of(claim) {
        "requested PV is too small"
    } else if class_of_volume(volume) != class_of(claim) {
        "storageClassName does not match"
    } else if attributes(of.and_then(|spec| spec.volume_attributes_class_name.as_deref()))
        != attributes(wanted.and_then(|spec| spec.volume_attributes_class_name.as_deref()))
    {
        "volumeAttributesClassName does not match"
    } else if differs_in_mode(volume, claim) {
        "incompatible volumeMode"
    } else if !has_modes(volume, wanted) {
        "incompatible accessMode"
    } else {
        return None;
    };
    Some(why.to_owned())
}

fn has_modes(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaimSpec>) -> bool {
    claim.and_then(|claim| claim.access_modes.as_ref()).into_iter().flatten().all(|mode| modes(volume).contains(mode))
}

/// Whether a volume can be used on a node.
pub fn is_on(volume: &PersistentVolume, node: &Node) -> bool {
    let affinity = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    required.is_none_or(|required| required.node_selector_terms.iter().any(|term| satisfies_term(node, term)))
}

/// Who looks for a volume.
#[derive(Clone, Copy, Debug)]
pub enum Seeker<'a> {
    /// The binder, for a claim that takes any.
    Binder,
    /// The binder, for a claim that waits until the scheduler has chosen: only what is kept for it.
    BinderThatWaits,
    /// The scheduler, for a node.
    Scheduler(&'a Node),
}

/// The volume that suits a claim best: the one that is kept for it, otherwise the smallest free one,
/// and of equals the one that does no more than is asked.
pub fn best<'a>(
    claim: &PersistentVolumeClaim,
    volumes: impl IntoIterator<Item = &'a Arc<PersistentVolume>>,
    seeker: Seeker<'_>,
) -> Option<&'a Arc<PersistentVolume>> {
    let selector = claim.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    let selector = selector.map(|selector| {
        let value = serde_json::to_value(selector).unwrap_or_default();
        LabelSelector::from_object(&value).unwrap_or_else(|_| LabelSelector::nothing())
    });
    let mut smallest: Option<(_, &Arc<PersistentVolume>)> = None;
    for volume in volumes {
        let large = capacity(volume) >= size_of(claim) && volume.metadata.deletion_timestamp.is_none();
        if !large || differs_in_mode(volume, claim) || !has_modes(volume, claim.spec.as_ref()) {
            continue;
        }
        let reachable = match seeker {
            Seeker::Scheduler(node) => is_on(volume, node),
            _ => true,
        };
        if is_for(volume, claim) {
            return reachable.then_some(volume);
        }
        let free = volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_none())
            && volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Available");
        if matches!(seeker, Seeker::BinderThatWaits)
            || !free
            || !reachable
            || shortcoming(volume, claim).is_some()
            || selector.as_ref().is_some_and(|selector| !selector.matches(labels(&volume.metadata)))
        {
            continue;
        }
        // The binder prefers volumes that few others could use, the scheduler small ones.
        let useful = if matches!(seeker, Seeker::Scheduler(_)) { 0 } else { modes(volume).len() };
        let rank = (useful, capacity(volume), name(&volume.metadata));
        if smallest.as_ref().is_none_or(|(least, _)| rank < *least) {
            smallest = Some((rank, volume));
        }
    }
    smallest.map(|(_, volume)| volume)
}

/// The claim that a volume of a Pod is on, if it is on one.
pub fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(claim) = &volume.persistent_volume_claim {
        return Some(claim.claim_name.clone());
    }
    volume.ephemeral.as_ref().map(|_| format!("{}-{}", name(&pod.metadata), volume.name))
}

/// The claims that a Pod is to use.
pub fn claims_of(pod: &Pod) -> impl Iterator<Item = String> + '_ {
    pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).filter_map(|volume| claim_of(pod, volume))
}
