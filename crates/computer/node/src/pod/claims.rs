//! Resolves a Pod's PersistentVolumeClaims to attached disks, `hostPath` volumes or `local` volumes.

use super::context::Context;
use super::host_paths::{HostPath, apply_fs_group};
use controller_runtime::ClientError;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec, Pod, Volume};
use node_api::volume::DRIVER;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The path on the node that backs a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Backing {
    Host(HostPath),
    /// An existing directory to which the Pod's `fsGroup` is applied.
    Local {
        path: PathBuf,
        /// Whether `fsGroupChangePolicy` is `Always`.
        always: bool,
    },
}

/// The source of a PersistentVolume.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    /// A path that the node has.
    Path(Backing),
    /// A disk that the node must attach.
    Disk { handle: String, mount_options: Vec<String> },
}

/// Returns the name of a volume's claim, if it has one.
pub(crate) fn claim_of(pod: &Pod, volume: &Volume) -> Option<String> {
    if let Some(source) = &volume.persistent_volume_claim {
        return Some(source.claim_name.clone());
    }
    let pod = pod.metadata.name.as_deref().unwrap_or_default();
    volume.ephemeral.as_ref().map(|_| format!("{pod}-{}", volume.name))
}

/// Resolves a claim of a Pod to a path on the node, and attaches its disk if it has one.
pub(crate) async fn find(context: &Context, pod: &Pod, claim: &str) -> Result<Backing, String> {
    let client = &context.client;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let failed = |reason: String| format!("error processing PVC {namespace}/{claim}: {reason}");
    let describe = |error: ClientError| runtime::error_chain(&error).to_string();
    let found = client.get::<PersistentVolumeClaim>(namespace, claim).await;
    let found = found.map_err(|error| failed(format!("failed to fetch PVC from API server: {}", describe(error))))?;
    let volume = volume_of(found.as_ref(), claim).map_err(failed)?;
    let found_volume = client.get::<PersistentVolume>("", volume).await;
    let found_volume = found_volume
        .map_err(|error| failed(format!("failed to fetch PV {volume} from API server: {}", describe(error))))?
        .ok_or_else(|| failed(format!("failed to fetch PV {volume} from API server: not found")))?;
    match source(pod, found.as_ref(), &found_volume).map_err(failed)? {
        Source::Path(backing) => Ok(backing),
        Source::Disk { handle, mount_options } => {
            let persistent = context.persistent.as_ref().ok_or("this node cannot attach disks")?;
            let path = persistent.acquire(pod, &handle, mount_options).await;
            Ok(local(pod, path.map_err(|error| failed(runtime::error_chain(&*error)))?))
        }
    }
}

fn local(pod: &Pod, path: PathBuf) -> Backing {
    let security = pod.spec.as_ref().and_then(|spec| spec.security_context.as_ref());
    let policy = security.and_then(|security| security.fs_group_change_policy.as_deref());
    Backing::Local { path, always: policy != Some("OnRootMismatch") }
}

/// The volume that a claim is bound to.
fn volume_of<'a>(claim: Option<&'a PersistentVolumeClaim>, name: &str) -> Result<&'a str, String> {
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

fn source(pod: &Pod, claim: Option<&PersistentVolumeClaim>, volume: &PersistentVolume) -> Result<Source, String> {
    let name = volume.metadata.name.as_deref().unwrap_or_default();
    let Some(spec) = &volume.spec else { return Err(format!("PV {name} has no spec")) };
    let claimant = spec.claim_ref.as_ref().and_then(|claim| claim.uid.as_deref());
    if claimant.is_none() || claimant != claim.and_then(|claim| claim.metadata.uid.as_deref()) {
        return Err(format!("found PV object {name} that is not bound to the claim"));
    }
    if spec.volume_mode.as_deref() == Some("Block") {
        return Err(format!("PV {name} is a block device, which this node does not support"));
    }
    if let Some(source) = &spec.host_path {
        return Ok(Source::Path(Backing::Host(HostPath::of(source))));
    }
    if let Some(source) = &spec.local {
        return Ok(Source::Path(local(pod, source.path.clone().into())));
    }
    if let Some(source) = spec.csi.as_ref().filter(|source| source.driver == DRIVER) {
        let mount_options = spec.mount_options.clone().unwrap_or_default();
        return Ok(Source::Disk { handle: source.volume_handle.clone(), mount_options });
    }
    let kind = kind_of(spec);
    Err(format!("PV {name} is of the kind {kind}, which this node does not support; use the default StorageClass"))
}

/// Returns the name of the volume source field, such as `nfs`.
fn kind_of(spec: &PersistentVolumeSpec) -> String {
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
    let source = fields.as_object().into_iter().flatten().map(|(field, _)| field);
    source
        .into_iter()
        .find(|field| !NON_SOURCE_FIELDS.contains(&field.as_str()))
        .cloned()
        .unwrap_or_else(|| "unknown".to_owned())
}

impl Backing {
    /// Prepares the backing path and creates the symlink `link` to it. Blocks.
    pub(crate) fn mount(&self, link: &Path, group: Option<u32>) -> io::Result<()> {
        let path = match self {
            Self::Host(host) => {
                host.prepare()?;
                &host.path
            }
            Self::Local { path, always } => {
                if !path.is_dir() {
                    let reason = if path.exists() { "is not a directory" } else { "does not exist" };
                    return Err(io::Error::other(format!("path {:?} {reason}", path.display().to_string())));
                }
                if let Some(group) = group {
                    apply_fs_group(path, group, *always)?;
                }
                path
            }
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
        let claims: Vec<_> = volumes.iter().map(|volume| claim_of(&pod, volume)).collect();
        assert_eq!(claims, [Some("data".into()), Some("p-b".into()), None]);
    }

    #[test]
    fn only_a_bound_claim_has_a_volume() {
        assert_eq!(volume_of(Some(&claim("Bound", "v")), "data"), Ok("v"));
        assert_eq!(volume_of(Some(&claim("Pending", "")), "data").unwrap_err(), "PVC is not bound");
        assert!(volume_of(None, "data").unwrap_err().ends_with("persistentvolumeclaims \"data\" not found"));
    }

    #[test]
    fn supported_sources_resolve_and_others_are_rejected() {
        let of = |source: Value, uid: &str| {
            let mut volume = json!({"metadata": {"name": "v"}, "spec": {"claimRef": {"uid": uid}, "capacity": {}}});
            volume["spec"].as_object_mut().unwrap().extend(source.as_object().unwrap().clone());
            super::source(&pod(), Some(&claim("Bound", "v")), &test_support::from_value(volume).unwrap())
        };
        let host = HostPath { path: "/x".into(), type_: String::new() };
        assert_eq!(of(json!({"hostPath": {"path": "/x"}}), "c"), Ok(Source::Path(Backing::Host(host))));
        assert_eq!(
            of(json!({"local": {"path": "/x"}}), "c"),
            Ok(Source::Path(Backing::Local { path: "/x".into(), always: true }))
        );
        let other = of(json!({"nfs": {"server": "s", "path": "/"}}), "c").unwrap_err();
        assert_eq!(other, "PV v is of the kind nfs, which this node does not support; use the default StorageClass");
        assert!(of(json!({"local": {"path": "/x"}}), "another").unwrap_err().contains("not bound to the claim"));
        assert!(of(json!({"local": {"path": "/x"}, "volumeMode": "Block"}), "c").unwrap_err().contains("block device"));
    }

    #[test]
    fn a_mounted_claim_is_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (data, link) = (dir.path().join("data"), dir.path().join("pod/volumes/a"));
        let local = Backing::Local { path: data.clone(), always: false };
        assert!(local.mount(&link, None).unwrap_err().to_string().ends_with("does not exist"));
        fs::create_dir(&data).unwrap();
        fs::write(data.join("file"), "kept").unwrap();
        local.mount(&link, None).unwrap();
        assert_eq!(fs::read(link.join("file")).unwrap(), b"kept");
        fs::remove_dir_all(dir.path().join("pod")).unwrap();
        assert!(data.join("file").exists(), "the data outlives the Pod");
    }
}
