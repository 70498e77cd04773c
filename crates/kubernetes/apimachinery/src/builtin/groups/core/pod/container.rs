//! Validation of one container.

use super::volumes::{Volumes, validate_relative_path};
use super::{profile, resources, system};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::{config_key_errors, env_name_errors, port_name_errors};
use crate::builtin::common::quantities::{is_extended_resource, validate_quantity};
use crate::builtin::common::value::{bool_field, int_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::quantity::Quantity;
use crate::validation::{dns1123_label, dns1123_subdomain, qualified_name};
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

/// Which list of a Pod a container is in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ContainerKind {
    Main,
    Init,
    Ephemeral,
}

/// The parts of the Pod that containers refer to.
pub(super) struct PodContext<'a> {
    pub(super) spec: &'a Value,
    pub(super) volumes: &'a Volumes,
    /// The names in `spec.resourceClaims`.
    pub(super) claims: BTreeSet<&'a str>,
}

/// Checks a container of a Pod, at `path`.
pub(super) fn validate(errors: &mut Errors, container: &Value, path: &str, kind: ContainerKind, pod: &PodContext<'_>) {
    let spec = pod.spec;
    let name = str_field(container, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "");
    } else {
        errors.add_messages(&format!("{path}.name"), name, dns1123_label(name));
    }
    let image = str_field(container, "image");
    if image.is_empty() {
        errors.required(&format!("{path}.image"), "");
    } else if image.trim() != image {
        let detail = "must not have leading or trailing whitespace";
        errors.invalid(&format!("{path}.image"), image, detail);
    }
    validate_ports(errors, container, path);
    validate_env(errors, container, path);
    validate_volume_mounts(errors, container, path, pod.volumes);
    validate_volume_devices(errors, container, path, pod.volumes);
    validate_resources(errors, &container["resources"], &format!("{path}.resources"));
    resources::validate_claims(errors, container, &pod.claims, &format!("{path}.resources.claims"));
    validate_resize_policy(errors, container, &format!("{path}.resizePolicy"), str_field(spec, "restartPolicy"));
    super::restart::validate(errors, container, path);
    validate_probes_and_hooks(errors, container, path, kind, int_field(spec, "terminationGracePeriodSeconds"));
    validate_security_context(errors, &container["securityContext"], &format!("{path}.securityContext"), spec);
    if kind == ContainerKind::Ephemeral {
        for field in ["ports", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            if is_set(container, field) {
                errors.forbidden(&format!("{path}.{field}"), "cannot be set for an Ephemeral Container");
            }
        }
    }
    let policy = str_field(container, "restartPolicy");
    if kind == ContainerKind::Ephemeral && !policy.is_empty() {
        errors.forbidden(&format!("{path}.restartPolicy"), "cannot be set for an Ephemeral Container");
    }
}

fn validate_ports(errors: &mut Errors, container: &Value, path: &str) {
    let mut names = HashSet::new();
    for (i, port) in list_field(container, "ports").iter().enumerate() {
        let path = format!("{path}.ports[{i}]");
        let name = str_field(port, "name");
        if !name.is_empty() {
            let messages = port_name_errors(name);
            if messages.is_empty() && !names.insert(name) {
                errors.duplicate(&format!("{path}.name"), name);
            }
            errors.add_messages(&format!("{path}.name"), name, messages);
        }
        match int_field(port, "containerPort") {
            None | Some(0) => errors.required(&format!("{path}.containerPort"), ""),
            Some(number) => errors.check_port(&format!("{path}.containerPort"), number),
        }
        if let Some(number) = int_field(port, "hostPort").filter(|number| *number != 0) {
            errors.check_port(&format!("{path}.hostPort"), number);
        }
        if str_field(port, "protocol").is_empty() {
            errors.required(&format!("{path}.protocol"), "");
        }
    }
}

/// Host ports are unique in a Pod, and equal the container's port on the host's network.
pub(super) fn validate_host_ports(
    errors: &mut Errors,
    container: &Value,
    path: &str,
    host_network: bool,
    used_host_ports: &mut HashSet<String>,
) {
    for (i, port) in list_field(container, "ports").iter().enumerate() {
        let Some(number) = int_field(port, "hostPort").filter(|number| *number != 0) else {
            continue;
        };
        let path = format!("{path}.ports[{i}]");
        let key = format!("{}/{}/{number}", str_field(port, "protocol"), str_field(port, "hostIP"));
        if !used_host_ports.insert(key.clone()) {
            errors.duplicate(&format!("{path}.hostPort"), key);
        }
        if host_network && int_field(port, "containerPort") != Some(number) {
            let detail = "must match `hostPort` when `hostNetwork` is true";
            errors.invalid(&format!("{path}.containerPort"), int_field(port, "containerPort").unwrap_or(0), detail);
        }
    }
}

fn validate_env(errors: &mut Errors, container: &Value, path: &str) {
    for (i, env) in list_field(container, "env").iter().enumerate() {
        let path = format!("{path}.env[{i}]");
        let name = str_field(env, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else {
            errors.add_messages(&format!("{path}.name"), name, env_name_errors(name));
        }
        let Some(env_source) = env.get("valueFrom").and_then(Value::as_object) else {
            continue;
        };
        let sources: Vec<_> = env_source.iter().filter(|(_, source)| !source.is_null()).collect();
        let path = format!("{path}.valueFrom");
        if sources.is_empty() {
            let detail = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`";
            errors.invalid(&path, "", detail);
        } else if !str_field(env, "value").is_empty() {
            errors.invalid(&path, "", "may not be specified when `value` is not empty");
        } else if sources.len() > 1 {
            errors.invalid(&path, "", "may not have more than one field specified at a time");
        }
        for (kind, source) in sources {
            validate_env_source(errors, kind, source, &format!("{path}.{kind}"));
        }
    }
    for (i, env_source) in list_field(container, "envFrom").iter().enumerate() {
        let path = format!("{path}.envFrom[{i}]");
        let sources = [("configMapRef", &env_source["configMapRef"]), ("secretRef", &env_source["secretRef"])];
        let populated: Vec<_> = sources.iter().filter(|(_, source)| source.is_object()).collect();
        match populated[..] {
            [] => errors.invalid(&path, "", "must specify one of: `configMapRef` or `secretRef`"),
            [(kind, source)] => validate_reference_name(errors, source, &format!("{path}.{kind}")),
            _ => errors.invalid(&path, "", "may not have more than one field specified at a time"),
        }
    }
}

fn validate_env_source(errors: &mut Errors, kind: &str, source: &Value, path: &str) {
    match kind {
        "fieldRef" => {
            if str_field(source, "apiVersion").is_empty() {
                errors.required(&format!("{path}.apiVersion"), "");
            }
            validate_field_path(errors, str_field(source, "fieldPath"), &format!("{path}.fieldPath"), ENV_FIELD_PATHS);
        }
        "resourceFieldRef" => validate_resource_field_ref(errors, source, path),
        "configMapKeyRef" | "secretKeyRef" => {
            validate_reference_name(errors, source, path);
            let key = str_field(source, "key");
            if key.is_empty() {
                errors.required(&format!("{path}.key"), "");
            } else {
                errors.add_messages(&format!("{path}.key"), key, config_key_errors(key));
            }
        }
        _ => {}
    }
}

fn validate_reference_name(errors: &mut Errors, source: &Value, path: &str) {
    let name = str_field(source, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "");
    } else {
        errors.add_messages(&format!("{path}.name"), name, dns1123_subdomain(name));
    }
}

/// Pod fields that the downward API exposes as environment variables.
const ENV_FIELD_PATHS: &[&str] = &[
    "metadata.name",
    "metadata.namespace",
    "metadata.uid",
    "spec.nodeName",
    "spec.serviceAccountName",
    "status.hostIP",
    "status.hostIPs",
    "status.podIP",
    "status.podIPs",
];

/// Checks that a field of a Pod is one label, one annotation or one of `supported`.
pub(super) fn validate_field_path(errors: &mut Errors, field: &str, path: &str, supported: &[&str]) {
    if field.is_empty() {
        errors.required(path, "");
    } else if field.starts_with("metadata.labels['") || field.starts_with("metadata.annotations['") {
        if !field.ends_with("']") {
            errors.invalid(path, field, "invalid subscript");
        }
    } else if !supported.contains(&field) {
        errors.unsupported(path, field, supported);
    }
}

pub(super) fn validate_resource_field_ref(errors: &mut Errors, source: &Value, path: &str) {
    const SUPPORTED_RESOURCES: [&str; 6] = [
        "limits.cpu",
        "limits.ephemeral-storage",
        "limits.memory",
        "requests.cpu",
        "requests.ephemeral-storage",
        "requests.memory",
    ];
    let name = str_field(source, "resource");
    if name.is_empty() {
        errors.required(&format!("{path}.resource"), "");
    } else if !SUPPORTED_RESOURCES.contains(&name)
        && !name.starts_with("limits.hugepages-")
        && !name.starts_with("requests.hugepages-")
    {
        errors.unsupported(&format!("{path}.resource"), name, &SUPPORTED_RESOURCES);
    }
}

fn validate_volume_mounts(errors: &mut Errors, container: &Value, path: &str, volumes: &Volumes) {
    let mut paths = HashSet::new();
    // Upstream reports some mount errors without the index.
    let mounts_path = format!("{path}.volumeMounts");
    for (i, mount) in list_field(container, "volumeMounts").iter().enumerate() {
        let path = format!("{mounts_path}[{i}]");
        let name = str_field(mount, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if !volumes.contains_key(name) {
            errors.not_found(&format!("{path}.name"), name);
        }
        let mount_path = str_field(mount, "mountPath");
        if mount_path.is_empty() {
            errors.required(&format!("{path}.mountPath"), "");
        } else if !paths.insert(mount_path) {
            errors.invalid(&format!("{path}.mountPath"), mount_path, "must be unique");
        }
        for field in ["subPath", "subPathExpr"] {
            validate_relative_path(errors, str_field(mount, field), &format!("{mounts_path}.{field}"));
        }
        if !is_empty(mount, "subPath") && !is_empty(mount, "subPathExpr") {
            let detail = "subPathExpr and subPath are mutually exclusive";
            errors.invalid(&format!("{path}.subPathExpr"), str_field(mount, "subPathExpr"), detail);
        }
        let propagation = str_field(mount, "mountPropagation");
        if propagation == "Bidirectional" && !bool_field(&container["securityContext"], "privileged") {
            let detail = "Bidirectional mount propagation is available only to privileged containers";
            errors.forbidden(&format!("{mounts_path}.mountPropagation"), detail);
        }
        if matches!(str_field(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
            let field = format!("{mounts_path}.recursiveReadOnly");
            if !bool_field(mount, "readOnly") {
                errors.forbidden(&field, "may only be specified when readOnly is true");
            }
            if !matches!(propagation, "" | "None") {
                errors.forbidden(&field, "may only be specified when mountPropagation is None or not specified");
            }
        }
    }
}

/// Checks the volumes that a container has as block devices.
fn validate_volume_devices(errors: &mut Errors, container: &Value, path: &str, volumes: &Volumes) {
    let (mut names, mut paths) = (HashSet::new(), HashSet::new());
    let mounts = list_field(container, "volumeMounts");
    names.extend(mounts.iter().map(|mount| str_field(mount, "name")));
    paths.extend(mounts.iter().map(|mount| str_field(mount, "mountPath")));
    for (i, device) in list_field(container, "volumeDevices").iter().enumerate() {
        let (name, device_path) = (str_field(device, "name"), str_field(device, "devicePath"));
        let name_field = format!("{path}.volumeDevices[{i}].name");
        match volumes.get(name) {
            _ if name.is_empty() => errors.required(&name_field, ""),
            None => errors.not_found(&name_field, name),
            Some(false) => {
                let detail = "can only use volume source type of PersistentVolumeClaim or Ephemeral for block mode";
                errors.invalid(&name_field, name, detail);
            }
            Some(_) if !names.insert(name) => errors.invalid(&name_field, name, "must be unique"),
            Some(_) => {}
        }
        let path_field = format!("{path}.volumeDevices[{i}].devicePath");
        if device_path.is_empty() {
            errors.required(&path_field, "");
        } else if device_path.split('/').any(|part| part == "..") {
            errors.invalid(&path_field, device_path, "can not contain backsteps ('..')");
        } else if !paths.insert(device_path) {
            errors.invalid(&path_field, device_path, "must be unique");
        }
    }
}

/// Validates `resizePolicy` against the Pod's restart policy.
fn validate_resize_policy(errors: &mut Errors, container: &Value, path: &str, pod_restart_policy: &str) {
    let mut seen = HashSet::new();
    for (i, policy) in list_field(container, "resizePolicy").iter().enumerate() {
        let (resource, restart_policy) = (str_field(policy, "resourceName"), str_field(policy, "restartPolicy"));
        if !seen.insert(resource) {
            errors.duplicate(&format!("{path}[{i}]"), resource);
        }
        for (value, supported) in [(resource, ["cpu", "memory"]), (restart_policy, ["NotRequired", "RestartContainer"])]
        {
            if value.is_empty() {
                errors.required(path, "");
            } else if !supported.contains(&value) {
                errors.unsupported(path, value, &supported);
            }
        }
        if pod_restart_policy == "Never" && restart_policy != "NotRequired" {
            errors.invalid(path, restart_policy, "must be 'NotRequired' when `restartPolicy` is 'Never'");
        }
    }
}

/// Validates requests and limits. A request must not exceed its limit, and must equal it for resources that cannot be
/// overcommitted.
pub(crate) fn validate_resources(errors: &mut Errors, resources: &Value, path: &str) {
    for section in ["limits", "requests"] {
        for (name, value) in map_entries(resources, section) {
            let field = format!("{path}.{section}[{name}]");
            validate_resource_name(errors, name, &field);
            match Quantity::from_value(value) {
                Err(_) => errors.invalid(&field, value.clone(), INVALID_QUANTITY_MESSAGE),
                Ok(quantity) => validate_quantity(errors, &field, name, quantity),
            }
        }
    }
    let has_resource = |predicate: fn(&str) -> bool| {
        ["limits", "requests"].iter().any(|section| map_entries(resources, section).any(|(name, _)| predicate(name)))
    };
    if has_resource(|name| name.starts_with("hugepages-")) && !has_resource(|name| matches!(name, "cpu" | "memory")) {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
    for (name, request) in map_entries(resources, "requests") {
        let overcommittable = !is_extended_resource(name) && !name.starts_with("hugepages-");
        if !overcommittable && !is_set(&resources["limits"], name) {
            errors.required(&format!("{path}.limits"), "Limit must be set for non overcommitable resources");
        }
        let limit = resources
            .get("limits")
            .and_then(|limits| limits.get(name))
            .and_then(|limit| Quantity::from_value(limit).ok());
        let (Ok(requested), Some(limit)) = (Quantity::from_value(request), limit) else {
            continue;
        };
        let field = format!("{path}.requests");
        let request_text = request.as_str().map_or_else(|| request.to_string(), str::to_owned);
        if !overcommittable && requested != limit {
            errors.invalid(&field, request_text, format!("must be equal to {name} limit of {limit}"));
        } else if requested > limit {
            errors.invalid(&field, request_text, format!("must be less than or equal to {name} limit of {limit}"));
        }
    }
}

const INVALID_QUANTITY_MESSAGE: &str =
    "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

/// Validates a container resource name.
pub(crate) fn validate_resource_name(errors: &mut Errors, name: &str, field: &str) {
    let messages = qualified_name(name);
    let is_qualified_name = messages.is_empty();
    errors.add_messages(field, name, messages);
    if !name.contains('/') && !is_standard_resource(name) {
        if is_qualified_name {
            errors.invalid(field, name, "must be a standard resource type or fully qualified");
        }
        errors.invalid(field, name, "must be a standard resource for containers");
    }
}

fn is_standard_resource(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage" | "storage") || name.starts_with("hugepages-")
}

/// Validates probes and lifecycle hooks. `grace_seconds` is the Pod's termination grace period.
fn validate_probes_and_hooks(
    errors: &mut Errors,
    container: &Value,
    path: &str,
    kind: ContainerKind,
    grace_seconds: Option<i64>,
) {
    // A sidecar is an init container that keeps running.
    let is_sidecar = kind == ContainerKind::Init && str_field(container, "restartPolicy") == "Always";
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = container.get(name).filter(|probe| probe.is_object()) else {
            continue;
        };
        let path = format!("{path}.{name}");
        if kind == ContainerKind::Init && !is_sidecar {
            errors.forbidden(&path, "may not be set for init containers without restartPolicy=Always");
            continue;
        }
        validate_handler(errors, probe, &path);
        for field in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
        {
            errors.check_non_negative(&format!("{path}.{field}"), int_field(probe, field));
        }
        if let Some(success_threshold) =
            int_field(probe, "successThreshold").filter(|n| *n != 1 && name != "readinessProbe")
        {
            errors.invalid(&format!("{path}.successThreshold"), success_threshold, "must be 1");
        }
        if let Some(probe_grace) = int_field(probe, "terminationGracePeriodSeconds") {
            let field = format!("{path}.terminationGracePeriodSeconds");
            if probe_grace <= 0 {
                errors.invalid(&field, probe_grace, "must be greater than 0");
            }
            if name == "readinessProbe" {
                errors.invalid(&field, probe_grace, "must not be set for readinessProbes");
            }
        }
    }
    if kind == ContainerKind::Init && !is_sidecar && is_set(container, "lifecycle") {
        let detail = "may not be set for init containers without restartPolicy=Always";
        errors.forbidden(&format!("{path}.lifecycle"), detail);
        return;
    }
    for hook in ["postStart", "preStop"] {
        let Some(action) = container["lifecycle"].get(hook).filter(|action| action.is_object()) else {
            continue;
        };
        let path = format!("{path}.lifecycle.{hook}");
        validate_handler(errors, action, &path);
        let (grace_seconds, sleep_seconds) =
            (grace_seconds.unwrap_or(0), int_field(&action["sleep"], "seconds").unwrap_or(0));
        if sleep_seconds < 0 || sleep_seconds > grace_seconds {
            let detail = format!("must be non-negative and less than terminationGracePeriodSeconds ({grace_seconds})");
            errors.invalid(&format!("{path}.sleep"), sleep_seconds, detail);
        }
    }
}

fn validate_security_context(errors: &mut Errors, context: &Value, path: &str, spec: &Value) {
    validate_user_and_group_ids(errors, context, path);
    profile::validate(errors, context, path);
    if bool_field(context, "privileged") && context.get("allowPrivilegeEscalation") == Some(&Value::Bool(false)) {
        let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        errors.invalid(path, context.clone(), detail);
    }
    if str_field(context, "procMount") == "Unmasked" && !system::uses_user_namespace(spec) {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.invalid(&format!("{path}.procMount"), "Unmasked", detail);
    }
}

pub(super) fn validate_user_and_group_ids(errors: &mut Errors, context: &Value, path: &str) {
    let detail = format!("must be between 0 and {}, inclusive", i32::MAX);
    let groups = list_field(context, "supplementalGroups").iter().enumerate();
    let groups = groups.map(|(i, id)| (format!("supplementalGroups[{i}]"), id.as_i64()));
    let scalar_ids = ["runAsUser", "runAsGroup", "fsGroup"].map(|key| (key.to_owned(), int_field(context, key)));
    for (key, id) in scalar_ids.into_iter().chain(groups) {
        if let Some(id) = id.filter(|id| !(0..=i64::from(i32::MAX)).contains(id)) {
            errors.invalid(&format!("{path}.{key}"), id, detail.clone());
        }
    }
}

fn validate_handler(errors: &mut Errors, handler: &Value, path: &str) {
    let kinds = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];
    let populated: Vec<_> = kinds.into_iter().filter(|kind| is_set(handler, kind)).collect();
    if populated.is_empty() {
        errors.required(path, "must specify a handler type");
    }
    for extra in populated.iter().skip(1) {
        errors.forbidden(&format!("{path}.{extra}"), "may not specify more than 1 handler type");
    }
    for kind in populated {
        let path = format!("{path}.{kind}");
        match kind {
            "exec" if list_field(&handler[kind], "command").is_empty() => {
                errors.required(&format!("{path}.command"), "");
            }
            "httpGet" | "tcpSocket" | "grpc" => {
                validate_target_port(errors, &handler[kind]["port"], &format!("{path}.port"))
            }
            _ => {}
        }
    }
}

/// A port by number or name.
pub(crate) fn validate_target_port(errors: &mut Errors, port: &Value, path: &str) {
    match port {
        Value::String(name) => errors.add_messages(path, name, port_name_errors(name)),
        _ => errors.check_port(path, port.as_i64().unwrap_or(0)),
    }
}
