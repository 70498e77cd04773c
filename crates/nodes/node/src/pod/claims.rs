//! Resolves a Pod's PersistentVolumeClaims to attached disks, `hostPath` volumes or `local` volumes.

use super::context::Context;
use super::host_paths::{HostPath, apply_fs_group};
use super::persistent::VolumeMode;
use crate::block::is_volume_device;
use controller_runtime::ClientError;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, Volume};
use node_api::volume::DRIVER;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The path on the node that backs a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BackingPath {
    Host(HostPath),
    /// An existing directory to which the Pod's `fsGroup` is applied.
    Local {
        path: PathBuf,
        /// Whether `fsGroupChangePolicy` is `Always`.
        always_chown: bool,
    },
    /// The device file of a volume in block mode.
    Device(PathBuf),
}

/// The source of a PersistentVolume.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// A path on the node's file system.
    Path(BackingPath),
    /// A disk that the node must attach.
    Disk { handle: String, mode: VolumeMode },
}

/// Returns the name of a volume's claim, if it has one.
pub(crate) fn claim_name(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(source.claim_name.clone());
    }
    let pod = pod.metadata.name.as_deref().unwrap_or_default();
    volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name))
}

/// A claim that a Pod can mount.
pub(crate) struct ResolvedClaim {
    pub(crate) backing: BackingPath,
    /// Whether an attached disk has the data. Otherwise the PersistentVolume has chosen a path of the node.
    pub(crate) is_disk: bool,
}

/// Resolves a claim of a Pod to a path on the node, and attaches its disk if it has one.
pub(crate) async fn resolve(context: &Context, pod: &Pod, claim_name: &str) -> Result<ResolvedClaim, String> {
    let client = &context.client;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let pvc_error = |reason: String| format!("error processing PVC {namespace}/{claim_name}: {reason}");
    let describe = |error: ClientError| runtime::error_chain(&error).to_string();
    let pvc = client.get::<PersistentVolumeClaim>(namespace, claim_name).await;
    let pvc = pvc.map_err(|error| pvc_error(format!("failed to fetch PVC from API server: {}", describe(error))))?;
    let pv_name = bound_volume_name(pvc.as_ref(), claim_name).map_err(pvc_error)?;
    let pv = client.get::<PersistentVolume>("", pv_name).await;
    let pv = pv
        .map_err(|error| pvc_error(format!("failed to fetch PV {pv_name} from API server: {}", describe(error))))?
        .ok_or_else(|| pvc_error(format!("failed to fetch PV {pv_name} from API server: not found")))?;
    match volume_source(pod, pvc.as_ref(), &pv).map_err(pvc_error)? {
        Source::Path(backing) => Ok(ResolvedClaim { backing, is_disk: false }),
        Source::Disk { handle, mode } => {
            let persistent = context.persistent_volumes.as_ref().ok_or("this node cannot attach disks")?;
            let path = persistent.acquire(pod, &handle, mode).await;
            let path = path.map_err(|error| pvc_error(runtime::error_chain(&*error)))?;
            let backing = if is_volume_device(&path) { BackingPath::Device(path) } else { local_backing(pod, path) };
            Ok(ResolvedClaim { backing, is_disk: true })
        }
    }
}

/// Follows the symlink that [`BackingPath::mount`] has created for an entry of a container's `volumeMounts`.
pub(crate) fn mount_source(link: &Path) -> Result<PathBuf, String> {
    let path = link.canonicalize().map_err(|error| error.to_string())?;
    if is_volume_device(&path) {
        let name = link.file_name().unwrap_or_default().display();
        return Err(format!("volume {name} has volumeMode Block; list it in volumeDevices instead of volumeMounts"));
    }
    Ok(path)
}

/// Like [`mount_source`], for an entry of `volumeDevices`.
pub(crate) fn device_source(link: &Path) -> Result<PathBuf, String> {
    let path = link.canonicalize().map_err(|error| error.to_string())?;
    if !is_volume_device(&path) {
        let name = link.file_name().unwrap_or_default().display();
        return Err(format!(
            "volume {name} has volumeMode Filesystem; list it in volumeMounts instead of volumeDevices"
        ));
    }
    Ok(path)
}

fn local_backing(pod: &Pod, path: PathBuf) -> BackingPath {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    BackingPath::Local { path, always_chown: policy != Some("OnRootMismatch") }
}

/// Returns the name of the PersistentVolume to which a claim is bound.
fn bound_volume_name<'a>(claim: Option<&'a PersistentVolumeClaim>, name: &str) -> Result<&'a str, String> {
    let Some(claim) = claim else {
        return Err(format!("failed to fetch PVC from API server: persistentvolumeclaims {name:?} not found"));
    };
    if claim.metadata.deletion_timestamp.is_some() {
        return Err("PVC is being deleted".to_owned());
    }
    if claim.status.as_ref().and_then(|status| status.phase.as_deref()) != Some("Bound") {
        return Err("PVC is not bound".to_owned());
    }
    let volume = claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).filter(|name| !name.is_empty());
    volume.ok_or_else(|| "PVC has empty pvc.Spec.VolumeName".to_owned())
}

fn volume_source(
    pod: &Pod,
    claim: Option<&PersistentVolumeClaim>,
    volume: &PersistentVolume,
) -> Result<Source, String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let Some(spec) = &volume.spec else { return Err(format!("PV {name} has no spec")) };
    let bound_claim_uid = spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref());
    if bound_claim_uid.is_none() || bound_claim_uid != claim.and_then(|claim| claim.metadata.uid.as_deref()) {
        return Err(format!("found PV object {name} that is not bound to the claim"));
    }
    let is_block = spec.volume_mode.as_deref() == Some("Block");
    if let Some(source) = spec.csi.as_ref().filter(|source| source.driver == DRIVER) {
        let mount_options = spec.mount_options.clone().unwrap_or_default();
        let mode = if is_block { VolumeMode::Block } else { VolumeMode::FileSystem { mount_options } };
        return Ok(Source::Disk { handle: source.volume_handle.clone(), mode });
    }
    if is_block {
        return Err(format!("PV {name} is a block device of another driver; use the default StorageClass"));
    }
    if let Some(source) = &spec.host_path {
        return Ok(Source::Path(BackingPath::Host(HostPath::of(source))));
    }
    if let Some(source) = &spec.local {
        return Ok(Source::Path(local_backing(pod, source.path.clone().into())));
    }
    let kind = source_field_name(spec);
    Err(format!("PV {name} is of the kind {kind}, which this node does not support; use the default StorageClass"))
}

/// Returns the name of the volume source field, such as `nfs`.
fn source_field_name(spec: &PersistentVolumeSpec) -> String {
    const NON_SOURCE_FIELDS: [&str; 9] = [
        "accessModes",
        "capacity",
        "claimRef",
        "mountOptions",
        "nodeAffinity",
        "persistentVolumeReclaimPolicy",
        "storageClassName",
        "volumeAttributesClassName",
        "volumeMode",
    ];
    let fields = serde_json::to_value(spec).unwrap_or_default();
    let field_names = fields.as_object().into_iter().flatten().map(|(field, _)| field);
    field_names
        .into_iter()
        .find(|field| !NON_SOURCE_FIELDS.contains(&field.as_str()))
        .cloned()
        .unwrap_or_else(|| "unknown".to_owned())
}

impl BackingPath {
    /// Prepares the backing path and creates the symlink `link` to it. Blocks.
    pub(crate) fn mount(&self, link: &Path, fs_group: Option<u32>) -> io::Result<()> {
        let path = match self {
            Self::Host(host) => {
                host.prepare()?;
                &host.path
            }
            Self::Local { path, always_chown } => {
                if !path.is_dir() {
                    let reason = if path.exists() { "is not a directory" } else { "does not exist" };
                    return Err(io::Error::other(format!("path {:?} {reason}", path.display().to_string())));
                }
                if let Some(fs_group) = fs_group {
                    apply_fs_group(path, fs_group, *always_chown)?;
                }
                path
            }
            Self::Device(path) => path,
        };
        if let Some(parent) = link.parent() {
            fs::create_dir_all(parent)?;
        }
        std::os::unix::fs::symlink(path, link)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod() -> Pod {
        test_support::from_value(json!({"metadata": {"name": "p", "namespace": "d"}, "spec": {"containers": [],
            "volumes": [{"name": "a", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "b", "ephemeral": {}},
                {"name": "c", "emptyDir": {}}]}}))
        .unwrap()
    }

    fn claim(phase: &str, volume: &str) -> PersistentVolumeClaim {
        test_support::from_value(json!({"metadata": {"name": "data", "uid": "c"}, "spec": {"volumeName": volume},
            "status": {"phase": phase}}))
        .unwrap()
    }

    #[test]
    fn claim_names_are_derived_from_volumes() {
        let pod = pod();
        let volumes = pod.spec.as_ref().unwrap().volumes.as_ref().unwrap();
        let claims: Vec<_> = volumes.iter().map(|volume| claim_name(&pod, volume)).collect();
        assert_eq!(claims, [Some("data".into()), Some("p-b".into()), None]);
    }

    #[test]
    fn only_a_bound_claim_has_a_volume() {
        assert_eq!(bound_volume_name(Some(&claim("Bound", "v")), "data"), Ok("v"));
        assert_eq!(bound_volume_name(Some(&claim("Pending", "")), "data").unwrap_err(), "PVC is not bound");
        assert!(bound_volume_name(None, "data").unwrap_err().ends_with("persistentvolumeclaims \"data\" not found"));
    }

    #[test]
    fn supported_sources_resolve_and_others_are_rejected() {
        let resolve_source = |source: Value, uid: &str| {
            let mut volume = json!({"metadata": {"name": "v"}, "spec": {"claimRef": {"uid": uid}, "capacity": {}}});
            volume["spec"].as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
            super::volume_source(&pod(), Some(&claim("Bound", "v")), &test_support::from_value(volume).unwrap())
        };
        let host = HostPath { path: "/x".into(), type_: String::new() };
        assert_eq!(resolve_source(json!({"hostPath": {"path": "/x"}}), "c"), Ok(Source::Path(BackingPath::Host(host))));
        assert_eq!(
            resolve_source(json!({"local": {"path": "/x"}}), "c"),
            Ok(Source::Path(BackingPath::Local { path: "/x".into(), always_chown: true }))
        );
        assert_eq!(
            resolve_source(json!({"csi": {"driver": DRIVER, "volumeHandle": "h"}, "volumeMode": "Block"}), "c"),
            Ok(Source::Disk { handle: "h".into(), mode: VolumeMode::Block })
        );
        let error = resolve_source(json!({"nfs": {"server": "s", "path": "/"}}), "c").unwrap_err();
        assert_eq!(error, "PV v is of the kind nfs, which this node does not support; use the default StorageClass");
        assert!(
            resolve_source(json!({"local": {"path": "/x"}}), "another").unwrap_err().contains("not bound to the claim")
        );
        assert!(
            resolve_source(json!({"local": {"path": "/x"}, "volumeMode": "Block"}), "c")
                .unwrap_err()
                .contains("block device")
        );
    }

    #[test]
    fn mounting_a_claim_creates_a_symlink() {
        let dir = tempfile::tempdir().unwrap();
        let (data, link) = (dir.path().join("data"), dir.path().join("pod/volumes/a"));
        let local = BackingPath::Local { path: data.clone(), always_chown: false };
        assert!(local.mount(&link, None).unwrap_err().to_string().ends_with("does not exist"));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "kept").unwrap();
        local.mount(&link, None).unwrap();
        assert_eq!(fs::read(link.join("file")).unwrap(), b"kept");
        assert_eq!(mount_source(&link).unwrap(), data.canonicalize().unwrap());
        assert!(device_source(&link).unwrap_err().starts_with("volume a has volumeMode Filesystem"));
        fs::remove_dir_all(dir.path().join("pod")).unwrap();
        assert!(data.join("file").exists(), "the data outlives the Pod");
    }
}
