//! Refuses a container that asks for a protection which nodes lack, so that it never runs without it. Does no I/O.

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};

/// A field whose protection the container would not get.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("nodes do not support {0}; remove that field to run the container without its protection")]
pub(super) struct Unsupported(&'static str);

pub(super) fn check(pod: &PodSpec, container: &Container) -> Result<(), Unsupported> {
    if pod.host_users == Some(false) {
        return Err(Unsupported("hostUsers: false"));
    }
    let own = container.security_context.as_ref();
    let shared = pod.security_context.as_ref();
    let app_armor = own.and_then(|own| own.app_armor_profile.as_ref()).or_else(|| shared?.app_armor_profile.as_ref());
    if app_armor.is_some_and(|profile| profile.type_ != "Unconfined") {
        return Err(Unsupported("securityContext.appArmorProfile"));
    }
    let seccomp = own.and_then(|own| own.seccomp_profile.as_ref()).or_else(|| shared?.seccomp_profile.as_ref());
    if seccomp.is_some_and(|profile| profile.type_ == "Localhost") {
        return Err(Unsupported("a securityContext.seccompProfile of the type Localhost"));
    }
    let volume = |name: &str| pod.volumes.iter().flatten().find(|volume| volume.name == name);
    // Only a hostPath can have submounts.
    let needs_read_only_submounts = |mount: &VolumeMount| {
        let is_host_path = volume(&mount.name).is_some_and(|volume| volume.host_path.is_some());
        is_host_path && mount.recursive_read_only.as_deref() == Some("Enabled")
    };
    if container.volume_mounts.iter().flatten().any(needs_read_only_submounts) {
        return Err(Unsupported("recursiveReadOnly: Enabled for a hostPath"));
    }
    let devices = container.volume_devices.iter().flatten();
    let mut device_claims = devices.filter_map(|device| volume(&device.name)?.persistent_volume_claim.as_ref());
    if device_claims.any(|claim| claim.read_only == Some(true)) {
        return Err(Unsupported("readOnly: true for the claim of a block device"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_container_does_not_run_without_a_protection_that_it_asks_for() {
        let profile = |field: &str, type_: &str| json!({"securityContext": {field: {"type": type_}}});
        let volume = |kind: &str, source| json!({"volumes": [{"name": "v", kind: source}]});
        let mount = |mode: &str| json!({"volumeMounts": [{"name": "v", "mountPath": "/v", "recursiveReadOnly": mode}]});
        let claim = |read_only| volume("persistentVolumeClaim", json!({"claimName": "c", "readOnly": read_only}));
        let device = json!({"volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]});
        for (mut pod, mut container, refused_field) in [
            (json!({"hostUsers": true}), profile("seccompProfile", "RuntimeDefault"), None),
            (json!({"hostUsers": false}), json!({}), Some("hostUsers")),
            (profile("appArmorProfile", "RuntimeDefault"), json!({}), Some("appArmorProfile")),
            (profile("appArmorProfile", "Localhost"), profile("appArmorProfile", "Unconfined"), None),
            (json!({}), profile("seccompProfile", "Localhost"), Some("seccompProfile")),
            (profile("seccompProfile", "Localhost"), profile("seccompProfile", "RuntimeDefault"), None),
            (volume("hostPath", json!({"path": "/"})), mount("Enabled"), Some("recursiveReadOnly")),
            (volume("hostPath", json!({"path": "/"})), mount("IfPossible"), None),
            (volume("emptyDir", json!({})), mount("Enabled"), None),
            (claim(true), device.clone(), Some("readOnly")),
            (claim(false), device, None),
        ] {
            container["name"] = "main".into();
            pod["containers"] = json!([container]);
            let spec: PodSpec = test_support::from_value(pod.clone()).unwrap();
            match (check(&spec, &spec.containers[0]), refused_field) {
                (Ok(()), None) => {}
                (Err(Unsupported(field)), Some(expected)) if field.contains(expected) => {}
                (result, _) => panic!("{pod}: {result:?}"),
            }
        }
    }
}
