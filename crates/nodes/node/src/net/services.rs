//! Converts a Service and its EndpointSlices to DNS records and port forwards. Does no I/O.

use super::NetworkConfig;
use super::address::Protocol;
use super::dns::Zone;
use super::ruleset::{Affinity, Forward};
use crate::annotations;
use k8s_openapi::api::core::v1::{ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::{Endpoint, EndpointSlice};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_api::apps::{ALIASES_ANNOTATION, ALL_PORTS_ANNOTATION};
use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

const DEFAULT_AFFINITY_SECONDS: i32 = 10_800;

/// Whether a Service has a ready endpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// It has one outside the nodes, or it is an `ExternalName` and needs none.
    External,
    /// The names of the nodes that have one.
    OnNodes(BTreeSet<String>),
}

/// A Service with its EndpointSlices.
pub(super) struct ServiceEndpoints<'a> {
    pub(super) namespace: &'a str,
    pub(super) name: &'a str,
    pub(super) metadata: &'a ObjectMeta,
    pub(super) spec: &'a ServiceSpec,
    pub(super) slices: Vec<&'a EndpointSlice>,
}

impl ServiceEndpoints<'_> {
    fn cluster_ip(&self) -> Option<Ipv4Addr> {
        self.spec.cluster_ip.as_deref()?.parse().ok()
    }

    pub(super) fn is_api_server(&self) -> bool {
        (self.namespace, self.name) == ("default", "kubernetes")
    }

    /// Returns the ClusterIP and the endpoints of each port, as the API shows them.
    pub(super) fn published_addresses(&self) -> Vec<SocketAddrV4> {
        let frontend = |port: &ServicePort| Some(SocketAddrV4::new(self.cluster_ip()?, port.port.try_into().ok()?));
        let ports = self.spec.ports.iter().flatten();
        ports.flat_map(|port| self.serving_endpoints(port, |_| true).into_iter().chain(frontend(port))).collect()
    }

    /// Adds the records that the Kubernetes DNS specification defines for the Service.
    pub(super) fn add_records(&self, zone: &mut Zone) {
        let service = format!("{}.{}.svc", self.name, self.namespace);
        if self.spec.type_.as_deref() == Some("ExternalName") {
            return zone.add_alias(&service, self.spec.external_name.as_deref().unwrap_or_default());
        }
        let add_port =
            |zone: &mut Zone, name: Option<&str>, protocol: Option<&str>, number: Option<i32>, host: &str| {
                let Some(number) = number.and_then(|number| u16::try_from(number).ok()) else { return };
                zone.add_srv(&service, number, host);
                if let Some(name) = name.filter(|name| !name.is_empty()) {
                    let protocol = protocol.unwrap_or("TCP").to_ascii_lowercase();
                    zone.add_srv(&format!("_{name}._{protocol}.{service}"), number, host);
                }
            };
        let cluster_ip = self.cluster_ip();
        if let Some(address) = cluster_ip {
            zone.add_address(&service, address);
            zone.add_pointer(address, &service);
            for port in self.spec.ports.iter().flatten() {
                add_port(zone, port.name.as_deref(), port.protocol.as_deref(), Some(port.port), &service);
            }
        }
        for slice in &self.slices {
            for (endpoint, address) in addresses(slice).filter(|(endpoint, _)| is_ready(endpoint)) {
                let label = endpoint.hostname.clone().unwrap_or_else(|| address.to_string().replace('.', "-"));
                let host = format!("{label}.{service}");
                zone.add_address(&host, address);
                if cluster_ip.is_none() || endpoint.hostname.is_some() {
                    zone.add_pointer(address, &host);
                }
                if cluster_ip.is_none() {
                    zone.add_address(&service, address);
                    // Clients of a headless Service connect directly, so they need the target port.
                    for port in slice.ports.iter().flatten() {
                        add_port(zone, port.name.as_deref(), port.protocol.as_deref(), port.port, &host);
                    }
                }
            }
        }
    }

    /// Adds the further names of the ClusterIP, except those that a Service of the namespace has.
    pub(super) fn add_aliases(&self, zone: &mut Zone, is_service: impl Fn(&str) -> bool) {
        let Some(address) = self.cluster_ip() else { return };
        for alias in annotations::host_names(self.metadata, ALIASES_ANNOTATION) {
            let alias = alias.to_ascii_lowercase();
            if !is_service(&alias) {
                zone.add_fallback_address(format!("{alias}.{}.svc", self.namespace), address);
            }
        }
    }

    pub(super) fn readiness(&self) -> Readiness {
        if self.spec.type_.as_deref() == Some("ExternalName") {
            return Readiness::External;
        }
        let ready = self.slices.iter().copied().flat_map(addresses).filter(|(endpoint, _)| is_ready(endpoint));
        let mut nodes = BTreeSet::new();
        for (endpoint, _) in ready {
            let Some(node) = &endpoint.node_name else { return Readiness::External };
            nodes.insert(node.clone());
        }
        Readiness::OnNodes(nodes)
    }

    /// Returns the ClusterIP and its endpoints, if it forwards all ports. An endpoint counts even if its slice has no port.
    pub(super) fn address_forward(&self, config: &NetworkConfig) -> Option<(Ipv4Addr, BTreeSet<Ipv4Addr>)> {
        let cluster_ip = self.cluster_ip()?;
        let is_reserved = cluster_ip == config.cluster_dns
            || config.api_server.is_some_and(|api_server| *api_server.ip() == cluster_ip);
        if is_reserved || !annotations::is_true(self.metadata, ALL_PORTS_ANNOTATION) {
            return None;
        }
        let is_local = self.spec.internal_traffic_policy.as_deref() == Some("Local");
        let range = if is_local { config.pod_cidr } else { config.cluster_cidr };
        let endpoints = self.slices.iter().copied().flat_map(addresses);
        Some((cluster_ip, select_serving(endpoints.filter(|(_, address)| range.contains(address)))))
    }

    /// Returns the forwards of the Service's ClusterIP, node ports and external IPs.
    pub(super) fn forwards(&self, config: &NetworkConfig) -> Vec<Forward> {
        let Some(cluster_ip) = self.cluster_ip().filter(|address| *address != config.cluster_dns) else {
            return Vec::new();
        };
        let is_local = |policy: &Option<String>| policy.as_deref() == Some("Local");
        let mut forwards = Vec::new();
        for port in self.spec.ports.iter().flatten() {
            let Ok(port_number) = u16::try_from(port.port) else { continue };
            let mut add = |frontend, clients, endpoints: &[SocketAddrV4]| {
                let protocol = Protocol::from_field(port.protocol.as_deref());
                forwards.push(Forward {
                    protocol,
                    frontend,
                    clients,
                    endpoints: endpoints.to_vec(),
                    affinity: self.affinity(port),
                });
            };
            let cluster_wide = self.cluster_wide_endpoints(config, port);
            let local = self.serving_endpoints(port, |address| config.pod_cidr.contains(&address));
            let internal = if is_local(&self.spec.internal_traffic_policy) { &local } else { &cluster_wide };
            add(SocketAddrV4::new(cluster_ip, port_number), None, internal);

            let node_port = port.node_port.and_then(|number| u16::try_from(number).ok()).filter(|number| *number != 0);
            let external_ips = self.spec.external_ips.iter().flatten().filter_map(|address| address.parse().ok());
            let external = external_ips.map(|address| SocketAddrV4::new(address, port_number));
            for frontend in external.chain(node_port.map(|number| SocketAddrV4::new(config.node_ip(), number))) {
                if is_local(&self.spec.external_traffic_policy) {
                    // As in kube-proxy, the policy does not apply to clients on this node.
                    add(frontend, Some(config.pod_cidr), &cluster_wide);
                    add(frontend, None, &local);
                } else {
                    add(frontend, None, &cluster_wide);
                }
            }
        }
        forwards
    }

    fn affinity(&self, port: &ServicePort) -> Option<Affinity> {
        let config = self.spec.session_affinity_config.as_ref().and_then(|config| config.client_ip.as_ref());
        let seconds = config.and_then(|config| config.timeout_seconds).unwrap_or(DEFAULT_AFFINITY_SECONDS);
        (self.spec.session_affinity.as_deref() == Some("ClientIP")).then(|| Affinity {
            key: format!("{}/{}/{}", self.namespace, self.name, port.name.as_deref().unwrap_or_default()),
            timeout: Duration::from_secs(seconds.unsigned_abs().into()),
        })
    }

    /// Returns the endpoints for the traffic policy `Cluster`.
    fn cluster_wide_endpoints(&self, config: &NetworkConfig, port: &ServicePort) -> Vec<SocketAddrV4> {
        if let Some(api_server) = config.api_server.filter(|_| self.is_api_server()) {
            return vec![api_server];
        }
        // A loopback endpoint would expose the node's private listeners.
        let mut endpoints = self.serving_endpoints(port, |address| !address.is_loopback());
        let is_local = |endpoint: &SocketAddrV4| config.pod_cidr.contains(endpoint.ip());
        if self.spec.traffic_distribution.as_deref() == Some("PreferSameNode") && endpoints.iter().any(is_local) {
            endpoints.retain(is_local);
        }
        endpoints
    }

    fn serving_endpoints(&self, port: &ServicePort, is_eligible: impl Fn(Ipv4Addr) -> bool) -> Vec<SocketAddrV4> {
        let port_name = port.name.as_deref().unwrap_or_default();
        let mut targets = Vec::new();
        for slice in &self.slices {
            let target =
                slice.ports.iter().flatten().find(|port| port.name.as_deref().unwrap_or_default() == port_name);
            let Some(target_port) = target.and_then(|port| u16::try_from(port.port?).ok()) else { continue };
            for (endpoint, address) in addresses(slice).filter(|(_, address)| is_eligible(*address)) {
                targets.push((endpoint, SocketAddrV4::new(address, target_port)));
            }
        }
        Vec::from_iter(select_serving(targets))
    }
}

/// Returns the targets of the ready endpoints or, if there are none, of those that are terminating but still serving
/// (KEP-1669).
fn select_serving<'a, T: Ord>(targets: impl IntoIterator<Item = (&'a Endpoint, T)>) -> BTreeSet<T> {
    let mut ready = BTreeSet::new();
    let mut draining = BTreeSet::new();
    for (endpoint, target) in targets {
        let conditions = endpoint.conditions.clone().unwrap_or_default();
        if is_ready(endpoint) {
            ready.insert(target);
        } else if conditions.serving == Some(true) && conditions.terminating == Some(true) {
            draining.insert(target);
        }
    }
    if ready.is_empty() { draining } else { ready }
}

fn is_ready(endpoint: &Endpoint) -> bool {
    endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) != Some(false)
}

/// Returns the IPv4 addresses in a slice.
fn addresses(slice: &EndpointSlice) -> impl Iterator<Item = (&Endpoint, Ipv4Addr)> {
    slice.endpoints.iter().flatten().flat_map(|endpoint| {
        let addresses = endpoint.addresses.iter().filter_map(|address| address.parse::<Ipv4Addr>().ok());
        addresses.map(move |address| (endpoint, address))
    })
}
