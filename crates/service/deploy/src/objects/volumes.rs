//! The claims of an app, and their mounts.

use super::{
    CONTAINER, DEFAULT_VOLUME_MIB, Kind, MANAGED_BY_LABEL, MANAGER, NAME_LABEL, Objects, annotation, check_editable,
    edit_list, find_container, set_annotation, upsert,
};
use crate::{Error, Settings, Volume, elements, text};
use api::volumes::GROW_ANNOTATION;
use apimachinery::quantity::Quantity;
use data_encoding::HEXLOWER;
use node_api::volume::SEED_VOLUMES_ANNOTATION;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const MAX_VOLUME_PREFIX_BYTES: usize = 15;
/// The default reservation of a Pod that must join another one on its node, which may be almost full, to share a volume.
pub(crate) const JOINING_MEMORY_MIB: u32 = 8;
pub(crate) const JOINING_CPU_MILLIS: u32 = 1;
const SHARED_CLAIM_PREFIX: &str = "project";
const NAME_HASH_BYTES: usize = 3;
/// Marks a claim that had grown beyond the size that a run has then stated, so that later runs may repeat that size.
pub(crate) const OUTGROWN_ANNOTATION: &str = "socialweb.computer/outgrown";

/// The name of a claim has a hash of the app and the path, so a claim with that name was restored for this app.
pub(super) fn adopt_claim(name: &str, claim: &Value, settings: &Settings) -> Result<Value, Error> {
    let mut claim = claim.clone();
    // A claim that several services share keeps the name of one of them.
    if settings.service.is_none() || claim["metadata"]["labels"][NAME_LABEL].is_null() {
        claim["metadata"]["labels"][NAME_LABEL] = settings.name.as_str().into();
    }
    claim["metadata"]["labels"][MANAGED_BY_LABEL] = MANAGER.into();
    check_editable(Kind::PersistentVolumeClaim, name, &claim)?;
    Ok(claim)
}

/// Returns the first `bytes` of a text's SHA-256 in hexadecimal.
pub(crate) fn short_hash(text: &str, bytes: usize) -> String {
    HEXLOWER.encode(&digest(&SHA256, text.as_bytes()).as_ref()[..bytes])
}

/// The name follows from the path, or from the name in its project, so that a volume that is mounted again has its old data.
pub(super) fn volume_name(settings: &Settings, volume: &Volume) -> String {
    let identity = match &volume.shared_name {
        Some(name) => format!("/{name}"),
        None => format!("{}{}", settings.name, volume.mount_path()),
    };
    let directory = identity.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let prefix: String = directory.chars().filter(char::is_ascii_alphanumeric).take(MAX_VOLUME_PREFIX_BYTES).collect();
    let hash = short_hash(&identity, NAME_HASH_BYTES);
    if prefix.is_empty() { hash } else { format!("{prefix}-{hash}") }
}

pub(crate) fn claim_name(settings: &Settings, volume: &Volume) -> String {
    let owner = if volume.shared_name.is_some() { SHARED_CLAIM_PREFIX } else { &settings.name };
    format!("{owner}-{}", volume_name(settings, volume))
}

/// Whether a name has the form that [`claim_name`] gives.
pub(super) fn is_derived_name(app: &str, claim: &str) -> bool {
    let rest = [SHARED_CLAIM_PREFIX, app].into_iter().find_map(|owner| claim.strip_prefix(owner)?.strip_prefix('-'));
    let Some((_, hash)) = rest.and_then(|rest| rest.split_once('-')) else { return false };
    HEXLOWER.decode(hash.as_bytes()).is_ok_and(|bytes| bytes.len() == NAME_HASH_BYTES)
}

/// Returns the claim that the user has mounted in place of a volume's own, such as one from a snapshot.
pub(super) fn replacement_claim<'a>(settings: &Settings, volume: &Volume, objects: &'a Objects) -> Option<&'a str> {
    // A project's file can name another volume for a path.
    if settings.service.is_some() {
        return None;
    }
    let deployment = objects.get(&(Kind::Deployment, settings.name.clone()))?;
    let mut mounts = persistent_mounts(&deployment["spec"]["template"]["spec"]);
    let (_, claim) = mounts.find(|(path, _)| *path == volume.mount_path())?;
    (claim != claim_name(settings, volume)).then_some(claim)
}

/// Gives a claim its stated size, which ends its growth.
pub(super) fn edit_claim(claim: &mut Value, name: &str, settings: &Settings) -> Result<(), Error> {
    let volume = settings.volumes.iter().find(|volume| claim_name(settings, volume) == name);
    let Some((volume, size_mib)) = volume.and_then(|volume| Some((volume, volume.size_mib?))) else { return Ok(()) };
    let size = i64::from(size_mib) << 20;
    let request = Quantity::from_value(&claim["spec"]["resources"]["requests"]["storage"]);
    let request = request.map_or(0, |request| request.value());
    let was_raised = annotation(claim, GROW_ANNOTATION) == "true" && request != i64::from(DEFAULT_VOLUME_MIB) << 20;
    let has_outgrown = request > size && (was_raised || annotation(claim, OUTGROWN_ANNOTATION) == "true");
    set_annotation(claim, GROW_ANNOTATION, "");
    set_annotation(claim, OUTGROWN_ANNOTATION, if has_outgrown { "true" } else { "" });
    if has_outgrown {
        return Ok(());
    }
    let capacity = &claim["status"]["capacity"]["storage"];
    if Quantity::from_value(capacity).is_ok_and(|capacity| capacity.value() > size) {
        let path = volume.mount_path();
        let capacity = text(capacity);
        return Err(Error::Invalid(format!("the volume {path} has {capacity} and cannot shrink; omit its size")));
    }
    claim["spec"]["resources"]["requests"]["storage"] = format!("{size_mib}Mi").into();
    Ok(())
}

/// Gives an earlier Pod template all volumes that the current one mounts, so that the app keeps its data.
pub(crate) fn keep_volumes(current: &Value, earlier: &mut Value) {
    let current_claims: BTreeMap<&str, &str> = persistent_mounts(&current["spec"]).collect();
    let mut added_paths: BTreeSet<&str> = current_claims.keys().copied().collect();
    let mut replacements = BTreeMap::new();
    for (path, earlier_claim) in persistent_mounts(&earlier["spec"]) {
        if let Some(current_claim) = current_claims.get(path) {
            added_paths.remove(path);
            replacements.insert(earlier_claim.to_owned(), *current_claim);
        }
    }
    let mounts = elements(&find_container(&current["spec"]["containers"])["volumeMounts"]).iter();
    let added_mounts: Vec<&Value> = mounts.filter(|mount| added_paths.contains(text(&mount["mountPath"]))).collect();
    let containers = elements(&earlier["spec"]["containers"]);
    let Some(index) = containers.iter().position(|container| container["name"] == CONTAINER) else { return };
    edit_list(&mut earlier["spec"]["containers"][index], "volumeMounts", |mounts| {
        added_mounts.iter().for_each(|mount| upsert(mounts, "mountPath", (*mount).clone()));
    });
    edit_list(&mut earlier["spec"], "volumes", |volumes| {
        for claim in volumes.iter_mut().filter_map(|volume| volume.pointer_mut("/persistentVolumeClaim/claimName")) {
            if let Some(current_claim) = replacements.get(text(claim)) {
                *claim = (*current_claim).into();
            }
        }
        for volume in elements(&current["spec"]["volumes"]) {
            if added_mounts.iter().any(|mount| mount["name"] == volume["name"]) {
                upsert(volumes, "name", volume.clone());
            }
        }
    });
    let seeds_volumes = &current["metadata"]["annotations"][SEED_VOLUMES_ANNOTATION];
    if !added_mounts.is_empty() && seeds_volumes.is_string() {
        earlier["metadata"]["annotations"][SEED_VOLUMES_ANNOTATION] = seeds_volumes.clone();
    }
}

/// Returns the path and the claim of each persistent volume of the app's container.
pub(crate) fn persistent_mounts(pod: &Value) -> impl Iterator<Item = (&str, &str)> {
    let claims = elements(&pod["volumes"]).iter().filter(|volume| volume["persistentVolumeClaim"].is_object());
    let claims: BTreeMap<&str, &str> =
        claims.map(|volume| (text(&volume["name"]), text(&volume["persistentVolumeClaim"]["claimName"]))).collect();
    let mounts = elements(&find_container(&pod["containers"])["volumeMounts"]).iter();
    mounts.filter_map(move |mount| Some((text(&mount["mountPath"]), *claims.get(text(&mount["name"]))?)))
}

/// Returns the path and the claim of a mount in `pod` that a new, empty volume at `path` would replace. A database would
/// start without its data, and the release would work. `is_kept` gets the path and the claim of each other mount.
pub(crate) fn replaced_mount<'a>(
    pod: &'a Value,
    path: &str,
    is_kept: impl Fn(&str, &str) -> bool,
) -> Option<(&'a str, &'a str)> {
    persistent_mounts(pod).find(|(old_path, claim)| *old_path == path || !is_kept(old_path, claim))
}

/// Compares the volumes of the settings with the mounts of the `desired` Deployment.
pub(crate) fn volume_warnings(settings: &Settings, desired: &Objects) -> Vec<String> {
    let mut warnings = Vec::new();
    for volume in &settings.volumes {
        if let Some(claim) = replacement_claim(settings, volume, desired) {
            let path = volume.mount_path();
            warnings
                .push(format!("{path} keeps the claim {claim}, which was not created for the app and is not resized"));
        }
    }
    warnings
}

pub(crate) fn has_claims(pod: &Value) -> bool {
    elements(&pod["volumes"]).iter().any(|volume| volume["persistentVolumeClaim"].is_object())
}

/// Adds and removes mounts. The claim of a removed mount is kept with its data.
pub(super) fn edit_volumes(pod: &mut Value, container_index: usize, settings: &Settings) {
    let mut unmounted = Vec::new();
    edit_list(&mut pod["containers"][container_index], "volumeMounts", |mounts| {
        unmounted.extend(mounts.extract_if(.., |mount| settings.is_unset(text(&mount["mountPath"]))));
        for volume in &settings.volumes {
            upsert(
                mounts,
                "mountPath",
                json!({"name": volume_name(settings, volume), "mountPath": volume.mount_path()}),
            );
        }
    });
    let containers = elements(&pod["containers"]).iter().chain(elements(&pod["initContainers"]));
    let remaining: Vec<&Value> = containers.flat_map(|container| elements(&container["volumeMounts"])).collect();
    unmounted.retain(|removed| !remaining.iter().any(|mount| mount["name"] == removed["name"]));
    edit_list(pod, "volumes", |volumes| {
        volumes.retain(|volume| !unmounted.iter().any(|mount| mount["name"] == volume["name"]));
        for volume in &settings.volumes {
            let source = json!({"claimName": claim_name(settings, volume)});
            upsert(volumes, "name", json!({"name": volume_name(settings, volume), "persistentVolumeClaim": source}));
        }
    });
}
