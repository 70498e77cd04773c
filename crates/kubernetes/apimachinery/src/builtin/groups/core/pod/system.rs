//! Validates the fields that depend on a Pod's `os` and `hostUsers`.

use super::defaults::CONTAINER_LISTS;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{bool_field, is_set, list_field, str_field};
use serde_json::Value;

/// Spec fields that are forbidden for Windows Pods.
const LINUX_ONLY_SPEC: [&str; 5] = ["hostIPC", "hostPID", "hostUsers", "resources", "shareProcessNamespace"];
const LINUX_ONLY_POD_CONTEXT: [&str; 10] = [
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
/// Container security context fields that are forbidden for Windows Pods.
const LINUX_ONLY_CONTAINER_CONTEXT: [&str; 10] = [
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

/// Checks a Pod's spec at `path`.
pub(super) fn validate(errors: &mut Errors, spec: &Value, path: &str) {
    if uses_user_namespace(spec) {
        // The capitalization matches upstream's messages.
        for (field, reported_field) in [("hostNetwork", "hostNetwork"), ("hostPID", "HostPID"), ("hostIPC", "HostIPC")]
        {
            if bool_field(spec, field) {
                errors.forbidden(&format!("{path}.{reported_field}"), "when `hostUsers` is false");
            }
        }
    }
    if !is_set(spec, "os") {
        return;
    }
    match str_field(&spec["os"], "name") {
        "" => errors.required(&format!("{path}.os.name"), ""),
        "linux" => {
            let detail = "windows options cannot be set for a linux pod";
            forbid_context_fields(errors, spec, path, [&["windowsOptions"], &["windowsOptions"]], detail);
        }
        "windows" => {
            let detail = "cannot be set for a windows pod";
            for field in LINUX_ONLY_SPEC.iter().filter(|field| is_specified(spec, field)) {
                errors.forbidden(&format!("{path}.{field}"), detail);
            }
            forbid_context_fields(errors, spec, path, [&LINUX_ONLY_POD_CONTEXT, &LINUX_ONLY_CONTAINER_CONTEXT], detail);
        }
        other => errors.unsupported(&format!("{path}.os"), other, &["linux", "windows"]),
    }
}

/// Whether the Pod runs in its own user namespace.
pub(super) fn uses_user_namespace(spec: &Value) -> bool {
    spec.get("hostUsers") == Some(&Value::Bool(false))
}

/// Forbids fields of the security contexts of a Pod and of its containers.
fn forbid_context_fields(
    errors: &mut Errors,
    spec: &Value,
    path: &str,
    [pod_fields, container_fields]: [&[&str]; 2],
    detail: &str,
) {
    let mut forbid_fields = |object: &Value, path: &str, fields: &[&str]| {
        for field in fields.iter().filter(|field| is_specified(&object["securityContext"], field)) {
            errors.forbidden(&format!("{path}.securityContext.{field}"), detail);
        }
    };
    forbid_fields(spec, path, pod_fields);
    for list_name in CONTAINER_LISTS {
        for (i, container) in list_field(spec, list_name).iter().enumerate() {
            forbid_fields(container, &format!("{path}.{list_name}[{i}]"), container_fields);
        }
    }
}

/// Whether a field is set. For `hostPID` and `hostIPC`, `false` counts as unset.
fn is_specified(object: &Value, field: &str) -> bool {
    if matches!(field, "hostPID" | "hostIPC") { bool_field(object, field) } else { is_set(object, field) }
}
