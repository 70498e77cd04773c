//! Decides whether a claim is Bound, Pending or Lost.

use super::matching::{
    BIND_COMPLETED, BOUND_BY_CONTROLLER, IN_TREE_PREFIX, MatchMode, SELECTED_NODE, best_match, class_of,
    is_reserved_for, mismatch, specifies_class, volume_of,
};
use super::protection::{CLAIM_FINALIZER, with_finalizer};
use crate::event::PlannedEvent;
use crate::meta::{annotation, name, uid};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimStatus};
use k8s_openapi::api::storage::v1::StorageClass;
use serde_json::{Value, json};
use std::sync::Arc;

/// The annotation that requests a volume from a provisioner, and its beta form.
const PROVISIONER_ANNOTATIONS: [&str; 2] =
    ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"];

/// The objects that the decision depends on.
#[derive(Debug, Default)]
pub(super) struct Observation {
    /// The candidate volumes.
    pub(super) volumes: Vec<Arc<PersistentVolume>>,
    /// The claim's StorageClass, if it exists.
    pub(super) class: Option<Arc<StorageClass>>,
    /// The name of the default StorageClass.
    pub(super) default_class: Option<String>,
    /// The names of the Pods that use the claim and have no node yet.
    pub(super) unscheduled_pods: Vec<String>,
}

/// The changes to make to a claim.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The volume to bind the claim to, or that it is already bound to.
    pub(super) volume_to_bind: Option<Arc<PersistentVolume>>,
    /// The claim's volume was deleted or is bound to another claim.
    pub(super) is_lost: bool,
    /// The default class to assign.
    class: Option<String>,
    /// The provisioner to request a volume from.
    provisioner: Option<String>,
    pub(super) event: Option<PlannedEvent>,
}

impl Plan {
    fn pending(event: PlannedEvent) -> Self {
        Self { event: Some(event), ..Self::default() }
    }

    fn lost(reason: &'static str, message: &str) -> Self {
        Self { is_lost: true, event: Some(PlannedEvent::warning(reason, message)), ..Self::default() }
    }
}

/// Decides on a claim that is not being deleted.
pub(super) fn plan(claim: &PersistentVolumeClaim, observed: &Observation) -> Plan {
    let requested_name = volume_of(claim);
    let volume = observed.volumes.iter().find(|volume| name(&volume.metadata) == requested_name);
    if annotation(&claim.metadata, BIND_COMPLETED).is_some() {
        return plan_bound(claim, volume);
    }
    if requested_name.is_empty() {
        return plan_unbound(claim, observed);
    }
    let Some(volume) = volume else { return Plan::default() };
    let bind_plan = Plan { volume_to_bind: Some(volume.clone()), ..Plan::default() };
    if is_reserved_for(volume, claim) {
        return bind_plan;
    }
    if volume.spec.as_ref().is_some_and(|spec| spec.claim_ref.is_some()) {
        let message = format!("volume {requested_name:?} already bound to a different claim.");
        return Plan::pending(PlannedEvent::warning("FailedBinding", message));
    }
    match mismatch(volume, claim) {
        Some(cause) => Plan::pending(PlannedEvent::warning(
            "VolumeMismatch",
            format!("Cannot bind to requested volume {requested_name:?}: {cause}"),
        )),
        None => bind_plan,
    }
}

/// A bound claim stays bound while its volume exists and refers to no other claim.
fn plan_bound(claim: &PersistentVolumeClaim, volume: Option<&Arc<PersistentVolume>>) -> Plan {
    if volume_of(claim).is_empty() {
        let message = "Bound claim has lost reference to PersistentVolume. Data on the volume is lost!";
        return Plan::lost("ClaimLost", message);
    }
    let Some(volume) = volume else {
        return Plan::lost("ClaimLost", "Bound claim has lost its PersistentVolume. Data on the volume is lost!");
    };
    let claim_ref = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref());
    if claim_ref.is_none_or(|claim_ref| claim_ref.uid.as_deref() == Some(uid(&claim.metadata))) {
        return Plan { volume_to_bind: Some(volume.clone()), ..Plan::default() };
    }
    Plan::lost("ClaimMisbound", "Two claims are bound to the same volume, this one is bound incorrectly")
}

/// Finds or requests a volume for a claim without `spec.volumeName`.
fn plan_unbound(claim: &PersistentVolumeClaim, observed: &Observation) -> Plan {
    let class = observed.class.as_ref();
    let delays_binding =
        class.is_some_and(|class| class.volume_binding_mode.as_deref() == Some("WaitForFirstConsumer"));
    let mode = if delays_binding { MatchMode::PreBoundOnly } else { MatchMode::Binder };
    if let Some(volume) = best_match(claim, &observed.volumes, mode) {
        return Plan { volume_to_bind: Some(volume.clone()), ..Plan::default() };
    }
    if !specifies_class(claim)
        && let Some(class) = &observed.default_class
    {
        return Plan { class: Some(class.clone()), ..Plan::default() };
    }
    if delays_binding && annotation(&claim.metadata, SELECTED_NODE).is_none() {
        return Plan::pending(match &observed.unscheduled_pods[..] {
            [] => {
                PlannedEvent::normal("WaitForFirstConsumer", "waiting for first consumer to be created before binding")
            }
            [pod] => PlannedEvent::normal("WaitForPodScheduled", format!("waiting for pod {pod} to be scheduled")),
            pods => PlannedEvent::normal(
                "WaitForPodScheduled",
                format!("waiting for pods {} to be scheduled", pods.join(",")),
            ),
        });
    }
    let requested_name = class_of(claim);
    if requested_name.is_empty() {
        let message = "no persistent volumes available for this claim and no storage class is set";
        return Plan::pending(PlannedEvent::normal("FailedBinding", message));
    }
    let failed = |cause: String| Plan::pending(PlannedEvent::warning("ProvisioningFailed", cause));
    let Some(class) = class else { return failed(format!("storageclass.storage.k8s.io {requested_name:?} not found")) };
    if class.provisioner.starts_with(IN_TREE_PREFIX) {
        return failed(format!("no volume plugin matched name: {}", class.provisioner));
    }
    let message = format!(
        "Waiting for a volume to be created either by the external provisioner '{}' or manually by the system \
         administrator. If volume creation is delayed, please verify that the provisioner is running and correctly \
         registered.",
        class.provisioner
    );
    let event = Some(PlannedEvent::normal("ExternalProvisioning", message));
    Plan { provisioner: Some(class.provisioner.clone()), event, ..Plan::default() }
}

/// The merge patch for the claim's metadata and spec, if any.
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
    if let Some(volume) = &plan.volume_to_bind {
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
    for key in PROVISIONER_ANNOTATIONS {
        if let Some(provisioner) = &plan.provisioner {
            annotate(&mut patch, key, provisioner);
        }
    }
    (patch != json!({})).then_some(patch)
}

/// The status that follows from a plan.
pub(super) fn status(claim: &PersistentVolumeClaim, plan: &Plan) -> PersistentVolumeClaimStatus {
    let mut status = claim.status.clone().unwrap_or_default();
    let phase = match &plan.volume_to_bind {
        Some(_) => "Bound",
        None if plan.is_lost => "Lost",
        None => "Pending",
    };
    let phase_changed = status.phase.as_deref() != Some(phase);
    match plan.volume_to_bind.as_ref().and_then(|volume| volume.spec.as_ref()) {
        Some(volume) => {
            status.access_modes = volume.access_modes.clone();
            if phase_changed {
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
