//! The checks of the `baseline` Pod Security Standard.

use super::spec::{
    Violation, containers, containers_where, context, describe_containers, describe_contexts, forbidden_values,
    is_true, plural, quoted,
};
use super::{LATEST, Rule, rule, uses_user_namespace};
use crate::builtin::common::value::{entries, int, is_set, list, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// In reporting order.
pub(super) static RULES: [Rule; 17] = [
    rule("appArmorProfile", 0..=LATEST, app_armor),
    rule("capabilities_baseline", 0..=LATEST, capabilities),
    rule("hostNamespaces", 0..=LATEST, host_namespaces),
    rule("hostPathVolumes", 0..=LATEST, host_paths),
    rule("hostPorts", 0..=LATEST, host_ports),
    rule("hostProbesAndHostLifecycle", 34..=LATEST, probe_hosts),
    rule("privileged", 0..=LATEST, privileged),
    rule("procMount", 0..=34, proc_mount),
    rule(
        "procMount",
        35..=LATEST,
        |metadata, spec| if uses_user_namespace(spec) { None } else { proc_mount(metadata, spec) },
    ),
    rule("seLinuxOptions", 0..=30, |_, spec| selinux(spec, &SELINUX_TYPES[..4])),
    rule("seLinuxOptions", 31..=LATEST, |_, spec| selinux(spec, &SELINUX_TYPES)),
    rule("seccompProfile_baseline", 0..=18, seccomp_annotations),
    rule("seccompProfile_baseline", 19..=LATEST, seccomp),
    rule("sysctls", 0..=26, |_, spec| sysctls(spec, &SYSCTLS[..5])),
    rule("sysctls", 27..=28, |_, spec| sysctls(spec, &SYSCTLS[..6])),
    rule("sysctls", 29..=LATEST, |_, spec| sysctls(spec, &SYSCTLS)),
    rule("windowsHostProcess", 0..=LATEST, host_process),
];

const CAPABILITIES: [&str; 13] = [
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
const SELINUX_TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
/// Ordered by the version that first allowed them.
const SYSCTLS: [&str; 10] = [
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
const APP_ARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// The `type` of a profile in a security context.
pub(super) fn profile<'a>(context: &'a Value, field: &str) -> Option<&'a str> {
    context.get(field).filter(|profile| profile.is_object()).map(|profile| text(profile, "type"))
}

pub(super) fn is_known_profile(type_: &str) -> bool {
    matches!(type_, "Localhost" | "RuntimeDefault")
}

fn app_armor(metadata: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "appArmorProfile";
    let annotations: Vec<String> = entries(metadata, "annotations")
        .filter_map(|(key, value)| Some((key, value.as_str()?)))
        .filter(|(key, value)| {
            let allowed = value.is_empty() || *value == "runtime/default" || value.starts_with("localhost/");
            key.starts_with(APP_ARMOR) && !allowed
        })
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    let mut offenders: Vec<String> =
        describe_contexts(spec, |context| profile(context, FIELD).is_some_and(|type_| !is_known_profile(type_)))
            .into_iter()
            .collect();
    if !annotations.is_empty() {
        offenders.push(plural("annotation", annotations.len()));
    }
    let types = forbidden_values(spec, |context| profile(context, FIELD), is_known_profile);
    let details: Vec<&str> = types.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    (!offenders.is_empty()).then(|| {
        let reason = plural("forbidden AppArmor profile", details.len());
        Violation::new(
            reason,
            format!("{} must not set AppArmor profile type to {}", offenders.join(" and "), quoted(details)),
        )
    })
}

/// Returns the containers that add capabilities outside `allowed`, and those capabilities.
pub(super) fn added<'a>(spec: &'a Value, allowed: &[&str]) -> Option<(Vec<&'a str>, BTreeSet<&'a str>)> {
    let values_of = |container: &'a Value| {
        let added = list(&context(container)["capabilities"], "add").iter().filter_map(Value::as_str);
        added.filter(|added| !allowed.contains(added)).collect::<Vec<_>>()
    };
    let offenders = containers_where(spec, |container| !values_of(container).is_empty());
    (!offenders.is_empty()).then(|| (offenders, containers(spec).flat_map(values_of).collect()))
}

fn capabilities(_: &Value, spec: &Value) -> Option<Violation> {
    let (offenders, added) = added(spec, &CAPABILITIES)?;
    let detail = format!(
        "{} must not include {} in securityContext.capabilities.add",
        describe_containers(&offenders),
        quoted(added)
    );
    Some(Violation::new("non-default capabilities", detail))
}

fn host_namespaces(_: &Value, spec: &Value) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].iter().filter(|field| is_true(spec, field));
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation::new("host namespaces", shared.join(", ")))
}

fn host_paths(_: &Value, spec: &Value) -> Option<Violation> {
    let volumes = list(spec, "volumes").iter().filter(|volume| is_set(volume, "hostPath"));
    let volumes: Vec<_> = volumes.map(|volume| text(volume, "name")).collect();
    let details = || format!("{} {}", plural("volume", volumes.len()), quoted(&volumes));
    (!volumes.is_empty()).then(|| Violation::new("hostPath volumes", details()))
}

fn host_ports(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of =
        |container| list(container, "ports").iter().filter_map(|port| int(port, "hostPort")).filter(|port| *port != 0);
    let offenders = containers_where(spec, |container| values_of(container).next().is_some());
    let ports: BTreeSet<String> = containers(spec).flat_map(values_of).map(|port| port.to_string()).collect();
    (!offenders.is_empty()).then(|| {
        let (uses, word) = (if offenders.len() == 1 { "uses" } else { "use" }, plural("hostPort", ports.len()));
        let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
        Violation::new("hostPort", format!("{} {uses} {word} {ports}", describe_containers(&offenders)))
    })
}

/// The kubelet runs probes and hooks, so `host` could reach addresses that the Pod cannot.
fn probe_hosts(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of = |container: &'_ Value| -> Vec<String> {
        let hooks = &container["lifecycle"];
        ["livenessProbe", "readinessProbe", "startupProbe"]
            .iter()
            .map(|probe| &container[*probe])
            .chain([&hooks["postStart"], &hooks["preStop"]])
            .flat_map(|handler| [text(&handler["httpGet"], "host"), text(&handler["tcpSocket"], "host")])
            .filter(|host| !matches!(*host, "" | "127.0.0.1" | "::1"))
            .map(str::to_owned)
            .collect()
    };
    let offenders = containers_where(spec, |container| !values_of(container).is_empty());
    let hosts: BTreeSet<String> = containers(spec).flat_map(values_of).collect();
    (!offenders.is_empty()).then(|| {
        let uses = if offenders.len() == 1 { "uses" } else { "use" };
        let word = if hosts.len() == 1 { "hostProbeOrHostLifecycle" } else { "hostProbesOrHostLifecycles" };
        Violation::new(
            "hostProbesOrHostLifecycle",
            format!("{} {uses} {word} {}", describe_containers(&offenders), quoted(hosts)),
        )
    })
}

fn privileged(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = containers_where(spec, |container| is_true(context(container), "privileged"));
    let details = || format!("{} must not set securityContext.privileged=true", describe_containers(&offenders));
    (!offenders.is_empty()).then(|| Violation::new("privileged", details()))
}

pub(super) fn proc_mount(_: &Value, spec: &Value) -> Option<Violation> {
    let values_of =
        |container| Some(text(context(container), "procMount")).filter(|type_| !matches!(*type_, "" | "Default"));
    let offenders = containers_where(spec, |container| values_of(container).is_some());
    let types: BTreeSet<&str> = containers(spec).filter_map(values_of).collect();
    let details =
        || format!("{} must not set securityContext.procMount to {}", describe_containers(&offenders), quoted(types));
    (!offenders.is_empty()).then(|| Violation::new("procMount", details()))
}

fn selinux(spec: &Value, types: &[&str]) -> Option<Violation> {
    let options = |context: &Value, field: &str| !text(&context["seLinuxOptions"], field).is_empty();
    let type_ = |context: &Value| !types.contains(&text(&context["seLinuxOptions"], "type"));
    let offenders =
        describe_contexts(spec, |context| type_(context) || options(context, "user") || options(context, "role"))?;
    let forbidden = forbidden_values(
        spec,
        |context| Some(text(&context["seLinuxOptions"], "type")),
        |type_| types.contains(&type_),
    );
    let mut details = Vec::new();
    if !forbidden.is_empty() {
        details.push(format!("{} {}", plural("type", forbidden.len()), quoted(forbidden)));
    }
    for field in ["user", "role"] {
        if describe_contexts(spec, |context| options(context, field)).is_some() {
            details.push(format!("{field} may not be set"));
        }
    }
    let detail = format!("{offenders} set forbidden securityContext.seLinuxOptions: {}", details.join("; "));
    Some(Violation::new("seLinuxOptions", detail))
}

fn seccomp_annotations(metadata: &Value, spec: &Value) -> Option<Violation> {
    let of_containers = containers(spec).map(|container| format!("{SECCOMP_CONTAINER}{}", text(container, "name")));
    let keys = std::iter::once(SECCOMP_POD.to_owned()).chain(of_containers);
    let forbidden: BTreeSet<String> = keys
        .filter_map(|key| {
            let value = metadata["annotations"].get(&key)?.as_str()?;
            let allowed = matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/");
            (!allowed).then(|| format!("{key}={value:?}"))
        })
        .collect();
    let details = || {
        let word = plural("annotation", forbidden.len());
        format!("forbidden {word} {}", forbidden.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    (!forbidden.is_empty()).then(|| Violation::new("seccompProfile", details()))
}

pub(super) fn seccomp(_: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    let offenders =
        describe_contexts(spec, |context| profile(context, FIELD).is_some_and(|type_| !is_known_profile(type_)))?;
    let types = forbidden_values(spec, |context| profile(context, FIELD), is_known_profile);
    let detail = format!("{offenders} must not set securityContext.seccompProfile.type to {}", quoted(types));
    Some(Violation::new(FIELD, detail))
}

fn sysctls(spec: &Value, allowed: &[&str]) -> Option<Violation> {
    let names = list(context(spec), "sysctls").iter().map(|sysctl| text(sysctl, "name"));
    let forbidden: Vec<_> = names.filter(|name| !allowed.contains(name)).collect();
    (!forbidden.is_empty()).then(|| Violation::new("forbidden sysctls", forbidden.join(", ")))
}

fn host_process(_: &Value, spec: &Value) -> Option<Violation> {
    let offenders = describe_contexts(spec, |context| is_true(&context["windowsOptions"], "hostProcess"))?;
    let detail = format!("{offenders} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
