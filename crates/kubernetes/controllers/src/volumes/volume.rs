//! Decides whether a volume is Available, Bound, Released or Failed.

use super::matching::{BOUND_BY_CONTROLLER, IN_TREE_PREFIX, differs_in_mode, is_reserved_for, volume_of};
use super::protection::{VOLUME_FINALIZER, with_finalizer};
use crate::event::PlannedEvent;
use crate::meta::{annotation, name, uid};
use controller_runtime::reference;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// The annotation that names the provisioner, which is also responsible for deleting the volume.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// The changes to make to a volume.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// The new phase, or `None` to keep the current one.
    phase: Option<&'static str>,
    message: String,
    /// Undo the binding, because the claim is bound to another volume.
    pub(super) unbind: bool,
    pub(super) event: Option<PlannedEvent>,
}

impl Plan {
    fn phase(phase: &'static str) -> Self {
        Self { phase: Some(phase), ..Self::default() }
    }

    fn failed(event: PlannedEvent) -> Self {
        Self { phase: Some("Failed"), message: event.message.clone(), event: Some(event), ..Self::default() }
    }
}

/// The uid in the volume's `claimRef`, or an empty string.
pub(super) fn claim_uid(volume: &PersistentVolume) -> &str {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim.and_then(|claim| claim.uid.as_deref()).unwrap_or_default()
}

/// Decides on a volume; `claim` is the claim that it is bound to, if that exists.
pub(super) fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    if claim_uid(volume).is_empty() {
        return Plan::phase("Available");
    }
    let Some(claim) = claim else { return reclaim(volume) };
    match volume_of(claim) {
        "" if differs_in_mode(volume, claim) => {
            let message = format!(
                "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?} due to incompatible volumeMode.",
                name(&claim.metadata)
            );
            Plan { event: Some(PlannedEvent::warning("VolumeMismatch", message)), ..Plan::default() }
        }
        // The claim's reconcile completes the binding.
        "" => Plan::default(),
        bound if bound == name(&volume.metadata) => Plan::phase("Bound"),
        _ if annotation(&volume.metadata, PROVISIONED_BY).is_some() && reclaim_policy(volume) == "Delete" => {
            reclaim(volume)
        }
        _ => Plan { unbind: true, ..Plan::phase("Available") },
    }
}

fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let reclaim_policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    reclaim_policy.unwrap_or("Retain")
}

/// Applies the reclaim policy. Only a provisioner can delete data, so other volumes fail unless they are retained.
fn reclaim(volume: &PersistentVolume) -> Plan {
    match reclaim_policy(volume) {
        "Retain" => Plan::phase("Released"),
        "Delete"
            if annotation(&volume.metadata, PROVISIONED_BY)
                .is_some_and(|provisioner| !provisioner.starts_with(IN_TREE_PREFIX)) =>
        {
            Plan::phase("Released")
        }
        "Delete" => Plan::failed(PlannedEvent::warning(
            "VolumeFailedDelete",
            format!(
                "error getting deleter volume plugin for volume {:?}: no deletable volume plugin matched",
                name(&volume.metadata)
            ),
        )),
        "Recycle" => {
            Plan::failed(PlannedEvent::warning("VolumeFailedRecycle", "No recycler plugin found for the volume!"))
        }
        _ => Plan::failed(PlannedEvent::warning(
            "VolumeUnknownReclaimPolicy",
            "Volume has unrecognized PersistentVolumeReclaimPolicy",
        )),
    }
}

/// The merge patch for the volume's metadata and spec, if any.
pub(super) fn patch(volume: &PersistentVolume, plan: &Plan) -> Option<Value> {
    let mut patch = json!({});
    if let Some(finalizers) = with_finalizer(&volume.metadata, VOLUME_FINALIZER) {
        patch["metadata"]["finalizers"] = finalizers.into();
    }
    if plan.unbind && annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some() {
        patch["spec"]["claimRef"] = Value::Null;
        patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = Value::Null;
    } else if plan.unbind {
        // The user pre-bound the volume, so keep the claim's name.
        patch["spec"]["claimRef"]["uid"] = Value::Null;
    }
    (patch != json!({})).then_some(patch)
}

/// The merge patch that binds a volume to a claim, or `None` if it is already bound to it.
pub(crate) fn bind_patch(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Value> {
    if claim_uid(volume) == uid(&claim.metadata) {
        return None;
    }
    let mut patch = json!({"spec": {"claimRef": reference(claim)}});
    if !is_reserved_for(volume, claim) {
        patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    Some(patch)
}

/// The status that follows from a plan.
pub(super) fn status(volume: &PersistentVolume, plan: &Plan, now: Timestamp) -> PersistentVolumeStatus {
    let old_status = volume.status.clone().unwrap_or_default();
    match plan.phase {
        Some(phase) if old_status.phase.as_deref() != Some(phase) => PersistentVolumeStatus {
            phase: Some(phase.to_owned()),
            message: (!plan.message.is_empty()).then(|| plan.message.clone()),
            reason: None,
            last_phase_transition_time: Some(Time(now)),
        },
        _ => old_status,
    }
}
