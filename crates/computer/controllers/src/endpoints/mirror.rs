//! `mirror`: what to do so that Endpoints that somebody wrote by hand are seen as EndpointSlices. Pure.

use super::addresses::Port;
use super::slices::{Groups, Plan, Shape, identity, metadata_of, plan_family};
use super::trigger::TRIGGER;
use crate::meta::{annotation, labels};
use k8s_openapi::api::core::v1::{EndpointAddress, EndpointPort, EndpointSubset, Endpoints, Service};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointSlice};
use std::net::IpAddr;

/// Who manages such slices.
pub(super) const MIRRORED_BY: &str = "endpointslicemirroring-controller.k8s.io";
/// The label of Endpoints that have slices of their own, as those of the API server.
const SKIP_LABEL: &str = "endpointslice.kubernetes.io/skip-mirror";
/// The annotation of Endpoints that are no endpoints, but say who leads.
const LEADER: &str = "control-plane.alpha.kubernetes.io/leader";
/// Annotations that say something of the Endpoints alone.
const NOT_COPIED: [&str; 2] = [TRIGGER, "kubectl.kubernetes.io/last-applied-configuration"];
/// The most addresses that are taken of a subset, and that a slice may hold.
const MAX_ADDRESSES: usize = 1000;

/// Plans the slices of a Service without Pods. `known` are those that it has, whatever they are of. If it is without
/// only because it became an `ExternalName`, they stay until it is none.
#[must_use]
pub fn mirror(service: &Service, endpoints: Option<&Endpoints>, known: &[impl AsRef<EndpointSlice>]) -> Plan {
    let mut plan = Plan::default();
    if service.spec.as_ref().and_then(|spec| spec.selector.as_ref()).is_some_and(|selector| !selector.is_empty()) {
        return plan;
    }
    let mut known: Vec<&EndpointSlice> = known.iter().map(AsRef::as_ref).collect();
    known.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    if let Some(endpoints) = endpoints.filter(|endpoints| is_mirrored(endpoints)) {
        let mut metadata = metadata_of(endpoints, labels(&endpoints.metadata).clone(), MIRRORED_BY);
        let mut annotations = endpoints.metadata.annotations.clone().unwrap_or_default();
        annotations.retain(|key, _| !NOT_COPIED.contains(&key.as_str()));
        metadata.annotations = Some(annotations).filter(|annotations| !annotations.is_empty());
        let shape = Shape { metadata, max_endpoints: MAX_ADDRESSES, mirrored: true };
        for ipv6 in [false, true] {
            plan_family(&shape, ipv6, wanted(endpoints, ipv6), &mut known, &mut plan);
        }
    }
    plan.delete.extend(known.into_iter().cloned());
    plan
}

fn is_mirrored(endpoints: &Endpoints) -> bool {
    let metadata = &endpoints.metadata;
    let skipped = labels(metadata).get(SKIP_LABEL).is_some_and(|skip| skip == "true");
    !skipped && annotation(metadata, LEADER).is_none() && metadata.deletion_timestamp.is_none()
}

/// The endpoints of one address family.
fn wanted(endpoints: &Endpoints, ipv6: bool) -> Groups {
    let mut groups = Groups::new();
    for subset in endpoints.subsets.iter().flatten() {
        let of_family =
            addresses(subset).filter(|(address, _)| address.ip.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6() == ipv6));
        for (address, ready) in of_family {
            let endpoint = endpoint(address, ready);
            groups.entry(ports(subset)).or_default().entry(identity(&endpoint)).or_insert(endpoint);
        }
    }
    groups
}

/// The addresses of a subset that are taken, those that are ready first.
fn addresses(subset: &EndpointSubset) -> impl Iterator<Item = (&EndpointAddress, bool)> {
    let ready = subset.addresses.iter().flatten().map(|address| (address, true));
    ready.chain(subset.not_ready_addresses.iter().flatten().map(|address| (address, false))).take(MAX_ADDRESSES)
}

fn endpoint(address: &EndpointAddress, ready: bool) -> Endpoint {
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
