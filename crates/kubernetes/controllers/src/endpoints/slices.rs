//! Plans the changes that bring a Service's EndpointSlices up to date.

use super::addresses::{self, HEADLESS_LABEL, Port};
use crate::meta::{controller_reference, name};
use controller_runtime::ApiResource;
use k8s_openapi::api::core::v1::{Pod, Service, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointConditions, EndpointPort, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;

/// The label that names a slice's Service.
pub(super) const SERVICE_LABEL: &str = "kubernetes.io/service-name";
/// The label that names a slice's controller.
pub(super) const MANAGED_BY_LABEL: &str = "endpointslice.kubernetes.io/managed-by";
/// The `managed-by` value of this controller.
pub(super) const MANAGED_BY: &str = "endpointslice-controller.k8s.io";

/// Changes to EndpointSlices. Updates carry the resource version that they are based on.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Plan {
    /// Slices to create; the server names them.
    pub create: Vec<EndpointSlice>,
    /// Slices to update.
    pub update: Vec<EndpointSlice>,
    /// Slices to delete.
    pub delete: Vec<EndpointSlice>,
}

#[cfg(test)]
impl Plan {
    /// Whether no change is needed.
    pub(crate) fn is_empty(&self) -> bool {
        self.create.is_empty() && self.update.is_empty() && self.delete.is_empty()
    }
}

/// Plans the slices of a Service. `existing` holds all its managed slices, mirrored or not, and `zone` returns a node's
/// zone. Endpoints stay in their slice, which minimizes writes. A Service without endpoints gets one empty slice.
pub(crate) fn plan_slices(
    service: &Service,
    pods: &[impl AsRef<Pod>],
    zone: impl Fn(&str) -> Option<String>,
    existing: &[impl AsRef<EndpointSlice>],
    max_endpoints: usize,
) -> Plan {
    let empty_spec = ServiceSpec::default();
    let spec = service.spec.as_ref().unwrap_or(&empty_spec);
    let mut family_is_ipv6: Vec<bool> = spec.ip_families.iter().flatten().map(|family| family == "IPv6").collect();
    if family_is_ipv6.is_empty() {
        family_is_ipv6.push(false);
    }
    let mut existing: Vec<&EndpointSlice> = existing.iter().map(AsRef::as_ref).collect();
    existing.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
    let mut plan = Plan::default();
    let template =
        SliceTemplate { metadata: metadata(service, spec), max_endpoints: max_endpoints.max(1), mirrored: false };
    for is_ipv6 in family_is_ipv6 {
        plan_family(
            &template,
            is_ipv6,
            desired_endpoints(service, spec, pods, &zone, is_ipv6),
            &mut existing,
            &mut plan,
        );
    }
    plan.delete.extend(existing.into_iter().cloned());
    plan
}

/// The properties that all slices of a Service share.
pub(super) struct SliceTemplate {
    pub(super) metadata: ObjectMeta,
    pub(super) max_endpoints: usize,
    /// Mirrored slices copy the annotations of their Endpoints, and need no empty placeholder slice.
    pub(super) mirrored: bool,
}

/// Endpoints by their ports and [`identity`].
pub(super) type EndpointsByPorts = BTreeMap<Vec<Port>, BTreeMap<String, Endpoint>>;

/// The desired endpoints, grouped by ports.
fn desired_endpoints(
    service: &Service,
    spec: &ServiceSpec,
    pods: &[impl AsRef<Pod>],
    zone: impl Fn(&str) -> Option<String>,
    is_ipv6: bool,
) -> EndpointsByPorts {
    let publish_not_ready = spec.publish_not_ready_addresses == Some(true);
    let mut groups = EndpointsByPorts::new();
    for pod in pods.iter().map(AsRef::as_ref) {
        if addresses::is_finished(pod) || !addresses::selects_pod(service, pod) {
            continue;
        }
        let Some(ip) = addresses::pod_ip(pod, is_ipv6) else { continue };
        let node = pod.spec.as_ref().and_then(|spec| spec.node_name.clone());
        let (serving, terminating) = (addresses::is_ready(pod), pod.metadata.deletion_timestamp.is_some());
        let endpoint = Endpoint {
            addresses: vec![ip.to_owned()],
            conditions: Some(EndpointConditions {
                ready: Some(publish_not_ready || (serving && !terminating)),
                serving: Some(serving),
                terminating: Some(terminating),
            }),
            hostname: addresses::hostname(pod, service),
            zone: node.as_deref().and_then(&zone),
            node_name: node,
            target_ref: Some(addresses::pod_reference(pod)),
            ..Endpoint::default()
        };
        groups.entry(addresses::resolve_ports(spec, pod)).or_default().insert(identity(&endpoint), endpoint);
    }
    groups
}

/// The key that identifies an endpoint across updates: Pod uid and address.
pub(super) fn identity(endpoint: &Endpoint) -> String {
    let uid = endpoint.target_ref.as_ref().and_then(|pod| pod.uid.as_deref()).unwrap_or_default();
    format!("{uid} {}", endpoint.addresses.first().map_or("", String::as_str))
}

fn ports_of(slice: &EndpointSlice) -> Vec<Port> {
    let port = |port: &EndpointPort| Port {
        name: port.name.clone().unwrap_or_default(),
        protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        number: port.port.unwrap_or(0),
        app_protocol: port.app_protocol.clone(),
    };
    let mut ports: Vec<Port> = slice.ports.iter().flatten().map(port).collect();
    ports.sort();
    ports
}

/// Plans the slices of one address family, and removes them from `existing`.
pub(super) fn plan_family(
    template: &SliceTemplate,
    is_ipv6: bool,
    mut desired: EndpointsByPorts,
    existing: &mut Vec<&EndpointSlice>,
    plan: &mut Plan,
) {
    let address_type = if is_ipv6 { "IPv6" } else { "IPv4" };
    if desired.is_empty() {
        desired.insert(Vec::new(), BTreeMap::new());
    }
    let mut reused_slices: Vec<(&EndpointSlice, Vec<Port>, Vec<Endpoint>)> = Vec::new();
    for slice in existing.extract_if(.., |slice| slice.address_type == address_type) {
        let ports = ports_of(slice);
        let Some(group) = desired.get_mut(&ports) else {
            plan.delete.push(slice.clone());
            continue;
        };
        let retained = slice.endpoints.iter().flatten().filter_map(|endpoint| group.remove(&identity(endpoint)));
        reused_slices.push((slice, ports, retained.take(template.max_endpoints).collect()));
    }
    let mut positions_by_ports: BTreeMap<Vec<Port>, Vec<usize>> = BTreeMap::new();
    for (position, (_, ports, _)) in reused_slices.iter().enumerate() {
        positions_by_ports.entry(ports.clone()).or_default().push(position);
    }
    let mut new_slices: Vec<(Vec<Port>, Vec<Endpoint>)> = Vec::new();
    for (ports, unplaced) in desired {
        let mut unplaced = unplaced.into_values().peekable();
        for position in positions_by_ports.remove(&ports).unwrap_or_default() {
            let (_, _, endpoints) = &mut reused_slices[position];
            let free_slots = template.max_endpoints - endpoints.len();
            endpoints.extend(unplaced.by_ref().take(free_slots));
        }
        while unplaced.peek().is_some() {
            new_slices.push((ports.clone(), unplaced.by_ref().take(template.max_endpoints).collect()));
        }
    }
    let has_endpoints = !new_slices.is_empty() || reused_slices.iter().any(|(_, _, endpoints)| !endpoints.is_empty());
    let mut skip_placeholder = has_endpoints || template.mirrored;
    for (slice, ports, endpoints) in reused_slices {
        if endpoints.is_empty() && std::mem::replace(&mut skip_placeholder, true) {
            plan.delete.push(slice.clone());
            continue;
        }
        let desired = &template.metadata;
        let metadata = ObjectMeta {
            labels: desired.labels.clone(),
            owner_references: desired.owner_references.clone(),
            annotations: if template.mirrored { desired } else { &slice.metadata }.annotations.clone(),
            ..slice.metadata.clone()
        };
        if metadata != slice.metadata || slice.endpoints.as_deref().unwrap_or_default() != endpoints {
            plan.update.push(build_slice(metadata, address_type, &ports, endpoints));
        }
    }
    if !skip_placeholder {
        new_slices.push((Vec::new(), Vec::new()));
    }
    let build_new_slice =
        |(ports, endpoints): (Vec<Port>, _)| build_slice(template.metadata.clone(), address_type, &ports, endpoints);
    plan.create.extend(new_slices.into_iter().map(build_new_slice));
}

fn build_slice(metadata: ObjectMeta, address_type: &str, ports: &[Port], endpoints: Vec<Endpoint>) -> EndpointSlice {
    let port = |port: &Port| EndpointPort {
        name: Some(port.name.clone()),
        protocol: Some(port.protocol.clone()),
        port: Some(port.number),
        app_protocol: port.app_protocol.clone(),
    };
    EndpointSlice {
        address_type: address_type.to_owned(),
        endpoints: Some(endpoints),
        ports: Some(ports.iter().map(port).collect()),
        metadata,
    }
}

/// The metadata of a new slice for a Service.
fn metadata(service: &Service, spec: &ServiceSpec) -> ObjectMeta {
    let mut labels = service.metadata.labels.clone().unwrap_or_default();
    labels.remove(HEADLESS_LABEL);
    if addresses::is_headless(spec) {
        labels.insert(HEADLESS_LABEL.to_owned(), String::new());
    }
    metadata_of(service, labels, MANAGED_BY)
}

/// The metadata of a new slice. `owner` is the Service, or the Endpoints of the same name.
pub(super) fn metadata_of<K: ApiResource>(
    owner: &K,
    mut labels: BTreeMap<String, String>,
    manager: &str,
) -> ObjectMeta {
    let owner_metadata = owner.metadata();
    labels.insert(SERVICE_LABEL.to_owned(), name(owner_metadata).to_owned());
    labels.insert(MANAGED_BY_LABEL.to_owned(), manager.to_owned());
    ObjectMeta {
        generate_name: Some(format!("{}-", name(owner_metadata))),
        namespace: owner_metadata.namespace.clone(),
        labels: Some(labels),
        owner_references: Some(vec![controller_reference(owner)]),
        ..ObjectMeta::default()
    }
}
