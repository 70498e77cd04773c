//! Validation of one container.

use super::volumes::{Volumes, relative_path};
use super::{profile, resources, system};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::{config_key, env_name, port_name};
use crate::builtin::common::quantities::{is_extended, validate_quantity};
use crate::builtin::common::value::{entries, flag, int, is_empty, is_set, list, text};
use crate::quantity::Quantity;
use crate::validation::{dns1123_label, dns1123_subdomain, qualified_name};
use serde_json::Value;
use std::collections::{BTreeSet, HashSet};

/// Which list of a Pod a container is in.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Main,
    Init,
    Ephemeral,
}

/// The parts of the Pod that containers refer to.
pub(super) struct PodContext<'a> {
    /// The Pod's spec.
    pub(super) spec: &'a Value,
    /// Its volumes.
    pub(super) volumes: &'a Volumes,
    /// The names in `spec.resourceClaims`.
    pub(super) claims: BTreeSet<&'a str>,
}

/// Checks a container of a Pod, at `path`.
pub(super) fn validate(errors: &mut Errors, container: &Value, path: &str, kind: Kind, pod: &PodContext<'_>) {
    let spec = pod.spec;
    let name = text(container, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "");
    } else {
        errors.each_invalid(&format!("{path}.name"), name, dns1123_label(name));
    }
    let image = text(container, "image");
    if image.is_empty() {
        errors.required(&format!("{path}.image"), "");
    } else if image.trim() != image {
        let detail = "must not have leading or trailing whitespace";
        errors.invalid(&format!("{path}.image"), image, detail);
    }
    ports(errors, container, path);
    env(errors, container, path);
    mounts(errors, container, path, pod.volumes);
    devices(errors, container, path, pod.volumes);
    self::resources(errors, &container["resources"], &format!("{path}.resources"));
    resources::claims(errors, container, &pod.claims, &format!("{path}.resources.claims"));
    resize_policy(errors, container, &format!("{path}.resizePolicy"), text(spec, "restartPolicy"));
    probes(errors, container, path, kind, int(spec, "terminationGracePeriodSeconds"));
    security(errors, &container["securityContext"], &format!("{path}.securityContext"), spec);
    if kind == Kind::Ephemeral {
        for field in ["ports", "livenessProbe", "readinessProbe", "startupProbe", "lifecycle"] {
            if is_set(container, field) {
                errors.forbidden(&format!("{path}.{field}"), "cannot be set for an Ephemeral Container");
            }
        }
    }
    let policy = text(container, "restartPolicy");
    if kind == Kind::Ephemeral && !policy.is_empty() {
        errors.forbidden(&format!("{path}.restartPolicy"), "cannot be set for an Ephemeral Container");
    }
}

fn ports(errors: &mut Errors, container: &Value, path: &str) {
    let mut names = HashSet::new();
    for (i, port) in list(container, "ports").iter().enumerate() {
        let path = format!("{path}.ports[{i}]");
        let name = text(port, "name");
        if !name.is_empty() {
            let messages = port_name(name);
            if messages.is_empty() && !names.insert(name) {
                errors.duplicate(&format!("{path}.name"), name);
            }
            errors.each_invalid(&format!("{path}.name"), name, messages);
        }
        match int(port, "containerPort") {
            None | Some(0) => errors.required(&format!("{path}.containerPort"), ""),
            Some(number) => errors.port(&format!("{path}.containerPort"), number),
        }
        if let Some(number) = int(port, "hostPort").filter(|number| *number != 0) {
            errors.port(&format!("{path}.hostPort"), number);
        }
        if text(port, "protocol").is_empty() {
            errors.required(&format!("{path}.protocol"), "");
        }
    }
}

/// Host ports are unique in a Pod, and equal the container's port on the host's network.
pub(super) fn host_ports(
    errors: &mut Errors,
    container: &Value,
    path: &str,
    host_network: bool,
    taken: &mut HashSet<String>,
) {
    for (i, port) in list(container, "ports").iter().enumerate() {
        let Some(number) = int(port, "hostPort").filter(|number| *number != 0) else {
            continue;
        };
        let path = format!("{path}.ports[{i}]");
        let key = format!("{}/{}/{number}", text(port, "protocol"), text(port, "hostIP"));
        if !taken.insert(key.clone()) {
            errors.duplicate(&format!("{path}.hostPort"), key);
        }
        if host_network && int(port, "containerPort") != Some(number) {
            let detail = "must match `hostPort` when `hostNetwork` is true";
            errors.invalid(&format!("{path}.containerPort"), int(port, "containerPort").unwrap_or(0), detail);
        }
    }
}

fn env(errors: &mut Errors, container: &Value, path: &str) {
    for (i, env) in list(container, "env").iter().enumerate() {
        let path = format!("{path}.env[{i}]");
        let name = text(env, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else {
            errors.each_invalid(&format!("{path}.name"), name, env_name(name));
        }
        let Some(from) = env.get("valueFrom").and_then(Value::as_object) else {
            continue;
        };
        let sources: Vec<_> = from.iter().filter(|(_, source)| !source.is_null()).collect();
        let path = format!("{path}.valueFrom");
        if sources.is_empty() {
            let detail = "must specify one of: `fieldRef`, `resourceFieldRef`, `configMapKeyRef`, `secretKeyRef` or `fileKeyRef`";
            errors.invalid(&path, "", detail);
        } else if !text(env, "value").is_empty() {
            errors.invalid(&path, "", "may not be specified when `value` is not empty");
        } else if sources.len() > 1 {
            errors.invalid(&path, "", "may not have more than one field specified at a time");
        }
        for (kind, source) in sources {
            env_source(errors, kind, source, &format!("{path}.{kind}"));
        }
    }
    for (i, from) in list(container, "envFrom").iter().enumerate() {
        let path = format!("{path}.envFrom[{i}]");
        let sources = [("configMapRef", &from["configMapRef"]), ("secretRef", &from["secretRef"])];
        let set: Vec<_> = sources.iter().filter(|(_, source)| source.is_object()).collect();
        match set[..] {
            [] => errors.invalid(&path, "", "must specify one of: `configMapRef` or `secretRef`"),
            [(kind, source)] => name(errors, source, &format!("{path}.{kind}")),
            _ => errors.invalid(&path, "", "may not have more than one field specified at a time"),
        }
    }
}

fn env_source(errors: &mut Errors, kind: &str, source: &Value, path: &str) {
    match kind {
        "fieldRef" => {
            if text(source, "apiVersion").is_empty() {
                errors.required(&format!("{path}.apiVersion"), "");
            }
            field_path(errors, text(source, "fieldPath"), &format!("{path}.fieldPath"), FIELDS);
        }
        "resourceFieldRef" => resource_field_ref(errors, source, path),
        "configMapKeyRef" | "secretKeyRef" => {
            name(errors, source, path);
            let key = text(source, "key");
            if key.is_empty() {
                errors.required(&format!("{path}.key"), "");
            } else {
                errors.each_invalid(&format!("{path}.key"), key, config_key(key));
            }
        }
        _ => {}
    }
}

fn name(errors: &mut Errors, source: &Value, path: &str) {
    let name = text(source, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "");
    } else {
        errors.each_invalid(&format!("{path}.name"), name, dns1123_subdomain(name));
    }
}

/// Pod fields that the downward API exposes as environment variables.
const FIELDS: &[&str] = &[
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

/// Checks that a field of a Pod is one label, one annotation or one of `fields`.
pub(super) fn field_path(errors: &mut Errors, field: &str, path: &str, fields: &[&str]) {
    if field.is_empty() {
        errors.required(path, "");
    } else if field.starts_with("metadata.labels['") || field.starts_with("metadata.annotations['") {
        if !field.ends_with("']") {
            errors.invalid(path, field, "invalid subscript");
        }
    } else if !fields.contains(&field) {
        errors.unsupported(path, field, fields);
    }
}

/// Validates a `resourceFieldRef`.
pub(super) fn resource_field_ref(errors: &mut Errors, source: &Value, path: &str) {
    const AMOUNTS: [&str; 6] = [
        "limits.cpu",
        "limits.ephemeral-storage",
        "limits.memory",
        "requests.cpu",
        "requests.ephemeral-storage",
        "requests.memory",
    ];
    let name = text(source, "resource");
    if name.is_empty() {
        errors.required(&format!("{path}.resource"), "");
    } else if !AMOUNTS.contains(&name)
        && !name.starts_with("limits.hugepages-")
        && !name.starts_with("requests.hugepages-")
    {
        errors.unsupported(&format!("{path}.resource"), name, &AMOUNTS);
    }
}

fn mounts(errors: &mut Errors, container: &Value, path: &str, volumes: &Volumes) {
    let mut paths = HashSet::new();
    // Upstream reports some mount errors without the index.
    let mounts_path = format!("{path}.volumeMounts");
    for (i, mount) in list(container, "volumeMounts").iter().enumerate() {
        let path = format!("{mounts_path}[{i}]");
        let name = text(mount, "name");
        if name.is_empty() {
            errors.required(&format!("{path}.name"), "");
        } else if !volumes.contains_key(name) {
            errors.not_found(&format!("{path}.name"), name);
        }
        let target = text(mount, "mountPath");
        if target.is_empty() {
            errors.required(&format!("{path}.mountPath"), "");
        } else if !paths.insert(target) {
            errors.invalid(&format!("{path}.mountPath"), target, "must be unique");
        }
        for field in ["subPath", "subPathExpr"] {
            relative_path(errors, text(mount, field), &format!("{mounts_path}.{field}"));
        }
        if !is_empty(mount, "subPath") && !is_empty(mount, "subPathExpr") {
            let detail = "subPathExpr and subPath are mutually exclusive";
            errors.invalid(&format!("{path}.subPathExpr"), text(mount, "subPathExpr"), detail);
        }
        let propagation = text(mount, "mountPropagation");
        if propagation == "Bidirectional" && !flag(&container["securityContext"], "privileged") {
            let detail = "Bidirectional mount propagation is available only to privileged containers";
            errors.forbidden(&format!("{mounts_path}.mountPropagation"), detail);
        }
        if matches!(text(mount, "recursiveReadOnly"), "Enabled" | "IfPossible") {
            let field = format!("{mounts_path}.recursiveReadOnly");
            if !flag(mount, "readOnly") {
                errors.forbidden(&field, "may only be specified when readOnly is true");
            }
            if !matches!(propagation, "" | "None") {
                errors.forbidden(&field, "may only be specified when mountPropagation is None or not specified");
            }
        }
    }
}

/// Checks the volumes that a container has as block devices.
fn devices(errors: &mut Errors, container: &Value, path: &str, volumes: &Volumes) {
    let (mut names, mut paths) = (HashSet::new(), HashSet::new());
    let mounts = list(container, "volumeMounts");
    names.extend(mounts.iter().map(|mount| text(mount, "name")));
    paths.extend(mounts.iter().map(|mount| text(mount, "mountPath")));
    for (i, device) in list(container, "volumeDevices").iter().enumerate() {
        let (name, target) = (text(device, "name"), text(device, "devicePath"));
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
        if target.is_empty() {
            errors.required(&path_field, "");
        } else if target.split('/').any(|part| part == "..") {
            errors.invalid(&path_field, target, "can not contain backsteps ('..')");
        } else if !paths.insert(target) {
            errors.invalid(&path_field, target, "must be unique");
        }
    }
}

/// Validates `resizePolicy` against the Pod's `restart` policy.
fn resize_policy(errors: &mut Errors, container: &Value, path: &str, restart: &str) {
    let mut seen = HashSet::new();
    for (i, policy) in list(container, "resizePolicy").iter().enumerate() {
        let (resource, action) = (text(policy, "resourceName"), text(policy, "restartPolicy"));
        if !seen.insert(resource) {
            errors.duplicate(&format!("{path}[{i}]"), resource);
        }
        for (value, supported) in [(resource, ["cpu", "memory"]), (action, ["NotRequired", "RestartContainer"])] {
            if value.is_empty() {
                errors.required(path, "");
            } else if !supported.contains(&value) {
                errors.unsupported(path, value, &supported);
            }
        }
        if restart == "Never" && action != "NotRequired" {
            errors.invalid(path, action, "must be 'NotRequired' when `restartPolicy` is 'Never'");
        }
    }
}

/// Validates requests and limits. A request must not exceed its limit, and must equal it for resources that cannot be
/// overcommitted.
pub(crate) fn resources(errors: &mut Errors, resources: &Value, path: &str) {
    for section in ["limits", "requests"] {
        for (name, value) in entries(resources, section) {
            let field = format!("{path}.{section}[{name}]");
            resource_name(errors, name, &field);
            match Quantity::from_value(value) {
                Err(_) => errors.invalid(&field, value.clone(), QUANTITY),
                Ok(quantity) => validate_quantity(errors, &field, name, quantity),
            }
        }
    }
    let has = |predicate: fn(&str) -> bool| {
        ["limits", "requests"].iter().any(|section| entries(resources, section).any(|(name, _)| predicate(name)))
    };
    if has(|name| name.starts_with("hugepages-")) && !has(|name| matches!(name, "cpu" | "memory")) {
        errors.forbidden(path, "HugePages require cpu or memory");
    }
    for (name, request) in entries(resources, "requests") {
        let overcommittable = !is_extended(name) && !name.starts_with("hugepages-");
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
        let shown = request.as_str().map_or_else(|| request.to_string(), str::to_owned);
        if !overcommittable && requested != limit {
            errors.invalid(&field, shown, format!("must be equal to {name} limit of {limit}"));
        } else if requested > limit {
            errors.invalid(&field, shown, format!("must be less than or equal to {name} limit of {limit}"));
        }
    }
}

const QUANTITY: &str = "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'";

/// Validates a container resource name.
pub(crate) fn resource_name(errors: &mut Errors, name: &str, field: &str) {
    let messages = qualified_name(name);
    let is_name = messages.is_empty();
    errors.each_invalid(field, name, messages);
    if !name.contains('/') && !standard_resource(name) {
        if is_name {
            errors.invalid(field, name, "must be a standard resource type or fully qualified");
        }
        errors.invalid(field, name, "must be a standard resource for containers");
    }
}

fn standard_resource(name: &str) -> bool {
    matches!(name, "cpu" | "memory" | "ephemeral-storage" | "storage") || name.starts_with("hugepages-")
}

/// Validates probes and lifecycle hooks. `grace` is the Pod's termination grace period.
fn probes(errors: &mut Errors, container: &Value, path: &str, kind: Kind, grace: Option<i64>) {
    // A sidecar is an init container that keeps running.
    let sidecar = kind == Kind::Init && text(container, "restartPolicy") == "Always";
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        let Some(probe) = container.get(name).filter(|probe| probe.is_object()) else {
            continue;
        };
        let path = format!("{path}.{name}");
        if kind == Kind::Init && !sidecar {
            errors.forbidden(&path, "may not be set for init containers without restartPolicy=Always");
            continue;
        }
        handler(errors, probe, &path);
        for number in ["initialDelaySeconds", "timeoutSeconds", "periodSeconds", "successThreshold", "failureThreshold"]
        {
            errors.non_negative(&format!("{path}.{number}"), int(probe, number));
        }
        if let Some(successes) = int(probe, "successThreshold").filter(|n| *n != 1 && name != "readinessProbe") {
            errors.invalid(&format!("{path}.successThreshold"), successes, "must be 1");
        }
        if let Some(probe_grace) = int(probe, "terminationGracePeriodSeconds") {
            let field = format!("{path}.terminationGracePeriodSeconds");
            if probe_grace <= 0 {
                errors.invalid(&field, probe_grace, "must be greater than 0");
            }
            if name == "readinessProbe" {
                errors.invalid(&field, probe_grace, "must not be set for readinessProbes");
            }
        }
    }
    if kind == Kind::Init && !sidecar && is_set(container, "lifecycle") {
        let detail = "may not be set for init containers without restartPolicy=Always";
        errors.forbidden(&format!("{path}.lifecycle"), detail);
        return;
    }
    for hook in ["postStart", "preStop"] {
        let Some(action) = container["lifecycle"].get(hook).filter(|action| action.is_object()) else {
            continue;
        };
        let path = format!("{path}.lifecycle.{hook}");
        handler(errors, action, &path);
        let (grace, pause) = (grace.unwrap_or(0), int(&action["sleep"], "seconds").unwrap_or(0));
        if pause < 0 || pause > grace {
            let detail = format!("must be non-negative and less than terminationGracePeriodSeconds ({grace})");
            errors.invalid(&format!("{path}.sleep"), pause, detail);
        }
    }
}

/// Checks the security context of a container.
fn security(errors: &mut Errors, context: &Value, path: &str, spec: &Value) {
    ids(errors, context, path);
    profile::validate(errors, context, path);
    if flag(context, "privileged") && context.get("allowPrivilegeEscalation") == Some(&Value::Bool(false)) {
        let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        errors.invalid(path, context.clone(), detail);
    }
    if text(context, "procMount") == "Unmasked" && !system::uses_user_namespace(spec) {
        let detail = "`hostUsers` must be false to use `Unmasked`";
        errors.invalid(&format!("{path}.procMount"), "Unmasked", detail);
    }
}

/// Checks the users and groups of a security context.
pub(super) fn ids(errors: &mut Errors, context: &Value, path: &str) {
    let range = format!("must be between 0 and {}, inclusive", i32::MAX);
    let groups = list(context, "supplementalGroups").iter().enumerate();
    let groups = groups.map(|(i, id)| (format!("supplementalGroups[{i}]"), id.as_i64()));
    let single = ["runAsUser", "runAsGroup", "fsGroup"].map(|key| (key.to_owned(), int(context, key)));
    for (key, id) in single.into_iter().chain(groups) {
        if let Some(id) = id.filter(|id| !(0..=i64::from(i32::MAX)).contains(id)) {
            errors.invalid(&format!("{path}.{key}"), id, range.clone());
        }
    }
}

fn handler(errors: &mut Errors, handler: &Value, path: &str) {
    let kinds = ["exec", "httpGet", "tcpSocket", "grpc", "sleep"];
    let set: Vec<_> = kinds.into_iter().filter(|kind| is_set(handler, kind)).collect();
    if set.is_empty() {
        errors.required(path, "must specify a handler type");
    }
    for extra in set.iter().skip(1) {
        errors.forbidden(&format!("{path}.{extra}"), "may not specify more than 1 handler type");
    }
    for kind in set {
        let path = format!("{path}.{kind}");
        match kind {
            "exec" if list(&handler[kind], "command").is_empty() => {
                errors.required(&format!("{path}.command"), "");
            }
            "httpGet" | "tcpSocket" | "grpc" => target_port(errors, &handler[kind]["port"], &format!("{path}.port")),
            _ => {}
        }
    }
}

/// A port by number or name.
pub(crate) fn target_port(errors: &mut Errors, port: &Value, path: &str) {
    match port {
        Value::String(name) => errors.each_invalid(path, name, port_name(name)),
        _ => errors.port(path, port.as_i64().unwrap_or(0)),
    }
}
