//! The PersistentVolumeClaims of a StatefulSet's Pods: what they are called, what they ask for, and
//! with whom they go. Without I/O.
//!
//! Source: the Kubernetes documentation of StatefulSets, "Stable Storage" and
//! "PersistentVolumeClaim retention".

use super::decide::{is_wanted, ordinal};
use crate::meta::{controller_of, controller_reference, name, uid};
use crate::volumes::CLAIM_FINALIZER;
use controller_runtime::ApiResource;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

fn templates(spec: &StatefulSetSpec) -> &[PersistentVolumeClaim] {
    spec.volume_claim_templates.as_deref().unwrap_or_default()
}

/// The name of the claim that the Pod of an ordinal has of a template.
fn claim_name(set: &StatefulSet, template: &PersistentVolumeClaim, ordinal: i32) -> String {
    format!("{}-{}-{ordinal}", name(&template.metadata), name(&set.metadata))
}

/// Whether a claim may be one of the set's, by its name.
pub(super) fn is_named_by(set: &StatefulSet, claim: &str) -> bool {
    set.spec.iter().flat_map(templates).any(|template| {
        let rest = claim.strip_prefix(name(&template.metadata)).and_then(|rest| rest.strip_prefix('-'));
        let rest = rest.and_then(|rest| rest.strip_prefix(name(&set.metadata))).and_then(|rest| rest.strip_prefix('-'));
        rest.is_some_and(|rest| rest.parse::<u32>().is_ok())
    })
}

/// Has the Pod of an ordinal mount its claims, in place of volumes of the same name.
pub(super) fn mount(set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i32, pod: &mut PodSpec) {
    if templates(spec).is_empty() {
        return;
    }
    let of_template = |template: &PersistentVolumeClaim| Volume {
        name: name(&template.metadata).to_owned(),
        persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
            claim_name: claim_name(set, template, ordinal),
            read_only: None,
        }),
        ..Volume::default()
    };
    let mut volumes: Vec<Volume> = templates(spec).iter().map(of_template).collect();
    let others = pod.volumes.take().unwrap_or_default();
    volumes.extend(others.into_iter().filter(|other| {
        let taken = |template: &PersistentVolumeClaim| name(&template.metadata) == other.name;
        !templates(spec).iter().any(taken)
    }));
    pod.volumes = Some(volumes);
}

/// The claims that the Pod of an ordinal needs, as they are to be made.
pub(super) fn wanted(set: &StatefulSet, spec: &StatefulSetSpec, ordinal: i32) -> Vec<PersistentVolumeClaim> {
    let of_template = |template: &PersistentVolumeClaim| {
        let mut labels = template.metadata.labels.clone().unwrap_or_default();
        labels.extend(spec.selector.match_labels.clone().unwrap_or_default());
        PersistentVolumeClaim {
            metadata: ObjectMeta {
                name: Some(claim_name(set, template, ordinal)),
                namespace: set.metadata.namespace.clone(),
                labels: (!labels.is_empty()).then_some(labels),
                annotations: template.metadata.annotations.clone(),
                finalizers: Some(vec![CLAIM_FINALIZER.to_owned()]),
                owner_references: (Retention::of(spec).when_deleted == Fate::Deleted)
                    .then(|| vec![controller_reference(set)]),
                ..ObjectMeta::default()
            },
            spec: template.spec.clone(),
            status: None,
        }
    };
    templates(spec).iter().map(of_template).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Retained,
    Deleted,
}

/// `persistentVolumeClaimRetentionPolicy`.
struct Retention {
    when_deleted: Fate,
    when_scaled: Fate,
}

impl Retention {
    fn of(spec: &StatefulSetSpec) -> Self {
        let policy = spec.persistent_volume_claim_retention_policy.as_ref();
        let fate = |value: Option<&str>| if value == Some("Delete") { Fate::Deleted } else { Fate::Retained };
        Self {
            when_deleted: fate(policy.and_then(|policy| policy.when_deleted.as_deref())),
            when_scaled: fate(policy.and_then(|policy| policy.when_scaled.as_deref())),
        }
    }
}

fn is_of<K: ApiResource>(reference: &OwnerReference, owner: &K) -> bool {
    reference.kind == K::KIND && reference.name == name(owner.metadata())
}

/// Whether a claim is still to go with a Pod of that name that is gone: the next one waits for that.
pub(super) fn is_stale(spec: &StatefulSetSpec, claim: &PersistentVolumeClaim, pod: &Pod) -> bool {
    let owners = claim.metadata.owner_references.iter().flatten();
    Retention::of(spec).when_scaled == Fate::Deleted
        && owners.into_iter().any(|owner| is_of(owner, pod) && owner.uid != uid(&pod.metadata))
}

/// The owners that a claim of a Pod is to have instead of those it has, by which the garbage
/// collector knows when it goes: with the set, or with the Pod once the set is scaled to less. `None`
/// when it has them, or when somebody else decides on the claim.
pub(super) fn owners(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    pod: &Pod,
    claim: &PersistentVolumeClaim,
) -> Option<Vec<OwnerReference>> {
    let before = claim.metadata.owner_references.as_deref().unwrap_or_default();
    let ours = |owner: &OwnerReference| is_of(owner, set) || is_of(owner, pod);
    let of_the_past = |owner: &OwnerReference| {
        (is_of(owner, set) && owner.uid != uid(&set.metadata)) || (is_of(owner, pod) && owner.uid != uid(&pod.metadata))
    };
    if before.iter().any(of_the_past) {
        return None;
    }
    let mut after: Vec<OwnerReference> = before.iter().filter(|owner| !ours(owner)).cloned().collect();
    if controller_of(&claim.metadata).is_none_or(ours) {
        let Retention { when_deleted, when_scaled } = Retention::of(spec);
        let scaled_away = ordinal(set, pod).is_some_and(|ordinal| !is_wanted(spec, ordinal));
        if scaled_away && when_scaled == Fate::Deleted {
            after.push(controller_reference(pod));
        } else if when_deleted == Fate::Deleted {
            after.push(controller_reference(set));
        }
    }
    let uids = |owners: &[OwnerReference]| owners.iter().map(|owner| owner.uid.clone()).collect::<Vec<_>>();
    (uids(&after) != uids(before)).then_some(after)
}
