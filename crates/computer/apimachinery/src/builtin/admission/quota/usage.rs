//! What one object takes of quotas, by kind.

use crate::builtin::admission::resources::{Amounts, add, of_pod, own};
use crate::builtin::quantities::{amount, amounts, is_extended};
use crate::builtin::value::{entries, int, is_set, list, text};
use crate::definition::GroupResource;
use crate::quantity::{Format, Quantity};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Devices that a request for all of them is counted as: the most that one claim can be given.
const ALL_DEVICES: i64 = 32;
const OF_STORAGE_CLASS: &str = ".storageclass.storage.k8s.io/";
const OF_DEVICE_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
/// Kinds that quotas bound by their plain names, too.
const PLAIN: [&str; 7] =
    ["configmaps", "persistentvolumeclaims", "replicationcontrollers", "resourcequotas", "secrets", "services", "pods"];
/// Resources of which every container must say how much it needs where a quota bounds them; upstream calls that a
/// mistake that cannot be mended.
const TO_BE_SAID: [&str; 6] = ["cpu", "limits.cpu", "limits.memory", "memory", "requests.cpu", "requests.memory"];

fn is_core(kind: &GroupResource, resource: &str) -> bool {
    kind.group.is_empty() && kind.resource == resource
}

fn is_claim_of_devices(kind: &GroupResource) -> bool {
    kind.group == "resource.k8s.io" && kind.resource == "resourceclaims"
}

/// Whether objects of a kind take more or less depending on what they are.
pub(super) fn varies(kind: &GroupResource) -> bool {
    kind.group.is_empty() && matches!(kind.resource.as_str(), "persistentvolumeclaims" | "pods" | "services")
        || is_claim_of_devices(kind)
}

fn pieces(count: i64) -> Quantity {
    Quantity::from_units(count, Format::DecimalSi)
}

/// What an object takes.
pub(super) fn of(kind: &GroupResource, object: &Value) -> Amounts {
    let mut taken = Amounts::from([(format!("count/{kind}"), pieces(1))]);
    if kind.group.is_empty() && PLAIN.contains(&kind.resource.as_str()) && kind.resource != "pods" {
        taken.insert(kind.resource.clone(), pieces(1));
    }
    if is_core(kind, "pods") {
        pod(&mut taken, object);
    } else if is_core(kind, "services") {
        service(&mut taken, &object["spec"]);
    } else if is_core(kind, "persistentvolumeclaims") {
        claim(&mut taken, object);
    } else if is_claim_of_devices(kind) {
        devices(&mut taken, &object["spec"]["devices"]);
    }
    taken
}

/// A Pod that has ended takes nothing but its place in storage.
fn pod(taken: &mut Amounts, pod: &Value) {
    if matches!(text(&pod["status"], "phase"), "Failed" | "Succeeded") {
        return;
    }
    let spec = &pod["spec"];
    let (mut requests, mut limits) = (of_pod(spec, "requests"), of_pod(spec, "limits"));
    let overhead: Amounts = amounts(spec, "overhead").map(|(name, amount)| (name.to_owned(), amount)).collect();
    add(&mut requests, &overhead);
    // There is no limit where none was set.
    let limited = overhead.into_iter().filter(|(name, _)| limits.contains_key(name)).collect();
    add(&mut limits, &limited);
    compute(taken, &requests, &limits);
}

/// What these requests and limits are called in quotas.
fn compute(taken: &mut Amounts, requests: &Amounts, limits: &Amounts) {
    taken.insert("pods".into(), pieces(1));
    for (name, amount) in requests {
        let standard =
            matches!(name.as_str(), "cpu" | "ephemeral-storage" | "memory") || name.starts_with("hugepages-");
        if standard {
            taken.insert(name.clone(), *amount);
        }
        if standard || is_extended(name) {
            taken.insert(format!("requests.{name}"), *amount);
        }
    }
    for name in ["cpu", "ephemeral-storage", "memory"] {
        if let Some(amount) = limits.get(name) {
            taken.insert(format!("limits.{name}"), *amount);
        }
    }
}

fn service(taken: &mut Amounts, spec: &Value) {
    let ports = list(spec, "ports");
    let balanced = text(spec, "type") == "LoadBalancer";
    let count = match text(spec, "type") {
        "LoadBalancer" if spec.get("allocateLoadBalancerNodePorts") == Some(&Value::Bool(false)) => {
            ports.iter().filter(|port| int(port, "nodePort").unwrap_or(0) != 0).count()
        }
        "LoadBalancer" | "NodePort" => ports.len(),
        _ => 0,
    };
    taken.insert("services.loadbalancers".into(), pieces(i64::from(balanced)));
    taken.insert("services.nodeports".into(), pieces(i64::try_from(count).unwrap_or(i64::MAX)));
}

fn claim(taken: &mut Amounts, claim: &Value) {
    let asked = amount(&claim["spec"]["resources"], "requests", "storage");
    // While it shrinks, it still has what it had.
    let storage = asked.max(amount(&claim["status"], "allocatedResources", "storage").filter(|_| asked.is_some()));
    let mut charged = vec![("persistentvolumeclaims", pieces(1))];
    charged
        .extend(storage.map(|storage| ("requests.storage", Quantity::from_units(storage.value(), storage.format()))));
    let class = crate::builtin::admission::classes::of_claim(claim).unwrap_or_default();
    for (name, amount) in charged {
        taken.insert(name.into(), amount);
        if !class.is_empty() {
            taken.insert(format!("{class}{OF_STORAGE_CLASS}{name}"), amount);
        }
    }
}

fn devices(taken: &mut Amounts, devices: &Value) {
    let count = |request: &Value| match text(request, "allocationMode") {
        "All" => ALL_DEVICES,
        _ => int(request, "count").unwrap_or(1),
    };
    for request in list(devices, "requests") {
        let mut most = BTreeMap::<&str, i64>::new();
        let exact = Some(&request["exactly"]).filter(|exact| exact.is_object());
        for one in list(request, "firstAvailable").iter().chain(exact) {
            let known = most.entry(text(one, "deviceClassName")).or_default();
            *known = (*known).max(count(one));
        }
        let most = most.into_iter().map(|(class, count)| (format!("{class}{OF_DEVICE_CLASS}"), pieces(count)));
        add(taken, &most.collect());
    }
}

/// Refuses a Pod with a container that does not say how much it needs of what a quota bounds.
pub(super) fn check_said(quota: &Value, kind: &GroupResource, object: &Value) -> Result<(), String> {
    let spec = &object["spec"];
    if !is_core(kind, "pods") || is_set(spec, "resources") && entries(spec, "resources").next().is_some() {
        return Ok(());
    }
    let mut missing = BTreeMap::<&str, BTreeSet<&str>>::new();
    for container in list(spec, "containers").iter().chain(list(spec, "initContainers")) {
        let mut said = Amounts::new();
        compute(&mut said, &own(container, "requests"), &own(container, "limits"));
        for name in TO_BE_SAID.iter().filter(|name| quota["hard"].get(**name).is_some() && !said.contains_key(**name)) {
            missing.entry(name).or_default().insert(text(container, "name"));
        }
    }
    if missing.is_empty() {
        return Ok(());
    }
    let told = missing
        .into_iter()
        .map(|(name, containers)| format!("{name} for: {}", containers.into_iter().collect::<Vec<_>>().join(",")));
    Err(format!("must specify {}", told.collect::<Vec<_>>().join("; ")))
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
            None if name == "requests.storage" || name.contains(OF_STORAGE_CLASS) => core("persistentvolumeclaims"),
            None if name.ends_with(OF_DEVICE_CLASS) => kind("resource.k8s.io", "resourceclaims"),
            None if name.starts_with("services.") => core("services"),
            None if PLAIN.contains(&name.as_str()) => core(name),
            None => core("pods"),
        })
        .collect()
}
