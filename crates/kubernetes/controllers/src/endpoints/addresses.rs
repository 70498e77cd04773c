//! Pod selection, ports and readiness, shared by Endpoints and EndpointSlices.

use k8s_openapi::api::core::v1::{ObjectReference, Pod, Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The label of endpoints of headless Services.
pub(super) const HEADLESS_LABEL: &str = "service.kubernetes.io/headless";
/// Limits the product of a Service's Pods and its ports and labels, because each Pod can need a copy of them all.
const MAX_COPIED_ENTRIES: usize = 200_000;

/// A Service port, resolved for one Pod.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Port {
    pub(super) name: String,
    pub(super) protocol: String,
    pub(super) number: i32,
    pub(super) app_protocol: Option<String>,
}

/// The Service's selector, unless it is empty or the Service is an `ExternalName`.
pub(super) fn selector(service: &Service) -> Option<&BTreeMap<String, String>> {
    let spec = service.spec.as_ref()?;
    let is_external_name = spec.type_.as_deref() == Some("ExternalName");
    spec.selector.as_ref().filter(|selector| !is_external_name && !selector.is_empty())
}

/// Whether a Service selects a Pod.
pub(super) fn selects_pod(service: &Service, pod: &Pod) -> bool {
    let labels = pod.metadata.labels.as_ref();
    service.metadata.namespace == pod.metadata.namespace
        && selector(service).is_some_and(|selector| {
            selector.iter().all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
        })
}

/// Drops the Pods above the limit for a Service, and keeps ready ones if it can. Returns whether it dropped any.
pub(super) fn limit_pods(service: &Service, pods: &mut Vec<Arc<Pod>>) -> bool {
    let ports = service.spec.as_ref().and_then(|spec| spec.ports.as_ref()).map_or(0, Vec::len);
    let max_pods = (MAX_COPIED_ENTRIES / (ports + crate::meta::labels(&service.metadata).len()).max(1)).max(1);
    pods.retain(|pod| !is_finished(pod));
    let is_over_limit = pods.len() > max_pods;
    if is_over_limit {
        pods.sort_by_cached_key(|pod| !is_ready(pod));
        pods.truncate(max_pods);
    }
    is_over_limit
}

/// Whether a Service has no cluster IP.
pub(super) fn is_headless(spec: &ServiceSpec) -> bool {
    spec.cluster_ip.as_deref() == Some("None")
}

/// Whether the Pod's Ready condition is True.
pub(super) fn is_ready(pod: &Pod) -> bool {
    let conditions = pod.status.as_ref().and_then(|status| status.conditions.as_deref()).unwrap_or_default();
    conditions.iter().any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// Whether the Pod has succeeded or failed.
pub(super) fn is_finished(pod: &Pod) -> bool {
    let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
    matches!(phase, Some("Succeeded" | "Failed"))
}

/// The Pod's IPv4 or IPv6 address.
pub(super) fn pod_ip(pod: &Pod, is_ipv6: bool) -> Option<&str> {
    let status = pod.status.as_ref()?;
    let ips = status.pod_ips.iter().flatten().map(|ip| ip.ip.as_str()).chain(status.pod_ip.as_deref());
    ips.filter(|ip| !ip.is_empty()).find(|ip| ip.contains(':') == is_ipv6)
}

/// The Pod's hostname, if its subdomain is this Service.
pub(super) fn hostname(pod: &Pod, service: &Service) -> Option<String> {
    let spec = pod.spec.as_ref()?;
    let subdomain_matches = spec.subdomain.is_some() && spec.subdomain == service.metadata.name;
    spec.hostname.clone().filter(|hostname| subdomain_matches && !hostname.is_empty())
}

/// The reference to a Pod in its endpoint.
pub(super) fn pod_reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: Some("Pod".to_owned()),
        namespace: pod.metadata.namespace.clone(),
        name: pod.metadata.name.clone(),
        uid: pod.metadata.uid.clone(),
        ..ObjectReference::default()
    }
}

/// Resolves and sorts a Service's ports for a Pod. Omits named ports that the Pod does not declare.
pub(super) fn resolve_ports(spec: &ServiceSpec, pod: &Pod) -> Vec<Port> {
    let named_ports = LazyCell::new(|| named_ports(pod));
    let port = |port: &ServicePort| {
        let number = match &port.target_port {
            None | Some(IntOrString::Int(0)) => port.port,
            Some(IntOrString::Int(number)) => *number,
            Some(IntOrString::String(name)) => {
                *named_ports.get(&(name.as_str(), port.protocol.as_deref().unwrap_or("TCP")))?
            }
        };
        Some(Port {
            number,
            name: port.name.clone().unwrap_or_default(),
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
            app_protocol: port.app_protocol.clone(),
        })
    };
    let mut ports: Vec<Port> = spec.ports.iter().flatten().filter_map(port).collect();
    ports.sort();
    ports.dedup();
    ports
}

/// The numbers of a Pod's ports by name and protocol. The first of equal names counts.
fn named_ports(pod: &Pod) -> BTreeMap<(&str, &str), i32> {
    let mut ports = BTreeMap::new();
    let Some(spec) = &pod.spec else { return ports };
    let sidecars =
        spec.init_containers.iter().flatten().filter(|container| container.restart_policy.as_deref() == Some("Always"));
    let declared = spec.containers.iter().chain(sidecars).flat_map(|container| container.ports.iter().flatten());
    for port in declared {
        if let Some(name) = &port.name {
            ports.entry((name.as_str(), port.protocol.as_deref().unwrap_or("TCP"))).or_insert(port.container_port);
        }
    }
    ports
}
