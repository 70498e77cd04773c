//! What becomes of a claim: bound to a volume, waiting for one, or lost. Without I/O.

use super::matching::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, SELECTED_NODE, Seeker, WITHIN, best, class_of, is_for, says_class,
    shortcoming, volume_of,
};
use super::protection::{CLAIM_FINALIZER, with_finalizer};
use crate::meta::{annotation, name, uid};
use crate::notice::Notice;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use std::sync::Arc;

/// Who is asked to make a volume for a claim; the second is its older name.
const PROVISIONER: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// What a claim is decided on.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The volumes of its cluster.
    pub(super) volumes: Vec<Arc<PersistentVolume>>,
    /// The class that it names, if there is one.
    pub(super) class: Option<Arc<StorageClass>>,
    /// The class of claims that name none.
    pub(super) default_class: Option<String>,
    /// The Pods that use it and have no node yet.
    pub(super) waiting: Vec<String>,
}

/// What is to be done about a claim.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The volume that it is bound to.
    pub(super) bind: Option<Arc<PersistentVolume>>,
    /// It was bound, and its volume is gone or somebody else's.
    pub(super) lost: bool,
    /// The class that it gets because it names none.
    class: Option<String>,
    /// Who is asked to make its volume.
    provisioner: Option<String>,
    pub(super) notice: Option<Notice>,
}

impl Plan {
    fn wait(notice: Notice) -> Self {
        Self { notice: Some(notice), ..Self::default() }
    }

    fn lost(reason: &'static str, message: &str) -> Self {
        Self { lost: true, notice: Some(Notice::warning(reason, message)), ..Self::default() }
    }
}

/// Decides on a claim that is not being deleted.
pub(super) fn plan(claim: &PersistentVolumeClaim, seen: &Seen) -> Plan {
    let wanted = volume_of(claim);
    let volume = seen.volumes.iter().find(|volume| name(&volume.metadata) == wanted);
    if annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return bound(claim, volume);
    }
    if wanted.is_empty() {
        return unbound(claim, seen);
    }
    let Some(volume) = volume else { return Plan::default() };
    let bind = Plan { bind: Some(volume.clone()), ..Plan::default() };
    if is_for(volume, claim) {
        return bind;
    }
    if volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some()) {
        let message = format!("volume {wanted:?} already bound to a different claim.");
        return Plan::wait(Notice::warning("FailedBinding", message));
    }
    match shortcoming(volume, claim) {
        Some(why) => {
            Plan::wait(Notice::warning("VolumeMismatch", format!("Cannot bind to requested volume {wanted:?}: {why}")))
        }
        None => bind,
    }
}

/// A claim that was bound stays so, as long as its volume is there and is its.
fn bound(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Plan {
    if volume_of(claim).is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return Plan::lost("ClaimLost", message);
    }
    let Some(volume) = volume else {
        return Plan::lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    let claimant = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if claimant.is_none_or(|claimant| claimant.uid.as_deref() == Some(uid(&claim.metadata))) {
        return Plan { bind: Some(volume.clone()), ..Plan::default() };
    }
    Plan::lost("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
}

/// A claim that takes any volume that suits it.
fn unbound(claim: &PersistentVolumeClaim, seen: &Seen) -> Plan {
    let class = seen.class.as_ref();
    let waits = class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"));
    let seeker = if waits { Seeker::BinderThatWaits } else { Seeker::Binder };
    if let Some(volume) = best(claim, &seen.volumes, seeker) {
        return Plan { bind: Some(volume.clone()), ..Plan::default() };
    }
    if !says_class(claim)
        && let Some(class) = &seen.default_class
    {
        return Plan { class: Some(class.clone()), ..Plan::default() };
    }
    if waits && annotation(&claim.metadata, SELECTED_NODE).is_none() {
        return Plan::wait(match &seen.waiting[..] {
            [] => Notice::normal("WaitForFirstConsumer", "waiting for first consumer to be created before binding"),
            [pod] => Notice::normal("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled")),
            pods => {
                Notice::normal("WaitForPodScheduled", format!("waiting for pods {} to be scheduled", pods.join(",")))
            }
        });
    }
    let wanted = class_of(claim);
    if wanted.is_empty() {
        let message = "no persistent volumes available for this claim and no storage class is set";
        return Plan::wait(Notice::normal("FailedBinding", message));
    }
    let failed = |why: String| Plan::wait(Notice::warning("ProvisioningFailed", why));
    let Some(class) = class else { return failed(format!("storageclass.storage.k8s.io {wanted:?} not found")) };
    if class.provisioner.starts_with(WITHIN) {
        return failed(format!("no volume plugin matched name: {}", class.provisioner));
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly \
         registered.",
        class.provisioner
    );
    let notice = Some(Notice::normal("ExternalProvisioning", message));
    Plan { provisioner: Some(class.provisioner.clone()), notice, ..Plan::default() }
}

/// What a plan changes of the claim besides its status, as a merge patch.
pub(super) fn patch(claim: &PersistentVolumeClaim, plan: &Plan) -> Option<Value> {
    let mut patch = json!({});
    if let Some(finalizers) = with_finalizer(&claim.metadata, CLAIM_FINALIZER) {
        patch["metadata"]["finalizers"] = finalizers.into();
    }
    let annotate = |patch: &mut Value, key: &str, value: &str| {
        if annotation(&claim.metadata, key) != Some(value) {
            patch["metadata"]["annotations"][key] = value.into();
        }
    };
    if let Some(volume) = &plan.bind {
        if volume_of(claim) != name(&volume.metadata) {
            patch["spec"]["volumeName"] = name(&volume.metadata).into();
            annotate(&mut patch, BOUND_BY_CONTROLLER, "yes");
        }
        if annotation(&claim.metadata, BIND_COMPLETED).is_none() {
            annotate(&mut patch, BIND_COMPLETED, "yes");
        }
    }
    if let Some(class) = &plan.class {
        patch["spec"]["storageClassName"] = class.as_str().into();
    }
    for key in PROVISIONER {
        if let Some(provisioner) = &plan.provisioner {
            annotate(&mut patch, key, provisioner);
        }
    }
    (patch != json!({})).then_some(patch)
}

/// The status that follows from a plan.
pub(super) fn status(claim: &PersistentVolumeClaim, plan: &Plan) -> PersistentVolumeClaimStatus {
    let mut status = claim.status.clone().unwrap_or_default();
    let phase = match &plan.bind {
        Some(_) => "Bound",
        None if plan.lost => "Lost",
        None => "Pending",
    };
    let news = status.phase.as_deref() != Some(phase);
    match plan.bind.as_ref().and_then(|volume| volume.spec.as_ref()) {
        Some(volume) => {
            status.access_modes = volume.access_modes.clone();
            if news {
                status.capacity = volume.capacity.clone();
                status.current_volume_attributes_class_name = volume.volume_attributes_class_name.clone();
            }
        }
        None => {
            status.access_modes = None;
            status.capacity = None;
            status.current_volume_attributes_class_name = None;
        }
    }
    status.phase = Some(phase.to_owned());
    status
}
