//! What becomes of a volume: free, bound, or left behind by its claim. Without I/O.

use super::matching::{BOUND_BY_CONTROLLER, WITHIN, differs_in_mode, is_for, volume_of};
use super::protection::{VOLUME_FINALIZER, with_finalizer};
use crate::meta::{annotation, name, uid};
use crate::notice::Notice;
use controller_runtime::reference;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};

/// Who made a volume, and is to remove it.
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";

/// What is to be done about a volume.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Its phase, unless that stays what it is.
    phase: Option<&'static str>,
    message: String,
    /// The claim that it names has another volume: it is free again, or kept for the claim.
    pub(super) unbind: bool,
    pub(super) notice: Option<Notice>,
}

impl Plan {
    fn phase(phase: &'static str) -> Self {
        Self { phase: Some(phase), ..Self::default() }
    }

    fn failed(notice: Notice) -> Self {
        Self { phase: Some("Failed"), message: notice.message.clone(), notice: Some(notice), ..Self::default() }
    }
}

/// The uid of the claim that a volume is bound to; empty when it is bound to none.
pub(super) fn claimant(volume: &PersistentVolume) -> &str {
    let claim = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    claim.and_then(|claim| claim.uid.as_deref()).unwrap_or_default()
}

/// Decides on a volume; `claim` is the claim that it is bound to, if that exists.
pub(super) fn plan(volume: &PersistentVolume, claim: Option<&PersistentVolumeClaim>) -> Plan {
    if claimant(volume).is_empty() {
        return Plan::phase("Available");
    }
    let Some(claim) = claim else { return released(volume) };
    match volume_of(claim) {
        "" if differs_in_mode(volume, claim) => {
            let message = format!(
                "Cannot bind PersistentVolume to requested PersistentVolumeClaim {:?} due to incompatible volumeMode.",
                name(&claim.metadata)
            );
            Plan { notice: Some(Notice::warning("VolumeMismatch", message)), ..Plan::default() }
        }
        // The claim's turn.
        "" => Plan::default(),
        bound if bound == name(&volume.metadata) => Plan::phase("Bound"),
        _ if annotation(&volume.metadata, PROVISIONED_BY).is_some() && policy(volume) == "Delete" => released(volume),
        _ => Plan { unbind: true, ..Plan::phase("Available") },
    }
}

fn policy(volume: &PersistentVolume) -> &str {
    let policy = volume.spec.as_ref().and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref());
    policy.unwrap_or("Retain")
}

/// A volume without its claim: what it holds is kept, or removed by who made it. Nothing here can
/// remove data, and that is said.
fn released(volume: &PersistentVolume) -> Plan {
    match policy(volume) {
        "Retain" => Plan::phase("Released"),
        "Delete" if annotation(&volume.metadata, PROVISIONED_BY).is_some_and(|by| !by.starts_with(WITHIN)) => {
            Plan::phase("Released")
        }
        "Delete" => Plan::failed(Notice::warning(
            "VolumeFailedDelete",
            format!(
                "error getting deleter volume plugin for volume {:?}: no deletable volume plugin matched",
                name(&volume.metadata)
            ),
        )),
        "Recycle" => Plan::failed(Notice::warning("VolumeFailedRecycle", "No recycler plugin found for the volume!")),
        _ => Plan::failed(Notice::warning(
            "VolumeUnknownReclaimPolicy",
            "Volume has unrecognized PersistentVolumeReclaimPolicy",
        )),
    }
}

/// What a plan changes of the volume besides its status, as a merge patch.
pub(super) fn patch(volume: &PersistentVolume, plan: &Plan) -> Option<Value> {
    let mut patch = json!({});
    if let Some(finalizers) = with_finalizer(&volume.metadata, VOLUME_FINALIZER) {
        patch["metadata"]["finalizers"] = finalizers.into();
    }
    if plan.unbind && annotation(&volume.metadata, BOUND_BY_CONTROLLER).is_some() {
        patch["spec"]["claimRef"] = Value::Null;
        patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = Value::Null;
    } else if plan.unbind {
        // Its user keeps it for the claim.
        patch["spec"]["claimRef"]["uid"] = Value::Null;
    }
    (patch != json!({})).then_some(patch)
}

/// What binds a volume to a claim, as a merge patch; `None` when it is.
pub(crate) fn bind(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Option<Value> {
    if claimant(volume) == uid(&claim.metadata) {
        return None;
    }
    let mut patch = json!({"spec": {"claimRef": reference(claim)}});
    if !is_for(volume, claim) {
        patch["metadata"]["annotations"][BOUND_BY_CONTROLLER] = "yes".into();
    }
    Some(patch)
}

/// The status that follows from a plan.
pub(super) fn status(volume: &PersistentVolume, plan: &Plan, now: Timestamp) -> PersistentVolumeStatus {
    let before = volume.status.clone().unwrap_or_default();
    match plan.phase {
        Some(phase) if before.phase.as_deref() != Some(phase) => PersistentVolumeStatus {
            phase: Some(phase.to_owned()),
            message: (!plan.message.is_empty()).then(|| plan.message.clone()),
            reason: None,
            last_phase_transition_time: Some(Time(now)),
        },
        _ => before,
    }
}
