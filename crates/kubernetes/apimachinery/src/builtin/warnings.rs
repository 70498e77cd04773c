//! API warnings for valid objects that use deprecated fields or contain likely mistakes. Covers the most common
//! upstream warnings, with the same messages, and the fields that nodes do not implement.

mod host_paths;
mod unsupported;

use crate::builtin::admission::classes::{INGRESS_CLASS_ANNOTATION, STORAGE_CLASS_ANNOTATION};
use crate::builtin::admission::security;
use crate::builtin::common::quantities::resource_quantity;
use crate::builtin::common::value::{int_field, is_set, list_field, str_field};
use crate::builtin::groups::apiextensions;
use crate::builtin::groups::certificates::key_pair_error;
use crate::builtin::groups::core::template;
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::HashSet;
use std::collections::hash_map::{Entry, HashMap};

/// Deprecated node labels.
const DEPRECATED_NODE_LABELS: [(&str, &str); 5] = [
    ("beta.kubernetes.io/arch", "deprecated since v1.14; use \"kubernetes.io/arch\" instead"),
    ("beta.kubernetes.io/instance-type", "deprecated since v1.17; use \"node.kubernetes.io/instance-type\" instead"),
    ("beta.kubernetes.io/os", "deprecated since v1.14; use \"kubernetes.io/os\" instead"),
    (
        "failure-domain.beta.kubernetes.io/region",
        "deprecated since v1.17; use \"topology.kubernetes.io/region\" instead",
    ),
    ("failure-domain.beta.kubernetes.io/zone", "deprecated since v1.17; use \"topology.kubernetes.io/zone\" instead"),
];
/// Annotations of Pods that became fields.
const DEPRECATED_ANNOTATIONS: [(&str, &str); 3] = [
    (
        "scheduler.alpha.kubernetes.io/critical-pod",
        "non-functional in v1.16+; use the \"priorityClassName\" field instead",
    ),
    ("security.alpha.kubernetes.io/sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
    ("security.alpha.kubernetes.io/unsafe-sysctls", "non-functional in v1.11+; use the \"sysctls\" field instead"),
];

/// Returns the warnings for a create or update. Pods and Ingresses are checked only on create.
pub fn warnings(kind: &GroupResource, new: &Value, old: Option<&Value>) -> Vec<String> {
    let workload_spec_changed =
        |old: &Value| kind.resource != "pods" && ["spec", "template"].iter().any(|field| new[field] != old[field]);
    if (kind.group.as_str(), kind.resource.as_str()) == (apiextensions::GROUP, apiextensions::PLURAL) {
        return apiextensions::warnings(new, old);
    }
    if security::applies_to(kind) && old.is_none_or(workload_spec_changed) {
        let (path, pod_template) = template::locate(kind, new);
        let mut messages = pod_warnings(pod_template, path);
        messages.extend(host_paths::warnings(kind, new));
        return messages;
    }
    let class_annotated =
        kind.resource == "ingresses" && is_set(&new["metadata"]["annotations"], INGRESS_CLASS_ANNOTATION);
    if class_annotated && old.is_none() && !is_set(&new["spec"], "ingressClassName") {
        let message = "is deprecated, please use 'spec.ingressClassName' instead";
        return vec![format!("annotation {INGRESS_CLASS_ANNOTATION:?} {message}")];
    }
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "persistentvolumeclaims" | "persistentvolumes") => storage_warnings(new),
        ("", "secrets") if str_field(new, "type") == "kubernetes.io/tls" => {
            let data = &new["data"];
            key_pair_error(str_field(data, "tls.crt"), str_field(data, "tls.key")).into_iter().collect()
        }
        ("", "pods") => old.map(|old| ephemeral_container_warnings(new, old)).unwrap_or_default(),
        ("", "services") => service_warnings(&new["spec"]),
        ("networking.k8s.io", "servicecidrs") if new["metadata"]["name"] != "kubernetes" => vec![
            "spec.cidrs: this range is not used and does not become Ready; Services get their addresses only from the \
             range of the ServiceCIDR \"kubernetes\""
                .to_owned(),
        ],
        ("discovery.k8s.io", "endpointslices") if str_field(new, "addressType") == "FQDN" => {
            vec!["spec.addressType: FQDN endpoints are deprecated".to_owned()]
        }
        _ => Vec::new(),
    }
}

fn storage_warnings(object: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    if is_set(&object["metadata"]["annotations"], STORAGE_CLASS_ANNOTATION) {
        let message = "deprecated since v1.8; use \"storageClassName\" attribute instead";
        messages.push(format!("metadata.annotations[{STORAGE_CLASS_ANNOTATION}]: {message}"));
    }
    warn_fractional_bytes(&mut messages, &object["spec"]["resources"], "requests", "storage", "spec.resources");
    for source in ["hostPath", "local"].into_iter().filter(|source| is_set(&object["spec"], source)) {
        messages.push(format!(
            "spec.{source}: the data of this volume is lost when its node is released; use a PersistentVolumeClaim of \
             the default StorageClass to keep it"
        ));
    }
    messages
}

fn service_warnings(spec: &Value) -> Vec<String> {
    let mut messages = Vec::new();
    unsupported::warn(&mut messages, unsupported::SERVICE, spec, "spec");
    if str_field(spec, "type") == "LoadBalancer" && !is_set(spec, "loadBalancerClass") {
        unsupported::warn(&mut messages, unsupported::LOAD_BALANCER, spec, "spec");
    }
    if str_field(spec, "type") != "ExternalName" && !str_field(spec, "externalName").is_empty() {
        messages.push("spec.externalName is ignored when spec.type is not \"ExternalName\"".to_owned());
    }
    if str_field(spec, "clusterIP") == "None" {
        if !str_field(spec, "loadBalancerIP").is_empty() {
            messages.push("spec.loadBalancerIP is ignored for headless services".to_owned());
        }
        if str_field(spec, "sessionAffinity") == "ClientIP" {
            messages.push("spec.SessionAffinity is ignored for headless services".to_owned());
        }
    }
    messages
}

/// `prefix` is the field path prefix of the Pod template.
fn pod_warnings(pod_template: &Value, prefix: &str) -> Vec<String> {
    let mut messages = Vec::new();
    let spec = &pod_template["spec"];
    for (map, path, deprecated_keys) in [
        (&spec["nodeSelector"], "spec.nodeSelector", DEPRECATED_NODE_LABELS.as_slice()),
        (&pod_template["metadata"]["annotations"], "metadata.annotations", &DEPRECATED_ANNOTATIONS),
    ] {
        let found = deprecated_keys.iter().filter(|(key, _)| is_set(map, key));
        messages.extend(found.map(|(key, message)| format!("{prefix}{path}[{key}]: {message}")));
    }
    if int_field(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let message = "must be >= 0; negative values are invalid and will be treated as 1";
        messages.push(format!("{prefix}spec.terminationGracePeriodSeconds: {message}"));
    }
    for fields in [unsupported::POD, unsupported::POD_OR_CONTAINER] {
        unsupported::warn(&mut messages, fields, spec, &format!("{prefix}spec"));
    }
    let mut secrets = HashSet::new();
    for (i, secret) in list_field(spec, "imagePullSecrets").iter().enumerate() {
        let (name, path) = (str_field(secret, "name"), format!("{prefix}spec.imagePullSecrets[{i}].name"));
        if !secrets.insert(name) {
            messages.push(format!("{path}: duplicate name {name:?}"));
        }
        if name.is_empty() {
            messages.push(format!("{path}: invalid empty name \"\""));
        }
    }
    let mut ports = HashMap::new();
    for field in ["initContainers", "containers", "ephemeralContainers"] {
        for (i, container) in list_field(spec, field).iter().enumerate() {
            let path = format!("{prefix}spec.{field}[{i}]");
            warn_fractional_resources(&mut messages, container, &path);
            warn_unsupported_fields(&mut messages, container, &path);
            warn_duplicate_env(&mut messages, container, &path);
            warn_read_only_devices(&mut messages, spec, container, &path);
            for (j, port) in list_field(container, "ports").iter().enumerate() {
                let path = format!("{path}.ports[{j}]");
                let numbers = (int_field(port, "containerPort"), int_field(port, "hostPort"));
                match ports.entry((numbers, str_field(port, "protocol"), str_field(port, "hostIP"))) {
                    Entry::Occupied(first) => {
                        messages.push(format!("{path}: duplicate port definition with {}", first.get()))
                    }
                    Entry::Vacant(entry) => _ = entry.insert(path),
                }
            }
        }
    }
    messages
}

/// Checks the ephemeral containers that an update adds to a Pod.
fn ephemeral_container_warnings(new: &Value, old: &Value) -> Vec<String> {
    let [new, old] = [new, old].map(|pod| list_field(&pod["spec"], "ephemeralContainers"));
    let old: HashSet<&Value> = old.iter().collect();
    let mut messages = Vec::new();
    for (i, container) in new.iter().enumerate().filter(|(_, container)| !old.contains(container)) {
        warn_unsupported_fields(&mut messages, container, &format!("spec.ephemeralContainers[{i}]"));
    }
    messages
}

fn warn_unsupported_fields(messages: &mut Vec<String>, container: &Value, path: &str) {
    for fields in [unsupported::CONTAINER, unsupported::POD_OR_CONTAINER] {
        unsupported::warn(messages, fields, container, path);
    }
}

/// Warns about a read-only claim in `volumeDevices`. Nodes have no device cgroup with which to enforce that.
fn warn_read_only_devices(messages: &mut Vec<String>, spec: &Value, container: &Value, path: &str) {
    let devices = list_field(container, "volumeDevices");
    if devices.is_empty() {
        return;
    }
    let volumes = list_field(spec, "volumes").iter();
    let read_only = volumes.filter(|volume| volume["persistentVolumeClaim"]["readOnly"] == true);
    let read_only: HashSet<&str> = read_only.map(|volume| str_field(volume, "name")).collect();
    for (i, _) in devices.iter().enumerate().filter(|(_, device)| read_only.contains(str_field(device, "name"))) {
        messages
            .push(format!("{path}.volumeDevices[{i}]: the claim's readOnly is not supported; the device is writable"));
    }
}

/// Warns about fractional bytes, such as `100m` of memory written instead of `100M`.
fn warn_fractional_resources(messages: &mut Vec<String>, container: &Value, path: &str) {
    for name in ["memory", "ephemeral-storage"] {
        for section in ["limits", "requests"] {
            warn_fractional_bytes(messages, &container["resources"], section, name, &format!("{path}.resources"));
        }
    }
}

fn warn_fractional_bytes(messages: &mut Vec<String>, resources: &Value, section: &str, name: &str, path: &str) {
    if let Some(amount) = resource_quantity(resources, section, name).filter(|amount| amount.milli_value() % 1000 != 0)
    {
        let message = format!("fractional byte value \"{amount}\" is invalid, must be an integer");
        messages.push(format!("{path}.{section}[{name}]: {message}"));
    }
}

/// Warns about duplicate environment variables, unless the later one extends the earlier value.
fn warn_duplicate_env(messages: &mut Vec<String>, container: &Value, path: &str) {
    let mut names = HashSet::new();
    for (i, variable) in list_field(container, "env").iter().enumerate() {
        let (name, value) = (str_field(variable, "name"), str_field(variable, "value"));
        let self_reference = format!("$({name})");
        let extends_previous =
            !is_set(variable, "valueFrom") && value != self_reference && value.contains(&self_reference);
        if !names.insert(name) && !extends_previous {
            let message = "which may be dropped when using apply";
            messages.push(format!("{path}.env[{i}]: hides previous definition of {name:?}, {message}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use serde_json::json;

    fn warnings_for(group: &str, resource: &str, new: &Value, old: Option<&Value>) -> Vec<String> {
        warnings(&GroupResource { group: group.into(), resource: resource.into() }, new, old)
    }

    #[test]
    fn warns_about_likely_pod_mistakes() {
        let container = |extra: Value| json!({"containers": [{"name": "a", "ports": [{"containerPort": 80}]}, extra]});
        for (spec, expected) in [
            (container(json!({"ports": [{"containerPort": 81}]})), None),
            (
                json!({"terminationGracePeriodSeconds": -1}),
                Some(
                    "spec.terminationGracePeriodSeconds: must be >= 0; negative values are invalid and will be treated as 1",
                ),
            ),
            (
                container(json!({"ports": [{"containerPort": 80}]})),
                Some("spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]"),
            ),
            (
                container(
                    json!({"resources": {"limits": {"memory": "100m", "cpu": "100m"}, "requests": {"memory": "1M"}}}),
                ),
                Some(
                    "spec.containers[1].resources.limits[memory]: fractional byte value \"100m\" is invalid, \
                     must be an integer",
                ),
            ),
            (container(json!({"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "$(A)2"}]})), None),
            (
                container(json!({"env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]})),
                Some(
                    "spec.containers[1].env[1]: hides previous definition of \"A\", \
                     which may be dropped when using apply",
                ),
            ),
            (
                json!({"imagePullSecrets": [{"name": "a"}, {"name": "a"}]}),
                Some("spec.imagePullSecrets[1].name: duplicate name \"a\""),
            ),
            (
                json!({
                    "containers": [{"volumeDevices": [{"name": "a"}, {"name": "b"}]}],
                    "volumes": [{"name": "a", "persistentVolumeClaim": {}},
                        {"name": "b", "persistentVolumeClaim": {"readOnly": true}}],
                }),
                Some(
                    "spec.containers[0].volumeDevices[1]: the claim's readOnly is not supported; the device is writable",
                ),
            ),
            (json!({"imagePullSecrets": [{}]}), Some("spec.imagePullSecrets[0].name: invalid empty name \"\"")),
            (
                json!({"nodeSelector": {"beta.kubernetes.io/os": "linux", "kubernetes.io/os": "linux"}}),
                Some(
                    "spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use \"kubernetes.io/os\" instead",
                ),
            ),
        ] {
            let pod = json!({"spec": spec});
            let expected: Vec<&str> = expected.into_iter().collect();
            assert_eq!(warnings_for("", "pods", &pod, None), expected);
            assert!(warnings_for("", "pods", &pod, Some(&json!({}))).is_empty(), "Pod updates produce no warnings");
        }
    }

    #[test]
    fn workloads_are_checked_when_the_spec_changes() {
        let pod_template = json!({"metadata": {"annotations": {"security.alpha.kubernetes.io/sysctls": "a=b"}}});
        let job = json!({"spec": {"jobTemplate": {"spec": {"template": pod_template}}}});
        let message = "non-functional in v1.11+; use the \"sysctls\" field instead";
        let path = "spec.jobTemplate.spec.template.metadata.annotations[security.alpha.kubernetes.io/sysctls]";
        assert_eq!(warnings_for("batch", "cronjobs", &job, Some(&json!({}))), [format!("{path}: {message}")]);
        assert!(warnings_for("batch", "cronjobs", &job, Some(&job)).is_empty());
    }

    #[test]
    fn warns_about_deprecated_and_ignored_fields() {
        let class_annotated = json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "fast"}}});
        let class_warning = "metadata.annotations[volume.beta.kubernetes.io/storage-class]: deprecated since v1.8; use \
                     \"storageClassName\" attribute instead";
        let fraction_warning =
            "spec.resources.requests[storage]: fractional byte value \"1500m\" is invalid, must be an integer";
        let headless = json!({"spec": {
            "type": "ClusterIP", "clusterIP": "None", "loadBalancerIP": "1.2.3.4", "sessionAffinity": "ClientIP",
        }});
        for (group, resource, object, expected) in [
            ("", "persistentvolumes", class_annotated.clone(), vec![class_warning]),
            ("", "persistentvolumeclaims", class_annotated, vec![class_warning]),
            (
                "",
                "persistentvolumeclaims",
                json!({"spec": {"resources": {"requests": {"storage": "1500m"}}}}),
                vec![fraction_warning],
            ),
            (
                "",
                "services",
                json!({"spec": {"type": "ClusterIP", "externalName": "a.b"}}),
                vec!["spec.externalName is ignored when spec.type is not \"ExternalName\""],
            ),
            ("", "services", json!({"spec": {"type": "ExternalName", "externalName": "a.b"}}), vec![]),
            (
                "",
                "services",
                headless,
                vec![
                    "spec.loadBalancerIP is ignored for headless services",
                    "spec.SessionAffinity is ignored for headless services",
                ],
            ),
            (
                "discovery.k8s.io",
                "endpointslices",
                json!({"addressType": "FQDN"}),
                vec!["spec.addressType: FQDN endpoints are deprecated"],
            ),
            ("discovery.k8s.io", "endpointslices", json!({"addressType": "IPv4"}), vec![]),
        ] {
            assert_eq!(warnings_for(group, resource, &object, Some(&json!({}))), expected, "{object}");
        }
    }

    #[test]
    fn warns_about_additional_service_cidrs() {
        let warnings_for_name = |name: &str| {
            let range = json!({"metadata": {"name": name}, "spec": {"cidrs": ["10.200.0.0/24"]}});
            warnings_for("networking.k8s.io", "servicecidrs", &range, None)
        };
        assert!(warnings_for_name("extra")[0].starts_with("spec.cidrs: this range is not used"));
        assert!(warnings_for_name("kubernetes").is_empty());
    }

    #[test]
    fn warns_about_invalid_tls_secrets() {
        let pem = |types: &[&str]| {
            let blocks = types.iter().map(|type_| format!("-----BEGIN {type_}-----\naGk=\n-----END {type_}-----\n"));
            STANDARD.encode(blocks.collect::<String>())
        };
        let (certificate, key) = (["CERTIFICATE"].as_slice(), ["EC PARAMETERS", "EC PRIVATE KEY"].as_slice());
        for (certificate, key, expected) in [
            (certificate, key, None),
            (&[], &[], Some("tls: failed to find any PEM data in certificate input")),
            (
                &["PRIVATE KEY"],
                certificate,
                Some(
                    "tls: failed to find certificate PEM data in certificate input, but did find a private key; PEM \
                     inputs may have been switched",
                ),
            ),
            (certificate, &[], Some("tls: failed to find any PEM data in key input")),
            (
                certificate,
                certificate,
                Some("tls: found a certificate rather than a key in the PEM for the private key"),
            ),
        ] {
            let data = json!({"tls.crt": pem(certificate), "tls.key": pem(key)});
            let secret = json!({"type": "kubernetes.io/tls", "data": data});
            assert_eq!(warnings_for("", "secrets", &secret, None), expected.into_iter().collect::<Vec<_>>());
        }
    }

    #[test]
    fn warns_about_ingress_class_annotation() {
        let mut ingress = json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "nginx"}}});
        assert_eq!(
            warnings_for("networking.k8s.io", "ingresses", &ingress, None),
            ["annotation \"kubernetes.io/ingress.class\" is deprecated, please use 'spec.ingressClassName' instead"]
        );
        ingress["spec"] = json!({"ingressClassName": "nginx"});
        assert!(warnings_for("networking.k8s.io", "ingresses", &ingress, None).is_empty());
    }
}
