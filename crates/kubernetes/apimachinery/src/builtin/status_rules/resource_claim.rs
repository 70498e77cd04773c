//! Validates the status of a ResourceClaim: its allocation, its consumers and the state of its devices.

use super::cluster::validate_not_mapped;
use super::conditions;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::node_selector;
use crate::builtin::common::value::{is_empty, is_set, list_field, str_field};
use crate::builtin::groups::networking::addresses::parse_cidr;
use crate::validation::{dns1123_label, dns1123_subdomain, qualified_name};
use serde_json::Value;
use std::collections::HashSet;

const MAX_CONSUMERS: usize = 256;
const MAX_RESULTS: usize = 32;
const MAX_CONFIGS: usize = 64;
const MAX_CONFIG_REQUESTS: usize = 32;
const MAX_BINDING_CONDITIONS: usize = 4;
const MAX_DEVICE_CONDITIONS: usize = 8;
const MAX_ADDRESSES: usize = 16;
const MAX_DRIVER_BYTES: usize = 63;
const MAX_POOL_BYTES: usize = 253;
const MAX_INTERFACE_NAME_BYTES: usize = 256;
const MAX_HARDWARE_ADDRESS_BYTES: usize = 128;
/// Maximum size of a driver's free-form data, as JSON.
const MAX_DATA_BYTES: usize = 10 * 1024;

/// The names of a claim's requests, each with the name of a subrequest or `None`.
type Requests<'a> = HashSet<(&'a str, Option<&'a str>)>;

pub(super) fn validate(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let status = &new["status"];
    let allocation = &status["allocation"];
    validate_allocation(errors, allocation, &requests_of(&new["spec"]));
    for (path, consumer) in limited_items(errors, status, "status", "reservedFor", MAX_CONSUMERS) {
        for field in ["resource", "name", "uid"].into_iter().filter(|field| is_empty(consumer, field)) {
            errors.required(&format!("{path}.{field}"), "");
        }
    }
    let allocated: HashSet<_> = list_field(&allocation["devices"], "results").iter().map(device_id).collect();
    for (index, device) in list_field(status, "devices").iter().enumerate() {
        let path = format!("status.devices[{index}]");
        if !allocated.contains(&device_id(device)) {
            errors.invalid(&path, device_id(device).join("/"), "must be a device in status.allocation");
        }
        validate_device_status(errors, device, &path);
    }
    let Some(old_status) = old.map(|old| &old["status"]) else { return };
    if is_set(status, "allocation") && is_set(old_status, "allocation") {
        errors.check_immutable("status.allocation", status, old_status, "allocation");
    }
    if is_set(&new["metadata"], "deletionTimestamp") {
        let uid = |consumer| str_field(consumer, "uid");
        let old_consumers: HashSet<&str> = list_field(old_status, "reservedFor").iter().map(uid).collect();
        if list_field(status, "reservedFor").iter().any(|consumer| !old_consumers.contains(uid(consumer))) {
            errors.forbidden("status.reservedFor", "cannot get new entries while the claim is being deleted");
        }
    }
}

/// Requires a list to have at most `limit` items, and returns up to that many with their paths.
fn limited_items<'a>(
    errors: &mut Errors,
    parent: &'a Value,
    parent_path: &str,
    field: &str,
    limit: usize,
) -> Vec<(String, &'a Value)> {
    let (items, path) = (list_field(parent, field), format!("{parent_path}.{field}"));
    if items.len() > limit {
        errors.too_many(&path, items.len(), limit);
    }
    items.iter().take(limit).enumerate().map(|(index, item)| (format!("{path}[{index}]"), item)).collect()
}

/// Like [`limited_items`], for a list of strings that must be unique.
fn limited_set<'a>(
    errors: &mut Errors,
    parent: &'a Value,
    parent_path: &str,
    field: &str,
    limit: usize,
) -> Vec<(String, &'a str)> {
    let (mut seen, mut texts) = (HashSet::new(), Vec::new());
    for (path, item) in limited_items(errors, parent, parent_path, field, limit) {
        let text = item.as_str().unwrap_or_default();
        if !seen.insert(text) {
            errors.duplicate(&path, text);
        }
        texts.push((path, text));
    }
    texts
}

fn requests_of(spec: &Value) -> Requests<'_> {
    let mut names = Requests::new();
    for request in list_field(&spec["devices"], "requests") {
        let name = str_field(request, "name");
        names.insert((name, None));
        let subrequests = list_field(request, "firstAvailable").iter();
        names.extend(subrequests.map(|subrequest| (name, Some(str_field(subrequest, "name")))));
    }
    names
}

fn validate_request(errors: &mut Errors, reference: &str, path: &str, requests: &Requests<'_>) {
    let key = reference.split_once('/').map_or((reference, None), |(name, subrequest)| (name, Some(subrequest)));
    if !requests.contains(&key) {
        errors.invalid(path, reference, "must name a request of the claim, as REQUEST or REQUEST/SUBREQUEST");
    }
}

fn validate_allocation(errors: &mut Errors, allocation: &Value, requests: &Requests<'_>) {
    const PATH: &str = "status.allocation.devices";
    if is_set(allocation, "nodeSelector") {
        validate_node_selector(errors, &allocation["nodeSelector"]);
    }
    for (path, result) in limited_items(errors, &allocation["devices"], PATH, "results", MAX_RESULTS) {
        validate_request(errors, str_field(result, "request"), &format!("{path}.request"), requests);
        validate_device_id(errors, result, &path);
        validate_binding_conditions(errors, result, &path);
    }
    for (path, config) in limited_items(errors, &allocation["devices"], PATH, "config", MAX_CONFIGS) {
        for (path, request) in limited_set(errors, config, &path, "requests", MAX_CONFIG_REQUESTS) {
            validate_request(errors, request, &path, requests);
        }
        let (opaque, path) = (&config["opaque"], format!("{path}.opaque"));
        if opaque.is_null() {
            errors.required(&path, "");
            continue;
        }
        validate_driver(errors, opaque, &path);
        validate_data(errors, &opaque["parameters"], &format!("{path}.parameters"));
    }
}

fn validate_node_selector(errors: &mut Errors, selector: &Value) {
    const PATH: &str = "status.allocation.nodeSelector";
    node_selector::validate(errors, selector, PATH);
    for (index, term) in list_field(selector, "nodeSelectorTerms").iter().enumerate() {
        let path = format!("{PATH}.nodeSelectorTerms[{index}].matchFields");
        let node_names = list_field(term, "matchFields").iter().flat_map(|field| list_field(field, "values"));
        for name in node_names.filter_map(Value::as_str) {
            errors.add_messages(&path, name, dns1123_subdomain(name));
        }
    }
}

fn validate_binding_conditions(errors: &mut Errors, result: &Value, path: &str) {
    let mut types = HashSet::new();
    for (field, other) in
        [("bindingConditions", "bindingFailureConditions"), ("bindingFailureConditions", "bindingConditions")]
    {
        if is_empty(result, field) && !is_empty(result, other) {
            errors.required(&format!("{path}.{field}"), &format!("must be set together with {other}"));
        }
        for (path, type_) in limited_items(errors, result, path, field, MAX_BINDING_CONDITIONS) {
            let type_ = type_.as_str().unwrap_or_default();
            errors.add_messages(&path, type_, qualified_name(type_));
            if !types.insert(type_) {
                errors.duplicate(&path, type_);
            }
        }
    }
}

fn device_id(device: &Value) -> [&str; 4] {
    ["driver", "pool", "device", "shareID"].map(|field| str_field(device, field))
}

fn validate_driver(errors: &mut Errors, parent: &Value, parent_path: &str) {
    let (driver, path) = (str_field(parent, "driver"), format!("{parent_path}.driver"));
    errors.check_length(&path, driver, MAX_DRIVER_BYTES);
    errors.add_messages(&path, driver, dns1123_subdomain(&driver.to_ascii_lowercase()));
}

fn validate_device_id(errors: &mut Errors, device: &Value, path: &str) {
    validate_driver(errors, device, path);
    let (pool, pool_path) = (str_field(device, "pool"), format!("{path}.pool"));
    errors.check_length(&pool_path, pool, MAX_POOL_BYTES);
    let segment_errors = pool.split('/').map(dns1123_subdomain).find(|messages| !messages.is_empty());
    errors.add_messages(&pool_path, pool, segment_errors.unwrap_or_default());
    let name = str_field(device, "device");
    errors.add_messages(&format!("{path}.device"), name, dns1123_label(name));
    if let Some(share) = device["shareID"].as_str()
        && !uuid::Uuid::try_parse(share).is_ok_and(|uuid| uuid.to_string() == share)
    {
        errors.invalid(&format!("{path}.shareID"), share, "must be a UUID in lower case, with hyphens");
    }
}

fn validate_data(errors: &mut Errors, data: &Value, path: &str) {
    if data.is_object() {
        errors.check_length(path, &data.to_string(), MAX_DATA_BYTES);
    } else if !data.is_null() {
        errors.invalid(path, data.clone(), "must be a JSON object");
    }
}

fn validate_device_status(errors: &mut Errors, device: &Value, path: &str) {
    validate_device_id(errors, device, path);
    limited_items(errors, device, path, "conditions", MAX_DEVICE_CONDITIONS);
    conditions::validate_standard(errors, device, path);
    validate_data(errors, &device["data"], &format!("{path}.data"));
    let (network, path) = (&device["networkData"], format!("{path}.networkData"));
    for (field, limit) in [("interfaceName", MAX_INTERFACE_NAME_BYTES), ("hardwareAddress", MAX_HARDWARE_ADDRESS_BYTES)]
    {
        errors.check_length(&format!("{path}.{field}"), str_field(network, field), limit);
    }
    for (path, text) in limited_set(errors, network, &path, "ips", MAX_ADDRESSES) {
        match parse_cidr(text).filter(|(address, prefix_length)| format!("{address}/{prefix_length}") == text) {
            Some((address, _)) => validate_not_mapped(errors, &path, &address.to_string()),
            None => errors.invalid(&path, text, "must be an address in canonical CIDR form, such as 10.9.8.7/24"),
        }
    }
}
