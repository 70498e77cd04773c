//! Converts Services and EndpointSlices to DNS records and forwarding rules.

use super::dns::{Endpoint, NamedPort, Record, Target, Zone};
use super::dns_server::SharedZone;
use super::nft::{self, ClusterCidrs, Forward, Protocol};
use crate::boot::modules::Modules;
use crate::watch::{Change, WatchOptions, list_and_watch};
use controller_runtime::{Client, ListOptions};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{EndpointConditions, EndpointSlice};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// The namespace and name of an object.
type Key = (String, String);

/// The node's cache of Services and EndpointSlices.
#[derive(Debug, Default)]
pub(crate) struct Services {
    services: BTreeMap<Key, Service>,
    slices: BTreeMap<Key, EndpointSlice>,
}

/// Settings that come from the boot configuration.
#[derive(Clone, Debug)]
pub(crate) struct ServiceOptions {
    /// The cluster's domain.
    pub(crate) cluster_domain: String,
    /// The API server, followed by the registries on its host. Empty if the server has no IPv4 address.
    pub(crate) host_endpoints: Vec<SocketAddrV4>,
    /// Service addresses that the node serves itself, such as cluster DNS.
    pub(crate) local_addresses: Vec<Ipv4Addr>,
}

fn object_key<K: k8s_openapi::Metadata<Ty = k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta>>(
    object: &K,
) -> Key {
    let metadata = object.metadata();
    (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

fn apply_change<K: controller_runtime::ApiResource>(objects: &mut BTreeMap<Key, K>, change: Change<K>) {
    match change {
        Change::Listed(listed) => *objects = listed.into_iter().map(|object| (object_key(&object), object)).collect(),
        Change::Applied(object) => drop(objects.insert(object_key(&object), object)),
        Change::Deleted(object) => drop(objects.remove(&object_key(&object))),
    }
}

impl Services {
    /// Applies a Service change.
    pub(crate) fn apply_service(&mut self, change: Change<Service>) {
        apply_change(&mut self.services, change);
    }

    /// Applies an EndpointSlice change.
    pub(crate) fn apply_slice(&mut self, change: Change<EndpointSlice>) {
        apply_change(&mut self.slices, change);
    }

    /// Returns the Services of a namespace.
    pub(crate) fn in_namespace(&self, namespace: &str) -> Vec<&Service> {
        self.services
            .iter()
            .filter(|((service_namespace, _), _)| service_namespace == namespace)
            .map(|(_, service)| service)
            .collect()
    }

    fn slices_of<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a EndpointSlice> {
        self.slices
            .iter()
            .filter(move |((namespace, _), slice)| {
                *namespace == key.0
                    && slice.metadata.labels.as_ref().and_then(|labels| labels.get("kubernetes.io/service-name"))
                        == Some(&key.1)
            })
            .map(|(_, slice)| slice)
    }

    /// Computes the DNS zone and the forwarding rules.
    pub(crate) fn zone_and_forwards(&self, options: &ServiceOptions) -> (Zone, Vec<Forward>) {
        let mut zone = Zone { domain: options.cluster_domain.to_ascii_lowercase(), services: BTreeMap::new() };
        let mut forwards = Vec::new();
        for (key, service) in &self.services {
            let Some(spec) = &service.spec else { continue };
            let ports = spec.ports.as_deref().unwrap_or_default();
            let named_ports = ports
                .iter()
                .filter_map(|port| {
                    let protocol = if port.protocol.as_deref() == Some("UDP") { "udp" } else { "tcp" };
                    Some(NamedPort { name: port.name.clone()?, protocol, port: u16::try_from(port.port).ok()? })
                })
                .collect();
            let address: Option<Ipv4Addr> = spec.cluster_ip.as_deref().and_then(|ip| ip.parse().ok());
            let target = if spec.type_.as_deref() == Some("ExternalName") {
                Target::Name(spec.external_name.clone().unwrap_or_default())
            } else if let Some(address) = address {
                Target::Address(address)
            } else if spec.cluster_ip.as_deref() == Some("None") {
                Target::Headless(self.headless_endpoints(key))
            } else {
                continue;
            };
            zone.services.insert(key.clone(), Record { target, ports: named_ports });
            let Some(address) = address.filter(|address| !options.local_addresses.contains(address)) else { continue };
            for port in ports {
                let protocol = match port.protocol.as_deref() {
                    None | Some("TCP") => Protocol::Tcp,
                    Some("UDP") => Protocol::Udp,
                    _ => continue,
                };
                let Ok(port_number) = u16::try_from(port.port) else { continue };
                let is_api_server = key.0 == "default" && key.1 == "kubernetes";
                let endpoints = match options.host_endpoints.first().copied() {
                    Some(server) if is_api_server => vec![server],
                    _ => self.serving_endpoints(key, port.name.as_deref().unwrap_or_default()),
                };
                if !endpoints.is_empty() {
                    forwards.push(Forward { protocol, address, port: port_number, endpoints });
                }
            }
        }
        (zone, forwards)
    }

    fn headless_endpoints(&self, key: &Key) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for endpoint in self.slices_of(key).flat_map(|slice| slice.endpoints.iter().flatten()) {
            if endpoint.conditions.as_ref().and_then(|conditions| conditions.ready) == Some(false) {
                continue;
            }
            for address in endpoint.addresses.iter().filter_map(|address| address.parse().ok()) {
                endpoints.push(Endpoint { hostname: endpoint.hostname.clone(), address });
            }
        }
        endpoints.sort();
        endpoints.dedup();
        endpoints
    }

    /// Returns the ready endpoints or, if there are none, those that are terminating but still serving (KEP-1669).
    fn serving_endpoints(&self, key: &Key, port_name: &str) -> Vec<SocketAddrV4> {
        let ready = self.matching_endpoints(key, port_name, |conditions| conditions.ready != Some(false));
        if !ready.is_empty() {
            return ready;
        }
        let is_draining =
            |conditions: &EndpointConditions| conditions.serving == Some(true) && conditions.terminating == Some(true);
        self.matching_endpoints(key, port_name, is_draining)
    }

    fn matching_endpoints(
        &self,
        key: &Key,
        port_name: &str,
        predicate: impl Fn(&EndpointConditions) -> bool,
    ) -> Vec<SocketAddrV4> {
        let mut endpoints = Vec::new();
        for slice in self.slices_of(key) {
            let ports = slice.ports.iter().flatten();
            let port_number = ports
                .filter(|slice_port| slice_port.name.as_deref().unwrap_or_default() == port_name)
                .find_map(|slice_port| slice_port.port);
            let Some(port_number) = port_number.and_then(|port_number| u16::try_from(port_number).ok()) else {
                continue;
            };
            for endpoint in slice.endpoints.iter().flatten() {
                if !predicate(&endpoint.conditions.clone().unwrap_or_default()) {
                    continue;
                }
                let addresses = endpoint.addresses.iter().filter_map(|address| address.parse().ok());
                endpoints.extend(addresses.map(|address| SocketAddrV4::new(address, port_number)));
            }
        }
        endpoints.sort();
        endpoints.dedup();
        endpoints
    }
}

/// Read access to the Service cache.
#[derive(Clone, Debug)]
pub(crate) struct ServicesHandle {
    cache: std::sync::Arc<std::sync::RwLock<Services>>,
    rules_applied: watch::Receiver<bool>,
}

impl ServicesHandle {
    /// Waits up to `timeout` for the rules of the initial sync to be applied.
    pub(crate) async fn wait_until_synced(&self, timeout: Duration) {
        let mut rules_applied = self.rules_applied.clone();
        let _ = tokio::time::timeout(timeout, rules_applied.wait_for(|rules_applied| *rules_applied)).await;
    }

    /// Calls `read` with the cached Services.
    pub(crate) fn with_cache<T>(&self, read: impl FnOnce(&Services) -> T) -> T {
        read(&self.cache.read().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

/// Returns a handle and a future that watches Services and keeps DNS and nftables up to date.
pub(crate) fn start_sync(
    client: Client,
    options: ServiceOptions,
    ranges: ClusterCidrs,
    zone: SharedZone,
    debounce: Duration,
) -> (ServicesHandle, impl Future<Output = ()>) {
    let cache: std::sync::Arc<std::sync::RwLock<Services>> = std::sync::Arc::default();
    let (rules_applied, rules_applied_rx) = watch::channel(false);
    let handle = ServicesHandle { cache: cache.clone(), rules_applied: rules_applied_rx };
    let sync_task = async move {
        let (service_sender, mut service_changes) = mpsc::channel(64);
        let (slice_sender, mut slice_changes) = mpsc::channel(64);
        let watches = async {
            tokio::join!(
                list_and_watch(client.clone(), ListOptions::default(), WatchOptions::default(), service_sender),
                list_and_watch(client.clone(), ListOptions::default(), WatchOptions::default(), slice_sender),
            );
        };
        let apply = async {
            let (mut services_listed, mut slices_listed) = (false, false);
            let mut applied_forwards: Option<Vec<Forward>> = None;
            loop {
                tokio::select! {
                    Some(change) = service_changes.recv() => {
                        services_listed |= matches!(change, Change::Listed(_));
                        cache.write().unwrap_or_else(std::sync::PoisonError::into_inner).apply_service(change);
                    }
                    Some(change) = slice_changes.recv() => {
                        slices_listed |= matches!(change, Change::Listed(_));
                        cache.write().unwrap_or_else(std::sync::PoisonError::into_inner).apply_slice(change);
                    }
                    // Debounce, because changes come in bursts.
                    () = tokio::time::sleep(debounce), if services_listed => {
                        let (new_zone, forwards) =
                            cache.read().unwrap_or_else(std::sync::PoisonError::into_inner).zone_and_forwards(&options);
                        zone.set(new_zone);
                        if applied_forwards.as_ref() != Some(&forwards) {
                            let (rules, host_endpoints) = (forwards.clone(), options.host_endpoints.clone());
                            match runtime::spawn_blocking(move || {
                                Modules::system().load("nft")?;
                                Modules::system().load("nft-filter")?;
                                nft::apply(ranges, &host_endpoints, &rules)
                            }).await {
                                Ok(Ok(())) => applied_forwards = Some(forwards),
                                Ok(Err(error)) => tracing::warn!(%error, "cannot write the Service rules"),
                                Err(_) => {}
                            }
                        }
                        if applied_forwards.is_some() {
                            let is_synced = services_listed && slices_listed;
                            rules_applied.send_if_modified(|current| std::mem::replace(current, is_synced) != is_synced);
                        }
                        // Wait for the next change. A failure is retried then, or after a delay.
                        let retry_delay = if applied_forwards.is_some() { Duration::from_secs(3600) } else { Duration::from_secs(1) };
                        tokio::select! {
                            Some(change) = service_changes.recv() => {
                                cache.write().unwrap_or_else(std::sync::PoisonError::into_inner).apply_service(change);
                            }
                            Some(change) = slice_changes.recv() => {
                                slices_listed |= matches!(change, Change::Listed(_));
                                cache.write().unwrap_or_else(std::sync::PoisonError::into_inner).apply_slice(change);
                            }
                            () = tokio::time::sleep(retry_delay) => {}
                        }
                    }
                }
            }
        };
        tokio::join!(watches, apply);
    };
    (handle, sync_task)
}
