//! Validates the status of a Pod.

use super::cluster::validate_ip;
use super::conditions::{conditions_at, validate_type_and_generation};
use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::is_extended_resource;
use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, map_entries, str_field};
use crate::status::FieldError;
use crate::validation::{dns1123_label, dns1123_subdomain};
use serde_json::Value;
use std::collections::{HashMap, HashSet};

/// Each list of containers in the spec, with the list of their statuses.
const CONTAINER_LISTS: [(&str, &str); 3] = [
    ("initContainers", "initContainerStatuses"),
    ("containers", "containerStatuses"),
    ("ephemeralContainers", "ephemeralContainerStatuses"),
];
const HEALTH_STATES: [&str; 3] = ["Healthy", "Unhealthy", "Unknown"];

pub(super) fn validate(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let (spec, status) = (&new["spec"], &new["status"]);
    errors.check_non_negative("status.observedGeneration", int_field(status, "observedGeneration"));
    for (path, condition) in conditions_at(status, "status") {
        validate_type_and_generation(errors, condition, &path);
    }
    let nominated_node = str_field(status, "nominatedNodeName");
    if !nominated_node.is_empty() {
        errors.add_messages("status.nominatedNodeName", nominated_node, dns1123_subdomain(nominated_node));
    }
    validate_addresses(errors, status);
    for (spec_field, status_field) in CONTAINER_LISTS {
        validate_containers(errors, list_field(spec, spec_field), status, status_field);
    }
    validate_claims(errors, spec, status);
    if is_set(status, "extendedResourceClaimStatus") {
        validate_extended_claim(errors, spec, &status["extendedResourceClaimStatus"]);
    }
    if let Some(old_status) = old.map(|old| &old["status"]).filter(|status| !is_empty(status, "qosClass")) {
        errors.check_immutable("status.qosClass", status, old_status, "qosClass");
    }
}

fn by_name(items: &[Value]) -> HashMap<&str, &Value> {
    items.iter().map(|item| (str_field(item, "name"), item)).collect()
}

fn validate_addresses(errors: &mut Errors, status: &Value) {
    for field in ["podIPs", "hostIPs"] {
        let mut families = HashSet::new();
        for (index, entry) in list_field(status, field).iter().enumerate() {
            let (path, text) = (format!("status.{field}[{index}]"), str_field(entry, "ip"));
            if validate_ip(errors, &path, text).is_some_and(|address| !families.insert(address.is_ipv4())) {
                errors.invalid(&path, text, "may specify no more than one IP for each IP family");
            }
        }
    }
    let first_host_ip = list_field(status, "hostIPs").first().map(|entry| str_field(entry, "ip"));
    if let Some(address) = first_host_ip.filter(|address| *address != str_field(status, "hostIP")) {
        errors.invalid("status.hostIPs[0].ip", address, "must be equal to status.hostIP");
    }
}

fn validate_containers(errors: &mut Errors, containers: &[Value], status: &Value, field: &str) {
    let resources: HashMap<&str, HashSet<String>> =
        containers.iter().map(|container| (str_field(container, "name"), resource_names(container))).collect();
    for (index, container) in list_field(status, field).iter().enumerate() {
        let path = format!("status.{field}[{index}]");
        validate_user(errors, &container["user"]["linux"], &path);
        for (index, resource) in list_field(container, "allocatedResourcesStatus").iter().enumerate() {
            let (path, name) = (format!("{path}.allocatedResourcesStatus[{index}]"), str_field(resource, "name"));
            if resources.get(str_field(container, "name")).is_some_and(|names| !names.contains(name)) {
                let detail = "must be one of the container's requests, or one of its claims as claim:NAME[/REQUEST]";
                errors.invalid(&format!("{path}.name"), name, detail);
            }
            for (index, device) in list_field(resource, "resources").iter().enumerate() {
                let health = str_field(device, "health");
                if !HEALTH_STATES.contains(&health) {
                    errors.unsupported(&format!("{path}.resources[{index}].health"), health, &HEALTH_STATES);
                }
            }
        }
    }
}

/// The names under which the health of a container's resources can be reported.
fn resource_names(container: &Value) -> HashSet<String> {
    let resources = &container["resources"];
    let claims = list_field(resources, "claims").iter().map(|claim| match str_field(claim, "request") {
        "" => format!("claim:{}", str_field(claim, "name")),
        request => format!("claim:{}/{request}", str_field(claim, "name")),
    });
    map_entries(resources, "requests").map(|(name, _)| name.clone()).chain(claims).collect()
}

fn validate_user(errors: &mut Errors, user: &Value, container_path: &str) {
    let groups = list_field(user, "supplementalGroups").iter().map(|group| ("supplementalGroups", group));
    for (field, id) in [("uid", &user["uid"]), ("gid", &user["gid"])].into_iter().chain(groups) {
        if let Some(id) = id.as_i64().filter(|id| !(0..=i64::from(i32::MAX)).contains(id)) {
            let path = format!("{container_path}.user.linux.{field}");
            errors.invalid(&path, id, "must be between 0 and 2147483647, inclusive");
        }
    }
}

fn validate_claims(errors: &mut Errors, spec: &Value, status: &Value) {
    let declared = by_name(list_field(spec, "resourceClaims"));
    for (index, claim) in list_field(status, "resourceClaimStatuses").iter().enumerate() {
        let (path, name) = (format!("status.resourceClaimStatuses[{index}]"), str_field(claim, "name"));
        if !declared.contains_key(name) {
            errors.invalid(&format!("{path}.name"), name, "must be the name of an entry in spec.resourceClaims");
        }
        if let Some(name) = claim["resourceClaimName"].as_str() {
            errors.add_messages(&format!("{path}.resourceClaimName"), name, dns1123_subdomain(name));
        }
    }
}

/// Validates the claim that the scheduler generates for the extended resources that containers request.
fn validate_extended_claim(errors: &mut Errors, spec: &Value, claim: &Value) {
    const PATH: &str = "status.extendedResourceClaimStatus";
    let name = str_field(claim, "resourceClaimName");
    errors.add_messages(&format!("{PATH}.resourceClaimName"), name, dns1123_subdomain(name));
    if is_empty(claim, "requestMappings") {
        errors.required(&format!("{PATH}.requestMappings"), "must have at least one entry");
    }
    let mut containers = by_name(list_field(spec, "containers"));
    containers.extend(by_name(list_field(spec, "initContainers")));
    let mut seen = HashSet::new();
    for (index, mapping) in list_field(claim, "requestMappings").iter().enumerate() {
        let path = format!("{PATH}.requestMappings[{index}]");
        let [container, resource, request] =
            ["containerName", "resourceName", "requestName"].map(|field| str_field(mapping, field));
        match containers.get(container).map(|container| &container["resources"]["requests"]) {
            None => errors.not_found(&format!("{path}.containerName"), container),
            Some(requests) if is_extended_resource(resource) && is_set(requests, resource) => {}
            Some(_) => {
                let detail = "must be an extended resource that the container requests";
                errors.invalid(&format!("{path}.resourceName"), resource, detail);
            }
        }
        errors.add_messages(&format!("{path}.requestName"), request, dns1123_label(request));
        if !seen.insert((container, resource, request)) {
            errors.duplicate(&path, mapping.clone());
        }
    }
}

/// Rejects a Pod status in which a terminated container has left that state, although no policy or rule restarts it.
pub fn validate_container_restarts(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let pod_policy = str_field(&old["spec"], "restartPolicy");
    for (spec_field, status_field) in CONTAINER_LISTS {
        let containers = by_name(list_field(&old["spec"], spec_field));
        let old_statuses = by_name(list_field(&old["status"], status_field));
        // The status may repeat a name, and each decision reads all of the container's rules.
        let mut is_final = HashMap::new();
        for (index, status) in list_field(&new["status"], status_field).iter().enumerate() {
            let name = str_field(status, "name");
            let old_termination = old_statuses.get(name).and_then(|status| status["state"].get("terminated"));
            let Some(termination) = old_termination.filter(|_| !is_set(&status["state"], "terminated")) else {
                continue;
            };
            let has_ended = *is_final.entry(name).or_insert_with(|| {
                let container = containers.get(name).copied().unwrap_or(&Value::Null);
                spec_field == "ephemeralContainers" || !restarts(container, pod_policy, &termination["exitCode"])
            });
            if has_ended {
                let detail = "the container has terminated, and its restart policy does not restart it";
                errors.forbidden(&format!("status.{status_field}[{index}].state"), detail);
            }
        }
    }
    errors.finish()
}

fn restarts(container: &Value, pod_policy: &str, exit_code: &Value) -> bool {
    let matches_rule = list_field(container, "restartPolicyRules").iter().any(|rule| {
        let codes = &rule["exitCodes"];
        list_field(codes, "values").contains(exit_code) == (str_field(codes, "operator") == "In")
    });
    match container["restartPolicy"].as_str().unwrap_or(pod_policy) {
        _ if matches_rule => true,
        "Never" => false,
        "OnFailure" => *exit_code != 0,
        _ => true,
    }
}
