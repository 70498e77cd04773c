//! Defaults for Pods and Pod templates, matching upstream.

use crate::builtin::admission::pod_totals;
use crate::builtin::common::quantities::canonicalize_quantity;
use crate::builtin::common::value::{
    bool_field, ensure_object, int_field, is_empty, is_set, list_items_mut, object_field_mut, set_default,
    set_default_str, set_field, str_field,
};
use crate::quantity::Quantity;
use serde_json::{Value, json};

pub(super) const CONTAINER_LISTS: [&str; 3] = ["initContainers", "containers", "ephemeralContainers"];
/// Default mode of files in projected volumes.
const DEFAULT_FILE_MODE: i64 = 0o644;

/// Defaults a Pod spec. Some defaults apply only to Pods, so that changing them does not modify users' templates.
pub(crate) fn default_pod_spec(spec: &mut Value) {
    default_template_spec(spec);
    set_default(spec, "enableServiceLinks", true);
    let host_network = bool_field(spec, "hostNetwork");
    for field in ["initContainers", "containers"] {
        for container in list_items_mut(spec, field) {
            default_requests_from_limits(container);
            for port in list_items_mut(container, "ports").filter(|_| host_network) {
                if int_field(port, "hostPort").unwrap_or(0) == 0 {
                    let container_port = port.get("containerPort").cloned().unwrap_or_default();
                    set_field(port, "hostPort", container_port);
                }
            }
        }
    }
    for image in list_items_mut(spec, "volumes").filter_map(|volume| object_field_mut(volume, "image")) {
        let policy = pull_policy_for(str_field(image, "reference"));
        set_default_str(image, "pullPolicy", policy);
    }
    default_pod_level_resources(spec);
    set_explicit_zeros(spec);
}

/// If Pod-level limits are set, defaults Pod-level requests to the container totals, or else to the limits.
fn default_pod_level_resources(spec: &mut Value) {
    if let Some(resources) = object_field_mut(spec, "resources") {
        canonicalize_quantities(resources, "limits");
        canonicalize_quantities(resources, "requests");
    }
    if is_empty(&spec["resources"], "limits") {
        return;
    }
    let totals = pod_totals(spec, "requests");
    if let Some(requests) =
        object_field_mut(spec, "resources").and_then(|resources| ensure_object(resources, "requests"))
    {
        for (name, amount) in totals.iter().filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory")) {
            requests.entry(name.as_str()).or_insert_with(|| amount.to_string().into());
        }
    }
    default_requests_from_limits(spec);
}

/// Sets zero values that upstream always serializes. Templates are skipped because a change would trigger a rollout.
fn set_explicit_zeros(spec: &mut Value) {
    for field in CONTAINER_LISTS {
        for env in list_items_mut(spec, field).flat_map(|container| list_items_mut(container, "env")) {
            object_field_mut(env, "valueFrom").into_iter().for_each(default_divisor);
        }
    }
    for volume in list_items_mut(spec, "volumes") {
        if let Some(disk) = object_field_mut(volume, "azureDisk") {
            set_default(disk, "readOnly", false);
        }
        if let Some(downward_api) = object_field_mut(volume, "downwardAPI") {
            list_items_mut(downward_api, "items").for_each(default_divisor);
        }
        if let Some(projected) = object_field_mut(volume, "projected") {
            let downward_api =
                list_items_mut(projected, "sources").filter_map(|source| object_field_mut(source, "downwardAPI"));
            downward_api.flat_map(|downward_api| list_items_mut(downward_api, "items")).for_each(default_divisor);
        }
    }
}

fn default_divisor(value_source: &mut Value) {
    if let Some(resource) = object_field_mut(value_source, "resourceFieldRef") {
        canonicalize_quantity(resource, "divisor");
        set_default(resource, "divisor", "0");
    }
}

/// Defaults of a Pod template: `template` is the object with `metadata` and `spec`.
pub(crate) fn default_template(template: &mut Value) {
    set_default(template, "spec", json!({}));
    if let Some(spec) = object_field_mut(template, "spec") {
        default_template_spec(spec);
    }
}

fn default_template_spec(spec: &mut Value) {
    set_default_str(spec, "restartPolicy", "Always");
    set_default_str(spec, "dnsPolicy", "ClusterFirst");
    set_default_str(spec, "schedulerName", "default-scheduler");
    set_default(spec, "terminationGracePeriodSeconds", 30);
    set_default(spec, "securityContext", json!({}));
    sync_service_account_fields(spec);
    for field in CONTAINER_LISTS {
        for item in list_items_mut(spec, field) {
            default_container(item);
        }
    }
    for item in list_items_mut(spec, "volumes") {
        default_volume(item);
    }
}

/// `serviceAccount` is an older name of `serviceAccountName`; both are always served.
fn sync_service_account_fields(spec: &mut Value) {
    let (name, alias) =
        (str_field(spec, "serviceAccountName").to_owned(), str_field(spec, "serviceAccount").to_owned());
    if !name.is_empty() {
        set_field(spec, "serviceAccount", name);
    } else if !alias.is_empty() {
        set_field(spec, "serviceAccountName", alias);
    }
}

fn default_container(container: &mut Value) {
    let policy = pull_policy_for(str_field(container, "image"));
    set_default_str(container, "imagePullPolicy", policy);
    set_default_str(container, "terminationMessagePath", "/dev/termination-log");
    set_default_str(container, "terminationMessagePolicy", "File");
    set_default(container, "resources", json!({}));
    if let Some(resources) = object_field_mut(container, "resources") {
        canonicalize_quantities(resources, "limits");
        canonicalize_quantities(resources, "requests");
    }
    for port in list_items_mut(container, "ports") {
        set_default_str(port, "protocol", "TCP");
    }
    for env in list_items_mut(container, "env") {
        if let Some(value_source) = object_field_mut(env, "valueFrom") {
            default_field_ref(value_source);
            if let Some(file) = object_field_mut(value_source, "fileKeyRef") {
                set_default(file, "optional", false);
            }
        }
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = object_field_mut(container, name) {
            set_if_zero(probe, "timeoutSeconds", 1);
            set_if_zero(probe, "periodSeconds", 10);
            set_if_zero(probe, "successThreshold", 1);
            set_if_zero(probe, "failureThreshold", 3);
            default_http_get(probe);
            if let Some(grpc) = object_field_mut(probe, "grpc") {
                set_default(grpc, "service", "");
            }
        }
    }
    if let Some(lifecycle) = object_field_mut(container, "lifecycle") {
        for hook in ["postStart", "preStop"] {
            if let Some(hook) = object_field_mut(lifecycle, hook) {
                default_http_get(hook);
            }
        }
    }
}

/// `Always` for an explicit or implied `latest` tag, otherwise `IfNotPresent`.
fn pull_policy_for(image: &str) -> &'static str {
    let (name, has_digest) = image.split_once('@').map_or((image, false), |(name, _)| (name, true));
    let last_segment = name.rsplit('/').next().unwrap_or(name);
    match last_segment.split_once(':') {
        Some((_, "latest")) => "Always",
        Some(_) => "IfNotPresent",
        None if has_digest => "IfNotPresent",
        None => "Always",
    }
}

fn default_http_get(handler: &mut Value) {
    if let Some(http_get) = object_field_mut(handler, "httpGet") {
        set_default_str(http_get, "path", "/");
        set_default_str(http_get, "scheme", "HTTP");
    }
}

fn default_field_ref(value_source: &mut Value) {
    if let Some(field) = object_field_mut(value_source, "fieldRef") {
        set_default_str(field, "apiVersion", "v1");
    }
}

/// Defaults a number that is absent or zero.
fn set_if_zero(value: &mut Value, key: &str, number: i64) {
    if int_field(value, key).unwrap_or(0) == 0 {
        set_field(value, key, number);
    }
}

/// Canonicalizes a resource map (`0.5` becomes `500m`), rounding up to a thousandth.
pub(crate) fn canonicalize_quantities(value: &mut Value, key: &str) {
    for quantity in value.get_mut(key).and_then(Value::as_object_mut).into_iter().flat_map(|map| map.values_mut()) {
        if let Ok(parsed) = Quantity::from_value(quantity) {
            // `milli_value` saturates for large values; keep the original then.
            let rounded = Quantity::from_milli(parsed.milli_value(), parsed.format()).max(parsed);
            *quantity = rounded.to_string().into();
        }
    }
}

/// Defaults missing requests to the limits, for a container or a Pod spec.
fn default_requests_from_limits(owner: &mut Value) {
    let Some(resources) = object_field_mut(owner, "resources").filter(|resources| !is_empty(resources, "limits"))
    else {
        return;
    };
    let limits = resources.get("limits").and_then(Value::as_object).cloned().unwrap_or_default();
    if let Some(requests) = ensure_object(resources, "requests") {
        for (name, limit) in limits {
            requests.entry(name).or_insert(limit);
        }
    }
}

fn default_volume(volume: &mut Value) {
    let source_count =
        volume.as_object().map_or(0, |fields| fields.iter().filter(|(k, v)| *k != "name" && !v.is_null()).count());
    if source_count == 0 {
        set_field(volume, "emptyDir", json!({}));
    }
    for name in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = object_field_mut(volume, name) {
            set_default(source, "defaultMode", DEFAULT_FILE_MODE);
            default_downward_api_items(source);
            for projection in list_items_mut(source, "sources") {
                if let Some(token) = object_field_mut(projection, "serviceAccountToken") {
                    set_default(token, "expirationSeconds", 3600);
                }
                if let Some(downward_api) = object_field_mut(projection, "downwardAPI") {
                    default_downward_api_items(downward_api);
                }
            }
        }
    }
    if let Some(host_path) = object_field_mut(volume, "hostPath") {
        set_default(host_path, "type", "");
    }
    if let Some(claim) = object_field_mut(volume, "ephemeral").and_then(|e| object_field_mut(e, "volumeClaimTemplate"))
        && let Some(spec) = object_field_mut(claim, "spec").filter(|spec| !is_set(spec, "volumeMode"))
    {
        set_field(spec, "volumeMode", "Filesystem");
    }
}

fn default_downward_api_items(source: &mut Value) {
    for item in list_items_mut(source, "items") {
        default_field_ref(item);
    }
}
