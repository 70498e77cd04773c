//! Converts Services and EndpointSlices to DNS records and forwarding rules.

use super::dns::{Endpoint, NamedPort, Record, Target, Zone};
use super::dns_server::SharedZone;
use super::nft::{self, Forward, Protocol, Ranges};
use crate::boot::modules::Modules;
use crate::watch::{Change, WatchOptions, follow};
use controller_runtime::{Client, ListOptions};
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::discovery::v1::{EndpointConditions, EndpointSlice};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use tokio::sync::{mpsc, watch};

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
    pub(crate) domain: String,
    /// The API server, followed by the registries on its host. Empty if the server has no IPv4 address.
    pub(crate) host_endpoints: Vec<SocketAddrV4>,
    /// Service addresses that the node serves itself, such as cluster DNS.
    pub(crate) local_addresses: Vec<Ipv4Addr>,
}

fn key<K: k8s_openapi::Metadata<Ty = k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta>>(object: &K) -> Key {
    let metadata = object.metadata();
    (metadata.namespace.clone().unwrap_or_default(), metadata.name.clone().unwrap_or_default())
}

fn apply_change<K: controller_runtime::ApiResource>(objects: &mut BTreeMap<Key, K>, change: Change<K>) {
    match change {
        Change::Listed(all) => *objects = all.into_iter().map(|object| (key(&object), object)).collect(),
        Change::Applied(object) => drop(objects.insert(key(&object), object)),
        Change::Deleted(object) => drop(objects.remove(&key(&object))),
    }
}

impl Services {
    /// Applies a Service change.
    pub(crate) fn service(&mut self, change: Change<Service>) {
        apply_change(&mut self.services, change);
    }

    /// Applies an EndpointSlice change.
    pub(crate) fn slice(&mut self, change: Change<EndpointSlice>) {
        apply_change(&mut self.slices, change);
    }

    /// Returns the Services of a namespace.
    pub(crate) fn in_namespace(&self, namespace: &str) -> Vec<&Service> {
        self.services.iter().filter(|((found, _), _)| found == namespace).map(|(_, service)| service).collect()
    }

    fn slices_of<'a>(&'a self, key: &'a Key) -> impl Iterator<Item = &'a EndpointSlice> {
        self.slices
            .iter()
            .filter(move |((namespace, _), slice)| {
                *namespace == key.0
                    && slice.metadata.labels.as_ref().and_then(|l| l.get("kubernetes.io/service-name")) == Some(&key.1)
            })
            .map(|(_, slice)| slice)
    }

    /// Computes the DNS zone and the forwarding rules.
    pub(crate) fn plan(&self, options: &ServiceOptions) -> (Zone, Vec<Forward>) {
        let mut zone = Zone { domain: options.domain.to_ascii_lowercase(), services: BTreeMap::new() };
        let mut forwards = Vec::new();
        for (key, service) in &self.services {
            let Some(spec) = &service.spec else { continue };
            let ports = spec.ports.as_deref().unwrap_or_default();
            let named = ports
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
                Target::Headless(self.headless(key))
            } else {
                continue;
            };
            zone.services.insert(key.clone(), Record { target, ports: named });
            let Some(address) = address.filter(|address| !options.local_addresses.contains(address)) else { continue };
            for port in ports {
                let protocol = match port.protocol.as_deref() {
                    None | Some("TCP") => Protocol::Tcp,
                    Some("UDP") => Protocol::Udp,
                    _ => continue,
                };
                let Ok(number) = u16::try_from(port.port) else { continue };
                let api = key.0 == "default" && key.1 == "kubernetes";
                let endpoints = match options.host_endpoints.first().copied() {
                    Some(server) if api => vec![server],
                    _ => self.endpoints(key, port.name.as_deref().unwrap_or_default()),
                };
                if !endpoints.is_empty() {
                    forwards.push(Forward { protocol, address, port: number, endpoints });
                }
            }
        }
        (zone, forwards)
    }

    fn headless(&self, key: &Key) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for endpoint in self.slices_of(key).flat_map(|slice| slice.endpoints.iter().flatten()) {
            if endpoint.conditions.as_ref().and_then(|c| c.ready) == Some(false) {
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
    fn endpoints(&self, key: &Key, port: &str) -> Vec<SocketAddrV4> {
        let ready = self.matching_endpoints(key, port, |conditions| conditions.ready != Some(false));
        if !ready.is_empty() {
            return ready;
        }
        let is_draining =
            |conditions: &EndpointConditions| conditions.serving == Some(true) && conditions.terminating == Some(true);
        self.matching_endpoints(key, port, is_draining)
    }

    fn matching_endpoints(
        &self,
        key: &Key,
        port: &str,
        predicate: impl Fn(&EndpointConditions) -> bool,
    ) -> Vec<SocketAddrV4> {
        let mut endpoints = Vec::new();
        for slice in self.slices_of(key) {
            let ports = slice.ports.iter().flatten();
            let number = ports.filter(|p| p.name.as_deref().unwrap_or_default() == port).find_map(|p| p.port);
            let Some(number) = number.and_then(|number| u16::try_from(number).ok()) else { continue };
            for endpoint in slice.endpoints.iter().flatten() {
                if !predicate(&endpoint.conditions.clone().unwrap_or_default()) {
                    continue;
                }
                let addresses = endpoint.addresses.iter().filter_map(|address| address.parse().ok());
                endpoints.extend(addresses.map(|address| SocketAddrV4::new(address, number)));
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
    state: std::sync::Arc<std::sync::RwLock<Services>>,
    applied: watch::Receiver<bool>,
}

impl ServicesHandle {
    /// Waits up to `timeout` for the rules of the initial sync to be applied.
    pub(crate) async fn ready(&self, timeout: Duration) {
        let mut applied = self.applied.clone();
        let _ = tokio::time::timeout(timeout, applied.wait_for(|applied| *applied)).await;
    }

    /// Calls `read` with the cached Services.
    pub(crate) fn with<T>(&self, read: impl FnOnce(&Services) -> T) -> T {
        read(&self.state.read().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

/// Returns a handle and a future that watches Services and keeps DNS and nftables up to date.
pub(crate) fn run(
    client: Client,
    options: ServiceOptions,
    ranges: Ranges,
    zone: SharedZone,
    debounce: Duration,
) -> (ServicesHandle, impl Future<Output = ()>) {
    let state: std::sync::Arc<std::sync::RwLock<Services>> = std::sync::Arc::default();
    let (applied, seen) = watch::channel(false);
    let handle = ServicesHandle { state: state.clone(), applied: seen };
    let work = async move {
        let (services, mut service_changes) = mpsc::channel(64);
        let (slices, mut slice_changes) = mpsc::channel(64);
        let watches = async {
            tokio::join!(
                follow(client.clone(), ListOptions::default(), WatchOptions::default(), services),
                follow(client.clone(), ListOptions::default(), WatchOptions::default(), slices),
            );
        };
        let apply = async {
            let (mut listed_services, mut listed_slices) = (false, false);
            let mut last: Option<Vec<Forward>> = None;
            loop {
                tokio::select! {
                    Some(change) = service_changes.recv() => {
                        listed_services |= matches!(change, Change::Listed(_));
                        state.write().unwrap_or_else(std::sync::PoisonError::into_inner).service(change);
                    }
                    Some(change) = slice_changes.recv() => {
                        listed_slices |= matches!(change, Change::Listed(_));
                        state.write().unwrap_or_else(std::sync::PoisonError::into_inner).slice(change);
                    }
                    // Debounce, because changes come in bursts.
                    () = tokio::time::sleep(debounce), if listed_services => {
                        let (names, forwards) =
                            state.read().unwrap_or_else(std::sync::PoisonError::into_inner).plan(&options);
                        zone.set(names);
                        if last.as_ref() != Some(&forwards) {
                            let (rules, host_endpoints) = (forwards.clone(), options.host_endpoints.clone());
                            match runtime::spawn_blocking(move || {
                                Modules::system().load("nft")?;
                                Modules::system().load("nft-filter")?;
                                nft::apply(ranges, &host_endpoints, &rules)
                            }).await {
                                Ok(Ok(())) => last = Some(forwards),
                                Ok(Err(error)) => tracing::warn!(%error, "cannot write the Service rules"),
                                Err(_) => {}
                            }
                        }
                        if last.is_some() {
                            let complete = listed_services && listed_slices;
                            applied.send_if_modified(|now| std::mem::replace(now, complete) != complete);
                        }
                        // Wait for the next change. A failure is retried then, or after a delay.
                        let retry_delay = if last.is_some() { Duration::from_secs(3600) } else { Duration::from_secs(1) };
                        tokio::select! {
                            Some(change) = service_changes.recv() => {
                                state.write().unwrap_or_else(std::sync::PoisonError::into_inner).service(change);
                            }
                            Some(change) = slice_changes.recv() => {
                                listed_slices |= matches!(change, Change::Listed(_));
                                state.write().unwrap_or_else(std::sync::PoisonError::into_inner).slice(change);
                            }
                            () = tokio::time::sleep(retry_delay) => {}
                        }
                    }
                }
            }
        };
        tokio::join!(watches, apply);
    };
    (handle, work)
}
