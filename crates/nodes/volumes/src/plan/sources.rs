//! Resolves the `dataSource` of a claim to an image of the same cluster.
//!
//! Users of one namespace can write claims and VolumeSnapshots. Such an object leads to an image only if the
//! cluster-scoped object of that image names it in turn, so these users cannot read another namespace's data.

use super::Inventory;
use crate::objects::{annotation, are_bound, name, quantity, volume_handle, volume_mode, volume_name};
use crate::snapshots::objects::{Content, GROUP, MODE_CHANGE_ANNOTATION, VolumeSnapshot, is_snapshot_handle, text};
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, TypedObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Objects by namespace and name.
type Index<'a, K> = BTreeMap<(&'a str, &'a str), &'a K>;

/// The objects of a cluster that a `dataSource` can lead to.
pub(super) struct Sources<'a> {
    inventory: &'a Inventory,
    claims: Index<'a, PersistentVolumeClaim>,
    volumes: Index<'a, PersistentVolume>,
    snapshots: Index<'a, VolumeSnapshot>,
    contents: Index<'a, Content>,
}

/// The handle of an image, and the `volumeMode` that its copy must have, if any.
type Source<'a> = (String, Option<&'a str>);

fn namespace(metadata: &ObjectMeta) -> &str {
    metadata.namespace.as_deref().unwrap_or_default()
}

fn index<K: controller_runtime::ApiResource>(objects: &[Arc<K>]) -> Index<'_, K> {
    objects.iter().map(|object| ((namespace(object.metadata()), name(object.metadata())), &**object)).collect()
}

impl<'a> Sources<'a> {
    pub(super) fn new(inventory: &'a Inventory) -> Self {
        Self {
            inventory,
            claims: index(&inventory.claims),
            volumes: index(&inventory.volumes),
            snapshots: index(&inventory.snapshots),
            contents: index(&inventory.contents),
        }
    }

    /// Returns the handle of the image to copy into a volume of `bytes` for `claim`, or the message for its Event.
    pub(super) fn resolve(
        &self,
        claim: &PersistentVolumeClaim,
        reference: &TypedObjectReference,
        bytes: u64,
    ) -> Result<String, String> {
        let key = (namespace(&claim.metadata), reference.name.as_str());
        if reference.namespace.as_deref().is_some_and(|other| !other.is_empty() && other != key.0) {
            return Err("the source must be in the claim's namespace; remove dataSourceRef.namespace".to_owned());
        }
        let (handle, mode) = match (reference.api_group.as_deref().unwrap_or_default(), reference.kind.as_str()) {
            ("", "PersistentVolumeClaim") => self.volume_of(key)?,
            (GROUP, "VolumeSnapshot") => self.snapshot_of(key)?,
            _ => return Err("the source must be a PersistentVolumeClaim or a VolumeSnapshot".to_owned()),
        };
        let source_bytes = self.inventory.committed_bytes(&handle);
        let source_bytes = source_bytes.ok_or_else(|| format!("waiting for the data of the source {:.253}", key.1))?;
        if let Some(mode) = mode.filter(|mode| *mode != volume_mode(claim)) {
            return Err(format!("the source has volumeMode {mode:.16}; create the claim with the same mode"));
        }
        if bytes < source_bytes {
            return Err(format!("the source has {}; create the claim with at least that size", quantity(source_bytes)));
        }
        Ok(handle)
    }

    fn volume_of(&self, key: (&str, &str)) -> Result<Source<'a>, String> {
        let name = key.1;
        let claim = find(&self.claims, key).ok_or_else(|| format!("the source claim {name:.253} does not exist"))?;
        let volume = find(&self.volumes, ("", volume_name(claim))).filter(|volume| are_bound(volume, claim));
        let volume = volume.ok_or_else(|| format!("waiting for the source claim {name} to be bound"))?;
        let handle = volume_handle(volume).ok_or_else(|| {
            format!("the volume of {name} belongs to another driver; clone a claim of the default StorageClass")
        })?;
        Ok((handle.to_owned(), Some(volume_mode(claim))))
    }

    fn snapshot_of(&self, key: (&str, &str)) -> Result<Source<'a>, String> {
        let name = key.1;
        let snapshot = find(&self.snapshots, key).filter(|snapshot| !snapshot.is_deleting());
        let snapshot = snapshot.ok_or_else(|| format!("the VolumeSnapshot {name:.253} does not exist"))?;
        let content = find(&self.contents, ("", &snapshot.content_name()))
            .filter(|content| content.is_bound_to(snapshot) && is_snapshot_handle(&content.handle()))
            .ok_or_else(|| format!("waiting for the VolumeSnapshot {name} to be ready"))?;
        let allows_change = annotation(&content.metadata, MODE_CHANGE_ANNOTATION) == Some("true");
        Ok((content.handle(), text(&content.spec["sourceVolumeMode"]).filter(|_| !allows_change)))
    }
}

/// Looks up an object. The result outlives the key.
fn find<'k, 'a: 'k, K>(index: &BTreeMap<(&'k str, &'k str), &'a K>, key: (&'k str, &'k str)) -> Option<&'a K> {
    index.get(&key).copied()
}
