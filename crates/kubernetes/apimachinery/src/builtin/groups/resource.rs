//! `resource.k8s.io/v1`: dynamic resource allocation. The objects are stored for external drivers and schedulers.

use crate::builtin::common::columns::{age_column, name_column, string_column};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, list_items_mut, object_field_mut, set_default, set_default_str, set_field,
    str_field,
};
use crate::builtin::kind::Kind;
use crate::definition::Scope::{Cluster, Namespaced};
use crate::definition::{PrinterColumn, Rules};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::{Value, json};
use std::collections::HashSet;

const CLASS: Rules = Rules { default: None, prepare: None, validate: Some(validate_class) };
const CLAIM: Rules =
    Rules { default: Some(default_claim), prepare: Some(prepare_claim), validate: Some(validate_claim) };
const TEMPLATE: Rules = Rules { default: Some(default_template), prepare: None, validate: Some(validate_template) };
const SLICE: Rules = Rules { default: Some(default_slice), prepare: None, validate: Some(validate_slice) };

/// Maximum requests per claim.
const MAX_REQUESTS: usize = 32;
/// Maximum devices per slice.
const MAX_DEVICES: usize = 128;
/// Maximum length of a driver name, in bytes.
const MAX_DRIVER_NAME_BYTES: usize = 63;
/// The mutually exclusive node selection fields of a slice.
const NODE_SELECTION_FIELDS: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("resource.k8s.io", "resource.v1", name, plural, scope);
    vec![
        kind("DeviceClass", "deviceclasses", Cluster).rules(CLASS),
        kind("ResourceClaim", "resourceclaims", Namespaced).status_subresource().columns(claim_columns()).rules(CLAIM),
        kind("ResourceClaimTemplate", "resourceclaimtemplates", Namespaced).rules(TEMPLATE),
        kind("ResourceSlice", "resourceslices", Cluster)
            .selectable_fields(&["spec.nodeName", "spec.driver"])
            .columns(slice_columns())
            .rules(SLICE),
    ]
}

fn claim_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("State", "Whether the claim is allocated and reserved.", |object, _| claim_state(object).into()),
        age_column(),
    ]
}

fn claim_state(claim: &Value) -> String {
    let is_deleted = is_set(&claim["metadata"], "deletionTimestamp");
    let is_allocated = is_set(&claim["status"], "allocation");
    let states = [
        (is_deleted, "deleted"),
        (!is_allocated && !is_deleted, "pending"),
        (is_allocated, "allocated"),
        (is_allocated && !is_empty(&claim["status"], "reservedFor"), "reserved"),
    ];
    states.iter().filter(|(applies, _)| *applies).map(|(_, state)| *state).collect::<Vec<_>>().join(",")
}

fn slice_columns() -> Vec<PrinterColumn> {
    vec![
        name_column(),
        string_column("Node", "The node that has the devices.", |object, _| {
            str_field(&object["spec"], "nodeName").into()
        }),
        string_column("Driver", "The driver of the devices.", |object, _| str_field(&object["spec"], "driver").into()),
        string_column("Pool", "The pool that the devices are in.", |object, _| {
            str_field(&object["spec"]["pool"], "name").into()
        }),
        age_column(),
    ]
}

fn default_claim(claim: &mut Value) {
    if let Some(spec) = object_field_mut(claim, "spec") {
        default_spec(spec);
    }
}

fn default_template(template: &mut Value) {
    if let Some(spec) = object_field_mut(template, "spec").and_then(|spec| object_field_mut(spec, "spec")) {
        default_spec(spec);
    }
}

fn default_spec(spec: &mut Value) {
    fn default_count(request: &mut Value) {
        set_default_str(request, "allocationMode", "ExactCount");
        if str_field(request, "allocationMode") == "ExactCount" && int_field(request, "count").unwrap_or(0) == 0 {
            set_field(request, "count", 1);
        }
    }
    let Some(devices) = object_field_mut(spec, "devices") else {
        return;
    };
    for request in list_items_mut(devices, "requests") {
        if let Some(exactly) = object_field_mut(request, "exactly") {
            default_count(exactly);
        }
        list_items_mut(request, "firstAvailable").for_each(default_count);
    }
}

/// Restores zero values that Go clients omit.
fn default_slice(slice: &mut Value) {
    let Some(spec) = object_field_mut(slice, "spec") else {
        return;
    };
    set_default(spec, "pool", json!({}));
    if let Some(pool) = object_field_mut(spec, "pool") {
        set_default(pool, "name", "");
        set_default(pool, "generation", 0);
        set_default(pool, "resourceSliceCount", 0);
    }
}

fn prepare_claim(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({}));
    }
}

fn validate_class(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_selectors(&mut errors, &new["spec"], "spec");
    errors.finish()
}

fn validate_claim(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_claim_spec(&mut errors, &new["spec"], "spec");
    let status = &new["status"];
    if !is_empty(status, "reservedFor") && !is_set(status, "allocation") {
        errors.forbidden("status.reservedFor", "may not be specified when `allocated` is not set");
    }
    if let Some(old) = old {
        errors.check_immutable("spec", new, old, "spec");
    }
    errors.finish()
}

fn validate_template(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate_claim_spec(&mut errors, &new["spec"]["spec"], "spec.spec");
    if let Some(old) = old {
        errors.check_immutable("spec", new, old, "spec");
    }
    errors.finish()
}

fn validate_claim_spec(errors: &mut Errors, spec: &Value, path: &str) {
    let (path, requests) = (format!("{path}.devices.requests"), list_field(&spec["devices"], "requests"));
    if requests.len() > MAX_REQUESTS {
        errors.too_many(&path, requests.len(), MAX_REQUESTS);
    }
    let mut seen_names = HashSet::new();
    for (i, request) in requests.iter().enumerate() {
        let path = format!("{path}[{i}]");
        validate_unique_name(errors, request, &path, &mut seen_names);
        match (is_set(request, "exactly"), !is_empty(request, "firstAvailable")) {
            (true, false) => validate_device_request(errors, &request["exactly"], &format!("{path}.exactly")),
            (false, true) => {
                let mut seen_names = HashSet::new();
                for (j, alternative) in list_field(request, "firstAvailable").iter().enumerate() {
                    let path = format!("{path}.firstAvailable[{j}]");
                    validate_unique_name(errors, alternative, &path, &mut seen_names);
                    validate_device_request(errors, alternative, &path);
                }
            }
            (true, true) => {
                let detail = "exactly one of `exactly` or `firstAvailable` is required, but multiple fields are set";
                errors.invalid(&path, Value::Null, detail);
            }
            (false, false) => errors.required(&path, "exactly one of `exactly` or `firstAvailable` is required"),
        }
    }
}

fn validate_unique_name<'a>(errors: &mut Errors, request: &'a Value, path: &str, seen_names: &mut HashSet<&'a str>) {
    let (path, name) = (format!("{path}.name"), str_field(request, "name"));
    if name.is_empty() {
        errors.required(&path, "");
    } else if seen_names.insert(name) {
        errors.add_messages(&path, name, dns1123_label(name));
    } else {
        errors.duplicate(&path, name);
    }
}

fn validate_device_request(errors: &mut Errors, request: &Value, path: &str) {
    let class = str_field(request, "deviceClassName");
    if class.is_empty() {
        errors.required(&format!("{path}.deviceClassName"), "");
    } else {
        errors.add_messages(&format!("{path}.deviceClassName"), class, dns1123_subdomain(class));
    }
    let count = int_field(request, "count").unwrap_or(0);
    match str_field(request, "allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.invalid(&format!("{path}.count"), count, detail);
        }
        "ExactCount" if count <= 0 => errors.invalid(&format!("{path}.count"), count, "must be greater than zero"),
        "All" | "ExactCount" => {}
        other => errors.unsupported(&format!("{path}.allocationMode"), other, &["All", "ExactCount"]),
    }
    validate_selectors(errors, request, path);
}

/// Requires each selector to have an expression. The allocator evaluates it.
fn validate_selectors(errors: &mut Errors, object: &Value, path: &str) {
    for (i, selector) in list_field(object, "selectors").iter().enumerate() {
        let path = format!("{path}.selectors[{i}].cel");
        if !is_set(selector, "cel") {
            errors.required(&path, "");
        } else if str_field(&selector["cel"], "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "");
        }
    }
}

fn validate_slice(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let driver = str_field(spec, "driver");
    if driver.is_empty() {
        errors.required("spec.driver", "");
    } else {
        errors.add_messages("spec.driver", driver, dns1123_subdomain(driver));
        if driver.len() > MAX_DRIVER_NAME_BYTES {
            errors.too_long("spec.driver", MAX_DRIVER_NAME_BYTES);
        }
    }
    let pool = &spec["pool"];
    if is_empty(pool, "name") {
        errors.required("spec.pool.name", "");
    }
    errors.check_non_negative("spec.pool.generation", int_field(pool, "generation"));
    if let Some(count) = int_field(pool, "resourceSliceCount").filter(|count| *count <= 0) {
        errors.invalid("spec.pool.resourceSliceCount", count, "must be greater than zero");
    }
    let node_selection_count =
        NODE_SELECTION_FIELDS.iter().filter(|field| !is_empty(spec, field) || spec[**field].is_object()).count();
    let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match node_selection_count {
        0 => errors.required("spec", detail),
        1 => {}
        _ => errors.invalid("spec", Value::Null, format!("{detail}, but multiple fields are set")),
    }
    let devices = list_field(spec, "devices");
    if devices.len() > MAX_DEVICES {
        errors.too_many("spec.devices", devices.len(), MAX_DEVICES);
    }
    let mut seen_names = HashSet::new();
    for (i, device) in devices.iter().enumerate() {
        validate_unique_name(&mut errors, device, &format!("spec.devices[{i}]"), &mut seen_names);
    }
    if let Some(old) = old.map(|old| &old["spec"]) {
        errors.check_immutable("spec.driver", spec, old, "driver");
        errors.check_immutable("spec.pool.name", pool, &old["pool"], "name");
        errors.check_immutable("spec.nodeName", spec, old, "nodeName");
    }
    errors.finish()
}
