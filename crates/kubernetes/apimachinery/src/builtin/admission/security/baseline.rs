//! The checks of the `baseline` Pod Security Standard.

use super::spec::{
    Violation, containers, containers_where, describe_containers, describe_contexts, forbidden_values, is_true,
    join_quoted, pluralize, security_context,
};
use super::{LATEST, Rule, rule, uses_user_namespace};
use crate::builtin::common::value::{int_field, is_set, list_field, map_entries, str_field};
use serde_json::Value;
use std::collections::BTreeSet;

/// The checks, in the order in which violations are reported. Each applies to a range of Kubernetes minor versions.
pub(super) static RULES: [Rule; 17] = [
    rule("appArmorProfile", 0..=LATEST, check_app_armor),
    rule("capabilities_baseline", 0..=LATEST, check_capabilities),
    rule("hostNamespaces", 0..=LATEST, check_host_namespaces),
    rule("hostPathVolumes", 0..=LATEST, check_host_paths),
    rule("hostPorts", 0..=LATEST, check_host_ports),
    rule("hostProbesAndHostLifecycle", 34..=LATEST, check_probe_hosts),
    rule("privileged", 0..=LATEST, check_privileged),
    rule("procMount", 0..=34, check_proc_mount),
    rule(
        "procMount",
        35..=LATEST,
        |metadata, spec| if uses_user_namespace(spec) { None } else { check_proc_mount(metadata, spec) },
    ),
    rule("seLinuxOptions", 0..=30, |_, spec| check_selinux(spec, &ALLOWED_SELINUX_TYPES[..4])),
    rule("seLinuxOptions", 31..=LATEST, |_, spec| check_selinux(spec, &ALLOWED_SELINUX_TYPES)),
    rule("seccompProfile_baseline", 0..=18, check_seccomp_annotations),
    rule("seccompProfile_baseline", 19..=LATEST, check_seccomp),
    rule("sysctls", 0..=26, |_, spec| check_sysctls(spec, &ALLOWED_SYSCTLS[..5])),
    rule("sysctls", 27..=28, |_, spec| check_sysctls(spec, &ALLOWED_SYSCTLS[..6])),
    rule("sysctls", 29..=LATEST, |_, spec| check_sysctls(spec, &ALLOWED_SYSCTLS)),
    rule("windowsHostProcess", 0..=LATEST, check_host_process),
];

const ALLOWED_CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
/// Ordered by the version that first allowed them.
const ALLOWED_SELINUX_TYPES: [&str; 5] =
    ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
/// Ordered by the version that first allowed them.
const ALLOWED_SYSCTLS: [&str; 10] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.ping_group_range",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
];
const APP_ARMOR_ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD_ANNOTATION: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER_ANNOTATION_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// The `type` of a profile in a security context.
pub(super) fn profile_type<'a>(context: &'a Value, field: &str) -> Option<&'a str> {
    context.get(field).filter(|profile| profile.is_object()).map(|profile| str_field(profile, "type"))
}

pub(super) fn is_confined_profile(type_: &str) -> bool {
    matches!(type_, "Localhost" | "RuntimeDefault")
}

fn check_app_armor(metadata: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "appArmorProfile";
    let annotations: Vec<String> = map_entries(metadata, "annotations")
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(key, value)| {
            let allowed = value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/");
            key.starts_with(APP_ARMOR_ANNOTATION_PREFIX) && !allowed
        })
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    let mut offenders: Vec<String> = describe_contexts(spec, |context| {
        profile_type(context, FIELD).is_some_and(|type_| !is_confined_profile(type_))
    })
    .into_iter()
    .collect();
    if !annotations.is_empty() {
        offenders.push(pluralize("annotation", annotations.len()));
    }
    let types = forbidden_values(spec, |context| profile_type(context, FIELD), is_confined_profile);
    let details: Vec<&str> = types.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    (!offenders.is_empty()).then(|| {
        let reason = pluralize("forbidden AppArmor profile", details.len());
        Violation::new(
            reason,
            format!("{} must not set AppArmor profile type to {}", offenders.join(" and "), join_quoted(details)),
        )
    })
}

/// Returns the containers that add capabilities outside `allowed`, and those capabilities.
pub(super) fn forbidden_capabilities<'a>(
    spec: &'a Value,
    allowed: &[&str],
) -> Option<(Vec<&'a str>, BTreeSet<&'a str>)> {
    let values_of = |container: &'a Value| {
        let added = list_field(&security_context(container)["capabilities"], "add").iter().filter_map(Value::as_str);
        added.filter(|added| !allowed.contains(added)).collect::<Vec<_>>()
    };
    let offenders = containers_where(spec, |container| !values_of(container).is_empty());
    (!offenders.is_empty()).then(|| (offenders, containers(spec).flat_map(values_of).collect()))
}

fn check_capabilities(_: &Value, spec: &Value) -> Option<Violation> {
    let (offenders, added) = forbidden_capabilities(spec, &ALLOWED_CAPABILITIES)?;
    let detail = format!(
        "{} must not include {} in securityContext.capabilities.add",
        describe_containers(&offenders),
        join_quoted(added)
    );
    Some(Violation::new("non-default capabilities", detail))
}

fn check_host_namespaces(_: &Value, spec: &Value) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].iter().filter(|field| is_true(spec, field));
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation::new("host namespaces", shared.join(", ")))
}

fn check_host_paths(_: &Value, spec: &Value) -> Option<Violation> {
    let volumes = list_field(spec, "volumes").iter().filter(|volume| is_set(volume, "hostPath"));
    let volumes: Vec<_> = volumes.map(|volume| str_field(volume, "name")).collect();
    let details = || format!("{} {}", pluralize("volume", volumes.len()), join_quoted(&volumes));
    (!volumes.is_empty()).then(|| Violation::new("hostPath volumes", details()))
}

fn check_host_ports(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of = |container| {
        list_field(container, "ports").iter().filter_map(|port| int_field(port, "hostPort")).filter(|port| *port != 0)
    };
    let offenders = containers_where(spec, |container| values_of(container).next().is_some());
    let ports: BTreeSet<String> = containers(spec).flat_map(values_of).map(|port| port.to_string()).collect();
    (!offenders.is_empty()).then(|| {
        let (verb, noun) = (if offenders.len() == 1 { "uses" } else { "use" }, pluralize("hostPort", ports.len()));
        let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
        Violation::new("hostPort", format!("{} {verb} {noun} {ports}", describe_containers(&offenders)))
    })
}

/// The kubelet runs probes and hooks, so `host` could reach addresses that the Pod cannot.
fn check_probe_hosts(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of = |container: &'_ Value| -> Vec<String> {
        let hooks = &container["lifecycle"];
        ["livenessProbe", "readinessProbe", "startupProbe"]
            .iter()
            .map(|probe| &container[*probe])
            .chain([&hooks["postStart"], &hooks["preStop"]])
            .flat_map(|handler| [str_field(&handler["httpGet"], "host"), str_field(&handler["tcpSocket"], "host")])
            .filter(|host| !matches!(*host, "" | "127.0.0.1" | "::1"))
            .map(str::to_owned)
            .collect()
    };
    let offenders = containers_where(spec, |container| !values_of(container).is_empty());
    let hosts: BTreeSet<String> = containers(spec).flat_map(values_of).collect();
    (!offenders.is_empty()).then(|| {
        let verb = if offenders.len() == 1 { "uses" } else { "use" };
        let noun = if hosts.len() == 1 { "hostProbeOrHostLifecycle" } else { "hostProbesOrHostLifecycles" };
        Violation::new(
            "hostProbesOrHostLifecycle",
            format!("{} {verb} {noun} {}", describe_containers(&offenders), join_quoted(hosts)),
        )
    })
}

fn check_privileged(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = containers_where(spec, |container| is_true(security_context(container), "privileged"));
    let details = || format!("{} must not set securityContext.privileged=true", describe_containers(&offenders));
    (!offenders.is_empty()).then(|| Violation::new("privileged", details()))
}

pub(super) fn check_proc_mount(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of = |container| {
        Some(str_field(security_context(container), "procMount")).filter(|type_| !matches!(*type_, "" | "Default"))
    };
    let offenders = containers_where(spec, |container| values_of(container).is_some());
    let types: BTreeSet<&str> = containers(spec).filter_map(values_of).collect();
    let details = || {
        format!("{} must not set securityContext.procMount to {}", describe_containers(&offenders), join_quoted(types))
    };
    (!offenders.is_empty()).then(|| Violation::new("procMount", details()))
}

fn check_selinux(spec: &Value, allowed_types: &[&str]) -> Option<Violation> {
    let has_option = |context: &Value, field: &str| !str_field(&context["seLinuxOptions"], field).is_empty();
    let has_forbidden_type = |context: &Value| !allowed_types.contains(&str_field(&context["seLinuxOptions"], "type"));
    let offenders = describe_contexts(spec, |context| {
        has_forbidden_type(context) || has_option(context, "user") || has_option(context, "role")
    })?;
    let forbidden = forbidden_values(
        spec,
        |context| Some(str_field(&context["seLinuxOptions"], "type")),
        |type_| allowed_types.contains(&type_),
    );
    let mut details = Vec::new();
    if !forbidden.is_empty() {
        details.push(format!("{} {}", pluralize("type", forbidden.len()), join_quoted(forbidden)));
    }
    for field in ["user", "role"] {
        if describe_contexts(spec, |context| has_option(context, field)).is_some() {
            details.push(format!("{field} may not be set"));
        }
    }
    let detail = format!("{offenders} set forbidden securityContext.seLinuxOptions: {}", details.join("; "));
    Some(Violation::new("seLinuxOptions", detail))
}

fn check_seccomp_annotations(metadata: &Value, spec: &Value) -> Option<Violation> {
    let container_keys = containers(spec)
        .map(|container| format!("{SECCOMP_CONTAINER_ANNOTATION_PREFIX}{}", str_field(container, "name")));
    let keys = std::iter::once(SECCOMP_POD_ANNOTATION.to_owned()).chain(container_keys);
    let forbidden: BTreeSet<String> = keys
        .filter_map(|key| {
            let value = metadata["annotations"].get(&key)?.as_str()?;
            let allowed = matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/");
            (!allowed).then(|| format!("{key}={value:?}"))
        })
        .collect();
    let details = || {
        let noun = pluralize("annotation", forbidden.len());
        format!("forbidden {noun} {}", forbidden.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    (!forbidden.is_empty()).then(|| Violation::new("seccompProfile", details()))
}

pub(super) fn check_seccomp(_: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    let offenders = describe_contexts(spec, |context| {
        profile_type(context, FIELD).is_some_and(|type_| !is_confined_profile(type_))
    })?;
    let types = forbidden_values(spec, |context| profile_type(context, FIELD), is_confined_profile);
    let detail = format!("{offenders} must not set securityContext.seccompProfile.type to {}", join_quoted(types));
    Some(Violation::new(FIELD, detail))
}

fn check_sysctls(spec: &Value, allowed: &[&str]) -> Option<Violation> {
    let names = list_field(security_context(spec), "sysctls").iter().map(|sysctl| str_field(sysctl, "name"));
    let forbidden: Vec<_> = names.filter(|name| !allowed.contains(name)).collect();
    (!forbidden.is_empty()).then(|| Violation::new("forbidden sysctls", forbidden.join(", ")))
}

fn check_host_process(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = describe_contexts(spec, |context| is_true(&context["windowsOptions"], "hostProcess"))?;
    let detail = format!("{offenders} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
