//! Validation of a Pod's spec, alone or in a template.

use super::{affinity, container, profile, resources, system, volumes};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::names::is_ip;
use crate::builtin::common::value::{bool_field, int_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::validation::{dns1123_label, dns1123_subdomain, label_value, qualified_name};
use serde_json::Value;
use std::collections::HashSet;

/// Checks a Pod's spec at `path`.
pub(crate) fn validate(errors: &mut Errors, spec: &Value, path: &str) {
    let volumes = volumes::validate(errors, list_field(spec, "volumes"), &format!("{path}.volumes"));
    validate_containers(errors, spec, path, &volumes);
    for (key, rule) in [
        ("serviceAccountName", dns1123_subdomain as fn(&str) -> Vec<String>),
        ("nodeName", dns1123_subdomain),
        ("hostname", dns1123_label),
        ("hostnameOverride", dns1123_subdomain),
        ("subdomain", dns1123_label),
        ("priorityClassName", dns1123_subdomain),
    ] {
        let name = str_field(spec, key);
        if !name.is_empty() {
            errors.add_messages(&format!("{path}.{key}"), name, rule(name));
        }
    }
    for (key, value) in map_entries(spec, "nodeSelector") {
        validate_label(errors, &format!("{path}.nodeSelector"), key, value);
    }
    if let Some(seconds) = int_field(spec, "activeDeadlineSeconds").filter(|s| !(1..=i64::from(i32::MAX)).contains(s)) {
        let detail = format!("must be between 1 and {}, inclusive", i32::MAX);
        errors.invalid(&format!("{path}.activeDeadlineSeconds"), seconds, detail);
    }
    container::validate_user_and_group_ids(errors, &spec["securityContext"], &format!("{path}.securityContext"));
    profile::validate(errors, &spec["securityContext"], &format!("{path}.securityContext"));
    system::validate(errors, spec, path);
    resources::validate(errors, spec, path);
    affinity::validate(errors, &spec["affinity"], &format!("{path}.affinity"));
    let spread_constraints = list_field(spec, "topologySpreadConstraints");
    affinity::validate_topology_spread(errors, spread_constraints, &format!("{path}.topologySpreadConstraints"));
    validate_gates(errors, spec, path);
    validate_sysctls(errors, spec, &format!("{path}.securityContext.sysctls"));
    validate_tolerations(errors, spec, path);
    validate_dns(errors, spec, path);
    for (i, alias) in list_field(spec, "hostAliases").iter().enumerate() {
        let ip = str_field(alias, "ip");
        if !is_ip(ip) {
            let detail = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
            errors.invalid(&format!("{path}.hostAliases[{i}].ip"), ip, detail);
        }
    }
    if bool_field(spec, "shareProcessNamespace") && bool_field(spec, "hostPID") {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(&format!("{path}.shareProcessNamespace"), true, detail);
    }
}

/// Validates the names of scheduling gates and readiness gates.
fn validate_gates(errors: &mut Errors, spec: &Value, path: &str) {
    for (i, gate) in list_field(spec, "schedulingGates").iter().enumerate() {
        let name = str_field(gate, "name");
        errors.add_messages(&format!("{path}.schedulingGates[{i}]"), name, qualified_name(name));
    }
    for (i, gate) in list_field(spec, "readinessGates").iter().enumerate() {
        let name = str_field(gate, "conditionType");
        errors.add_messages(&format!("{path}.readinessGates[{i}].conditionType"), name, qualified_name(name));
    }
}

/// Validates sysctls, which must not affect a namespace shared with the host.
fn validate_sysctls(errors: &mut Errors, spec: &Value, path: &str) {
    const MAX_NAME_LENGTH: usize = 253;
    const SEGMENT_PATTERN: &str = "[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
    let is_alphanumeric = |character: u8| character.is_ascii_lowercase() || character.is_ascii_digit();
    let is_segment = |text: &str| {
        let bytes = text.as_bytes();
        bytes.first().is_some_and(|first| is_alphanumeric(*first))
            && bytes.last().is_some_and(|last| is_alphanumeric(*last))
            && bytes.iter().all(|byte| is_alphanumeric(*byte) || b"-_".contains(byte))
    };
    let mut names = HashSet::new();
    for (i, sysctl) in list_field(&spec["securityContext"], "sysctls").iter().enumerate() {
        let (name, path) = (str_field(sysctl, "name"), format!("{path}[{i}].name"));
        let dotted = name.replace('/', ".");
        let is_ipc = |name: &str| {
            ["kernel.sem", "kernel.shm", "kernel.msg", "fs.mqueue."].iter().any(|prefix| name.starts_with(prefix))
        };
        if name.is_empty() {
            errors.required(&path, "");
        } else if name.len() > MAX_NAME_LENGTH || !name.split(['.', '/']).all(is_segment) {
            let detail = format!(
                "must have at most {MAX_NAME_LENGTH} characters and match regex ^({SEGMENT_PATTERN}[\\./])*{SEGMENT_PATTERN}$"
            );
            errors.invalid(&path, name, detail);
        } else if !names.insert(name) {
            errors.duplicate(&path, name);
        } else if bool_field(spec, "hostNetwork") && dotted.starts_with("net.") {
            errors.invalid(&path, name, "may not be specified when 'hostNetwork' is true");
        } else if bool_field(spec, "hostIPC") && is_ipc(&dotted) {
            errors.invalid(&path, name, "may not be specified when 'hostIPC' is true");
        }
    }
}

/// Checks one label.
pub(crate) fn validate_label(errors: &mut Errors, path: &str, key: &str, value: &Value) {
    errors.add_messages(path, key, qualified_name(key));
    let value = value.as_str().unwrap_or_default();
    errors.add_messages(path, value, label_value(value));
}

fn validate_containers(errors: &mut Errors, spec: &Value, path: &str, volumes: &volumes::Volumes) {
    if list_field(spec, "containers").is_empty() {
        errors.required(&format!("{path}.containers"), "");
    }
    let claims = list_field(spec, "resourceClaims").iter().map(|claim| str_field(claim, "name")).collect();
    let context = container::PodContext { spec, volumes, claims };
    let mut names = HashSet::new();
    let mut host_ports = HashSet::new();
    for (field, kind) in [
        ("containers", container::ContainerKind::Main),
        ("initContainers", container::ContainerKind::Init),
        ("ephemeralContainers", container::ContainerKind::Ephemeral),
    ] {
        for (i, container) in list_field(spec, field).iter().enumerate() {
            let path = format!("{path}.{field}[{i}]");
            let name = str_field(container, "name");
            if !name.is_empty() && !names.insert(name.to_owned()) {
                errors.duplicate(&format!("{path}.name"), name);
            }
            container::validate(errors, container, &path, kind, &context);
            if kind == container::ContainerKind::Main {
                container::validate_host_ports(
                    errors,
                    container,
                    &path,
                    bool_field(spec, "hostNetwork"),
                    &mut host_ports,
                );
            }
        }
    }
}

/// Checks the tolerations of a spec at `path`.
pub(crate) fn validate_tolerations(errors: &mut Errors, spec: &Value, path: &str) {
    for (i, toleration) in list_field(spec, "tolerations").iter().enumerate() {
        let path = format!("{path}.tolerations[{i}]");
        let (key, operator) = (str_field(toleration, "key"), str_field(toleration, "operator"));
        if !key.is_empty() {
            errors.add_messages(&format!("{path}.key"), key, qualified_name(key));
        } else if operator != "Exists" {
            errors.invalid(
                &format!("{path}.operator"),
                operator,
                "operator must be Exists when `key` is empty, which means \"match all values and all keys\"",
            );
        }
        if is_set(toleration, "tolerationSeconds") && str_field(toleration, "effect") != "NoExecute" {
            let detail = "effect must be 'NoExecute' when `tolerationSeconds` is set";
            errors.invalid(&format!("{path}.effect"), str_field(toleration, "effect"), detail);
        }
        if operator == "Exists" && !is_empty(toleration, "value") {
            let detail = "value must be empty when `operator` is 'Exists'";
            errors.invalid(&format!("{path}.operator"), toleration.clone(), detail);
        }
    }
}

fn validate_dns(errors: &mut Errors, spec: &Value, path: &str) {
    let config = &spec["dnsConfig"];
    let servers = list_field(config, "nameservers");
    if str_field(spec, "dnsPolicy") == "None" && servers.is_empty() {
        let detail = "must provide at least one DNS nameserver when `dnsPolicy` is None";
        errors.required(&format!("{path}.dnsConfig.nameservers"), detail);
    }
    if servers.len() > 3 {
        let detail = "must not have more than 3 nameservers";
        errors.invalid(&format!("{path}.dnsConfig.nameservers"), servers.to_vec(), detail);
    }
    for (i, server) in servers.iter().filter_map(Value::as_str).enumerate() {
        if !is_ip(server) {
            let detail = "must be a valid IP address, (e.g. 10.9.8.7 or 2001:db8::ffff)";
            errors.invalid(&format!("{path}.dnsConfig.nameservers[{i}]"), server, detail);
        }
    }
}
