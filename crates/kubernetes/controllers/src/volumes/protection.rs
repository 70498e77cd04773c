//! Finalizers that block the deletion of claims and volumes that are in use.
//!
//! Source: the Kubernetes documentation of PersistentVolumes, "Storage Object in Use Protection".

use crate::pods::node;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub(super) use scheduling::volumes::{claim_of, claims_of};

/// Protects a claim while a Pod uses it.
pub(crate) const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// Protects a volume while it is bound.
pub(super) const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

/// The finalizers with `finalizer` added, or `None` if it is present or the object is terminating.
pub(super) fn with_finalizer(metadata: &ObjectMeta, finalizer: &str) -> Option<Vec<String>> {
    let mut finalizers = metadata.finalizers.clone().unwrap_or_default();
    if metadata.deletion_timestamp.is_some() || finalizers.iter().any(|existing| existing == finalizer) {
        return None;
    }
    finalizers.push(finalizer.to_owned());
    Some(finalizers)
}

/// The finalizers with `finalizer` removed, or `None` if it is absent or the object is not terminating.
pub(super) fn without_finalizer(metadata: &ObjectMeta, finalizer: &str) -> Option<Vec<String>> {
    let mut finalizers = metadata.finalizers.clone()?;
    let old_len = finalizers.len();
    finalizers.retain(|existing| existing != finalizer);
    (metadata.deletion_timestamp.is_some() && finalizers.len() < old_len).then_some(finalizers)
}

/// Whether a scheduled Pod uses the claim.
pub(super) fn uses_claim(pod: &Pod, claim: &str) -> bool {
    !node(pod).is_empty() && claims_of(pod).any(|used| used == claim)
}

/// Whether a volume is in use.
pub(super) fn is_in_use(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}
