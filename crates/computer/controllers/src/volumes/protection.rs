//! The finalizers that keep a claim as long as a Pod uses it, and a volume as long as it is bound.
//! Without I/O.
//!
//! Source: the Kubernetes documentation of PersistentVolumes, "Storage Object in Use Protection".

use crate::pods::node;
use k8s_openapi::api::core::v1::{PersistentVolume, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
pub(super) use scheduling::volumes::{claim_of, claims_of};

/// Keeps a claim.
pub(crate) const CLAIM_FINALIZER: &str = "kubernetes.io/pvc-protection";
/// Keeps a volume.
pub(super) const VOLUME_FINALIZER: &str = "kubernetes.io/pv-protection";

/// The finalizers of an object that lacks this one; none when it has it or is being deleted.
pub(super) fn with_finalizer(metadata: &ObjectMeta, finalizer: &str) -> Option<Vec<String>> {
    let mut all = metadata.finalizers.clone().unwrap_or_default();
    if metadata.deletion_timestamp.is_some() || all.iter().any(|known| known == finalizer) {
        return None;
    }
    all.push(finalizer.to_owned());
    Some(all)
}

/// The finalizers of an object that is being deleted, without this one; none when it has it not.
pub(super) fn without_finalizer(metadata: &ObjectMeta, finalizer: &str) -> Option<Vec<String>> {
    let mut all = metadata.finalizers.clone()?;
    let before = all.len();
    all.retain(|known| known != finalizer);
    (metadata.deletion_timestamp.is_some() && all.len() < before).then_some(all)
}

/// Whether a Pod keeps a claim that it names: from when it has a node until it is gone.
pub(super) fn keeps_claim(pod: &Pod, claim: &str) -> bool {
    !node(pod).is_empty() && claims_of(pod).any(|used| used == claim)
}

/// Whether a volume is in use.
pub(super) fn is_kept(volume: &PersistentVolume) -> bool {
    volume.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}
