//! Warnings for the Pod and Service fields that the API accepts, but that nodes do not implement.
//!
//! A test checks that every other field is classified as supported, and that `docs/reference/compatibility.md`
//! lists these.

#[cfg(test)]
mod tests;

use serde_json::Value;

/// Fields that get the same warning.
pub(super) struct Unsupported {
    /// Dotted paths from the spec. `a|b` names several fields, and a path continues into each item of a list.
    path: &'static str,
    /// The values that get the warning. If there are none, every non-empty value does.
    values: &'static [&'static str],
    /// The behaviour that the user gets instead.
    effect: &'static str,
}

const fn field(path: &'static str, effect: &'static str) -> Unsupported {
    Unsupported { path, values: &[], effect }
}

const fn values(path: &'static str, values: &'static [&'static str], effect: &'static str) -> Unsupported {
    Unsupported { path, values, effect }
}

const NO_SCTP: &str = "nodes carry only TCP and UDP";
const NO_START: &str = "the Pod will not start";
const NO_DEVICES: &str = "no devices are allocated";

/// Fields of `PodSpec`.
pub(super) const POD: &[Unsupported] = &[
    values("hostUsers", &["false"], NO_START),
    values("os.name", &["windows"], "nodes run Linux and reject the Pod"),
    field("resourceClaims", NO_DEVICES),
    field("runtimeClassName", "the class's overhead and scheduling apply, but its handler is ignored"),
    field("schedulingGroup", "Pods are scheduled individually"),
    field("securityContext.seLinuxChangePolicy", "nodes do not use SELinux"),
    values("volumes.emptyDir.medium", &["HugePages", "HugePages-2Mi", "HugePages-1Gi"], "the volume is on disk"),
    field("volumes.projected.sources.clusterTrustBundle|podCertificate", "its files are not created"),
    field(
        "volumes.awsElasticBlockStore|azureDisk|azureFile|cephfs|cinder|csi|fc|flexVolume|flocker|gcePersistentDisk|\
         gitRepo|glusterfs|iscsi|nfs|photonPersistentDisk|portworxVolume|quobyte|rbd|scaleIO|storageos|vsphereVolume",
        "the Pod will not start; use a PersistentVolumeClaim",
    ),
];

/// Fields that both `PodSpec` and `Container` have.
pub(super) const POD_OR_CONTAINER: &[Unsupported] = &[
    field("resources.claims", NO_DEVICES),
    values("securityContext.appArmorProfile.type", &["RuntimeDefault", "Localhost"], NO_START),
    field("securityContext.seLinuxOptions", "nodes do not use SELinux"),
    values("securityContext.seccompProfile.type", &["Localhost"], NO_START),
    field("securityContext.windowsOptions", "nodes run Linux"),
];

/// Fields of `Container`.
pub(super) const CONTAINER: &[Unsupported] = &[
    field("lifecycle.postStart|preStop.tcpSocket", "the hook does nothing"),
    values("ports.protocol", &["SCTP"], NO_SCTP),
    values("restartPolicyRules.action", &["RestartAllContainers"], "only this container is restarted"),
    values("volumeMounts.recursiveReadOnly", &["Enabled"], "the container will not start if this mounts a hostPath"),
    values("volumeMounts.recursiveReadOnly", &["IfPossible"], "submounts of a hostPath stay writable"),
];

/// Fields of `ServiceSpec`.
pub(super) const SERVICE: &[Unsupported] = &[
    field("healthCheckNodePort", "nodes do not listen on this port"),
    values("ports.protocol", &["SCTP"], NO_SCTP),
    values("trafficDistribution", &["PreferClose", "PreferSameZone"], "zones do not affect routing"),
];

/// Fields of a `ServiceSpec` that the built-in load balancer serves.
pub(super) const LOAD_BALANCER: &[Unsupported] = &[
    field("loadBalancerIP", "the built-in load balancer always uses the server's address"),
    values("ports.protocol", &["UDP"], "the built-in load balancer forwards only TCP"),
];

/// Adds a warning for each of `fields` that `object` uses. `path` is the object's own field path.
pub(super) fn warn(messages: &mut Vec<String>, fields: &[Unsupported], object: &Value, path: &str) {
    for field in fields {
        field.visit(messages, object, path, field.path);
    }
}

impl Unsupported {
    fn visit(&self, messages: &mut Vec<String>, value: &Value, path: &str, remaining_path: &str) {
        if remaining_path.is_empty() {
            messages.extend(self.warning(value, path));
        } else if let Some(items) = value.as_array() {
            for (i, item) in items.iter().enumerate() {
                self.visit(messages, item, &format!("{path}[{i}]"), remaining_path);
            }
        } else {
            let (names, remaining_path) = remaining_path.split_once('.').unwrap_or((remaining_path, ""));
            for (name, child) in names.split('|').filter_map(|name| Some((name, value.get(name)?))) {
                self.visit(messages, child, &format!("{path}.{name}"), remaining_path);
            }
        }
    }

    fn warning(&self, value: &Value, path: &str) -> Option<String> {
        let (json, effect) = (value.to_string(), self.effect);
        if self.values.is_empty() {
            let is_empty = ["null", "\"\"", "0", "[]", "{}"].contains(&json.as_str());
            return (!is_empty).then(|| format!("{path}: not supported; {effect}"));
        }
        self.values.contains(&json.trim_matches('"')).then(|| format!("{path}: {json} is not supported; {effect}"))
    }
}
