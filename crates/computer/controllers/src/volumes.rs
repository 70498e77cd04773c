//! PersistentVolumes and the claims on them: who has which, and how long each is kept.
//!
//! Volumes are made by people, or by a provisioner that runs in the cluster; nothing here makes or
//! removes data.

mod binder;
mod claim;
mod ephemeral;
mod protection;
mod volume;

pub(crate) use matching::{SELECTED_NODE, claims_of, volume_of};
pub(crate) use protection::CLAIM_FINALIZER;
pub(crate) use volume::bind;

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

/// The index of Pods by the claims that they are to use, `namespace/name`.
const USED_CLAIMS: &str = "volumes.used";
/// The index of claims by the volume that they name, and of those that were never bound under no name.
const BY_VOLUME: &str = "volumes.named";
/// The index of volumes by the claim that they name, `namespace/name`.
const BY_CLAIM: &str = "volumes.claimed";

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let claims = context.informers.of::<PersistentVolumeClaim>();
    let volumes = context.informers.of::<PersistentVolume>();
    let classes = context.informers.of::<StorageClass>();
    let pods = context.informers.of::<Pod>();
    pods.store().add_index(USED_CLAIMS, |pod| {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        claims_of(pod).map(|claim| format!("{namespace}/{claim}")).collect()
    });
    claims.store().add_index(BY_VOLUME, |claim| {
        let open = annotation(&claim.metadata, BIND_COMPLETED).is_none() && claim.metadata.deletion_timestamp.is_none();
        let named = Some(volume_of(claim)).filter(|name| !name.is_empty());
        open.then(String::new).into_iter().chain(named.map(str::to_owned)).collect()
    });
    volumes.store().add_index(BY_CLAIM, |volume| claim_named(volume).into_iter().collect());
    let binder = Binder {
        client: context.client.clone(),
        claims: claims.store().clone(),
        volumes: volumes.store().clone(),
        classes: classes.store().clone(),
        pods: pods.store().clone(),
        recorder: context.recorder("persistentvolume-controller", tasks),
    };
    let (of_claim, of_volume, of_class) = (volumes.store().clone(), claims.store().clone(), claims.store().clone());
    Controller::new("volumes", context.options.controller)
        .primary(&claims)
        .primary(&volumes)
        .watch(&claims, move |change| volumes_to_look_at(&of_claim, change))
        .watch(&volumes, move |change| claims_to_look_at(&of_volume, change))
        .watch(&classes, move |change| claims_named(&of_class, &change.key, ""))
        .watch(&pods, claims_in_use)
        .spawn(tasks, Arc::new(binder));
    ephemeral::start(context, tasks);
}

fn claim_named(volume: &PersistentVolume) -> Option<String> {
    let claim = volume.spec.as_ref()?.claim_ref.as_ref()?;
    Some(format!("{}/{}", claim.namespace.as_deref()?, claim.name.as_deref()?))
}

fn claims_named(claims: &Store<PersistentVolumeClaim>, from: &ObjectKey, volume: &str) -> Vec<ObjectKey> {
    claims.indexed(BY_VOLUME, &from.cluster, volume).into_iter().map(|(key, _)| key).collect()
}

/// The volumes that name a claim, or are named by it.
fn volumes_to_look_at(volumes: &Store<PersistentVolume>, change: &Change<PersistentVolumeClaim>) -> Vec<ObjectKey> {
    let key = &change.key;
    let naming = volumes.indexed(BY_CLAIM, &key.cluster, &format!("{}/{}", key.namespace, key.name));
    let mut keys: Vec<ObjectKey> = naming.into_iter().map(|(key, _)| key).collect();
    for claim in [&change.before, &change.after].into_iter().flatten() {
        let named = ObjectKey::new(key.cluster.clone(), "", volume_of(claim));
        if !named.name.is_empty() && !keys.contains(&named) {
            keys.push(named);
        }
    }
    keys
}

/// The claims that name a volume or are named by it, and all that wait when it can be had.
fn claims_to_look_at(claims: &Store<PersistentVolumeClaim>, change: &Change<PersistentVolume>) -> Vec<ObjectKey> {
    let mut keys = claims_named(claims, &change.key, &change.key.name);
    for volume in [&change.before, &change.after].into_iter().flatten() {
        if let Some(claim) = claim_named(volume)
            && let Some((namespace, claim)) = claim.split_once('/')
        {
            keys.push(ObjectKey::new(change.key.cluster.clone(), namespace, claim));
        }
    }
    let offer = |volume: &PersistentVolume| {
        let phase = volume.status.as_ref().and_then(|status| status.phase.clone());
        (phase.as_deref() == Some("Available")).then(|| (volume.spec.clone(), volume.metadata.labels.clone()))
    };
    let after = change.after.as_deref().and_then(offer);
    if after.is_some() && after != change.before.as_deref().and_then(offer) {
        keys.extend(claims_named(claims, &change.key, ""));
    }
    keys
}

/// The claims of a Pod that is new, has got a node or is gone.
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
