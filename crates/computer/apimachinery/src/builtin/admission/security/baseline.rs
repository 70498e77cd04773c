//! The controls of the level `baseline`.

use super::spec::{Violation, containers, context, named, plural, quoted, says, setters, those, wrong_words};
use super::{NOW, Rule, has_own_users, rule};
use crate::builtin::value::{entries, int, is_set, list, text};
use serde_json::Value;
use std::collections::BTreeSet;

/// In the order in which they are told of.
pub(super) static RULES: [Rule; 17] = [
    rule("appArmorProfile", 0..=NOW, app_armor),
    rule("capabilities_baseline", 0..=NOW, capabilities),
    rule("hostNamespaces", 0..=NOW, host_namespaces),
    rule("hostPathVolumes", 0..=NOW, host_paths),
    rule("hostPorts", 0..=NOW, host_ports),
    rule("hostProbesAndHostLifecycle", 34..=NOW, foreign_probes),
    rule("privileged", 0..=NOW, privileged),
    rule("procMount", 0..=34, proc_mount),
    rule("procMount", 35..=NOW, |metadata, spec| if has_own_users(spec) { None } else { proc_mount(metadata, spec) }),
    rule("seLinuxOptions", 0..=30, |_, spec| selinux(spec, &SELINUX_TYPES[..4])),
    rule("seLinuxOptions", 31..=NOW, |_, spec| selinux(spec, &SELINUX_TYPES)),
    rule("seccompProfile_baseline", 0..=18, seccomp_annotations),
    rule("seccompProfile_baseline", 19..=NOW, seccomp),
    rule("sysctls", 0..=26, |_, spec| sysctls(spec, &SYSCTLS[..5])),
    rule("sysctls", 27..=28, |_, spec| sysctls(spec, &SYSCTLS[..6])),
    rule("sysctls", 29..=NOW, |_, spec| sysctls(spec, &SYSCTLS)),
    rule("windowsHostProcess", 0..=NOW, host_process),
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
/// In the order in which they came to be allowed.
const SELINUX_TYPES: [&str; 5] = ["", "container_t", "container_init_t", "container_kvm_t", "container_engine_t"];
/// In the order in which they came to be allowed.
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
    let mut who: Vec<String> =
        setters(spec, |context| profile(context, FIELD).is_some_and(|type_| !is_known_profile(type_)))
            .into_iter()
            .collect();
    if !annotations.is_empty() {
        who.push(plural("annotation", annotations.len()));
    }
    let types = wrong_words(spec, |context| profile(context, FIELD), is_known_profile);
    let told: Vec<&str> = types.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    (!who.is_empty()).then(|| {
        let reason = plural("forbidden AppArmor profile", told.len());
        Violation::new(reason, format!("{} must not set AppArmor profile type to {}", who.join(" and "), quoted(told)))
    })
}

/// The capabilities that containers add beyond those allowed, and which containers.
pub(super) fn added<'a>(spec: &'a Value, allowed: &[&str]) -> Option<(Vec<&'a str>, BTreeSet<&'a str>)> {
    let of = |container: &'a Value| {
        let added = list(&context(container)["capabilities"], "add").iter().filter_map(Value::as_str);
        added.filter(|added| !allowed.contains(added)).collect::<Vec<_>>()
    };
    let who = those(spec, |container| !of(container).is_empty());
    (!who.is_empty()).then(|| (who, containers(spec).flat_map(of).collect()))
}

fn capabilities(_: &Value, spec: &Value) -> Option<Violation> {
    let (who, added) = added(spec, &CAPABILITIES)?;
    let detail = format!("{} must not include {} in securityContext.capabilities.add", named(&who), quoted(added));
    Some(Violation::new("non-default capabilities", detail))
}

fn host_namespaces(_: &Value, spec: &Value) -> Option<Violation> {
    let shared = ["hostNetwork", "hostPID", "hostIPC"].iter().filter(|field| says(spec, field));
    let shared: Vec<_> = shared.map(|field| format!("{field}=true")).collect();
    (!shared.is_empty()).then(|| Violation::new("host namespaces", shared.join(", ")))
}

fn host_paths(_: &Value, spec: &Value) -> Option<Violation> {
    let volumes = list(spec, "volumes").iter().filter(|volume| is_set(volume, "hostPath"));
    let volumes: Vec<_> = volumes.map(|volume| text(volume, "name")).collect();
    let told = || format!("{} {}", plural("volume", volumes.len()), quoted(&volumes));
    (!volumes.is_empty()).then(|| Violation::new("hostPath volumes", told()))
}

fn host_ports(_: &Value, spec: &Value) -> Option<Violation> {
    let of =
        |container| list(container, "ports").iter().filter_map(|port| int(port, "hostPort")).filter(|port| *port != 0);
    let who = those(spec, |container| of(container).next().is_some());
    let ports: BTreeSet<String> = containers(spec).flat_map(of).map(|port| port.to_string()).collect();
    (!who.is_empty()).then(|| {
        let (uses, word) = (if who.len() == 1 { "uses" } else { "use" }, plural("hostPort", ports.len()));
        let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
        Violation::new("hostPort", format!("{} {uses} {word} {ports}", named(&who)))
    })
}

/// Probes and hooks of a node reach what Pods do not.
fn foreign_probes(_: &Value, spec: &Value) -> Option<Violation> {
    let of = |container: &'_ Value| -> Vec<String> {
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
    let who = those(spec, |container| !of(container).is_empty());
    let hosts: BTreeSet<String> = containers(spec).flat_map(of).collect();
    (!who.is_empty()).then(|| {
        let uses = if who.len() == 1 { "uses" } else { "use" };
        let word = if hosts.len() == 1 { "hostProbeOrHostLifecycle" } else { "hostProbesOrHostLifecycles" };
        Violation::new("hostProbesOrHostLifecycle", format!("{} {uses} {word} {}", named(&who), quoted(hosts)))
    })
}

fn privileged(_: &Value, spec: &Value) -> Option<Violation> {
    let who = those(spec, |container| says(context(container), "privileged"));
    let told = || format!("{} must not set securityContext.privileged=true", named(&who));
    (!who.is_empty()).then(|| Violation::new("privileged", told()))
}

pub(super) fn proc_mount(_: &Value, spec: &Value) -> Option<Violation> {
    let of = |container| Some(text(context(container), "procMount")).filter(|type_| !matches!(*type_, "" | "Default"));
    let who = those(spec, |container| of(container).is_some());
    let types: BTreeSet<&str> = containers(spec).filter_map(of).collect();
    let told = || format!("{} must not set securityContext.procMount to {}", named(&who), quoted(types));
    (!who.is_empty()).then(|| Violation::new("procMount", told()))
}

fn selinux(spec: &Value, types: &[&str]) -> Option<Violation> {
    let options = |context: &Value, field: &str| !text(&context["seLinuxOptions"], field).is_empty();
    let type_ = |context: &Value| !types.contains(&text(&context["seLinuxOptions"], "type"));
    let who = setters(spec, |context| type_(context) || options(context, "user") || options(context, "role"))?;
    let wrong =
        wrong_words(spec, |context| Some(text(&context["seLinuxOptions"], "type")), |type_| types.contains(&type_));
    let mut told = Vec::new();
    if !wrong.is_empty() {
        told.push(format!("{} {}", plural("type", wrong.len()), quoted(wrong)));
    }
    for field in ["user", "role"] {
        if setters(spec, |context| options(context, field)).is_some() {
            told.push(format!("{field} may not be set"));
        }
    }
    let detail = format!("{who} set forbidden securityContext.seLinuxOptions: {}", told.join("; "));
    Some(Violation::new("seLinuxOptions", detail))
}

fn seccomp_annotations(metadata: &Value, spec: &Value) -> Option<Violation> {
    let of_containers = containers(spec).map(|container| format!("{SECCOMP_CONTAINER}{}", text(container, "name")));
    let keys = std::iter::once(SECCOMP_POD.to_owned()).chain(of_containers);
    let wrong: BTreeSet<String> = keys
        .filter_map(|key| {
            let value = metadata["annotations"].get(&key)?.as_str()?;
            let allowed = matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/");
            (!allowed).then(|| format!("{key}={value:?}"))
        })
        .collect();
    let told = || {
        let word = plural("annotation", wrong.len());
        format!("forbidden {word} {}", wrong.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    (!wrong.is_empty()).then(|| Violation::new("seccompProfile", told()))
}

pub(super) fn seccomp(_: &Value, spec: &Value) -> Option<Violation> {
    const FIELD: &str = "seccompProfile";
    let who = setters(spec, |context| profile(context, FIELD).is_some_and(|type_| !is_known_profile(type_)))?;
    let types = wrong_words(spec, |context| profile(context, FIELD), is_known_profile);
    let detail = format!("{who} must not set securityContext.seccompProfile.type to {}", quoted(types));
    Some(Violation::new(FIELD, detail))
}

fn sysctls(spec: &Value, allowed: &[&str]) -> Option<Violation> {
    let names = list(context(spec), "sysctls").iter().map(|sysctl| text(sysctl, "name"));
    let wrong: Vec<_> = names.filter(|name| !allowed.contains(name)).collect();
    (!wrong.is_empty()).then(|| Violation::new("forbidden sysctls", wrong.join(", ")))
}

fn host_process(_: &Value, spec: &Value) -> Option<Violation> {
    let who = setters(spec, |context| says(&context["windowsOptions"], "hostProcess"))?;
    let detail = format!("{who} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
