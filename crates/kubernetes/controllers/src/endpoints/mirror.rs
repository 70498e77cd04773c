//! Mirrors user-managed Endpoints to EndpointSlices.

use super::addresses::Port;
use super::slices::{EndpointsByPorts, Plan, SliceTemplate, identity, metadata_of, plan_family};
use super::trigger::TRIGGER_TIME_ANNOTATION;
use crate::meta::{annotation, labels};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use std::net::IpAddr;

/// The `managed-by` value of mirrored slices.
pub(super) const MIRRORED_BY: &str = "endpointslicemirroring-controller.k8s.io";
/// Opts out of mirroring. The API server's own Endpoints have it.
const SKIP_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// Marks Endpoints that are used as a leader election lock.
const LEADER_ANNOTATION: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that are not copied to slices.
const SKIPPED_ANNOTATIONS: [&str; 2] = [TRIGGER_TIME_ANNOTATION, "kubectl.kubernetes.io/last-applied-configuration"];
/// Maximum number of addresses per mirrored subset and per slice.
const MAX_ADDRESSES: usize = 1000;
/// Limits the product of the mirrored subsets and the size of the labels and annotations, which each slice copies.
const MAX_COPIED_BYTES: usize = 16 << 20;
/// The memory that a label or annotation takes besides its text.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// Plans the slices of a Service without a selector. `existing` holds all its managed slices, mirrored or not. An
/// `ExternalName` Service that still has a selector keeps its slices.
pub(crate) fn mirror(service: &Service, endpoints: Option<&Endpoints>, existing: &[impl AsRef<EndpointSlice>]) -> Plan {
    let mut plan = Plan::default();
    if service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty()) {
        return plan;
    }
    let mut existing: Vec<&EndpointSlice> = existing.iter().map(AsRef::as_ref).collect();
    existing.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    if let Some(endpoints) = endpoints.filter(|endpoints| is_mirrored(endpoints)) {
        let mut metadata = metadata_of(endpoints, labels(&endpoints.metadata).clone(), MIRRORED_BY);
        let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
        annotations.retain(|key, _| !SKIPPED_ANNOTATIONS.contains(&key.as_str()));
        metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
        let template = SliceTemplate { metadata, max_endpoints: MAX_ADDRESSES, mirrored: true };
        for is_ipv6 in [false, true] {
            plan_family(&template, is_ipv6, desired_endpoints(endpoints, is_ipv6), &mut existing, &mut plan);
        }
    }
    plan.delete.extend(existing.into_iter().cloned());
    plan
}

fn is_mirrored(endpoints: &Endpoints) -> bool {
    let metadata = &endpoints.metadata;
    let skipped = labels(metadata).get(SKIP_LABEL).is_some_and(|skip| skip == "true");
    !skipped && annotation(metadata, LEADER_ANNOTATION).is_none() && metadata.deletion_timestamp.is_none()
}

/// The endpoints of one address family.
fn desired_endpoints(endpoints: &Endpoints, is_ipv6: bool) -> EndpointsByPorts {
    let mut groups = EndpointsByPorts::new();
    let entries = labels(&endpoints.metadata).iter().chain(endpoints.metadata.annotations.iter().flatten());
    let copied_bytes: usize = entries.map(|(key, value)| key.len() + value.len() + ENTRY_OVERHEAD_BYTES).sum();
    for subset in endpoints.subsets.iter().flatten().take((MAX_COPIED_BYTES / copied_bytes.max(1)).max(1)) {
        let in_family = addresses(subset)
            .filter(|(address, _)| address.ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6() == is_ipv6));
        let mut in_family = in_family.peekable();
        if in_family.peek().is_none() {
            continue;
        }
        let group = groups.entry(ports(subset)).or_default();
        for (address, ready) in in_family {
            let endpoint = to_endpoint(address, ready);
            group.entry(identity(&endpoint)).or_insert(endpoint);
        }
    }
    groups
}

/// Up to [`MAX_ADDRESSES`] addresses of a subset, ready ones first.
fn addresses(subset: &EndpointSubset) -> impl Iterator<Item = (&EndpointAddress, bool)> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address, false))).take(MAX_ADDRESSES)
}

fn to_endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
    Endpoint {
        addresses: vec![address.ip.clone()],
        conditions: Some(EndpointConditions { ready: Some(ready), ..EndpointConditions::default() }),
        hostname: address.hostname.clone(),
        node_name: address.node_name.clone(),
        target_ref: address.target_ref.clone(),
        ..Endpoint::default()
    }
}

fn ports(subset: &EndpointSubset) -> Vec<Port> {
    let port = |port: &EndpointPort| Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        number: port.port,
        app_protocol: port.app_protocol.clone(),
    };
    let mut ports: Vec<Port> = subset.ports.iter().flatten().map(port).collect();
    ports.sort();
    ports
}

#[cfg(test)]
mod tests;
