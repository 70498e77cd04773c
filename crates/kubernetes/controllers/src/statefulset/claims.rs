//! Computes the names, specs and owners of a StatefulSet's PersistentVolumeClaims.
//!
//! Source: the Kubernetes documentation of StatefulSets, "Stable Storage" and
//! "PersistentVolumeClaim retention".

use super::decide::{is_desired, ordinal};
use crate::meta::{controller_of, controller_reference, name, uid};
use crate::volumes::CLAIM_FINALIZER;
use controller_runtime::ApiResource;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use std::collections::BTreeSet;

pub(super) fn templates(spec: &StatefulSetSpec) -> &[PersistentVolumeClaim] {
    spec.volume_claim_templates.as_deref().unwrap_or_default()
}

/// The name of the claim for a template and ordinal.
pub(super) fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", name(&template.metadata), name(&set.metadata))
}

/// Whether a claim's name matches one of the set's templates.
pub(super) fn matches_template_name(set: &StatefulSet, claim: &str) -> bool {
    set.spec.iter().flat_map(templates).any(|template| {
        let rest = claim.strip_prefix(name(&template.metadata)).and_then(|rest| rest.strip_prefix('-'));
        let rest = rest.and_then(|rest| rest.strip_prefix(name(&set.metadata))).and_then(|rest| rest.strip_prefix('-'));
        rest.is_some_and(|rest| rest.parse::<u32>().is_ok())
    })
}

/// Adds the claims to a Pod's volumes, replacing volumes of the same name.
pub(super) fn add_pod_volumes(set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i32, pod: &mut PodSpec) {
    if templates(spec).is_empty() {
        return;
    }
    let from_template = |template: &PersistentVolumeClaim| Volume {
        name: name(&template.metadata).to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim_name(set, template, ordinal),
            read_only: None,
        }),
        ..Volume::default()
    };
    let mut volumes: Vec<Volume> = templates(spec).iter().map(from_template).collect();
    let others = pod.volumes.take().unwrap_or_default();
    let claim_volumes: BTreeSet<&str> = templates(spec).iter().map(|template| name(&template.metadata)).collect();
    volumes.extend(others.into_iter().filter(|other| !claim_volumes.contains(other.name.as_str())));
    pod.volumes = Some(volumes);
}

/// Builds the claim for a template and ordinal.
pub(super) fn build_claim(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PersistentVolumeClaim,
    ordinal: i32,
) -> PersistentVolumeClaim {
    let mut labels = template.metadata.labels.clone().unwrap_or_default();
    labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
    PersistentVolumeClaim {
        metadata: ObjectMeta {
            name: Some(claim_name(set, template, ordinal)),
            namespace: set.metadata.namespace.clone(),
            labels: (!labels.is_empty()).then_some(labels),
            annotations: template.metadata.annotations.clone(),
            finalizers: Some(vec![CLAIM_FINALIZER.to_owned()]),
            owner_references: (Retention::of(spec).when_deleted == RetentionAction::Delete)
                .then(|| vec![controller_reference(set)]),
            ..ObjectMeta::default()
        },
        spec: template.spec.clone(),
        status: None,
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RetentionAction {
    Retain,
    Delete,
}

/// `persistentVolumeClaimRetentionPolicy`.
struct Retention {
    when_deleted: RetentionAction,
    when_scaled: RetentionAction,
}

impl Retention {
    fn of(spec: &StatefulSetSpec) -> Self {
        let policy = spec.persistent_volume_claim_retention_policy.as_ref();
        let parse = |value: Option<&str>| {
            if value == Some("Delete") { RetentionAction::Delete } else { RetentionAction::Retain }
        };
        Self {
            when_deleted: parse(policy.and_then(|policy| policy.when_deleted.as_deref())),
            when_scaled: parse(policy.and_then(|policy| policy.when_scaled.as_deref())),
        }
    }
}

fn refers_to<K: ApiResource>(reference: &OwnerReference, owner: &K) -> bool {
    reference.kind == K::KIND && reference.name == name(owner.metadata())
}

/// Whether a claim is owned by an earlier Pod of the same name, and is therefore about to be garbage collected.
pub(super) fn is_stale(spec: &StatefulSetSpec, claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    Retention::of(spec).when_scaled == RetentionAction::Delete
        && owners.into_iter().any(|owner| refers_to(owner, pod) && owner.uid != uid(&pod.metadata))
}

/// The owner references that implement the retention policy: the set for `whenDeleted`, or a scaled-down Pod for
/// `whenScaled`. Adds none if the claim has another controller. Returns `None` if nothing changes, or if an earlier set
/// or Pod of the same name owns the claim.
pub(super) fn updated_owners(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
) -> Option<Vec<OwnerReference>> {
    let old_owners = claim.metadata.owner_references.as_deref().unwrap_or_default();
    let is_set_or_pod = |owner: &OwnerReference| refers_to(owner, set) || refers_to(owner, pod);
    let has_stale_uid = |owner: &OwnerReference| {
        (refers_to(owner, set) && owner.uid != uid(&set.metadata))
            || (refers_to(owner, pod) && owner.uid != uid(&pod.metadata))
    };
    if old_owners.iter().any(has_stale_uid) {
        return None;
    }
    let mut new_owners: Vec<OwnerReference> =
        old_owners.iter().filter(|owner| !is_set_or_pod(owner)).cloned().collect();
    if controller_of(&claim.metadata).is_none_or(is_set_or_pod) {
        let Retention { when_deleted, when_scaled } = Retention::of(spec);
        let scaled_down = ordinal(set, pod).is_some_and(|ordinal| !is_desired(spec, ordinal));
        if scaled_down && when_scaled == RetentionAction::Delete {
            new_owners.push(controller_reference(pod));
        } else if when_deleted == RetentionAction::Delete {
            new_owners.push(controller_reference(set));
        }
    }
    let uids = |owners: &[OwnerReference]| owners.iter().map(|owner| owner.uid.clone()).collect::<Vec<_>>();
    (uids(&new_owners) != uids(old_owners)).then_some(new_owners)
}
