//! Keeps the containers of a cluster that blocks outbound connections from changing or bypassing the node's rules. Does
//! no I/O.

use k8s_openapi::api::core::v1::{Container, PodSpec, VolumeMount};
use node_api::capabilities::{self, Sharing};
use std::collections::BTreeSet;

/// The only paths of the node that a container may read. A read-only mount of another path can have writable submounts,
/// sockets or the agent's keys.
const TIME_ZONE_PATHS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];

/// A setting with which a container controls its node.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster opens no outside connections, and a container with {0} could open them; to start it, allow them in \
     the cluster's access settings (CLI: `cluster update NAME --outbound allow`)"
)]
pub(super) struct ControlsNode(String);

/// `disk_claims` names the Pod's volumes whose claim is an attached disk. Any other claim is a path of the node.
pub(super) fn check(pod: &PodSpec, container: &Container, disk_claims: &BTreeSet<String>) -> Result<(), ControlsNode> {
    let security = container.security_context.as_ref();
    if security.is_some_and(|security| security.privileged == Some(true)) {
        return Err(ControlsNode("privileged: true".to_owned()));
    }
    if pod.host_pid == Some(true) {
        return Err(ControlsNode("hostPID: true".to_owned()));
    }
    let propagates = |mount: &VolumeMount| mount.mount_propagation.as_deref().is_some_and(|mode| mode != "None");
    let sharing = Sharing {
        network: pod.host_network == Some(true),
        mounts: container.volume_mounts.iter().flatten().any(propagates),
    };
    let added = security.and_then(|security| security.capabilities.as_ref()?.add.as_deref());
    for capability in added.unwrap_or_default() {
        let upper_case = capability.to_ascii_uppercase();
        let name = upper_case.strip_prefix("CAP_").unwrap_or(&upper_case);
        if !capabilities::is_confined(name, sharing) {
            return Err(ControlsNode(format!("the capability {name}")));
        }
    }
    for mount in container.volume_mounts.iter().flatten() {
        let Some(volume) = pod.volumes.iter().flatten().find(|volume| volume.name == mount.name) else { continue };
        if let Some(source) = &volume.host_path {
            let reads_time_zone = mount.read_only == Some(true) && TIME_ZONE_PATHS.contains(&source.path.as_str());
            if !reads_time_zone {
                return Err(ControlsNode(format!("the hostPath volume {}", volume.name)));
            }
        }
        let has_claim = volume.persistent_volume_claim.is_some() || volume.ephemeral.is_some();
        if has_claim && !disk_claims.contains(&volume.name) {
            return Err(ControlsNode(format!("the volume {}, whose claim is a path of the node,", volume.name)));
        }
    }
    Ok(())
}

/// Like [`check`], for a container that has started while the connections were allowed. On the node's network, it then has
/// the capabilities that a later start drops.
pub(super) fn check_running(
    pod: &PodSpec,
    container: &Container,
    disk_claims: &BTreeSet<String>,
) -> Result<(), ControlsNode> {
    check(pod, container, disk_claims)?;
    if pod.host_network == Some(true) {
        return Err(ControlsNode("hostNetwork and the capability NET_RAW".to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_container_that_controls_its_node_is_refused() {
        let add = |names: &[&str]| json!({"securityContext": {"capabilities": {"add": names}}});
        let host_path = |path: &str| json!({"volumes": [{"name": "v", "hostPath": {"path": path}}]});
        let claims = json!({"volumes": [
            {"name": "v", "persistentVolumeClaim": {"claimName": "local"}},
            {"name": "disk", "persistentVolumeClaim": {"claimName": "data"}},
        ]});
        let disk_claims = BTreeSet::from(["disk".to_owned()]);
        let mount = |read_only| json!({"volumeMounts": [{"name": "v", "mountPath": "/v", "readOnly": read_only}]});
        let mut propagated = add(&["MKNOD"]);
        propagated["volumeMounts"] = json!([{"name": "v", "mountPath": "/v", "mountPropagation": "HostToContainer"}]);
        for (mut pod, mut container, refused_setting) in [
            (json!({}), add(&["MKNOD"]), None),
            (json!({}), propagated, Some("MKNOD")),
            (json!({}), json!({}), None),
            (json!({}), json!({"securityContext": {"privileged": true}}), Some("privileged")),
            (json!({"hostPID": true}), json!({}), Some("hostPID")),
            (json!({}), add(&["IPC_LOCK", "cap_sys_nice", "NET_ADMIN"]), None),
            (json!({}), add(&["CHOWN", "cap_sys_admin"]), Some("SYS_ADMIN")),
            (json!({}), add(&["ALL"]), Some("ALL")),
            (json!({"hostNetwork": true}), json!({}), None),
            (json!({"hostNetwork": true}), add(&["NET_RAW"]), Some("NET_RAW")),
            (host_path("/etc/localtime"), mount(true), None),
            (host_path("/etc/localtime"), mount(false), Some("hostPath")),
            (host_path("/"), mount(true), Some("hostPath")),
            (host_path("/usr/share/zoneinfo/../../.."), mount(true), Some("hostPath")),
            (host_path("/"), json!({}), None),
            (claims.clone(), mount(true), Some("claim")),
            (claims, json!({"volumeMounts": [{"name": "disk", "mountPath": "/v"}]}), None),
            (json!({"volumes": [{"name": "v", "ephemeral": {}}]}), mount(false), Some("claim")),
            (json!({"volumes": [{"name": "v", "emptyDir": {}}]}), mount(false), None),
        ] {
            container["name"] = "main".into();
            pod["containers"] = json!([container]);
            let spec: PodSpec = test_support::from_value(pod.clone()).unwrap();
            match (check(&spec, &spec.containers[0], &disk_claims), refused_setting) {
                (Ok(()), None) => {}
                (Err(ControlsNode(setting)), Some(expected)) if setting.contains(expected) => {}
                (result, _) => panic!("{pod}: {result:?}"),
            }
        }
    }

    #[test]
    fn a_running_container_on_the_nodes_network_must_start_again() {
        for is_on_host in [false, true] {
            let pod = PodSpec { host_network: Some(is_on_host), ..PodSpec::default() };
            assert_eq!(check_running(&pod, &Container::default(), &BTreeSet::new()).is_err(), is_on_host);
        }
    }
}
