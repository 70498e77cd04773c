//! Builds the Endpoints object of a Service.

use super::addresses::{self, HEADLESS_LABEL, Port};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Pod, Service, ServiceSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

const MANAGED_BY: (&str, &str) = ("endpoints.kubernetes.io/managed-by", "endpoint-controller");
const OVER_CAPACITY: &str = "endpoints.kubernetes.io/over-capacity";

/// Endpoints are truncated to this many addresses. EndpointSlices are not.
const MAX_ADDRESSES: usize = 1000;

/// Builds the desired Endpoints of a Service. The annotations of `existing` are preserved.
pub(crate) fn endpoints(service: &Service, pods: &[impl AsRef<Pod>], existing: Option<&Endpoints>) -> Endpoints {
    let empty_spec = ServiceSpec::default();
    let spec = service.spec.as_ref().unwrap_or(&empty_spec);
    let publish_not_ready = spec.publish_not_ready_addresses == Some(true);
    let is_ipv6 = spec.ip_families.iter().flatten().next().is_some_and(|family| family == "IPv6");
    // Keyed by IP, so that an address appears once even if several Pods report it.
    let mut addresses_by_ports: BTreeMap<Vec<Port>, BTreeMap<String, (EndpointAddress, bool)>> = BTreeMap::new();
    let mut pods: Vec<&Pod> = pods.iter().map(AsRef::as_ref).collect();
    pods.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    for pod in pods {
        let terminating = pod.metadata.deletion_timestamp.is_some() && !publish_not_ready;
        if terminating || addresses::is_finished(pod) || !addresses::selects_pod(service, pod) {
            continue;
        }
        let Some(ip) = addresses::pod_ip(pod, is_ipv6) else { continue };
        let ports = addresses::resolve_ports(spec, pod);
        let portless = spec.ports.as_ref().is_none_or(Vec::is_empty) && addresses::is_headless(spec);
        if ports.is_empty() && !portless {
            continue;
        }
        let address = EndpointAddress {
            ip: ip.to_owned(),
            hostname: addresses::hostname(pod, service),
            node_name: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            target_ref: Some(addresses::pod_reference(pod)),
        };
        let ready = publish_not_ready || addresses::is_ready(pod);
        // Group by single ports, because two Pods may share only some of their ports.
        let port_sets = if portless { vec![Vec::new()] } else { ports.into_iter().map(|port| vec![port]).collect() };
        for port_set in port_sets {
            let entry = addresses_by_ports
                .entry(port_set)
                .or_default()
                .entry(ip.to_owned())
                .or_insert_with(|| (address.clone(), ready));
            if ready && !entry.1 {
                *entry = (address.clone(), true);
            }
        }
    }
    let (subsets, truncated) = truncate(repack(addresses_by_ports));
    let mut annotations = existing.and_then(|existing| existing.metadata.annotations.clone()).unwrap_or_default();
    annotations.remove(OVER_CAPACITY);
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.insert(MANAGED_BY.0.to_owned(), MANAGED_BY.1.to_owned());
    labels.remove(HEADLESS_LABEL);
    if addresses::is_headless(spec) {
        labels.insert(HEADLESS_LABEL.to_owned(), String::new());
    }
    let mut endpoints = Endpoints {
        metadata: ObjectMeta {
            name: service.metadata.name.clone(),
            namespace: service.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: Some(annotations).filter(|annotations| !annotations.is_empty()),
            ..ObjectMeta::default()
        },
        subsets: Some(subsets).filter(|subsets| !subsets.is_empty()),
    };
    if truncated {
        mark_truncated(&mut endpoints);
    }
    endpoints
}

/// Records that some of the Service's Pods are omitted.
pub(super) fn mark_truncated(endpoints: &mut Endpoints) {
    endpoints.metadata.annotations.get_or_insert_default().insert(OVER_CAPACITY.to_owned(), "truncated".to_owned());
}

/// Merges ports that have the same addresses and readiness into one subset.
fn repack(addresses_by_ports: BTreeMap<Vec<Port>, BTreeMap<String, (EndpointAddress, bool)>>) -> Vec<EndpointSubset> {
    type AddressSetKey = Vec<(String, Option<String>, bool)>;
    type MergedSubset = (BTreeSet<Port>, Vec<(EndpointAddress, bool)>);
    let mut merged: BTreeMap<AddressSetKey, MergedSubset> = BTreeMap::new();
    for (ports, by_ip) in addresses_by_ports {
        let key = by_ip.iter().map(|(ip, (address, ready))| {
            (ip.clone(), address.target_ref.as_ref().and_then(|pod| pod.uid.clone()), *ready)
        });
        let (merged_ports, _) =
            merged.entry(key.collect()).or_insert_with(|| (BTreeSet::new(), by_ip.into_values().collect()));
        merged_ports.extend(ports);
    }
    let mut subsets: Vec<EndpointSubset> = merged
        .into_values()
        .map(|(ports, mut entries)| {
            entries.sort_by_key(|(address, _)| (address.ip.parse::<IpAddr>().ok(), address.ip.clone()));
            let with_readiness = |desired: bool| {
                let list: Vec<_> =
                    entries.iter().filter(|(_, ready)| *ready == desired).map(|(address, _)| address.clone()).collect();
                Some(list).filter(|list| !list.is_empty())
            };
            let port = |port: Port| EndpointPort {
                name: Some(port.name).filter(|name| !name.is_empty()),
                port: port.number,
                protocol: Some(port.protocol),
                app_protocol: port.app_protocol,
            };
            let ports: Vec<EndpointPort> = ports.into_iter().map(port).collect();
            EndpointSubset {
                addresses: with_readiness(true),
                not_ready_addresses: with_readiness(false),
                ports: Some(ports).filter(|ports| !ports.is_empty()),
            }
        })
        .collect();
    subsets.sort_by_key(|subset| {
        let port = subset.ports.iter().flatten().next();
        port.map(|port| (port.name.clone(), port.port))
    });
    subsets
}

/// Drops addresses over the limit, unready ones first. Returns whether any were dropped.
fn truncate(mut subsets: Vec<EndpointSubset>) -> (Vec<EndpointSubset>, bool) {
    let count = |subsets: &[EndpointSubset]| -> usize {
        let len = |addresses: &Option<Vec<EndpointAddress>>| addresses.as_ref().map_or(0, Vec::len);
        subsets.iter().map(|subset| len(&subset.addresses) + len(&subset.not_ready_addresses)).sum()
    };
    let mut excess = count(&subsets).saturating_sub(MAX_ADDRESSES);
    let truncated = excess > 0;
    let mut drop_excess = |addresses: &mut Option<Vec<EndpointAddress>>| {
        if let Some(list) = addresses {
            let dropped = excess.min(list.len());
            list.truncate(list.len() - dropped);
            excess -= dropped;
        }
        addresses.take_if(|addresses| addresses.is_empty());
    };
    if truncated {
        subsets.iter_mut().rev().for_each(|subset| drop_excess(&mut subset.not_ready_addresses));
        subsets.iter_mut().rev().for_each(|subset| drop_excess(&mut subset.addresses));
        subsets.retain(|subset| subset.addresses.is_some() || subset.not_ready_addresses.is_some());
    }
    (subsets, truncated)
}
