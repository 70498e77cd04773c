//! Warns about `hostPath` volumes to which a Pod can write, because nodes are released with their files.
//!
//! A DaemonSet is exempt: its Pods keep state about one node, which may end with that node.

use crate::builtin::common::value::{bool_field, is_set, list_field, str_field};
use crate::builtin::groups::core::template;
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::HashSet;
use std::path::Path;

/// The values of `hostPath.type` that name no stored data.
const SPECIAL_FILE_TYPES: [&str; 3] = ["BlockDevice", "CharDevice", "Socket"];
/// The paths through which Pods reach the node's devices, kernel, identity and daemons. No node keeps data there.
const SYSTEM_PATHS: [&str; 9] = [
    "/dev",
    "/etc/localtime",
    "/etc/machine-id",
    "/lib/modules",
    "/proc",
    "/run",
    "/sys",
    "/usr/lib/modules",
    "/var/run",
];

/// Returns a warning for each writable `hostPath` volume of a Pod or of an object with a Pod template.
pub(super) fn warnings(kind: &GroupResource, object: &Value) -> Vec<String> {
    let owners = list_field(&object["metadata"], "ownerReferences");
    if kind.resource == "daemonsets" || owners.iter().any(|owner| str_field(owner, "kind") == "DaemonSet") {
        return Vec::new();
    }
    let (prefix, pod_template) = template::locate(kind, object);
    let spec = &pod_template["spec"];
    let containers = ["initContainers", "containers"].into_iter().flat_map(|field| list_field(spec, field));
    let writable_volumes: HashSet<&str> = containers
        .flat_map(|container| list_field(container, "volumeMounts"))
        .filter(|mount| !bool_field(mount, "readOnly"))
        .map(|mount| str_field(mount, "name"))
        .collect();
    let loses_data = |volume: &Value| {
        is_set(volume, "hostPath")
            && can_store_data(&volume["hostPath"])
            && writable_volumes.contains(str_field(volume, "name"))
    };
    let volumes = list_field(spec, "volumes").iter().enumerate().filter(|(_, volume)| loses_data(volume));
    let advice = "use a PersistentVolumeClaim to keep it, or mount the volume with readOnly: true";
    volumes
        .map(|(i, _)| {
            format!("{prefix}spec.volumes[{i}].hostPath: data written here is lost when the node is released; {advice}")
        })
        .collect()
}

/// Charts often omit the type, so the path counts too.
fn can_store_data(host_path: &Value) -> bool {
    let path = Path::new(str_field(host_path, "path"));
    let is_system_path = SYSTEM_PATHS.iter().any(|system_path| path.starts_with(system_path));
    let is_socket = path.extension().is_some_and(|extension| extension == "sock");
    !is_system_path && !is_socket && !SPECIAL_FILE_TYPES.contains(&str_field(host_path, "type"))
}

#[cfg(test)]
mod tests {
    use crate::builtin::warnings;
    use crate::definition::GroupResource;
    use serde_json::{Value, json};

    fn pod(host_path: &Value, read_only: bool) -> Value {
        json!({"spec": {
            "containers": [{"name": "a", "volumeMounts": [{"name": "notes", "readOnly": read_only}, {"name": "tmp"}]}],
            "volumes": [{"name": "tmp", "emptyDir": {}}, {"name": "notes", "hostPath": host_path}],
        }})
    }

    fn warned_fields(group: &str, resource: &str, new: &Value, old: Option<&Value>) -> Vec<String> {
        let messages = warnings(&GroupResource { group: group.into(), resource: resource.into() }, new, old);
        messages.iter().map(|message| message.split_once(": data written here").unwrap().0.to_owned()).collect()
    }

    #[test]
    fn every_kind_with_a_pod_template_is_checked_except_daemon_sets() {
        let pod = pod(&json!({"path": "/srv"}), false);
        let workload = json!({"spec": {"template": pod}});
        assert_eq!(warned_fields("", "pods", &pod, None), ["spec.volumes[1].hostPath"]);
        for (group, resource, object, prefix) in [
            ("", "podtemplates", &json!({"template": pod}), "template"),
            ("", "replicationcontrollers", &workload, "spec.template"),
            ("apps", "deployments", &workload, "spec.template"),
            ("apps", "replicasets", &workload, "spec.template"),
            ("apps", "statefulsets", &workload, "spec.template"),
            ("batch", "jobs", &workload, "spec.template"),
            ("batch", "cronjobs", &json!({"spec": {"jobTemplate": workload}}), "spec.jobTemplate.spec.template"),
        ] {
            for old in [None, Some(&json!({}))] {
                assert_eq!(warned_fields(group, resource, object, old), [format!("{prefix}.spec.volumes[1].hostPath")]);
            }
        }
        assert!(warned_fields("apps", "daemonsets", &workload, None).is_empty());
        let daemon_pod = json!({"metadata": {"ownerReferences": [{"kind": "DaemonSet"}]}, "spec": pod["spec"]});
        assert!(warned_fields("", "pods", &daemon_pod, None).is_empty());
    }

    #[test]
    fn a_volume_that_cannot_lose_data_causes_no_warning() {
        assert!(warned_fields("", "pods", &pod(&json!({"path": "/srv"}), true), None).is_empty());
        let device = json!({"path": "/dev/fuse", "type": "CharDevice"});
        assert!(warned_fields("", "pods", &pod(&device, false), None).is_empty());
        for (path, is_warned) in [
            ("/etc/machine-id", false),
            ("/lib/modules/", false),
            ("/dev/net/tun", false),
            ("/sys/fs/cgroup", false),
            ("/var/run/docker.sock", false),
            ("/var/lib/agent/agent.sock", false),
            ("/development", true),
            ("/var/lib/docker", true),
            ("/", true),
        ] {
            let fields = warned_fields("", "pods", &pod(&json!({"path": path}), false), None);
            assert_eq!(!fields.is_empty(), is_warned, "{path}");
        }
    }
}
