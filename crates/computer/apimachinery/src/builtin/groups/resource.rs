//! `resource.k8s.io/v1`: dynamic resource allocation. The objects are stored for external drivers and schedulers.

use crate::builtin::common::columns::{age, name, string};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{default, default_text, each, existing, int, is_empty, is_set, list, set, text};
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
const MAX_DRIVER: usize = 63;
/// The mutually exclusive node selection fields of a slice.
const NODE_SELECTION_FIELDS: [&str; 4] = ["nodeName", "nodeSelector", "allNodes", "perDeviceNodeSelection"];

pub(super) fn kinds() -> Vec<Kind> {
    let kind = |name, plural, scope| Kind::new("resource.k8s.io", "resource.v1", name, plural, scope);
    vec![
        kind("DeviceClass", "deviceclasses", Cluster).rules(CLASS),
        kind("ResourceClaim", "resourceclaims", Namespaced).status().columns(claim_columns()).rules(CLAIM),
        kind("ResourceClaimTemplate", "resourceclaimtemplates", Namespaced).rules(TEMPLATE),
        kind("ResourceSlice", "resourceslices", Cluster)
            .fields(&["spec.nodeName", "spec.driver"])
            .columns(slice_columns())
            .rules(SLICE),
    ]
}

fn claim_columns() -> Vec<PrinterColumn> {
    vec![name(), string("State", "Whether the claim is allocated and reserved.", |o, _| state(o).into()), age()]
}

fn state(claim: &Value) -> String {
    let deleted = is_set(&claim["metadata"], "deletionTimestamp");
    let allocated = is_set(&claim["status"], "allocation");
    let states = [
        (deleted, "deleted"),
        (!allocated && !deleted, "pending"),
        (allocated, "allocated"),
        (allocated && !is_empty(&claim["status"], "reservedFor"), "reserved"),
    ];
    states.iter().filter(|(holds, _)| *holds).map(|(_, state)| *state).collect::<Vec<_>>().join(",")
}

fn slice_columns() -> Vec<PrinterColumn> {
    vec![
        name(),
        string("Node", "The node that has the devices.", |o, _| text(&o["spec"], "nodeName").into()),
        string("Driver", "The driver of the devices.", |o, _| text(&o["spec"], "driver").into()),
        string("Pool", "The pool that the devices are in.", |o, _| text(&o["spec"]["pool"], "name").into()),
        age(),
    ]
}

fn default_claim(claim: &mut Value) {
    if let Some(spec) = existing(claim, "spec") {
        default_spec(spec);
    }
}

fn default_template(template: &mut Value) {
    if let Some(spec) = existing(template, "spec").and_then(|spec| existing(spec, "spec")) {
        default_spec(spec);
    }
}

fn default_spec(spec: &mut Value) {
    fn count(request: &mut Value) {
        default_text(request, "allocationMode", "ExactCount");
        if text(request, "allocationMode") == "ExactCount" && int(request, "count").unwrap_or(0) == 0 {
            set(request, "count", 1);
        }
    }
    let Some(devices) = existing(spec, "devices") else {
        return;
    };
    for request in each(devices, "requests") {
        if let Some(exactly) = existing(request, "exactly") {
            count(exactly);
        }
        each(request, "firstAvailable").for_each(count);
    }
}

/// Restores zero values that Go clients omit.
fn default_slice(slice: &mut Value) {
    let Some(spec) = existing(slice, "spec") else {
        return;
    };
    default(spec, "pool", json!({}));
    if let Some(pool) = existing(spec, "pool") {
        default(pool, "name", "");
        default(pool, "generation", 0);
        default(pool, "resourceSliceCount", 0);
    }
}

fn prepare_claim(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({}));
    }
}

fn validate_class(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    selectors(&mut errors, &new["spec"], "spec");
    errors.finish()
}

fn validate_claim(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    claim(&mut errors, &new["spec"], "spec");
    let status = &new["status"];
    if !is_empty(status, "reservedFor") && !is_set(status, "allocation") {
        errors.forbidden("status.reservedFor", "may not be specified when `allocated` is not set");
    }
    if let Some(old) = old {
        errors.immutable("spec", new, old, "spec");
    }
    errors.finish()
}

fn validate_template(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    claim(&mut errors, &new["spec"]["spec"], "spec.spec");
    if let Some(old) = old {
        errors.immutable("spec", new, old, "spec");
    }
    errors.finish()
}

fn claim(errors: &mut Errors, spec: &Value, path: &str) {
    let (path, requests) = (format!("{path}.devices.requests"), list(&spec["devices"], "requests"));
    if requests.len() > MAX_REQUESTS {
        errors.too_many(&path, requests.len(), MAX_REQUESTS);
    }
    let mut names = HashSet::new();
    for (i, entry) in requests.iter().enumerate() {
        let path = format!("{path}[{i}]");
        request_name(errors, entry, &path, &mut names);
        match (is_set(entry, "exactly"), !is_empty(entry, "firstAvailable")) {
            (true, false) => request(errors, &entry["exactly"], &format!("{path}.exactly")),
            (false, true) => {
                let mut names = HashSet::new();
                for (j, alternative) in list(entry, "firstAvailable").iter().enumerate() {
                    let path = format!("{path}.firstAvailable[{j}]");
                    request_name(errors, alternative, &path, &mut names);
                    request(errors, alternative, &path);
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

fn request_name<'a>(errors: &mut Errors, request: &'a Value, path: &str, names: &mut HashSet<&'a str>) {
    let (path, name) = (format!("{path}.name"), text(request, "name"));
    if name.is_empty() {
        errors.required(&path, "");
    } else if names.insert(name) {
        errors.each_invalid(&path, name, dns1123_label(name));
    } else {
        errors.duplicate(&path, name);
    }
}

fn request(errors: &mut Errors, request: &Value, path: &str) {
    let class = text(request, "deviceClassName");
    if class.is_empty() {
        errors.required(&format!("{path}.deviceClassName"), "");
    } else {
        errors.each_invalid(&format!("{path}.deviceClassName"), class, dns1123_subdomain(class));
    }
    let count = int(request, "count").unwrap_or(0);
    match text(request, "allocationMode") {
        "All" if count != 0 => {
            let detail = "must not be specified when allocationMode is 'All'";
            errors.invalid(&format!("{path}.count"), count, detail);
        }
        "ExactCount" if count <= 0 => errors.invalid(&format!("{path}.count"), count, "must be greater than zero"),
        "All" | "ExactCount" => {}
        other => errors.unsupported(&format!("{path}.allocationMode"), other, &["All", "ExactCount"]),
    }
    selectors(errors, request, path);
}

/// Requires each selector to have an expression. The allocator evaluates it.
fn selectors(errors: &mut Errors, object: &Value, path: &str) {
    for (i, selector) in list(object, "selectors").iter().enumerate() {
        let path = format!("{path}.selectors[{i}].cel");
        if !is_set(selector, "cel") {
            errors.required(&path, "");
        } else if text(&selector["cel"], "expression").trim().is_empty() {
            errors.required(&format!("{path}.expression"), "");
        }
    }
}

fn validate_slice(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let driver = text(spec, "driver");
    if driver.is_empty() {
        errors.required("spec.driver", "");
    } else {
        errors.each_invalid("spec.driver", driver, dns1123_subdomain(driver));
        if driver.len() > MAX_DRIVER {
            errors.too_long("spec.driver", MAX_DRIVER);
        }
    }
    let pool = &spec["pool"];
    if is_empty(pool, "name") {
        errors.required("spec.pool.name", "");
    }
    errors.non_negative("spec.pool.generation", int(pool, "generation"));
    if let Some(count) = int(pool, "resourceSliceCount").filter(|count| *count <= 0) {
        errors.invalid("spec.pool.resourceSliceCount", count, "must be greater than zero");
    }
    let given =
        NODE_SELECTION_FIELDS.iter().filter(|field| !is_empty(spec, field) || spec[**field].is_object()).count();
    let detail = "exactly one of `nodeName`, `nodeSelector`, `allNodes`, `perDeviceNodeSelection` is required";
    match given {
        0 => errors.required("spec", detail),
        1 => {}
        _ => errors.invalid("spec", Value::Null, format!("{detail}, but multiple fields are set")),
    }
    let devices = list(spec, "devices");
    if devices.len() > MAX_DEVICES {
        errors.too_many("spec.devices", devices.len(), MAX_DEVICES);
    }
    let mut names = HashSet::new();
    for (i, device) in devices.iter().enumerate() {
        request_name(&mut errors, device, &format!("spec.devices[{i}]"), &mut names);
    }
    if let Some(old) = old.map(|old| &old["spec"]) {
        errors.immutable("spec.driver", spec, old, "driver");
        errors.immutable("spec.pool.name", pool, &old["pool"], "name");
        errors.immutable("spec.nodeName", spec, old, "nodeName");
    }
    errors.finish()
}
