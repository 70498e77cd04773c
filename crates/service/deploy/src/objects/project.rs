//! The parts of a Pod template and a Secret that only the services of a project have.

use super::volumes::{claim_name, is_derived_name, short_hash, volume_name};
use super::{edit_list, escape, main_port, remove, secret_name, set_annotation, upsert};
use crate::command::ONCE_ANNOTATION;
use crate::project::{File, Mount, Service, is_database_port};
use crate::secrets::CONFIG_KEY_PREFIX;
use crate::{Settings, elements, text};
use node_api::apps::{ALIASES_ANNOTATION, USER_ANNOTATION};
use serde_json::{Value, json};

/// The label of a Deployment with the name of its project.
pub(crate) const PROJECT_LABEL: &str = "socialweb.computer/project";
/// The annotation of a Pod template with its [`Image`](crate::project::Image).
pub(crate) const IMAGE_ANNOTATION: &str = "socialweb.computer/image";
/// The annotation of a Pod template with its [`Service::given_variables`] in JSON.
pub(crate) const GIVEN_VARIABLES_ANNOTATION: &str = "socialweb.computer/given-variables";
const SECRET_KEY_PREFIX: &str = ".secret-";
const MAX_KEY_NAME_CHARS: usize = 64;
const DEFAULT_GRACE_SECONDS: u32 = 10;
const DEFAULT_CPU_MILLIS: u32 = 100;
const DEFAULT_MEMORY_MIB: u32 = 128;

/// Leaves only the service's variables, and adds its files.
pub(super) fn edit_secret(secret: &mut Value, service: &Service) {
    if let Some(data) = secret.get_mut("data").and_then(Value::as_object_mut) {
        data.retain(|key, _| service.variables.contains_key(key));
    }
    for (path, mount) in &service.mounts {
        for (name, file) in mount.files(path) {
            secret["data"][file_key(path, name, file)] = file.content.as_str().into();
        }
    }
}

/// No variable's name starts with a dot.
fn file_key(mount_path: &str, name: &str, file: &File) -> String {
    let prefix = if file.is_secret { SECRET_KEY_PREFIX } else { CONFIG_KEY_PREFIX };
    let replace = |character: char| if character.is_ascii_alphanumeric() || character == '.' { character } else { '-' };
    let readable: String = name.chars().map(replace).take(MAX_KEY_NAME_CHARS).collect();
    format!("{prefix}{readable}-{}", short_hash(&format!("{mount_path}\0{name}"), 6))
}

/// Sets each field that a service can have. `index` is the position of the app's container.
pub(super) fn edit_template(template: &mut Value, index: usize, settings: &Settings, service: &Service) {
    let user = service.user.as_deref().unwrap_or_default();
    let ids: Option<Vec<u32>> = user.split(':').map(|id| id.parse().ok()).collect();
    let aliases: Vec<&str> = service.aliases.iter().map(String::as_str).collect();
    set_annotation(template, USER_ANNOTATION, if ids.is_some() { "" } else { user });
    set_annotation(template, ALIASES_ANNOTATION, &aliases.join(","));
    set_annotation(template, ONCE_ANNOTATION, if service.runs_once { "true" } else { "" });
    set_annotation(template, IMAGE_ANNOTATION, &json!(service.image).to_string());
    set_annotation(template, GIVEN_VARIABLES_ANNOTATION, &json!(service.given_variables).to_string());

    let pod = &mut template["spec"];
    // A Pod then reaches itself by the service's name before it is ready, and keeps its host name through a sleep.
    let own_name = if service.replicas > Some(1) { None } else { Some(&service.name) };
    let hosts: Vec<Value> =
        service.extra_hosts.iter().map(|(name, ip)| json!({"ip": ip, "hostnames": [name]})).collect();
    set(pod, "hostname", json!(service.hostname.as_ref().or(own_name)));
    set(pod, "hostAliases", hosts.into());
    set(pod, "securityContext", json!({"supplementalGroups": service.groups}));
    pod["terminationGracePeriodSeconds"] = service.stop_grace_seconds.unwrap_or(DEFAULT_GRACE_SECONDS).into();
    edit_container(&mut pod["containers"][index], service, &ids.unwrap_or_default());
    edit_mounts(pod, index, settings, service);
}

fn edit_container(container: &mut Value, service: &Service, ids: &[u32]) {
    let if_set = |flag: bool, value: bool| if flag { value.into() } else { Value::Null };
    let security = json!({
        "runAsUser": ids.first(),
        "runAsGroup": ids.get(1),
        "capabilities": {"add": service.added_capabilities, "drop": service.dropped_capabilities},
        "readOnlyRootFilesystem": if_set(service.read_only, true),
        "allowPrivilegeEscalation": if_set(service.no_new_privileges, false),
    });
    set(container, "args", service.arguments.iter().map(|word| escape(word)).collect());
    set(container, "workingDir", json!(service.working_directory));
    set(container, "securityContext", security);
    set(container, "lifecycle", json!({"stopSignal": service.stop_signal}));
    set(container, "stdin", if_set(service.stdin, true));
    set(container, "tty", if_set(service.tty, true));
    set(container, "resources", resources(service));
    edit_list(container, "env", |variables| {
        variables.retain(|variable| service.variables.contains_key(text(&variable["name"])));
    });
    // PostgreSQL and MySQL pass their usual checks while they initialize their data, with only a Unix socket.
    let database_port = main_port(container).filter(|port| u16::try_from(*port).is_ok_and(is_database_port));
    match database_port {
        Some(port) if container["readinessProbe"]["exec"].is_object() => {
            container["startupProbe"] =
                json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": i32::MAX});
        }
        _ => remove(container, "startupProbe"),
    }
}

fn resources(service: &Service) -> Value {
    let Service { reservations, limits, .. } = service;
    let request =
        |given: Option<u32>, default: u32, limit: Option<u32>| given.unwrap_or(default).min(limit.unwrap_or(u32::MAX));
    json!({
        "requests": {
            "cpu": format!("{}m", request(reservations.cpu_millis, DEFAULT_CPU_MILLIS, limits.cpu_millis)),
            "memory": format!("{}Mi", request(reservations.memory_mib, DEFAULT_MEMORY_MIB, limits.memory_mib)),
        },
        "limits": {
            "cpu": limits.cpu_millis.map(|millis| format!("{millis}m")),
            "memory": limits.memory_mib.map(|mib| format!("{mib}Mi")),
        },
    })
}

fn edit_mounts(pod: &mut Value, index: usize, settings: &Settings, service: &Service) {
    let old_volumes = elements(&pod["volumes"]).to_vec();
    let mut volumes = Vec::new();
    let mut mounts = Vec::new();
    for (path, content) in &service.mounts {
        let mut volume = json!({"name": format!("mount-{}", short_hash(path, 6))});
        let mut mount = json!({"mountPath": path});
        match content {
            Mount::Image => continue,
            Mount::Volume { sub_path, read_only, .. } => {
                let Some(declared) = settings.volumes.iter().find(|volume| volume.path == *path) else { continue };
                volume["name"] = volume_name(settings, declared).into();
                // The user may have mounted another claim in its place, such as one from a snapshot.
                let old = old_volumes.iter().find(|old| old["name"] == volume["name"]);
                let mounted = old.and_then(|old| old["persistentVolumeClaim"]["claimName"].as_str());
                let replacement = mounted.filter(|name| !is_derived_name(&service.name, name)).map(str::to_owned);
                let claim = replacement.unwrap_or_else(|| claim_name(settings, declared));
                volume["persistentVolumeClaim"] = json!({"claimName": claim});
                set(&mut mount, "subPath", json!(sub_path));
                if *read_only {
                    mount["readOnly"] = true.into();
                }
            }
            Mount::Memory { size_mib } => {
                set(
                    &mut volume,
                    "emptyDir",
                    json!({"medium": "Memory", "sizeLimit": size_mib.map(|mib| format!("{mib}Mi"))}),
                );
            }
            Mount::File(_) | Mount::Directory(_) => {
                let item = |(name, file): (&str, &File)| json!({"key": file_key(path, name, file), "path": name, "mode": file.mode & 0o777});
                let items: Vec<Value> = content.files(path).into_iter().map(item).collect();
                if matches!(content, Mount::File(_)) {
                    mount["subPath"] = items[0]["path"].clone();
                }
                volume["secret"] = json!({"secretName": secret_name(settings), "optional": true, "items": items});
            }
        }
        mount["name"] = volume["name"].clone();
        mounts.push(mount);
        upsert(&mut volumes, "name", volume);
    }
    set(&mut pod["containers"][index], "volumeMounts", mounts.into());
    // The containers that the user has added keep their volumes.
    let containers = elements(&pod["containers"]).iter().chain(elements(&pod["initContainers"]));
    for mount in containers.flat_map(|container| elements(&container["volumeMounts"])) {
        let is_mounted = |volume: &&Value| volume["name"] == mount["name"];
        if !volumes.iter().any(|volume| is_mounted(&volume)) {
            volumes.extend(old_volumes.iter().find(is_mounted).cloned());
        }
    }
    set(pod, "volumes", volumes.into());
}

/// Sets a field without the null and empty members of `value`, or removes it if nothing remains.
fn set(object: &mut Value, field: &str, mut value: Value) {
    if prune(&mut value) { object[field] = value } else { remove(object, field) }
}

/// Returns whether anything remains.
fn prune(value: &mut Value) -> bool {
    match value {
        Value::Null => false,
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => {
            fields.retain(|_, field| prune(field));
            !fields.is_empty()
        }
        _ => true,
    }
}
