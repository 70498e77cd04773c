//! What a Pod may say of the system that it runs on: which one, and how much of the host's it shares.

use super::defaults::CONTAINER_LISTS;
use crate::builtin::errors::Errors;
use crate::builtin::value::{flag, is_set, list, text};
use serde_json::Value;

/// What a Windows Pod may not say, of its spec and of its security context.
const OF_LINUX: [&str; 5] = ["hostIPC", "hostPID", "hostUsers", "resources", "shareProcessNamespace"];
const OF_LINUX_PODS: [&str; 10] = [
    "appArmorProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "runAsGroup",
    "runAsUser",
    "seLinuxOptions",
    "seccompProfile",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "sysctls",
];
/// The same of the security contexts of its containers.
const OF_LINUX_CONTAINERS: [&str; 10] = [
    "allowPrivilegeEscalation",
    "appArmorProfile",
    "capabilities",
    "privileged",
    "procMount",
    "readOnlyRootFilesystem",
    "runAsGroup",
    "runAsUser",
    "seLinuxOptions",
    "seccompProfile",
];

/// Checks a Pod's spec found at `path`.
pub(super) fn validate(errors: &mut Errors, spec: &Value, path: &str) {
    if has_own_users(spec) {
        // Upstream says it so.
        for (field, shown) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")] {
            if flag(spec, field) {
                errors.forbidden(&format!("{path}.{shown}"), "when `hostUsers` is false");
            }
        }
    }
    if !is_set(spec, "os") {
        return;
    }
    match text(&spec["os"], "name") {
        "" => errors.required(&format!("{path}.os.name"), ""),
        "linux" => {
            let detail = "windows options cannot be set for a linux pod";
            contexts(errors, spec, path, [&["windowsOptions"], &["windowsOptions"]], detail);
        }
        "windows" => {
            let detail = "cannot be set for a windows pod";
            for field in OF_LINUX.iter().filter(|field| is_said(spec, field)) {
                errors.forbidden(&format!("{path}.{field}"), detail);
            }
            contexts(errors, spec, path, [&OF_LINUX_PODS, &OF_LINUX_CONTAINERS], detail);
        }
        other => errors.unsupported(&format!("{path}.os"), other, &["linux", "windows"]),
    }
}

/// Whether a Pod's users are others than the host's.
pub(super) fn has_own_users(spec: &Value) -> bool {
    spec.get("hostUsers") == Some(&Value::Bool(false))
}

/// Forbids fields of the security contexts of a Pod and of its containers.
fn contexts(errors: &mut Errors, spec: &Value, path: &str, [of_pod, of_container]: [&[&str]; 2], detail: &str) {
    let mut check = |of: &Value, path: &str, fields: &[&str]| {
        for field in fields.iter().filter(|field| is_said(&of["securityContext"], field)) {
            errors.forbidden(&format!("{path}.securityContext.{field}"), detail);
        }
    };
    check(spec, path, of_pod);
    for containers in CONTAINER_LISTS {
        for (i, container) in list(spec, containers).iter().enumerate() {
            check(container, &format!("{path}.{containers}[{i}]"), of_container);
        }
    }
}

/// What the host shares is not said by `false`, which is as good as nothing; the rest is by any value.
fn is_said(of: &Value, field: &str) -> bool {
    if matches!(field, "hostPID" | "hostIPC") { flag(of, field) } else { is_set(of, field) }
}
