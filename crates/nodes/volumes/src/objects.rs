//! Reads and builds the Kubernetes objects of a volume.

use api_values::quantity::{Format, Quantity};
use controller_runtime::reference;
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, ObjectReference, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
    TypedObjectReference,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_api::volume::DRIVER;
use std::collections::BTreeMap;

/// Keeps a PersistentVolume, VolumeSnapshot or VolumeSnapshotContent until its policy for deletion has been applied.
pub(crate) const FINALIZER: &str = "disk.socialweb.computer/reclaim";
pub(crate) const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The condition of a claim whose image has grown, until a node has grown the file system.
pub(crate) const RESIZE_PENDING: &str = "FileSystemResizePending";
/// The condition of a bound claim whose volume has no image on the host.
pub(crate) const VOLUME_MISSING: &str = "VolumeMissing";

type Resources = BTreeMap<String, resource::Quantity>;

pub(crate) fn name(metadata: &ObjectMeta) -> &str {
    metadata.name.as_deref().unwrap_or_default()
}

/// The handle of a volume of this driver.
pub(crate) fn volume_handle(volume: &PersistentVolume) -> Option<&str> {
    volume.spec.as_ref()?.csi.as_ref().filter(|csi| csi.driver == DRIVER).map(|csi| csi.volume_handle.as_str())
}

/// The name and handle of the volume that is provisioned for a claim.
pub(crate) fn handle_for(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.metadata.uid.as_deref().unwrap_or_default())
}

pub(crate) fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// The volume that a claim names, or an empty string.
pub(crate) fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// Whether a volume and a claim name each other.
pub(crate) fn are_bound(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    volume_name(claim) == name(&volume.metadata)
        && claim_ref(volume).is_some_and(|claim_ref| claim_ref.uid == claim.metadata.uid)
}

pub(crate) fn volume_mode(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()).unwrap_or("Filesystem")
}

pub(crate) fn is_block(claim: &PersistentVolumeClaim) -> bool {
    volume_mode(claim) == "Block"
}

/// The object whose data a claim starts with. The API server copies `dataSource` into this field.
pub(crate) fn data_source(claim: &PersistentVolumeClaim) -> Option<&TypedObjectReference> {
    claim.spec.as_ref()?.data_source_ref.as_ref()
}

pub(crate) fn class_name(claim: &PersistentVolumeClaim) -> &str {
    let annotated = annotation(&claim.metadata, "volume.beta.kubernetes.io/storage-class");
    annotated.or_else(|| claim.spec.as_ref()?.storage_class_name.as_deref()).unwrap_or_default()
}

pub(crate) fn annotation<'a>(metadata: &'a ObjectMeta, key: &str) -> Option<&'a str> {
    metadata.annotations.as_ref()?.get(key).map(String::as_str)
}

pub(crate) fn requested_bytes(claim: &PersistentVolumeClaim) -> u64 {
    storage_bytes(claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref()))
}

pub(crate) fn claim_capacity(claim: &PersistentVolumeClaim) -> u64 {
    storage_bytes(claim.status.as_ref().and_then(|status| status.capacity.as_ref()))
}

pub(crate) fn volume_capacity(volume: &PersistentVolume) -> u64 {
    storage_bytes(volume.spec.as_ref().and_then(|spec| spec.capacity.as_ref()))
}

pub(crate) fn is_resize_pending(claim: &PersistentVolumeClaim) -> bool {
    has_condition(claim, RESIZE_PENDING)
}

pub(crate) fn has_condition(claim: &PersistentVolumeClaim, condition_type: &str) -> bool {
    claim
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.type_ == condition_type)
}

fn storage_bytes(resources: Option<&Resources>) -> u64 {
    let parsed = resources.and_then(|resources| Quantity::parse(&resources.get("storage")?.0).ok());
    parsed.and_then(|quantity| u64::try_from(quantity.value()).ok()).unwrap_or_default()
}

pub(crate) fn quantity(bytes: u64) -> String {
    Quantity::from_units(i64::try_from(bytes).unwrap_or(i64::MAX), Format::BinarySi).to_string()
}

/// The PersistentVolume for a claim, or the reason that its class is not supported.
pub(crate) fn new_volume(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    bytes: u64,
) -> Result<PersistentVolume, String> {
    for (key, value) in class.parameters.iter().flatten() {
        if !matches!((key.as_str(), value.as_str()), ("csi.storage.k8s.io/fstype" | "fsType", "ext4")) {
            return Err(format!(
                "the StorageClass parameter {key}={value} is not supported; remove it (volumes are ext4)"
            ));
        }
    }
    let metadata = ObjectMeta {
        name: Some(handle_for(claim)),
        annotations: Some([(PROVISIONED_BY.to_owned(), DRIVER.to_owned())].into()),
        finalizers: Some(vec![FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    let csi = CSIPersistentVolumeSource {
        driver: DRIVER.to_owned(),
        volume_handle: handle_for(claim),
        fs_type: (!is_block(claim)).then(|| "ext4".to_owned()),
        ..CSIPersistentVolumeSource::default()
    };
    let spec = PersistentVolumeSpec {
        access_modes: claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()),
        capacity: Some([("storage".to_owned(), resource::Quantity(quantity(bytes)))].into()),
        claim_ref: Some(reference(claim)),
        csi: Some(csi),
        mount_options: class.mount_options.clone(),
        persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
        storage_class_name: class.metadata.name.clone(),
        volume_mode: Some(volume_mode(claim).to_owned()),
        ..PersistentVolumeSpec::default()
    };
    Ok(PersistentVolume { metadata, spec: Some(spec), status: None })
}
