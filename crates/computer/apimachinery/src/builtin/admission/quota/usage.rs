//! Computes the quota usage of one object.

use crate::builtin::admission::resources::{Amounts, add, declared, pod_totals};
use crate::builtin::common::quantities::{amount, amounts, is_extended};
use crate::builtin::common::value::{entries, int, is_set, list, text};
use crate::definition::GroupResource;
use crate::quantity::{Format, Quantity};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Count charged for `allocationMode: All`: the maximum number of devices per claim.
const ALL_DEVICES: i64 = 32;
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
pub(super) fn varies(kind: &GroupResource) -> bool {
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
        pod(&mut usage, object);
    } else if is_core(kind, "services") {
        service(&mut usage, &object["spec"]);
    } else if is_core(kind, "persistentvolumeclaims") {
        claim(&mut usage, object);
    } else if is_resource_claim(kind) {
        devices(&mut usage, &object["spec"]["devices"]);
    }
    usage
}

/// A terminated Pod counts only towards `count/pods`.
fn pod(usage: &mut Amounts, pod: &Value) {
    if matches!(text(&pod["status"], "phase"), "Failed" | "Succeeded") {
        return;
    }
    let spec = &pod["spec"];
    let (mut requests, mut limits) = (pod_totals(spec, "requests"), pod_totals(spec, "limits"));
    let overhead: Amounts = amounts(spec, "overhead").map(|(name, amount)| (name.to_owned(), amount)).collect();
    add(&mut requests, &overhead);
    // Overhead is added only to limits that are set.
    let limited = overhead.into_iter().filter(|(name, _)| limits.contains_key(name)).collect();
    add(&mut limits, &limited);
    add_compute_resources(usage, &requests, &limits);
}

/// Records requests and limits under their quota resource names.
fn add_compute_resources(usage: &mut Amounts, requests: &Amounts, limits: &Amounts) {
    usage.insert("pods".into(), units(1));
    for (name, amount) in requests {
        let standard =
            matches!(name.as_str(), "cpu" | "ephemeral-storage" | "memory") || name.starts_with("hugepages-");
        if standard {
            usage.insert(name.clone(), *amount);
        }
        if standard || is_extended(name) {
            usage.insert(format!("requests.{name}"), *amount);
        }
    }
    for name in ["cpu", "ephemeral-storage", "memory"] {
        if let Some(amount) = limits.get(name) {
            usage.insert(format!("limits.{name}"), *amount);
        }
    }
}

fn service(usage: &mut Amounts, spec: &Value) {
    let ports = list(spec, "ports");
    let is_load_balancer = text(spec, "type") == "LoadBalancer";
    let count = match text(spec, "type") {
        "LoadBalancer" if spec.get("allocateLoadBalancerNodePorts") == Some(&Value::Bool(false)) => {
            ports.iter().filter(|port| int(port, "nodePort").unwrap_or(0) != 0).count()
        }
        "LoadBalancer" | "NodePort" => ports.len(),
        _ => 0,
    };
    usage.insert("services.loadbalancers".into(), units(i64::from(is_load_balancer)));
    usage.insert("services.nodeports".into(), units(i64::try_from(count).unwrap_or(i64::MAX)));
}

fn claim(usage: &mut Amounts, claim: &Value) {
    let requested = amount(&claim["spec"]["resources"], "requests", "storage");
    // A claim whose request was lowered is still charged for its allocated size.
    let storage =
        requested.max(amount(&claim["status"], "allocatedResources", "storage").filter(|_| requested.is_some()));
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

fn devices(usage: &mut Amounts, devices: &Value) {
    let count = |request: &Value| match text(request, "allocationMode") {
        "All" => ALL_DEVICES,
        _ => int(request, "count").unwrap_or(1),
    };
    for request in list(devices, "requests") {
        let mut max_by_class = BTreeMap::<&str, i64>::new();
        let exact = Some(&request["exactly"]).filter(|exact| exact.is_object());
        for alternative in list(request, "firstAvailable").iter().chain(exact) {
            let current = max_by_class.entry(text(alternative, "deviceClassName")).or_default();
            *current = (*current).max(count(alternative));
        }
        let max_by_class =
            max_by_class.into_iter().map(|(class, count)| (format!("{class}{DEVICE_CLASS_SUFFIX}"), units(count)));
        add(usage, &max_by_class.collect());
    }
}

/// Rejects a Pod if a container omits a request or limit that the quota constrains.
pub(super) fn check_required_resources(quota: &Value, kind: &GroupResource, object: &Value) -> Result<(), String> {
    let spec = &object["spec"];
    if !is_core(kind, "pods") || is_set(spec, "resources") && entries(spec, "resources").next().is_some() {
        return Ok(());
    }
    let mut missing = BTreeMap::<&str, BTreeSet<&str>>::new();
    for container in list(spec, "containers").iter().chain(list(spec, "initContainers")) {
        let mut specified = Amounts::new();
        add_compute_resources(&mut specified, &declared(container, "requests"), &declared(container, "limits"));
        for name in REQUIRED_RESOURCES
            .iter()
            .filter(|name| quota["hard"].get(**name).is_some() && !specified.contains_key(**name))
        {
            missing.entry(name).or_default().insert(text(container, "name"));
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
#[must_use]
pub fn counted(quota: &Value) -> BTreeSet<GroupResource> {
    let kind = |group: &str, resource: &str| GroupResource { group: group.to_owned(), resource: resource.to_owned() };
    let core = |resource: &str| kind("", resource);
    entries(&quota["spec"], "hard")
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
