//! Binds PersistentVolumes to claims and protects both from deletion while in use.
//!
//! Users and provisioners create the volumes. This module never creates or deletes data.

mod binder;
mod claim;
mod ephemeral;
mod protection;
mod volume;

pub(crate) use matching::{SELECTED_NODE, claims_of, volume_of};
pub(crate) use protection::CLAIM_FINALIZER;
pub(crate) use volume::bind_patch;

use crate::context::Context;
use crate::meta::annotation;
use crate::pods::node;
use binder::Binder;
use controller_runtime::{Change, Controller, ObjectKey, Store};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, Pod};
use k8s_openapi::api::storage::v1::StorageClass;
use matching::BIND_COMPLETED;
use runtime::TaskSet;
use scheduling::volumes as matching;
use std::sync::Arc;

/// The index of Pods by the `namespace/name` of their claims.
const PODS_BY_CLAIM: &str = "volumes.used";
/// The index of claims by `spec.volumeName`.
const CLAIMS_BY_VOLUME: &str = "volumes.named";
/// The index of volumes by the `namespace/name` of their `claimRef`.
const VOLUMES_BY_CLAIM: &str = "volumes.claimed";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let claims = context.informers.of::<PersistentVolumeClaim>();
    let volumes = context.informers.of::<PersistentVolume>();
    let classes = context.informers.of::<StorageClass>();
    let pods = context.informers.of::<Pod>();
    pods.store().add_index(PODS_BY_CLAIM, |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        claims_of(pod).map(|claim| format!("{namespace}/{claim}")).collect()
    });
    claims.store().add_index(CLAIMS_BY_VOLUME, |claim| {
        Some(volume_of(claim)).filter(|name| !name.is_empty()).map(str::to_owned).into_iter().collect()
    });
    volumes.store().add_index(VOLUMES_BY_CLAIM, |volume| claim_ref_key(volume).into_iter().collect());
    let binder = Binder {
        client: context.client.clone(),
        claims: claims.store().clone(),
        volumes: volumes.store().clone(),
        classes: classes.store().clone(),
        pods: pods.store().clone(),
        recorder: context.recorder("persistentvolume-controller", tasks),
    };
    let (volume_store, claims_for_volumes, claims_for_classes) =
        (volumes.store().clone(), claims.store().clone(), claims.store().clone());
    Controller::new("volumes", context.options.controller)
        .primary(&claims)
        .primary(&volumes)
        .expand_wildcards(claims.store())
        .watch(&claims, move |change| affected_volumes(&volume_store, change))
        .watch(&volumes, move |change| affected_claims(&claims_for_volumes, change))
        .watch(&classes, move |change| unbound_claims(&claims_for_classes, &change.key.cluster))
        .watch(&pods, claims_in_use)
        .spawn(tasks, Arc::new(binder));
    ephemeral::start(context, tasks);
}

fn claim_ref_key(volume: &PersistentVolume) -> Option<String> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_deref()?, claim.name.as_deref()?))
}

fn claims_by_volume(claims: &Store<PersistentVolumeClaim>, changed_key: &ObjectKey, volume: &str) -> Vec<ObjectKey> {
    claims.indexed(CLAIMS_BY_VOLUME, &changed_key.cluster, volume).into_iter().map(|(key, _)| key).collect()
}

fn unbound_claims(claims: &Store<PersistentVolumeClaim>, cluster: &Arc<str>) -> Vec<ObjectKey> {
    claims.select_keys(cluster, &Arc::default(), |claim| {
        annotation(&claim.metadata, BIND_COMPLETED).is_none() && claim.metadata.deletion_timestamp.is_none()
    })
}

/// The volumes that refer to a changed claim, or that it refers to.
fn affected_volumes(volumes: &Store<PersistentVolume>, change: &Change<PersistentVolumeClaim>) -> Vec<ObjectKey> {
    let key = &change.key;
    let referring = volumes.indexed(VOLUMES_BY_CLAIM, &key.cluster, &format!("{}/{}", key.namespace, key.name));
    let mut keys: Vec<ObjectKey> = referring.into_iter().map(|(key, _)| key).collect();
    for claim in [&change.before, &change.after].into_iter().flatten() {
        let referenced = ObjectKey::new(key.cluster.clone(), "", volume_of(claim));
        if !referenced.name.is_empty() && !keys.contains(&referenced) {
            keys.push(referenced);
        }
    }
    keys
}

/// The claims linked to a changed volume, plus all unbound claims if the volume became available.
fn affected_claims(claims: &Store<PersistentVolumeClaim>, change: &Change<PersistentVolume>) -> Vec<ObjectKey> {
    let mut keys = claims_by_volume(claims, &change.key, &change.key.name);
    for volume in [&change.before, &change.after].into_iter().flatten() {
        if let Some(claim) = claim_ref_key(volume)
            && let Some((namespace, claim)) = claim.split_once('/')
        {
            keys.push(ObjectKey::new(change.key.cluster.clone(), namespace, claim));
        }
    }
    let available_state = |volume: &PersistentVolume| {
        let phase = volume.status.as_ref().and_then(|status| status.phase.clone());
        (phase.as_deref() == Some("Available")).then(|| (volume.spec.clone(), volume.metadata.labels.clone()))
    };
    let after = change.after.as_deref().and_then(available_state);
    if after.is_some() && after != change.before.as_deref().and_then(available_state) {
        keys.extend(unbound_claims(claims, &change.key.cluster));
    }
    keys
}

/// The claims of a Pod that was created, bound or deleted.
fn claims_in_use(change: &Change<Pod>) -> Vec<ObjectKey> {
    let pod = change.object();
    if let (Some(before), Some(after)) = (&change.before, &change.after)
        && node(before) == node(after)
    {
        return Vec::new();
    }
    claims_of(pod).map(|claim| change.key.sibling(&claim)).collect()
}

#[cfg(test)]
mod tests;
