//! Builds a container's environment from literal values, references and Services.

use super::env_files::{EnvFiles, find_value};
use super::resources::{self, Requirement};
use super::variables::Variables;
use api_values::quantity::Quantity;
use k8s_openapi::api::core::v1::{
    ConfigMap, Container, EnvVarSource, ObjectFieldSelector, Pod, ResourceFieldSelector, Secret, Service,
};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// The kind of an object that an environment variable or a volume references.
pub(crate) type ReferenceKind = node_api::start_values::Kind;

/// The objects that a Pod references. `None` marks a missing object.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReferencedObjects {
    pub(crate) config_maps: BTreeMap<String, Option<ConfigMap>>,
    pub(crate) secrets: BTreeMap<String, Option<Secret>>,
    /// The existing objects as the server has sent them.
    pub(crate) json: BTreeMap<(ReferenceKind, String), serde_json::Value>,
    pub(crate) env_files: EnvFiles,
}

/// Downward API values that are known only at run time.
#[derive(Clone, Debug, Default)]
pub(crate) struct RuntimeInfo {
    pub(crate) host_ip: String,
    pub(crate) pod_ip: String,
    pub(crate) node_name: String,
    /// The node's capacity, which is the default for unset limits.
    pub(crate) node_cpus: i64,
    pub(crate) node_memory_bytes: i64,
    pub(crate) node_storage_bytes: i64,
}

/// Returns the ConfigMaps and Secrets that a container's environment references.
pub(crate) fn referenced_objects(container: &Container) -> Vec<(ReferenceKind, String)> {
    let mut names = Vec::new();
    for env_from in container.env_from.iter().flatten() {
        names
            .extend(env_from.config_map_ref.iter().map(|reference| (ReferenceKind::ConfigMap, reference.name.clone())));
        names.extend(env_from.secret_ref.iter().map(|reference| (ReferenceKind::Secret, reference.name.clone())));
    }
    for source in container.env.iter().flatten().filter_map(|var| var.value_from.as_ref()) {
        names.extend(
            source.config_map_key_ref.iter().map(|reference| (ReferenceKind::ConfigMap, reference.name.clone())),
        );
        names.extend(source.secret_key_ref.iter().map(|reference| (ReferenceKind::Secret, reference.name.clone())));
    }
    names
}

fn find_config_map<'a>(references: &'a ReferencedObjects, name: &str) -> Option<&'a ConfigMap> {
    references.config_maps.get(name).and_then(Option::as_ref)
}

fn find_secret<'a>(references: &'a ReferencedObjects, name: &str) -> Option<&'a Secret> {
    references.secrets.get(name).and_then(Option::as_ref)
}

/// Builds a container's environment in declaration order.
pub(super) fn build_environment(
    pod: &Pod,
    container: &Container,
    service_links: &[(String, String)],
    references: &ReferencedObjects,
    runtime_info: &RuntimeInfo,
) -> Result<Variables, String> {
    let mut variables = Variables::default();
    for (name, value) in service_links {
        variables.define(name, value.clone().into_bytes(), "a Service (enableServiceLinks)")?;
    }
    for env_from in container.env_from.iter().flatten() {
        let prefix = env_from.prefix.as_deref().unwrap_or_default();
        if let Some(reference) = &env_from.config_map_ref {
            match find_config_map(references, &reference.name) {
                Some(map) => {
                    for (key, value) in map.data.iter().flatten() {
                        let source = describe_key(key, "ConfigMap", &reference.name);
                        variables.define(&format!("{prefix}{key}"), value.clone().into_bytes(), &source)?;
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(format!("configmap {:?} not found", reference.name)),
            }
        }
        if let Some(reference) = &env_from.secret_ref {
            match find_secret(references, &reference.name) {
                Some(secret) => {
                    for (key, value) in secret.data.iter().flatten() {
                        let source = describe_key(key, "Secret", &reference.name);
                        variables.define(&format!("{prefix}{key}"), value.0.clone(), &source)?;
                    }
                }
                None if reference.optional == Some(true) => {}
                None => return Err(format!("secret {:?} not found", reference.name)),
            }
        }
    }
    for variable in container.env.iter().flatten() {
        let Some(source) = &variable.value_from else {
            variables.define_literal(&variable.name, variable.value.as_deref().unwrap_or_default())?;
            continue;
        };
        if let Some(value) = resolve_value_from(pod, container, source, references, runtime_info)? {
            variables.define(&variable.name, value, &describe_source(source))?;
        }
    }
    Ok(variables)
}

fn describe_key(key: &str, kind: &str, name: &str) -> String {
    format!("key {key:?} of {kind} {name:?}")
}

fn describe_source(source: &EnvVarSource) -> String {
    if let Some(field) = &source.field_ref {
        format!("the Pod's {}", field.field_path)
    } else if let Some(selector) = &source.config_map_key_ref {
        describe_key(&selector.key, "ConfigMap", &selector.name)
    } else if let Some(selector) = &source.secret_key_ref {
        describe_key(&selector.key, "Secret", &selector.name)
    } else if let Some(selector) = &source.file_key_ref {
        describe_key(&selector.key, "file", &selector.path)
    } else {
        "the Pod's resources".to_owned()
    }
}

/// Resolves a `valueFrom` source. Returns `None` if an optional object or key is missing.
fn resolve_value_from(
    pod: &Pod,
    container: &Container,
    source: &EnvVarSource,
    references: &ReferencedObjects,
    runtime_info: &RuntimeInfo,
) -> Result<Option<Vec<u8>>, String> {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    if let Some(field) = &source.field_ref {
        return field_value(pod, field, runtime_info).map(|text| Some(text.into_bytes()));
    }
    if let Some(field) = &source.resource_field_ref {
        return resource_value(pod, Some(container), field, runtime_info).map(|text| Some(text.into_bytes()));
    }
    if let Some(selector) = &source.config_map_key_ref {
        let optional = selector.optional == Some(true);
        return match find_config_map(references, &selector.name) {
            None if optional => Ok(None),
            None => Err(format!("configmap {:?} not found", selector.name)),
            Some(map) => match map.data.as_ref().and_then(|data| data.get(&selector.key)) {
                Some(value) => Ok(Some(value.clone().into_bytes())),
                None if optional => Ok(None),
                None => Err(format!("couldn't find key {} in ConfigMap {namespace}/{}", selector.key, selector.name)),
            },
        };
    }
    if let Some(selector) = &source.secret_key_ref {
        let optional = selector.optional == Some(true);
        return match find_secret(references, &selector.name) {
            None if optional => Ok(None),
            None => Err(format!("secret {:?} not found", selector.name)),
            Some(secret) => match secret.data.as_ref().and_then(|data| data.get(&selector.key)) {
                Some(value) => Ok(Some(value.0.clone())),
                None if optional => Ok(None),
                None => Err(format!("couldn't find key {} in Secret {namespace}/{}", selector.key, selector.name)),
            },
        };
    }
    if let Some(selector) = &source.file_key_ref {
        let (key, path) = (&selector.key, &selector.path);
        let content = references
            .env_files
            .get(&(selector.volume_name.clone(), path.clone()))
            .map(Vec::as_slice)
            .unwrap_or_default();
        return match find_value(content, key).map_err(|error| format!("couldn't parse env file {path:?}: {error}"))? {
            None if selector.optional != Some(true) => Err(format!("couldn't find key {key} in file {path:?}")),
            value => Ok(value.map(<[u8]>::to_vec)),
        };
    }
    Err("the source of an environment variable is not supported".to_owned())
}

/// Resolves a downward API `fieldRef`.
pub(crate) fn field_value(
    pod: &Pod,
    field: &ObjectFieldSelector,
    runtime_info: &RuntimeInfo,
) -> Result<String, String> {
    let metadata = &pod.metadata;
    let spec = pod.spec.as_ref();
    let path = field.field_path.as_str();
    // The kubelet adds this annotation to its own copy of each Pod.
    let mut annotations = metadata.annotations.clone();
    annotations.get_or_insert_default().insert("kubernetes.io/config.source".to_owned(), "api".to_owned());
    if let Some((map, key)) = path.strip_suffix("']").and_then(|rest| rest.split_once("['")) {
        let map = match map {
            "metadata.labels" => &metadata.labels,
            "metadata.annotations" => &annotations,
            _ => return Err(format!("unsupported fieldPath: {path}")),
        };
        return Ok(map.as_ref().and_then(|map| map.get(key)).cloned().unwrap_or_default());
    }
    let lines = |map: &Option<BTreeMap<String, String>>| {
        let lines: Vec<String> = map.iter().flatten().map(|(key, value)| format!("{key}={}", quote(value))).collect();
        lines.join("\n")
    };
    Ok(match path {
        "metadata.name" => metadata.name.clone().unwrap_or_default(),
        "metadata.namespace" => metadata.namespace.clone().unwrap_or_default(),
        "metadata.uid" => metadata.uid.clone().unwrap_or_default(),
        "metadata.labels" => lines(&metadata.labels),
        "metadata.annotations" => lines(&annotations),
        "spec.nodeName" => runtime_info.node_name.clone(),
        "spec.serviceAccountName" => spec.and_then(|spec| spec.service_account_name.clone()).unwrap_or_default(),
        "status.hostIP" | "status.hostIPs" => runtime_info.host_ip.clone(),
        "status.podIP" | "status.podIPs" => runtime_info.pod_ip.clone(),
        _ => return Err(format!("unsupported fieldPath: {path}")),
    })
}

/// Resolves a downward API `resourceFieldRef`.
pub(crate) fn resource_value(
    pod: &Pod,
    current_container: Option<&Container>,
    field: &ResourceFieldSelector,
    runtime_info: &RuntimeInfo,
) -> Result<String, String> {
    let container_name = field.container_name.as_deref().filter(|name| !name.is_empty());
    let container = match container_name {
        Some(name) => super::model::find_container(pod, name).map(|(_, container)| container),
        None => current_container.map(Cow::Borrowed),
    };
    let container = container.ok_or_else(|| "the container of a resource field does not exist".to_owned())?;
    let divisor = field.divisor.as_ref().and_then(|divisor| divisor.0.parse::<Quantity>().ok());
    let (requirement, name) = match field.resource.split_once('.') {
        Some(("limits", name)) => (Requirement::Limit, name),
        Some(("requests", name)) => (Requirement::Request, name),
        _ => return Err(format!("unsupported container resource : {}", field.resource)),
    };
    let amount = resources::effective_amount(pod, &container, requirement, name).unwrap_or(match (requirement, name) {
        (Requirement::Limit, "cpu") => runtime_info.node_cpus.saturating_mul(1000),
        (Requirement::Limit, "memory") => runtime_info.node_memory_bytes,
        (Requirement::Limit, "ephemeral-storage") => runtime_info.node_storage_bytes,
        _ => 0,
    });
    // Go clients encode an unset divisor as zero.
    let divisor = divisor.filter(|divisor| !divisor.is_zero());
    let divisor =
        if name == "cpu" { divisor.map_or(1000, Quantity::milli_value) } else { divisor.map_or(1, Quantity::value) };
    Ok(amount.unsigned_abs().div_ceil(divisor.unsigned_abs().max(1)).to_string())
}

/// Quotes a label or an annotation with Go's escapes, which readers of the downward API expect.
fn quote(text: &str) -> String {
    let mut quoted = String::from('"');
    for character in text.chars() {
        let code = u32::from(character);
        match character {
            '"' | '\\' | '\n' | '\r' | '\t' => quoted.extend(character.escape_default()),
            _ if character.is_ascii_control() => quoted.push_str(&format!("\\x{code:02x}")),
            _ if character.is_control() => quoted.push_str(&format!("\\u{code:04x}")),
            _ => quoted.push(character),
        }
    }
    quoted.push('"');
    quoted
}

/// Returns the service link variables of a Service.
pub(crate) fn service_variables(service: &Service) -> Vec<(String, String)> {
    let (Some(name), Some(spec)) = (&service.metadata.name, &service.spec) else { return Vec::new() };
    let Some(ip) = spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty() && *ip != "None") else { return Vec::new() };
    let ports = spec.ports.as_deref().unwrap_or_default();
    let Some(first_port) = ports.first() else { return Vec::new() };
    let to_env_name = |text: &str| text.to_ascii_uppercase().replace('-', "_");
    let prefix = to_env_name(name);
    let mut variables = vec![
        (format!("{prefix}_SERVICE_HOST"), ip.to_owned()),
        (format!("{prefix}_SERVICE_PORT"), first_port.port.to_string()),
    ];
    for port in ports {
        if let Some(name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            variables.push((format!("{prefix}_SERVICE_PORT_{}", to_env_name(name)), port.port.to_string()));
        }
    }
    for (index, port) in ports.iter().enumerate() {
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let scheme = protocol.to_ascii_lowercase();
        let url = format!("{scheme}://{ip}:{}", port.port);
        if index == 0 {
            variables.push((format!("{prefix}_PORT"), url.clone()));
        }
        let port_prefix = format!("{prefix}_PORT_{}_{protocol}", port.port);
        variables.push((port_prefix.clone(), url));
        variables.push((format!("{port_prefix}_PROTO"), scheme));
        variables.push((format!("{port_prefix}_PORT"), port.port.to_string()));
        variables.push((format!("{port_prefix}_ADDR"), ip.to_owned()));
    }
    variables
}
