//! Computes the quota usage of one object.

use crate::builtin::admission::resources::{Amounts, add_amounts, declared_resources, pod_totals};
use crate::builtin::common::quantities::{is_extended_resource, resource_quantities, resource_quantity};
use crate::builtin::common::value::{int_field, is_set, list_field, map_entries, str_field};
use crate::definition::GroupResource;
use crate::quantity::{Format, Quantity};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Count charged for `allocationMode: All`: the maximum number of devices per claim.
const MAX_DEVICES_PER_CLAIM: i64 = 32;
const STORAGE_CLASS_INFIX: &str = ".storageclass.storage.k8s.io/";
const DEVICE_CLASS_SUFFIX: &str = ".deviceclass.resource.k8s.io/devices";
/// Resources that can also be limited without the `count/` prefix.
const LEGACY_COUNT_NAMES: [&str; 7] =
    ["configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services", "pods"];
/// Resources that every container must specify if a quota limits them. Upstream keeps this rule for compatibility.
const REQUIRED_RESOURCES: [&str; 6] =
    ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

fn is_core(kind: &GroupResource, resource: &str) -> bool {
    kind.group.is_empty() && kind.resource == resource
}

fn is_resource_claim(kind: &GroupResource) -> bool {
    kind.group == "resource.k8s.io" && kind.resource == "resourceclaims"
}

/// Whether usage depends on the object's content.
pub(super) fn depends_on_content(kind: &GroupResource) -> bool {
    kind.group.is_empty() && matches!(kind.resource.as_str(), "persistentvolumeclaims" | "pods" | "services")
        || is_resource_claim(kind)
}

fn units(count: i64) -> Quantity {
    Quantity::from_units(count, Format::DecimalSi)
}

/// Returns the object's usage by quota resource name.
pub(super) fn compute(kind: &GroupResource, object: &Value) -> Amounts {
    let mut usage = Amounts::from([(format!("count/{kind}"), units(1))]);
    if kind.group.is_empty() && LEGACY_COUNT_NAMES.contains(&kind.resource.as_str()) && kind.resource != "pods" {
        usage.insert(kind.resource.clone(), units(1));
    }
    if is_core(kind, "pods") {
        add_pod_usage(&mut usage, object);
    } else if is_core(kind, "services") {
        add_service_usage(&mut usage, &object["spec"]);
    } else if is_core(kind, "persistentvolumeclaims") {
        add_pvc_usage(&mut usage, object);
    } else if is_resource_claim(kind) {
        add_device_usage(&mut usage, &object["spec"]["devices"]);
    }
    usage
}

/// A terminated Pod counts only towards `count/pods`.
fn add_pod_usage(usage: &mut Amounts, pod: &Value) {
    if matches!(str_field(&pod["status"], "phase"), "Failed" | "Succeeded") {
        return;
    }
    let spec = &pod["spec"];
    let (mut requests, mut limits) = (pod_totals(spec, "requests"), pod_totals(spec, "limits"));
    let overhead: Amounts =
        resource_quantities(spec, "overhead").map(|(name, amount)| (name.to_owned(), amount)).collect();
    add_amounts(&mut requests, &overhead);
    // Overhead is added only to limits that are set.
    let limit_overhead = overhead.into_iter().filter(|(name, _)| limits.contains_key(name)).collect();
    add_amounts(&mut limits, &limit_overhead);
    add_compute_resources(usage, &requests, &limits);
}

/// Records requests and limits under their quota resource names.
fn add_compute_resources(usage: &mut Amounts, requests: &Amounts, limits: &Amounts) {
    usage.insert("pods".into(), units(1));
    for (name, amount) in requests {
        let is_standard =
            matches!(name.as_str(), "cpu" | "ephemeral-storage" | "memory") || name.starts_with("hugepages-");
        if is_standard {
            usage.insert(name.clone(), *amount);
        }
        if is_standard || is_extended_resource(name) {
            usage.insert(format!("requests.{name}"), *amount);
        }
    }
    for name in ["cpu", "ephemeral-storage", "memory"] {
        if let Some(amount) = limits.get(name) {
            usage.insert(format!("limits.{name}"), *amount);
        }
    }
}

fn add_service_usage(usage: &mut Amounts, spec: &Value) {
    let ports = list_field(spec, "ports");
    let is_load_balancer = str_field(spec, "type") == "LoadBalancer";
    let node_port_count = match str_field(spec, "type") {
        "LoadBalancer" if spec.get("allocateLoadBalancerNodePorts") == Some(&Value::Bool(false)) => {
            ports.iter().filter(|port| int_field(port, "nodePort").unwrap_or(0) != 0).count()
        }
        "LoadBalancer" | "NodePort" => ports.len(),
        _ => 0,
    };
    usage.insert("services.loadbalancers".into(), units(i64::from(is_load_balancer)));
    usage.insert("services.nodeports".into(), units(i64::try_from(node_port_count).unwrap_or(i64::MAX)));
}

fn add_pvc_usage(usage: &mut Amounts, claim: &Value) {
    let requested = resource_quantity(&claim["spec"]["resources"], "requests", "storage");
    // A claim whose request was lowered is still charged for its allocated size.
    let storage = requested
        .max(resource_quantity(&claim["status"], "allocatedResources", "storage").filter(|_| requested.is_some()));
    let mut charged = vec![("persistentvolumeclaims", units(1))];
    charged
        .extend(storage.map(|storage| ("requests.storage", Quantity::from_units(storage.value(), storage.format()))));
    let class = crate::builtin::admission::classes::claim_class(claim).unwrap_or_default();
    for (name, amount) in charged {
        usage.insert(name.into(), amount);
        if !class.is_empty() {
            usage.insert(format!("{class}{STORAGE_CLASS_INFIX}{name}"), amount);
        }
    }
}

fn add_device_usage(usage: &mut Amounts, devices: &Value) {
    let device_count = |request: &Value| match str_field(request, "allocationMode") {
        "All" => MAX_DEVICES_PER_CLAIM,
        _ => int_field(request, "count").unwrap_or(1),
    };
    for request in list_field(devices, "requests") {
        let mut max_by_class = BTreeMap::<&str, i64>::new();
        let exact = Some(&request["exactly"]).filter(|exact| exact.is_object());
        for alternative in list_field(request, "firstAvailable").iter().chain(exact) {
            let current = max_by_class.entry(str_field(alternative, "deviceClassName")).or_default();
            *current = (*current).max(device_count(alternative));
        }
        let max_by_class = max_by_class
            .into_iter()
            .map(|(class, device_count)| (format!("{class}{DEVICE_CLASS_SUFFIX}"), units(device_count)));
        add_amounts(usage, &max_by_class.collect());
    }
}

/// Rejects a Pod if a container omits a request or limit that the quota constrains.
pub(super) fn check_required_resources(quota: &Value, kind: &GroupResource, object: &Value) -> Result<(), String> {
    let spec = &object["spec"];
    if !is_core(kind, "pods") || is_set(spec, "resources") && map_entries(spec, "resources").next().is_some() {
        return Ok(());
    }
    let mut missing = BTreeMap::<&str, BTreeSet<&str>>::new();
    for container in list_field(spec, "containers").iter().chain(list_field(spec, "initContainers")) {
        let mut specified = Amounts::new();
        add_compute_resources(
            &mut specified,
            &declared_resources(container, "requests"),
            &declared_resources(container, "limits"),
        );
        for name in REQUIRED_RESOURCES
            .iter()
            .filter(|name| quota["hard"].get(**name).is_some() && !specified.contains_key(**name))
        {
            missing.entry(name).or_default().insert(str_field(container, "name"));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let messages = missing
        .into_iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(",")));
    Err(format!("must specify {}", messages.collect::<Vec<_>>().join("; ")))
}

/// The kinds whose objects must be counted for a quota.
pub fn tracked_kinds(quota: &Value) -> BTreeSet<GroupResource> {
    let kind = |group: &str, resource: &str| GroupResource { group: group.to_owned(), resource: resource.to_owned() };
    let core = |resource: &str| kind("", resource);
    map_entries(&quota["spec"], "hard")
        .map(|(name, _)| match name.strip_prefix("count/") {
            Some(counted) => match counted.split_once('.') {
                Some((resource, group)) => kind(group, resource),
                None => core(counted),
            },
            None if name == "requests.storage" || name.contains(STORAGE_CLASS_INFIX) => core("persistentvolumeclaims"),
            None if name.ends_with(DEVICE_CLASS_SUFFIX) => kind("resource.k8s.io", "resourceclaims"),
            None if name.starts_with("services.") => core("services"),
            None if LEGACY_COUNT_NAMES.contains(&name.as_str()) => core(name),
            None => core("pods"),
        })
        .collect()
}
